//! Redis Cluster clients: they learn which node leads which slots, and are redirected when they ask the
//! wrong node.

use std::fmt::Write;

use steadfast_codec::types::{NodeId, Slot};
use steadfast_raft::node::api::{ClientRoutingTable, ShardRoute};
use steadfast_state::entry::call::RedisReply;

use super::reply::{map_reply, text_reply};

/// The offset from a node's HTTP port to its port for cluster clients: the same on all nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpToRedisClusterPortOffset {
    offset: i32,
}

impl HttpToRedisClusterPortOffset {
    pub(crate) fn new(http_port: u16, cluster_port: u16) -> Self {
        Self { offset: i32::from(cluster_port) - i32::from(http_port) }
    }

    /// Returns the address for cluster clients of the node with this `http` address.
    pub(super) fn redis_address(self, http: &str) -> Option<(String, u16)> {
        let (_, place) = http.split_once("://")?;
        let (host, port) = place.trim_end_matches('/').rsplit_once(':')?;
        let port = i32::from(port.parse::<u16>().ok()?) + self.offset;
        Some((host.trim_matches(['[', ']']).to_owned(), u16::try_from(port).ok()?))
    }
}

struct ClusterNodeEndpoint {
    id: String,
    host: String,
    port: u16,
}

/// The cluster in the forms of `CLUSTER`.
pub(super) struct RedisClusterTopology<'a> {
    pub(super) cluster: HttpToRedisClusterPortOffset,
    pub(super) routing: &'a ClientRoutingTable,
}

impl RedisClusterTopology<'_> {
    /// Returns a node's id: 40 digits, as in Redis.
    pub(super) fn redis_node_id(&self, node: NodeId) -> String {
        let cluster = self.routing.cluster.unwrap_or_default();
        format!("{cluster}{:08x}", node.0)
    }

    fn node_endpoint(&self, node: NodeId) -> Option<ClusterNodeEndpoint> {
        let (_, http) = self.routing.nodes.iter().find(|(other, _)| *other == node)?;
        let (host, port) = self.cluster.redis_address(http)?;
        Some(ClusterNodeEndpoint { id: self.redis_node_id(node), host, port })
    }

    /// Returns the node that leads a shard, or should. Its replicas are not listed: each node leads some
    /// shards, and clients treat a node as either a leader or a replica, never both.
    fn leader_or_first_replica(&self, shard: &ShardRoute) -> Option<NodeId> {
        shard.leader.or_else(|| shard.replicas.first().copied())
    }

    pub(super) fn slots_reply(&self) -> RedisReply {
        let mut ranges = Vec::new();
        for shard in &self.routing.shards {
            let Some(place) = self.leader_or_first_replica(shard).and_then(|node| self.node_endpoint(node)) else {
                continue;
            };
            ranges.extend(shard.slots.iter().map(|range| {
                let port = RedisReply::Integer(place.port.into());
                let node = vec![text_reply(&place.host), port, text_reply(&place.id), RedisReply::List(Vec::new())];
                let [start, end] = [range.start(), range.end()].map(|slot| slot.number().into());
                RedisReply::List(vec![RedisReply::Integer(start), RedisReply::Integer(end), RedisReply::List(node)])
            }));
        }
        RedisReply::List(ranges)
    }

    pub(super) fn shards_reply(&self) -> RedisReply {
        let shards = self.routing.shards.iter().map(|shard| {
            let ends = shard.slots.iter().flat_map(|range| [range.start(), range.end()]);
            let ends = ends.map(|slot| RedisReply::Integer(slot.number().into())).collect();
            let place = self.leader_or_first_replica(shard).and_then(|node| self.node_endpoint(node));
            let nodes = place.into_iter().map(|place| {
                map_reply([
                    ("id", text_reply(&place.id)),
                    ("port", RedisReply::Integer(place.port.into())),
                    ("ip", text_reply(&place.host)),
                    ("endpoint", text_reply(&place.host)),
                    ("role", text_reply("master")),
                    ("replication-offset", RedisReply::Integer(0)),
                    ("health", text_reply("online")),
                ])
            });
            map_reply([("slots", RedisReply::List(ends)), ("nodes", RedisReply::List(nodes.collect()))])
        });
        RedisReply::List(shards.collect())
    }

    /// Returns a line for each node: id, address, flags, what it follows, times, epoch, link, slots.
    pub(super) fn format_nodes(&self, me: Option<NodeId>) -> String {
        let mut lines = String::new();
        for (node, _) in &self.routing.nodes {
            let Some(ClusterNodeEndpoint { id, host, port }) = self.node_endpoint(*node) else { continue };
            let flags = if Some(*node) == me { "myself,master" } else { "master" };
            let epoch = self.routing.epoch.0;
            write!(lines, "{id} {host}:{port}@{port} {flags} - 0 0 {epoch} connected").expect("a text takes all");
            let led = self.routing.shards.iter().filter(|it| self.leader_or_first_replica(it) == Some(*node));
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

    pub(super) fn cluster_info_text(&self) -> String {
        let ranges = self.routing.shards.iter().flat_map(|shard| &shard.slots);
        let slots: u32 = ranges.map(|range| u32::from(range.end().number() - range.start().number()) + 1).sum();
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
    fn redis_cluster_port_is_the_http_port_plus_a_fixed_offset() {
        let cluster = HttpToRedisClusterPortOffset::new(7301, 7601);
        let address = |http: &str| cluster.redis_address(http);
        assert_eq!(address("http://db1.example:7302"), Some(("db1.example".to_owned(), 7602)));
        assert_eq!(address("http://[::1]:7301/"), Some(("::1".to_owned(), 7601)));
        assert_eq!(address("http://db1.example:65500"), None);
    }
}
