//! The `txn` checker: transactions that append to lists and read them are strictly serializable.
//!
//! Items are unique and lists only grow, so the longest read of a list shows the order of all its versions. Then
//!
//! 1. every other read is a prefix of it;
//! 2. each item in it appears once, and was appended to that list by a transaction that did not fail;
//! 3. a transaction sees its own steps in their order, and each append returns its item's position;
//! 4. the [dependencies](super::dependencies) between transactions have no cycle.
//!
//! Each command of a pipeline is a transaction of its own, which depends on the command before it. A command without
//! effect has no other dependency, so it only passes that order on.
//!
//! A transaction of unknown outcome has committed if any of its items was read, and is left out otherwise. An
//! acknowledged item that no read shows comes after the last read of its list: that is a cycle, or else the verdict is
//! unknown.

use std::collections::BTreeMap;

use crate::checker::dependencies::{Dependency, DependencyGraph};
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, ListStep, OperationHistory};

/// What is wrong, and the operations that show it.
type Violation = (String, Vec<usize>);

/// The position of an item that no read shows.
const UNREAD: usize = usize::MAX;

#[derive(Debug, Default)]
struct ListVersions<'h> {
    longest: &'h [u64],
    longest_reader: usize,
    /// The read that began last.
    last_reader: usize,
    /// The transaction of each item in `longest`.
    writers: Vec<usize>,
}

#[derive(Debug)]
struct AppendedItem {
    list: u64,
    writer: usize,
    /// The item's position in its list, from 1.
    position: usize,
}

struct TransactionHistory<'h> {
    operations: &'h [JepsenClientOperation],
    lists: BTreeMap<u64, ListVersions<'h>>,
    items: BTreeMap<u64, AppendedItem>,
    graph: DependencyGraph<'h>,
    /// Acknowledged items that no read shows.
    unread: usize,
}

pub(crate) fn check_transactions(history: &OperationHistory) -> Option<CheckerFinding> {
    let operations = &history.operations[..];
    let count = transactions(operations).count();
    if count == 0 {
        return None;
    }
    let (lists, items, graph) = (BTreeMap::new(), BTreeMap::new(), DependencyGraph::new(history));
    let mut all = TransactionHistory { operations, lists, items, graph, unread: 0 };
    all.index_steps();
    let checked = all.order_versions().and_then(|()| transactions(operations).try_for_each(|it| all.add_steps(it)));
    let unknown = transactions(operations).filter(|(_, it)| matches!(it.outcome, JepsenOpOutcome::Open(..))).count();
    let pipelined = match all.add_pipeline_order() {
        0 => String::new(),
        pairs => format!(", {pairs} of them in pipelines"),
    };
    let evidence = format!(
        "{count} transactions on {} lists, {unknown} of unknown outcome, {} dependencies{pipelined}",
        all.lists.len(),
        all.graph.edge_count()
    );
    let found = match checked {
        Err((why, places)) => Some(CounterExample::new(history, why, places)),
        Ok(()) => all.graph.find_cycle("list"),
    };
    let verdict = match (found, all.unread) {
        (Some(found), _) => CheckerVerdict::Invalid(found),
        (None, 0) => CheckerVerdict::Valid,
        (None, unread) => CheckerVerdict::Unknown(format!("{unread} items were never read")),
    };
    Some(CheckerFinding { checker: "txn", verdict, evidence })
}

fn transactions(operations: &[JepsenClientOperation]) -> impl Iterator<Item = (usize, &JepsenClientOperation)> {
    operations.iter().enumerate().filter(|(_, it)| it.function == JepsenOpFunction::Txn)
}

impl TransactionHistory<'_> {
    fn index_steps(&mut self) {
        for (place, operation) in transactions(self.operations) {
            for step in operation.steps_with_results() {
                match step {
                    &ListStep::Append { list, item, .. } => {
                        self.items.insert(item, AppendedItem { list, writer: place, position: UNREAD });
                    }
                    ListStep::Read { list, items: Some(items) } => {
                        let versions = self.lists.entry(*list).or_default();
                        versions.last_reader = place;
                        if versions.longest.len() < items.len() {
                            (versions.longest, versions.longest_reader) = (items, place);
                        }
                    }
                    ListStep::Read { items: None, .. } => {}
                }
            }
        }
    }

    /// Orders the neighbours in each pipeline, and returns how many pairs there are.
    fn add_pipeline_order(&mut self) -> usize {
        let (mut latest_by_process, mut pairs) = (BTreeMap::new(), 0);
        for (place, operation) in transactions(self.operations) {
            if let Some(&before) = operation.follows.and_then(|process| latest_by_process.get(&process)) {
                self.graph.add(before, place, Dependency::Pipeline);
                pairs += 1;
            }
            latest_by_process.insert(operation.process, place);
        }
        pairs
    }

    fn order_versions(&mut self) -> Result<(), Violation> {
        for (&list, versions) in &mut self.lists {
            let reader = versions.longest_reader;
            for (position, item) in (1..).zip(versions.longest) {
                let Some(appended) = self.items.get_mut(item).filter(|it| it.list == list) else {
                    return Err((format!("nobody appended {item} to list {list}"), vec![reader]));
                };
                let writer = appended.writer;
                if matches!(self.operations[writer].outcome, JepsenOpOutcome::Fail(..)) {
                    return Err((format!("an aborted read: {item} in list {list} was refused"), vec![writer, reader]));
                }
                if appended.position != UNREAD {
                    return Err((format!("a duplicate: {item} is twice in list {list}"), vec![writer, reader]));
                }
                appended.position = position;
                if let Some(&before) = versions.writers.last() {
                    self.graph.add(before, writer, Dependency::WriteWrite(list));
                }
                versions.writers.push(writer);
            }
        }
        Ok(())
    }

    /// Checks a transaction's own steps and adds their dependencies, if it has committed.
    fn add_steps(&mut self, (place, operation): (usize, &JepsenClientOperation)) -> Result<(), Violation> {
        let (steps, is_acknowledged) = (operation.steps_with_results(), operation.ok_payload().is_some());
        let was_read =
            |step: &ListStep| matches!(step, ListStep::Append { item, .. } if self.items[item].position != UNREAD);
        if !is_acknowledged && !steps.iter().any(was_read) {
            return Ok(());
        }
        // How long each list was after this transaction's last step on it.
        let mut lengths = BTreeMap::new();
        for step in steps {
            let (list, before, after) = match step {
                &ListStep::Append { list, item, length } => {
                    let position = self.add_append(place, item, length)?;
                    self.unread += usize::from(is_acknowledged && position == UNREAD);
                    (list, if position == UNREAD { UNREAD } else { position - 1 }, position)
                }
                ListStep::Read { list, items: Some(items) } => {
                    self.add_read(place, *list, items)?;
                    (*list, items.len(), items.len())
                }
                ListStep::Read { items: None, .. } => continue,
            };
            if lengths.insert(list, after).is_some_and(|known| before < known) {
                return Err((format!("its own steps on list {list} took effect out of order"), vec![place]));
            }
        }
        Ok(())
    }

    /// Checks an append and adds its dependency, if any. Returns the item's position.
    fn add_append(&mut self, place: usize, item: u64, length: Option<usize>) -> Result<usize, Violation> {
        let AppendedItem { list, position, .. } = self.items[&item];
        let Some(versions) = self.lists.get(&list) else { return Ok(position) };
        if position == UNREAD {
            self.graph.add(versions.last_reader, place, Dependency::ReadWrite(list));
        } else if let Some(length) = length.filter(|length| *length != position) {
            let why = format!("{item} is at positions {length} and {position} of list {list}");
            return Err((why, vec![place, versions.longest_reader]));
        }
        Ok(position)
    }

    fn add_read(&mut self, place: usize, list: u64, items: &[u64]) -> Result<(), Violation> {
        let versions = &self.lists[&list];
        if !versions.longest.starts_with(items) {
            return Err((format!("incompatible orders of list {list}"), vec![place, versions.longest_reader]));
        }
        let (seen, missed) = versions.writers.split_at(items.len());
        if let Some(&writer) = seen.last() {
            self.graph.add(writer, place, Dependency::WriteRead(list));
        }
        if let Some(&writer) = missed.first() {
            self.graph.add(place, writer, Dependency::ReadWrite(list));
        }
        Ok(())
    }
}
