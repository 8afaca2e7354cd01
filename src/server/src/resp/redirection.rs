//! When a client of Redis Cluster is sent to another node.
//!
//! Every node of a group serves the group's slots, so a map from before a failover stays right. But a client whose map is
//! from before a regrouping may take a replica for a master, and would then count the group's keys twice. Only `MOVED`
//! makes it read the map again. So a replica redirects the connections that are older than the groups.

use bytes::Bytes;
use steadfast_codec::types::Slot;
use steadfast_service::node_groups::GroupRole;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::failure::Failure;

use super::cluster::RedisClusterTopology;
use super::command::is_keyword;
use super::session::RedisSession;

impl RedisSession {
    /// Redirects a call with keys, if it has come to the wrong node. Any node runs a script without keys.
    #[inline]
    pub(super) fn check_call_served(&mut self, call: &RedisCall) -> Result<(), Failure> {
        let key = self.port.is_for_cluster_clients.then(|| call.keys().next()).flatten();
        key.map_or(Ok(()), |key| self.check_slot_served(Slot::for_key_bytes(key), !call.is_write()))
    }

    /// Redirects a command about a shard channel, if it has come to the wrong node.
    pub(super) fn check_channel_served(&mut self, args: &[Bytes]) -> Result<(), Failure> {
        let [name, channel, ..] = args else { return Ok(()) };
        let subscribes = is_keyword(name, "SSUBSCRIBE");
        // Earlier releases serve every channel at every node.
        let has_groups = || self.port.is_for_cluster_clients && !self.needs_login() && 0 < self.port.node.regroupings();
        if (subscribes || is_keyword(name, "SPUBLISH")) && has_groups() {
            self.check_slot_served(Slot::for_key_bytes(channel), subscribes)?;
        }
        Ok(())
    }

    fn check_slot_served(&mut self, slot: Slot, is_read: bool) -> Result<(), Failure> {
        let (role, regroupings) = self.port.node.role_for_slot(slot);
        let knows_groups = 0 < regroupings && regroupings <= self.known_regroupings;
        match role {
            GroupRole::Master => self.known_regroupings = regroupings,
            GroupRole::Replica if knows_groups || is_read && self.allows_stale_reads => {}
            GroupRole::Replica | GroupRole::Outsider => {
                return RedisClusterTopology::new(&self.port.node).moved_error(slot).map_or(Ok(()), Err);
            }
        }
        Ok(())
    }
}
