//! Redis Cluster clients: they learn which node leads which slots, and are redirected when they ask the
//! wrong node.

use std::fmt::Write;

use steadfast_codec::types::{NodeId, Slot};
use steadfast_raft::node::api::{Routing, ShardRoute};
use steadfast_state::entry::call::Output;

use super::reply::{map, text};

/// The offset from a node's HTTP port to its port for cluster clients: the same on all nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster {
    distance: i32,
}

impl Cluster {
    pub(crate) fn new(http_port: u16, cluster_port: u16) -> Self {
        Self { distance: i32::from(cluster_port) - i32::from(http_port) }
    }

    /// Returns the address for cluster clients of the node with this `http` address.
    pub(super) fn address(self, http: &str) -> Option<(String, u16)> {
        let (_, place) = http.split_once("://")?;
        let (host, port) = place.trim_end_matches('/').rsplit_once(':')?;
        let port = i32::from(port.parse::<u16>().ok()?) + self.distance;
        Some((host.trim_matches(['[', ']']).to_owned(), u16::try_from(port).ok()?))
    }
}

/// A node as such a client sees it.
struct Place {
    id: String,
    host: String,
    port: u16,
}

/// The cluster in the forms of `CLUSTER`.
pub(super) struct Topology<'a> {
    pub(super) cluster: Cluster,
    pub(super) routing: &'a Routing,
}

impl Topology<'_> {
    /// Returns a node's id: 40 digits, as in Redis.
    pub(super) fn id(&self, node: NodeId) -> String {
        let cluster = self.routing.cluster.unwrap_or_default();
        format!("{cluster}{:08x}", node.0)
    }

    fn place(&self, node: NodeId) -> Option<Place> {
        let (_, http) = self.routing.nodes.iter().find(|(other, _)| *other == node)?;
        let (host, port) = self.cluster.address(http)?;
        Some(Place { id: self.id(node), host, port })
    }

    /// Returns the node that leads a shard, or should. Its replicas are not listed: each node leads some
    /// shards, and clients treat a node as either a leader or a replica, never both.
    fn leader(&self, shard: &ShardRoute) -> Option<NodeId> {
        shard.leader.or_else(|| shard.replicas.first().copied())
    }

    pub(super) fn slots(&self) -> Output {
        let mut ranges = Vec::new();
        for shard in &self.routing.shards {
            let Some(place) = self.leader(shard).and_then(|node| self.place(node)) else {
                continue;
            };
            ranges.extend(shard.slots.iter().map(|range| {
                let port = Output::Integer(place.port.into());
                let node = vec![text(&place.host), port, text(&place.id), Output::List(Vec::new())];
                let [start, end] = [range.start(), range.end()].map(|slot| slot.number().into());
                Output::List(vec![Output::Integer(start), Output::Integer(end), Output::List(node)])
            }));
        }
        Output::List(ranges)
    }

    pub(super) fn shards(&self) -> Output {
        let shards = self.routing.shards.iter().map(|shard| {
            let ends = shard.slots.iter().flat_map(|range| [range.start(), range.end()]);
            let ends = ends.map(|slot| Output::Integer(slot.number().into())).collect();
            let place = self.leader(shard).and_then(|node| self.place(node));
            let nodes = place.into_iter().map(|place| {
                map([
                    ("id", text(&place.id)),
                    ("port", Output::Integer(place.port.into())),
                    ("ip", text(&place.host)),
                    ("endpoint", text(&place.host)),
                    ("role", text("master")),
                    ("replication-offset", Output::Integer(0)),
                    ("health", text("online")),
                ])
            });
            map([("slots", Output::List(ends)), ("nodes", Output::List(nodes.collect()))])
        });
        Output::List(shards.collect())
    }

    /// Returns a line for each node: id, address, flags, what it follows, times, epoch, link, slots.
    pub(super) fn nodes(&self, me: Option<NodeId>) -> String {
        let mut lines = String::new();
        for (node, _) in &self.routing.nodes {
            let Some(Place { id, host, port }) = self.place(*node) else { continue };
            let flags = if Some(*node) == me { "myself,master" } else { "master" };
            let epoch = self.routing.epoch.0;
            write!(lines, "{id} {host}:{port}@{port} {flags} - 0 0 {epoch} connected")
                .expect("a text takes all");
            let led = self.routing.shards.iter().filter(|it| self.leader(it) == Some(*node));
            for range in led.flat_map(|shard| &shard.slots) {
                let (start, end) = (range.start().number(), range.end().number());
                if start == end {
                    write!(lines, " {start}").expect("a text takes all");
                } else {
                    write!(lines, " {start}-{end}").expect("a text takes all");
                }
            }
            lines.push('\n');
        }
        lines
    }

    pub(super) fn info(&self) -> String {
        let ranges = self.routing.shards.iter().flat_map(|shard| &shard.slots);
        let slots: u32 =
            ranges.map(|range| u32::from(range.end().number() - range.start().number()) + 1).sum();
        let state = if slots == u32::from(Slot::COUNT) { "ok" } else { "fail" };
        let (nodes, size) = (self.routing.nodes.len(), self.routing.shards.len());
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\n\
             cluster_size:{size}\r\ncluster_current_epoch:{}\r\n",
            self.routing.epoch.0
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_distance() {
        let cluster = Cluster::new(7301, 7601);
        let address = |http: &str| cluster.address(http);
        assert_eq!(address("http://db1.example:7302"), Some(("db1.example".to_owned(), 7602)));
        assert_eq!(address("http://[::1]:7301/"), Some(("::1".to_owned(), 7601)));
        assert_eq!(address("http://db1.example:65500"), None);
    }
}
