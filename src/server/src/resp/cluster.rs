//! The slot map of Redis Cluster clients: the [node groups](steadfast_service::node_groups), in the forms of `CLUSTER`.

use std::collections::BTreeMap;
use std::fmt::Write;

use steadfast_codec::SlotSet;
use steadfast_codec::types::{ClusterId, NodeId, Slot};
use steadfast_io::transport::exchange::ClientPorts;
use steadfast_service::Node;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};

use super::reply::{map_reply, text_reply};

/// Splits an address as Redis shows it: an IPv6 host has no brackets.
pub(super) fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// Returns a node's id: 40 digits, as in Redis.
pub(super) fn redis_node_id(cluster: Option<ClusterId>, node: NodeId) -> String {
    format!("{}{:08x}", cluster.unwrap_or_default(), node.0)
}

/// Returns where cluster clients reach a node that advertises `http` and listens at `ports`. If the advertised port is
/// shifted, as by a container, the other is taken to be shifted alike.
fn cluster_address(http: &str, ports: ClientPorts) -> Option<(String, u16)> {
    let (_, place) = http.split_once("://")?;
    let (host, port) = split_host_port(place.trim_end_matches('/'))?;
    let port = i32::from(ports.redis_cluster?) + i32::from(port) - i32::from(ports.http);
    Some((host.to_owned(), port.try_into().ok()?))
}

#[derive(Clone, Debug)]
pub(super) struct ShownNode {
    id: String,
    pub(super) host: String,
    pub(super) port: u16,
    is_local: bool,
    is_up: bool,
}

#[derive(Debug)]
struct ShownGroup {
    master: ShownNode,
    replicas: Vec<ShownNode>,
    slots: SlotSet,
}

/// The groups as this node shows them, without the nodes that have no port for cluster clients.
pub(super) struct RedisClusterTopology {
    groups: Vec<ShownGroup>,
    epoch: u64,
    /// Whether this node has lost its majority, and so serves no slot.
    is_cut_off: bool,
}

/// What a node is to the clients of a port.
pub(super) enum RedisRole {
    Master { replicas: Vec<ShownNode> },
    Replica { master: ShownNode },
}

impl ShownGroup {
    fn nodes(&self) -> impl Iterator<Item = &ShownNode> {
        [&self.master].into_iter().chain(&self.replicas)
    }

    fn live_replicas(&self) -> impl Iterator<Item = &ShownNode> {
        self.replicas.iter().filter(|it| it.is_up)
    }

    /// Returns the first and the last slot of each range.
    fn ranges(&self) -> impl Iterator<Item = [u16; 2]> {
        self.slots.ranges().iter().map(|range| [range.start().number(), range.end().number()])
    }
}

impl RedisClusterTopology {
    pub(super) fn new(node: &Node) -> Self {
        let (routing, nodes, groups) = (node.status().routing_info(), node.status().redis_nodes(), node.node_groups());
        // A node without a majority cannot tell who is up, and will not hear who has taken its place.
        let is_cut_off = node.status().is_cut_off();
        let own_ports = nodes.iter().find(|it| it.is_local).and_then(|it| it.ports);
        let show = |id: &NodeId| {
            let known = nodes.iter().find(|it| it.node == *id)?;
            let (_, http) = routing.nodes.iter().find(|(other, _)| other == id)?;
            // A node that has been down since this one started most likely has the same ports.
            let (host, port) = cluster_address(http, known.ports.or(own_ports)?)?;
            let (is_local, is_up) = (known.is_local, known.is_up || is_cut_off);
            Some(ShownNode { id: redis_node_id(routing.cluster, *id), host, port, is_local, is_up })
        };
        let shown = groups.groups.iter().filter_map(|group| {
            let mut members: Vec<_> = group.nodes.iter().filter_map(show).collect();
            members.sort_by_key(|it| it.is_local && is_cut_off);
            let mut members = members.into_iter();
            Some(ShownGroup { master: members.next()?, replicas: members.collect(), slots: group.slots.clone() })
        });
        Self { groups: shown.collect(), epoch: routing.epoch.0 + groups.version, is_cut_off }
    }

    pub(super) fn own_role(&self) -> RedisRole {
        match self.groups.iter().find(|group| group.nodes().any(|it| it.is_local)) {
            Some(group) if !group.master.is_local => RedisRole::Replica { master: group.master.clone() },
            own => RedisRole::Master { replicas: own.iter().flat_map(|it| it.live_replicas()).cloned().collect() },
        }
    }

    /// Returns the redirection to a slot's master. `None`: that is this node, or is down, so this node serves better.
    pub(super) fn moved_error(&self, slot: Slot) -> Option<Failure> {
        let master = &self.groups.iter().find(|group| group.slots.contains(slot))?.master;
        let text = format!("MOVED {} {}:{}", slot.number(), master.host, master.port);
        (master.is_up && !master.is_local).then(|| Failure::new(FailureKind::Custom, text))
    }

    pub(super) fn slots_reply(&self) -> RedisReply {
        let mut ranges = BTreeMap::new();
        for group in &self.groups {
            // As in Redis, replicas that are down are left out.
            let nodes = [&group.master].into_iter().chain(group.live_replicas()).map(|it| {
                let port = RedisReply::Integer(it.port.into());
                RedisReply::List(vec![text_reply(&it.host), port, text_reply(&it.id), RedisReply::Map(Vec::new())])
            });
            let nodes: Vec<_> = nodes.collect();
            for range in group.ranges() {
                let ends = range.map(|slot| RedisReply::Integer(slot.into()));
                ranges.insert(range, RedisReply::List([&ends[..], &nodes].concat()));
            }
        }
        RedisReply::List(ranges.into_values().collect())
    }

    /// Returns an entry for each group, which Redis calls a shard.
    pub(super) fn shards_reply(&self) -> RedisReply {
        let shards = self.groups.iter().map(|group| {
            let ends = group.ranges().flatten().map(|slot| RedisReply::Integer(slot.into())).collect();
            let nodes = group.nodes().enumerate().map(|(at, node)| {
                map_reply([
                    ("id", text_reply(&node.id)),
                    ("port", RedisReply::Integer(node.port.into())),
                    ("ip", text_reply(&node.host)),
                    ("endpoint", text_reply(&node.host)),
                    ("role", text_reply(if at == 0 { "master" } else { "replica" })),
                    ("replication-offset", RedisReply::Integer(0)),
                    ("health", text_reply(if node.is_up { "online" } else { "fail" })),
                ])
            });
            map_reply([("slots", RedisReply::List(ends)), ("nodes", RedisReply::List(nodes.collect()))])
        });
        RedisReply::List(shards.collect())
    }

    /// Returns the lines of [`Self::format_nodes`] about a master's replicas.
    pub(super) fn replicas_reply(&self, master_id: &[u8]) -> RedisReply {
        let groups = self.groups.iter().filter(|group| group.master.id.as_bytes() == master_id);
        let lines = groups.flat_map(|group| group.replicas.iter().map(|it| self.format_node(it, Some(&group.master))));
        RedisReply::List(lines.map(|line| text_reply(&line)).collect())
    }

    /// Returns a line for each node. That of a master ends with its slots.
    pub(super) fn format_nodes(&self) -> String {
        let mut lines = String::new();
        for group in &self.groups {
            lines += &self.format_node(&group.master, None);
            for [start, end] in group.ranges() {
                let written = if start == end { write!(lines, " {start}") } else { write!(lines, " {start}-{end}") };
                written.expect("a text takes all");
            }
            lines.push('\n');
            lines.extend(group.replicas.iter().map(|it| self.format_node(it, Some(&group.master)) + "\n"));
        }
        lines
    }

    /// Returns a node's id, address, flags, master, times, epoch and link.
    fn format_node(&self, node: &ShownNode, master: Option<&ShownNode>) -> String {
        let ShownNode { id, host, port, is_local, is_up } = node;
        let myself = if *is_local { "myself," } else { "" };
        let (role, master) = master.map_or(("master", "-"), |it| ("slave", &it.id));
        let (fail, link) = if *is_up { ("", "connected") } else { (",fail", "disconnected") };
        format!("{id} {host}:{port}@{port} {myself}{role}{fail} {master} 0 0 {} {link}", self.epoch)
    }

    pub(super) fn cluster_info_text(&self) -> String {
        let slots: u64 = self.groups.iter().map(|group| group.slots.count()).sum();
        let (served, failed) = if self.is_cut_off { (0, slots) } else { (slots, 0) };
        let state = if served == u64::from(Slot::COUNT) { "ok" } else { "fail" };
        let (nodes, size) = (self.groups.iter().flat_map(ShownGroup::nodes).count(), self.groups.len());
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{served}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\n\
             cluster_size:{size}\r\ncluster_current_epoch:{}\r\n",
            self.epoch
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_reached_at_its_own_port_shifted_like_its_http_port() {
        let address = |http: &str| cluster_address(http, ClientPorts { http: 7301, redis_cluster: Some(6379) });
        assert_eq!(address("http://db1.example:7301"), Some(("db1.example".to_owned(), 6379)));
        assert_eq!(address("http://[::1]:17301/"), Some(("::1".to_owned(), 16379)));
        assert_eq!(address("http://db1.example:80"), None);
    }
}
