//! When a client of Redis Cluster is sent to another node.

use bytes::Bytes;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_service::node_groups::GroupRole;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::failure::Failure;

use super::cluster::RedisClusterTopology;
use super::command::is_keyword;
use super::reply::request_error_reply;
use super::session::RedisSession;

const CHANNEL_COMMANDS: [&str; 5] = ["PUBLISH", "SPUBLISH", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"];

impl RedisSession {
    /// Redirects a call with keys, if it has come to the wrong node. Any node runs a script without keys.
    #[inline]
    pub(super) fn check_call_served(&self, call: &RedisCall) -> Result<(), Failure> {
        let key = self.port.is_for_cluster_clients.then(|| call.keys().next()).flatten();
        key.map_or(Ok(()), |key| self.check_slot_served(Slot::for_key_bytes(key), !call.is_write()))
    }

    /// Redirects or refuses `WATCH`, or a command about a channel, if it has come to the wrong node.
    pub(super) fn check_command_served(&self, args: &[Bytes]) -> Result<(), Failure> {
        let [name, first, ..] = args else { return Ok(()) };
        // Such a node exchanges no messages with the others behind its load balancer.
        if CHANNEL_COMMANDS.iter().any(|it| is_keyword(name, it)) && self.port.node.cluster_id().is_none() {
            return Err(request_error_reply(&RequestError::NotApplied(RequestRefusal::NoCluster)));
        }
        if !self.port.is_for_cluster_clients || self.needs_login() {
            return Ok(());
        }
        let subscribes = is_keyword(name, "SSUBSCRIBE");
        // Earlier releases serve every channel at every node.
        let is_about_channel = (subscribes || is_keyword(name, "SPUBLISH")) && 0 < self.port.node.regroupings();
        if is_about_channel || is_keyword(name, "WATCH") {
            self.check_slot_served(Slot::for_key_bytes(first), subscribes)?;
        }
        Ok(())
    }

    /// Whether a client of Redis Cluster is connected to a master. Libraries send `READONLY` to those too, and in Redis
    /// it changes nothing there.
    pub(super) fn is_at_master(&self) -> bool {
        self.port.is_for_cluster_clients && self.port.node.is_group_master() && !self.port.node.status().is_cut_off()
    }

    fn check_slot_served(&self, slot: Slot, is_read: bool) -> Result<(), Failure> {
        match self.port.node.role_for_slot(slot) {
            GroupRole::Master | GroupRole::Replica => Ok(()),
            GroupRole::RedirectingReplica if is_read && self.allows_stale_reads => Ok(()),
            GroupRole::RedirectingReplica | GroupRole::Outsider => {
                RedisClusterTopology::new(&self.port.node).moved_error(slot).map_or(Ok(()), Err)
            }
        }
    }
}
