//! The dependency graph of transactions (Adya; Kingsbury and Alvaro's Elle).
//!
//! An edge says that one operation must precede another in any serial order. If every read and every write has its
//! edges, the history is strictly serializable exactly if they form no cycle.
//!
//! Real time orders a quadratic number of pairs. So each completion is a node too, in a chain: an operation points to
//! its own completion, and the last completion before its invocation points to it.

use std::collections::VecDeque;
use std::fmt::Write;

use crate::checker::CounterExample;
use crate::history::{JepsenClientOperation, OperationHistory};

/// Why one operation precedes another. The number is the list or account that shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dependency {
    /// The second operation wrote the next version.
    WriteWrite(u64),
    /// The second operation read what the first wrote.
    WriteRead(u64),
    /// The first operation read a version from before the second's write.
    ReadWrite(u64),
    /// The first operation was sent before the second, in one pipeline.
    Pipeline,
    /// The first operation ended before the second began.
    RealTime,
}

#[derive(Clone, Copy, Debug)]
struct Edge {
    from: usize,
    to: usize,
    why: Dependency,
}

/// A graph whose nodes are the indexes of a history's operations, followed by their completions.
#[derive(Debug)]
pub(super) struct DependencyGraph<'h> {
    history: &'h OperationHistory,
    edges: Vec<Edge>,
}

/// Edges, by the node that they leave.
struct Adjacency {
    edges: Vec<Edge>,
    /// Where each node's edges begin, and one more for the end.
    starts: Vec<usize>,
}

impl<'h> DependencyGraph<'h> {
    pub(super) fn new(history: &'h OperationHistory) -> Self {
        Self { history, edges: Vec::new() }
    }

    /// Adds an edge between two different nodes. The order within an operation is for the caller to check.
    pub(super) fn add(&mut self, from: usize, to: usize, why: Dependency) {
        if from != to {
            self.edges.push(Edge { from, to, why });
        }
    }

    pub(super) fn edge_count(&self) -> usize {
        self.edges.len()
    }

    /// Returns a short cycle, if there is any. `noun`: what the numbers of its dependencies name.
    pub(super) fn find_cycle(mut self, noun: &str) -> Option<CounterExample> {
        if self.edges.is_empty() {
            return None;
        }
        let operations = &self.history.operations;
        let nodes = self.add_real_time(operations);
        let graph = Adjacency::new(self.edges, nodes);
        // Most edges follow the order of invocations. The one that goes back furthest is likely the anomaly.
        let cycle = graph.any_cycle()?.into_iter().filter(|edge| edge.why != Dependency::RealTime);
        let back = cycle.max_by_key(|edge| edge.from.saturating_sub(edge.to)).expect("time alone has no cycle");
        let mut cycle = graph.shortest_path(back.to, back.from, operations.len());
        cycle.push(back);
        cycle.retain(|edge| edge.from < operations.len());
        let places = cycle.iter().map(|edge| edge.from).collect();
        let found = CounterExample::new(self.history, describe_cycle(operations, &cycle, noun), places);
        Some(CounterExample { minimal: cycle.len() == 2, ..found })
    }

    /// Adds the edges of real-time order, and returns the number of the graph's nodes.
    fn add_real_time(&mut self, operations: &[JepsenClientOperation]) -> usize {
        let ends = operations.iter().enumerate().filter_map(|(place, it)| Some((it.response()?.0.index, place)));
        let mut ends: Vec<_> = ends.collect();
        ends.sort_unstable();
        for (node, &(_, place)) in (operations.len()..).zip(&ends) {
            self.add(place, node, Dependency::RealTime);
            self.add(node, node + 1, Dependency::RealTime);
        }
        for (place, operation) in operations.iter().enumerate() {
            if let Some(last) = ends.partition_point(|(end, _)| *end < operation.call.index).checked_sub(1) {
                self.add(operations.len() + last, place, Dependency::RealTime);
            }
        }
        operations.len() + ends.len() + 1
    }
}

impl Adjacency {
    fn new(mut edges: Vec<Edge>, nodes: usize) -> Self {
        edges.sort_by_key(|edge| edge.from);
        let mut starts = vec![0; nodes + 1];
        edges.iter().for_each(|edge| starts[edge.from + 1] += 1);
        (0..nodes).for_each(|node| starts[node + 1] += starts[node]);
        Self { edges, starts }
    }

    fn edges_from(&self, node: usize) -> &[Edge] {
        &self.edges[self.starts[node]..self.starts[node + 1]]
    }

    /// Removes nodes without predecessors (Kahn). Each that remains has one that remains, so going back ends in a cycle.
    fn any_cycle(&self) -> Option<Vec<Edge>> {
        let mut waits_for = vec![0_usize; self.starts.len() - 1];
        self.edges.iter().for_each(|edge| waits_for[edge.to] += 1);
        let mut free: Vec<_> = (0..waits_for.len()).filter(|node| waits_for[*node] == 0).collect();
        while let Some(node) = free.pop() {
            for edge in self.edges_from(node) {
                waits_for[edge.to] -= 1;
                free.extend((waits_for[edge.to] == 0).then_some(edge.to));
            }
        }
        let mut node = waits_for.iter().position(|count| 0 < *count)?;
        let mut incoming = vec![None; waits_for.len()];
        for edge in self.edges.iter().filter(|edge| 0 < waits_for[edge.from]) {
            incoming[edge.to].get_or_insert(edge);
        }
        let mut walk = Vec::new();
        while let Some(edge) = incoming[node].take() {
            walk.push(*edge);
            node = edge.from;
        }
        Some(walk.into_iter().skip_while(|edge| edge.to != node).collect())
    }

    /// Returns the path through the fewest operations, which are the nodes below `operations`. There must be one.
    fn shortest_path(&self, from: usize, to: usize, operations: usize) -> Vec<Edge> {
        let (mut reached_by, mut queue) = (vec![None; self.starts.len()], VecDeque::from([from]));
        while reached_by[to].is_none() {
            for edge in self.edges_from(queue.pop_front().expect("both are on a cycle")) {
                if edge.to != from && reached_by[edge.to].is_none() {
                    reached_by[edge.to] = Some(edge);
                    if edge.to < operations { queue.push_back(edge.to) } else { queue.push_front(edge.to) }
                }
            }
        }
        let mut path: Vec<_> = std::iter::successors(reached_by[to], |edge| reached_by[edge.from]).copied().collect();
        path.reverse();
        path
    }
}

/// Returns `a cycle: T1 -ww(list 3)-> T2 -real time-> T1`. The numbers follow the order in which reports list operations.
fn describe_cycle(operations: &[JepsenClientOperation], cycle: &[Edge], noun: &str) -> String {
    let number = |place: usize| 1 + cycle.iter().filter(|edge| edge.from < place).count();
    let first = (0..cycle.len()).min_by_key(|at| cycle[*at].from).unwrap_or_default();
    let mut text = "a cycle: ".to_owned();
    for edge in cycle[first..].iter().chain(&cycle[..first]) {
        let why = match edge.why {
            Dependency::WriteWrite(key) => format!("ww({noun} {key})"),
            Dependency::WriteRead(key) => format!("wr({noun} {key})"),
            Dependency::ReadWrite(key) => format!("rw({noun} {key})"),
            Dependency::Pipeline => "pipeline".to_owned(),
            Dependency::RealTime => "real time".to_owned(),
        };
        write!(text, "T{} -{why}-> ", number(edge.from)).expect("text takes text");
    }
    format!("{text}T1, where T1 began at event {}", operations[cycle[first].from].call.index)
}
