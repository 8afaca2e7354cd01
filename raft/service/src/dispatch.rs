//! Hands each frame from a peer to the part that serves it.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_cluster::membership::changes::check_release;
use steadfast_cluster::membership::maps::FETCH_MAP;
use steadfast_cluster::membership::reshards::split_point::{SLOT_SAMPLES, SPLIT_POINT};
use steadfast_cluster::membership::upgrade::PIN_RELEASE;
use steadfast_codec::types::GroupId;
use steadfast_io::transport::bootstrap::{
    CACHE_MEMORY_LIMIT, CLAIM, FREE_DISK_SPACE, INIT_META_SHARD, IS_ABANDONED, JOIN, MEMORY_LIMIT, UNCLAIM,
};
use steadfast_io::transport::call::{RawBody, Repeated};
use steadfast_io::transport::exchange::{LeaderEligibility, PeerStatusMessage};
use steadfast_io::transport::frame::{PeerRefusalReason as Reason, PeerRequestKind as Kind, PeerRequestRefusal};
use steadfast_io::transport::{IncomingPeerRequest, TransportCallbacks};
use steadfast_io::wal::WalReservation;
use steadfast_raft::node::fitness::{LINK_RATE, PING};
use steadfast_raft::node::leaders::transfer::OPERATOR_TRANSFER;
use steadfast_raft::node::replicas::children::CHILD_PROGRESS;
use steadfast_raft::node::replicas::memory::{KEY_USES, MEMORY_BUDGET};
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::election::backlog::AWAIT_APPLIED;
use steadfast_raft::replica::network::serve::serve_raft;
use steadfast_raft::replica::read::read_index::READ_INDEX;
use steadfast_raft::replica::rpc::messages::{
    APPEND, PRE_VOTE, SNAPSHOT_BEGIN, SNAPSHOT_CHUNK, SNAPSHOT_FINISH, TRANSFER_LEADER, VOTE,
};
use steadfast_raft::replica::scrub::STATE_HASH;
use steadfast_raft::replica::snapshots::fetch::{FETCH_CHUNK, FETCH_MANIFEST};
use steadfast_raft::routing::confirm::CONFIRM_LEADERSHIP;
use steadfast_raft::routing::final_outcome::FINAL_OUTCOME;

use super::census::Census;
use super::commands::scripts::{SCRIPT_CACHE, SCRIPT_KILL};
use super::events::pubsub::census::SUBSCRIBER_COUNTS;
use super::events::pubsub::notifications::{NOTIFY_FLAGS, NotifySetting};
use super::events::pubsub::pieces::PUBLISH;
use super::events::pubsub::query::PUBSUB_QUERY;
use super::events::watch::remote::SHARD_EVENTS;
use super::keys::blocking::waiters::WAITERS;
use super::keys::consumer_polls::CONSUMER_POLLS;
use super::keys::cursors::{CURSOR_LOOKUP, ResumeKey};
use super::keys::idle_times::IDLE_TIMES;
use super::keys::views::VIEW;
use super::status::inspect::{INSPECT_HTTP, INSPECT_REDIS_CLIENTS, InspectionTopic};
use super::status::key_counts::{KEY_COUNTS, KeyCounts, count_keys};
use super::status::probe::PROBE_HISTORY;
use super::{Node, NodeInner};

/// The future answer to a peer's frame: its bytes, or why the frame is refused.
type PeerResponse = BoxFuture<'static, Result<Bytes, PeerRequestRefusal>>;

/// Returns the transport's callbacks. They hold the node weakly, because the node owns the transport.
pub(crate) fn transport_callbacks(inner: &Arc<NodeInner>) -> TransportCallbacks {
    let directory = || Arc::clone(&inner.ctx.directory);
    let (present, accept, exchange) = (directory(), directory(), directory());
    let [tell, take, lost, handle, map, old, newest] = std::array::from_fn(|_| Arc::downgrade(inner));
    TransportCallbacks {
        handshake_info: Arc::new(move || present.handshake_info()),
        has_left: Arc::new(move |node| {
            map.upgrade().is_some_and(|inner| inner.ctx.routing_table().cluster_map().has_left(node))
        }),
        is_newer_than_map: Arc::new(move |node| {
            old.upgrade().is_some_and(|inner| inner.membership.is_node_id_beyond_known_map(node))
        }),
        accept: Arc::new(move |presented| {
            if let Some(inner) = newest.upgrade() {
                check_release(inner.ctx.routing_table().cluster_map(), &presented.build)?;
            }
            accept.accept_handshake(presented)
        }),
        make_exchange: Arc::new(move || match tell.upgrade() {
            Some(inner) => inner.monitor.build_status_exchange(),
            None => PeerStatusMessage { eligibility: LeaderEligibility::Draining, ..exchange.build_status_exchange() },
        }),
        on_exchange: Arc::new(move |node, exchange| match take.upgrade() {
            Some(inner) => inner.monitor.receive_status_exchange(node, exchange),
            None => Ok(()),
        }),
        on_peer_lost: Arc::new(move |node| {
            if let Some(inner) = lost.upgrade() {
                inner.leaders.notify_shards_of_lost_leader(node);
            }
        }),
        handle: Arc::new(move |incoming| match handle.upgrade() {
            Some(inner) => inner.handle_peer_frame(incoming),
            None => refuse(Reason::NotNow, "this node is stopping"),
        }),
    }
}

fn refuse(reason: Reason, text: &str) -> PeerResponse {
    Box::pin(ready(Err(PeerRequestRefusal::new(reason, text))))
}

impl NodeInner {
    /// Serves a peer's frame. Each kind boxes its own future: a common future would be as large as the largest.
    fn handle_peer_frame(self: Arc<Self>, incoming: IncomingPeerRequest) -> PeerResponse {
        let IncomingPeerRequest { from, kind, group, body, offloader } = incoming;
        let (replica, bytes) = (|| self.replica_or_refuse(group), body.len() as u64);
        match kind {
            Kind::Append => serve_raft(APPEND, replica(), body, move |shard, request| {
                shard.handle_append(request, move || self.reserve_for_entries(bytes))
            }),
            Kind::Vote => serve_raft(VOTE, replica(), body, Shard::handle_vote),
            Kind::PreVote => serve_raft(PRE_VOTE, replica(), body, Shard::handle_pre_vote),
            Kind::TransferLeader => serve_raft(TRANSFER_LEADER, replica(), body, move |shard, request| {
                shard.handle_transfer_leader(request, move || self.note_transfer(group, from))
            }),
            Kind::SnapshotBegin => serve_raft(SNAPSHOT_BEGIN, replica(), body, Shard::handle_snapshot_begin),
            Kind::SnapshotChunk => serve_raft(SNAPSHOT_CHUNK, replica(), body, Shard::handle_snapshot_chunk),
            Kind::SnapshotFinish => serve_raft(SNAPSHOT_FINISH, replica(), body, Shard::handle_snapshot_finish),
            Kind::SnapshotManifest => serve_raft(FETCH_MANIFEST, replica(), body, Shard::handle_fetch_manifest),
            Kind::SnapshotPull => serve_raft(FETCH_CHUNK, replica(), body, Shard::handle_fetch_chunk),
            Kind::ReadIndex => serve_raft(READ_INDEX, replica(), body, move |shard, ()| shard.handle_read_index(from)),
            Kind::AwaitApplied => serve_raft(AWAIT_APPLIED, replica(), body, Shard::handle_await_applied),
            Kind::Forward => Arc::clone(&self.router).handle_forward(group, body, offloader),
            Kind::ConfirmLeadership => {
                CONFIRM_LEADERSHIP.serve(body, move |questions| ready(Ok(self.router.confirm_leadership(&questions))))
            }
            Kind::Ping => PING.serve(body, move |()| ready(Ok(self.monitor.fitness.answer_ping()))),
            Kind::LinkRate => LINK_RATE.serve(body, move |message| {
                self.monitor.fitness.record_link_rate(from, &message);
                ready(Ok(()))
            }),
            Kind::OperatorTransfer => OPERATOR_TRANSFER
                .serve(body, async move |request| Ok(self.leaders.handle_transfer(group, request).await)),
            Kind::Claim => CLAIM.serve(body, async move |claim| self.bootstrap.handle_claim(claim).await),
            Kind::Unclaim => UNCLAIM.serve(body, async move |cluster| self.bootstrap.handle_unclaim(cluster).await),
            Kind::InitMetaShard => {
                INIT_META_SHARD.serve(body, async move |cluster| self.bootstrap.handle_init_meta_shard(cluster).await)
            }
            Kind::IsAbandoned => IS_ABANDONED.serve(body, move |it| ready(Ok(self.bootstrap.handle_is_abandoned(it)))),
            Kind::Join => JOIN.serve(body, async move |peer| Ok(Node::new(self).admin().handle_join(peer).await)),
            Kind::PinRelease => {
                PIN_RELEASE.serve(body, async move |release| self.membership.handle_pin_release(release).await)
            }
            Kind::FetchMap => FETCH_MAP.serve(body, move |()| ready(Ok(self.membership.handle_fetch_map()))),
            Kind::MemoryBudget => MEMORY_BUDGET.serve(body, move |(replica_bytes, growth)| {
                self.replicas.handle_memory_budget(from, group, replica_bytes, growth);
                ready(Ok(()))
            }),
            Kind::KeyUses => KEY_USES.serve(body, move |uses| {
                self.replicas.handle_key_uses(group, uses);
                ready(Ok(()))
            }),
            Kind::StateHash => STATE_HASH.serve(body, move |position| {
                ready(self.replica_or_refuse(group).map(|shard| shard.state_hash_at(position)))
            }),
            Kind::Publish => PUBLISH.serve(body, move |frame| ready(self.channels.handle_publish(from, frame))),
            Kind::PubSubQuery => PUBSUB_QUERY.serve(body, move |it| ready(Ok(self.channels.handle_pubsub_query(it)))),
            Kind::SubscriberCounts => {
                SUBSCRIBER_COUNTS.serve(body, move |it| ready(Ok(self.channels.apply_update(from, it))))
            }
            Kind::Waiters => WAITERS.serve(body, move |it| ready(Ok(self.waiters.apply_update(from, it)))),
            Kind::KeyCounts => KEY_COUNTS.serve(body, async move |()| self.count_keys(group).await),
            Kind::NotifyFlags => NOTIFY_FLAGS.serve(body, async move |it| self.set_notify_flags(it).await),
            Kind::ShardEvents => {
                SHARD_EVENTS.serve(body, async move |it| self.feed.handle_shard_events(group, it).await)
            }
            Kind::ChildProgress => CHILD_PROGRESS.serve(body, move |()| ready(Ok(self.replicas.child_progress(group)))),
            Kind::SplitPoint => {
                SPLIT_POINT.serve(body, move |by| ready(Ok(self.membership.split_point_here(group, by))))
            }
            Kind::SlotSamples => {
                SLOT_SAMPLES.serve(body, move |()| ready(Ok(self.membership.slot_samples_here(group))))
            }
            Kind::FinalOutcome => FINAL_OUTCOME.serve(body, move |it| ready(Ok(self.router.final_outcome_here(it)))),
            Kind::ScriptCache => SCRIPT_CACHE.serve(body, move |it| ready(Ok(self.scripts.handle_peer_request(it)))),
            Kind::ScriptKill => SCRIPT_KILL.serve(body, move |it| ready(Ok(self.kill_scripts(&it)))),
            Kind::CacheMemoryLimit => CACHE_MEMORY_LIMIT.serve(body, move |()| {
                ready(Ok(self.memory_bytes_max().map(|bytes| bytes + self.ctx.config.settings.lendable_bytes)))
            }),
            Kind::MemoryLimit => MEMORY_LIMIT.serve(body, move |()| ready(Ok(self.memory_bytes_max()))),
            Kind::FreeDiskSpace => FREE_DISK_SPACE.serve(body, move |()| ready(Ok(self.free_disk_bytes()))),
            Kind::ConsumerPolls => CONSUMER_POLLS.serve(body, move |group| ready(Ok(self.consumer_polls.ages(group)))),
            Kind::IdleTimes => IDLE_TIMES.serve(body, move |it| ready(Ok(Repeated(self.replicas.idle_ms(&it.0))))),
            Kind::CursorLookup => {
                CURSOR_LOOKUP.serve(body, move |cursor| ready(Ok(ResumeKey(self.replicas.cursors.redeem(cursor)))))
            }
            Kind::View => {
                VIEW.serve(body, async move |request| self.views.serve_request(group, request).await.map(RawBody))
            }
            Kind::ProbeHistory => PROBE_HISTORY.serve(body, move |last| ready(Ok(self.probe.report_since(last)))),
            Kind::InspectHttp => INSPECT_HTTP.serve(body, move |it| self.handle_inspection(InspectionTopic::Http, it)),
            Kind::InspectRedisClients => INSPECT_REDIS_CLIENTS
                .serve(body, move |question| self.handle_inspection(InspectionTopic::RedisClients, question)),
            Kind::StatusExchange | Kind::AddressGossip => refuse(Reason::UnknownKind, "the transport serves this kind"),
        }
    }

    async fn set_notify_flags(&self, setting: NotifySetting) -> Result<(), PeerRequestRefusal> {
        self.channels.handle_notify_flags(setting).await;
        Ok(())
    }

    async fn count_keys(&self, group: GroupId) -> Result<Repeated<KeyCounts>, PeerRequestRefusal> {
        Ok(Repeated(count_keys(&self.replica_or_refuse(group)?).await))
    }

    fn kill_scripts(&self, Repeated(ids): &Repeated<u64>) -> Repeated<u64> {
        let runner = &self.replicas.script_runner;
        runner.kill_scripts(ids);
        Repeated(if ids.is_empty() { runner.kill_slow_scripts() } else { Vec::new() })
    }

    fn memory_bytes_max(&self) -> Option<u64> {
        self.ctx.config.settings.memory_bytes_max
    }

    fn free_disk_bytes(&self) -> Option<u64> {
        let space = self.ctx.directory.disk_space();
        (0 < space.total_bytes).then_some(space.free_bytes)
    }

    fn reserve_for_entries(&self, bytes: u64) -> Result<WalReservation, PeerRequestRefusal> {
        let room = self.ctx.directory.wal().reserve_for_follower_append(bytes);
        room.map_err(|full| PeerRequestRefusal::new(Reason::NotNow, format!("no room for entries: {full}")))
    }

    fn replica_or_refuse(&self, group: GroupId) -> Result<Shard, PeerRequestRefusal> {
        self.replicas
            .get_by_group(group)
            .ok_or_else(|| PeerRequestRefusal::new(Reason::NoReplica, format!("there is no replica of {group} here")))
    }
}
