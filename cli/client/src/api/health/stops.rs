//! The one answer to "may this node stop now?", for a new node's readiness, `steadfast node may-stop` and the chart.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::report::ClusterReport;

/// Reserves the stop of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopRequest {
    /// The node's id.
    pub node: u32,
    /// The nodes that the caller has found the cluster able to spare as well.
    #[serde(default)]
    pub beside: Vec<u32>,
}

/// The response to `POST /v1/cluster/stops`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StopView {
    /// Whether the stop is now reserved.
    pub reserved: bool,
    /// The other nodes whose stops are reserved.
    pub stopping: Vec<u32>,
}

/// Says why a node may not stop: a shard in which it votes would be left without a majority of voters that serve.
/// `shards` has each shard's id and voters.
pub fn why_node_may_not_stop(node: u32, shards: &[(u32, Vec<u32>)], serves: impl Fn(u32) -> bool) -> Option<String> {
    shards.iter().filter(|(_, voters)| voters.contains(&node)).find_map(|(shard, voters)| {
        let others = voters.iter().copied().filter(|it| *it != node);
        let (staying, missing): (Vec<_>, Vec<_>) = others.partition(|it| serves(*it));
        if voters.len() / 2 < staying.len() {
            return None;
        }
        let names: Vec<_> = missing.iter().map(|it| format!("n{it}")).collect();
        Some(match &names[..] {
            [] if staying.is_empty() => format!("shard s{shard} has its only copy on n{node}"),
            [] => format!("shard s{shard} has no majority without n{node}"),
            _ => format!("shard s{shard} has no majority without n{node} and {}", names.join(" and ")),
        })
    })
}

impl ClusterReport {
    /// Says why a node may not stop now. The nodes `back` count as well, since they are waited for before it stops.
    pub fn why_may_not_stop(&self, node: u32, back: &[u32]) -> Option<String> {
        let summary = |id: u32| self.nodes.iter().find(|it| it.id == id);
        // Nothing depends on a node that is down.
        summary(node).filter(|it| it.up)?;
        let shards: Vec<_> = self.shards.iter().map(|it| (it.id, it.voters.clone())).collect();
        why_node_may_not_stop(node, &shards, |id| back.contains(&id) || summary(id).is_some_and(|it| it.well))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_may_stop_while_each_of_its_shards_keeps_a_majority() {
        let shards = [(0, vec![1, 2, 3, 4, 5]), (1, vec![1, 2, 3]), (2, vec![3, 4, 5]), (3, vec![6])];
        let why = |node, down: &[u32]| why_node_may_not_stop(node, &shards, |it| !down.contains(&it));
        assert_eq!([why(3, &[]), why(4, &[1]), why(7, &[1, 2]), why(1, &[1])], [None, None, None, None]);
        assert_eq!(why(2, &[1]).unwrap(), "shard s1 has no majority without n2 and n1");
        assert_eq!(why(4, &[1, 2]).unwrap(), "shard s0 has no majority without n4 and n1 and n2");
        assert_eq!(why(6, &[]).unwrap(), "shard s3 has its only copy on n6");
    }
}
