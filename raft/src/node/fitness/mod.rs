//! The one judgement of a node's own fitness (decision 53), from work that has not finished.
//!
//! ```text
//!   the log's oldest open call --+                 +--> Fitness: leadership, readiness, Sentinel, the health rules
//!   replicas that do not advance +--> own vitals --+
//!   pings to the neighbours -----+        |        +--> NodeCondition: timeouts, elections, heartbeats, routing
//!          +--> their  vitals ------> compared
//! ```
//!
//! A node's *neighbours* are the other voters of shard 0 and of the shards that it stores. A ping needs neither disk
//! nor replica, so it measures the link alone.
//!
//! ```text
//!   ping     1
//!   answer   1 | fitness u8 (and impairment u8) | five times in ms, u32 each | full log u8: see NodeVitals
//!              | three times (count u16, node u32 ..): the late, the slow and the quick neighbours
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_codec::{CollectMap, NODES, layout};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_sys::mutant::Mutant;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval};

use self::link::PingedLink;
pub use self::rates::LINK_RATE;
use self::rates::{LinkRateMessage, LinkRates, ProbePace};
use self::verdict::{Comparison, FitnessJudge, STALL_TIME, WaitLimits};
pub use self::verdict::{Fitness, Impairment, NodeVitals};
use self::witnesses::{LinkFindings, SlowLinkJudge};
use super::context::{NodeContext, RoutingTable};
use super::replicas::LocalReplicas;
use crate::replica::Shard;
use crate::replica::condition::{NodeCondition, NodeDelays, SLOW_STEP_MIN, SlowStep};

mod link;
mod rates;
mod verdict;
mod witnesses;

#[cfg(test)]
mod tests;

pub const PING: PeerCall<(), PingAnswer> = PeerCall::new(PeerRequestKind::Ping).version(1);

const JUDGEMENT_INTERVAL: Duration = Duration::from_millis(100);
/// The round trip to a majority that is not connected.
const UNREACHABLE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PingAnswer {
    vitals: NodeVitals,
    /// The neighbours whose round trips from the answering node are too long for a lease.
    late_nodes: Vec<NodeId>,
    /// The neighbours whose round trips have been late for as long as would make a complaint.
    slow_nodes: Vec<NodeId>,
    /// The neighbours whose round trips have lately all been timely.
    quick_nodes: Vec<NodeId>,
}

layout!(struct PingAnswer { vitals, late_nodes: NODES, slow_nodes: NODES, quick_nodes: NODES });

/// Measures this node, and keeps its verdict on itself.
pub struct FitnessMonitor {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    /// What this node has found at the last judgement, and its neighbours' vitals as of their last answers.
    findings: Mutex<(PingAnswer, BTreeMap<NodeId, NodeVitals>)>,
    /// When a write was last refused because the log was full.
    log_full_at: Mutex<Option<Instant>>,
    rates: Mutex<LinkRates>,
    has_slow_link: AtomicBool,
    /// Notified when this node stops being fit, or finds a slow link.
    has_worsened: Notify,
}

/// A ping's peer, the number of its connection, and its answer.
type PendingPing = BoxFuture<'static, (NodeId, u64, Option<PingAnswer>)>;

/// What the task that judges the node keeps between two judgements.
struct Examination<'a> {
    monitor: &'a FitnessMonitor,
    limits: WaitLimits,
    judge: FitnessJudge,
    /// The neighbours, and the routing table that named them.
    neighbours: (Arc<RoutingTable>, BTreeSet<NodeId>),
    /// The links to the neighbours that are connected.
    links: BTreeMap<NodeId, PingedLink>,
    /// The replicas that have committed entries to apply: the last index that each has applied, and since when.
    unapplied: BTreeMap<ShardId, (u64, Instant)>,
    slow_link_judge: SlowLinkJudge,
    probe_pace: ProbePace,
}

impl FitnessMonitor {
    pub fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>) -> Self {
        let (findings, log_full_at, rates, has_slow_link, has_worsened) = Default::default();
        Self { ctx, replicas, findings, log_full_at, rates, has_slow_link, has_worsened }
    }

    pub fn record_link_rate(&self, from: NodeId, message: &LinkRateMessage) {
        self.rates.lock().record(from, message);
    }

    pub fn fitness(&self) -> Fitness {
        self.findings.lock().0.vitals.fitness
    }

    /// Whether this node reaches a majority in time, but not a node that a better placed peer does.
    pub(super) fn has_slow_link(&self) -> bool {
        self.has_slow_link.load(Ordering::Relaxed)
    }

    pub(super) fn has_stalled_disk(&self) -> bool {
        STALL_TIME <= self.own_vitals().lasting_disk_wait
    }

    pub(super) fn note_full_log(&self) {
        *self.log_full_at.lock() = Some(Instant::now());
    }

    /// Whether one of this node's waits exceeds its limit now.
    pub fn has_complaint(&self) -> bool {
        self.own_vitals().complaint(WaitLimits::new(self.ctx.config.settings.timers())).is_some()
    }

    /// Returns this node's vitals, of which those of the disk are measured now.
    pub fn own_vitals(&self) -> NodeVitals {
        let disk = self.ctx.directory.wal().disk_waits();
        NodeVitals { latest_disk_wait: disk.latest, lasting_disk_wait: disk.lasting, ..self.findings.lock().0.vitals }
    }

    pub fn answer_ping(&self) -> PingAnswer {
        let vitals = self.own_vitals();
        PingAnswer { vitals, ..self.findings.lock().0.clone() }
    }

    /// Returns what is wrong with this node and with its connected neighbours, each by its own word.
    pub fn impaired_nodes(&self) -> BTreeMap<NodeId, Impairment> {
        let (own, neighbours) = &*self.findings.lock();
        let all = neighbours.iter().map(|(node, vitals)| (*node, vitals)).chain([(self.ctx.node_id(), &own.vitals)]);
        all.filter_map(|(node, vitals)| Some((node, vitals.impairment()?))).collect_map()
    }

    /// Returns a node's vitals as of the last judgement. `None`: it has answered no ping, or is no connected neighbour.
    pub fn last_vitals_of(&self, node: NodeId) -> Option<NodeVitals> {
        let (own, neighbours) = &*self.findings.lock();
        if node == self.ctx.node_id() { Some(own.vitals) } else { neighbours.get(&node).copied() }
    }

    /// Waits until this node stops being fit, or finds a slow link. Only one task may wait.
    pub(super) async fn wait_until_worsened(&self) {
        self.has_worsened.notified().await;
    }

    /// Pings the neighbours and judges this node, until the node stops.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (mut examination, mut pings) = (Examination::new(self), FuturesUnordered::new());
            let mut probes = FuturesUnordered::new();
            let mut ticks = interval(JUDGEMENT_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut judged_at = Instant::now();
            loop {
                tokio::select! {
                    biased;
                    Some((node, connection, answer)) = pings.next() => examination.end_ping(node, connection, answer),
                    Some(reached) = probes.next() => examination.end_probe(reached),
                    _now = ticks.tick() => {
                        examination.update_links();
                        probes.extend(examination.compare_rates());
                        let own = examination.judge(std::mem::replace(&mut judged_at, Instant::now()).elapsed());
                        pings.extend(examination.send_due_pings(own));
                    }
                }
            }
        })
    }

    fn set_has_slow_link(&self, has_slow_link: bool) {
        if self.has_slow_link.swap(has_slow_link, Ordering::Relaxed) == has_slow_link {
            return;
        }
        if has_slow_link {
            tracing::warn!("this node leaves leading to others, because its link to one node is slow");
            self.has_worsened.notify_one();
        }
        self.ctx.transport().trigger_status_exchange();
    }

    fn announce(&self, own: &NodeVitals) {
        let (disk_ms, round_trip_ms) = (own.latest_disk_wait.as_millis(), own.round_trip.as_millis());
        match own.fitness {
            Fitness::Fit => tracing::info!("this node is fit again"),
            Fitness::Doubtful(part) => {
                tracing::info!(%part, disk_ms, round_trip_ms, "this node leaves leading to others")
            }
            Fitness::Unfit(part) => {
                tracing::warn!(%part, disk_ms, round_trip_ms, "this node is unfit, and sends its clients elsewhere");
            }
        }
        if own.fitness != Fitness::Fit {
            self.has_worsened.notify_one();
        }
        self.ctx.transport().trigger_status_exchange();
    }
}

impl<'a> Examination<'a> {
    fn new(monitor: &'a FitnessMonitor) -> Self {
        Self {
            monitor,
            limits: WaitLimits::new(monitor.ctx.config.settings.timers()),
            judge: FitnessJudge::default(),
            neighbours: Default::default(),
            links: BTreeMap::new(),
            unapplied: BTreeMap::new(),
            slow_link_judge: SlowLinkJudge::default(),
            probe_pace: ProbePace::default(),
        }
    }

    /// Keeps a link for each neighbour that is connected.
    fn update_links(&mut self) {
        let (ctx, table) = (&self.monitor.ctx, self.monitor.ctx.routing_table());
        if !Arc::ptr_eq(&table, &self.neighbours.0) || !table.has_cluster_map() {
            self.neighbours = (Arc::clone(&table), neighbours_in(ctx, &table));
        }
        let neighbours = &self.neighbours.1;
        self.links.retain(|node, link| neighbours.contains(node) && link.is_connected());
        for &node in neighbours {
            if !self.links.contains_key(&node)
                && let Some(peer) = ctx.transport().peer(node).filter(PeerHandle::is_connected)
            {
                self.links.insert(node, PingedLink::new(peer));
            }
        }
        self.links.values_mut().for_each(PingedLink::measure_traffic);
    }

    /// Judges the links that are full. Returns the probe of a timely one, if that is due.
    fn compare_rates(&mut self) -> Option<BoxFuture<'static, Option<u64>>> {
        let count = self.links.len();
        let backlog_bytes = self.monitor.replicas.all().iter().map(Shard::proposed_bytes).sum();
        let (mut full, mut timely, mut own_full) = (Vec::new(), Vec::new(), 0);
        for (node, link) in &mut self.links {
            let rate = link.rate_if_full(backlog_bytes, self.limits);
            own_full += usize::from(rate.is_some());
            link.is_narrow = rate.is_some_and(|rate| self.monitor.rates.lock().is_narrow(*node, rate, count));
            match rate.or_else(|| self.monitor.rates.lock().present_limit_of(*node)) {
                Some(rate) => full.push(rate),
                None => timely.push(&*link),
            }
        }
        let rate = full.into_iter().max().filter(|_| self.probe_pace.take_turn())?;
        let is_of_majority = count - own_full < self.neighbours.1.len().div_ceil(2);
        let nearest = timely.into_iter().min_by_key(|link| link.latest_round_trip()).filter(|_| !is_of_majority);
        let probe = nearest.map(|link| rates::probe(link.peer(), link.distance(), rate, count));
        if is_of_majority && 0 < own_full {
            self.tell_neighbours(&LinkRateMessage::Limit(rate));
        }
        probe
    }

    fn end_probe(&self, reached: Option<u64>) {
        if let Some(message) = reached.map(LinkRateMessage::Reached) {
            tracing::debug!(?message, "a link was measured, since another is full");
            self.monitor.record_link_rate(self.monitor.ctx.node_id(), &message);
            self.tell_neighbours(&message);
        }
    }

    /// It is repeated while it matters, so no answer is needed.
    fn tell_neighbours(&self, message: &LinkRateMessage) {
        self.links.values().for_each(|link| drop(link.peer().call(LINK_RATE, GroupId::default(), message)));
    }

    fn send_due_pings(&mut self, own: NodeVitals) -> Vec<PendingPing> {
        let mut pings = Vec::new();
        for (&node, link) in &mut self.links {
            if !link.begin_ping(own, JUDGEMENT_INTERVAL / 2) {
                continue;
            }
            let (connection, answer) = (link.connection(), link.peer().call(PING, GroupId::default(), &()));
            pings.push(answer.map(move |answer| (node, connection, answer.ok())).boxed());
        }
        pings
    }

    fn end_ping(&mut self, node: NodeId, connection: u64, answer: Option<PingAnswer>) {
        let timely_max = self.allow_for_best_peer(self.limits.round_trip);
        if let Some(link) = self.links.get_mut(&node).filter(|link| link.connection() == connection) {
            link.end_ping(answer, timely_max, self.limits);
        }
    }

    /// Lengthens a limit on round trips by those of the best connected peer: where all are slow, none is late.
    fn allow_for_best_peer(&self, limit: Duration) -> Duration {
        let round_trips = self.links.values().filter_map(|link| Some(link.peer_vitals()?.round_trip));
        limit + 2 * round_trips.min().unwrap_or(UNREACHABLE)
    }

    /// Judges the node, `interval` after the last time, and publishes the result. Returns the node's vitals.
    fn judge(&mut self, interval: Duration) -> NodeVitals {
        let mut own = self.measure();
        let complaint = own.complaint(self.limits);
        // A process that was paused has not watched its symptoms for that long.
        let interval = interval.min(self.limits.wait / 2);
        let symptom = self.judge.judge(&own, complaint, self.compare(complaint), interval);
        if symptom == Some(Impairment::Link) && self.links.values().any(|link| link.is_narrow) {
            self.judge.lengthen_probation();
        }
        let before = std::mem::replace(&mut own.fitness, self.judge.fitness());

        let found = self.classify_links(own);
        let answers = self.links.iter().map(|(node, link)| (*node, link.last_answer.as_ref().map(|(_, it)| it)));
        let (me, peers, limits) = (self.monitor.ctx.node_id(), answers.collect_map(), self.limits);
        let findings = LinkFindings { me, own: &found, peers, limits };
        self.publish_condition(&findings, symptom);
        let has_slow_link = self.slow_link_judge.judge(&findings, interval);
        self.monitor.set_has_slow_link(has_slow_link && !Mutant::SingleSlowLinkIgnored.is_enabled());

        let peers = self.links.iter().filter_map(|(node, link)| Some((*node, *link.peer_vitals()?)));
        *self.monitor.findings.lock() = (found, peers.collect_map());
        if own.fitness != before {
            self.monitor.announce(&own);
        }
        own
    }

    fn classify_links(&self, vitals: NodeVitals) -> PingAnswer {
        let lease = self.allow_for_best_peer(self.monitor.ctx.config.settings.election_max);
        let timely_max = self.allow_for_best_peer(self.limits.round_trip);
        let nodes = |matches: &dyn Fn(&PingedLink) -> bool| {
            self.links.iter().filter(|(_, link)| matches(link)).map(|(node, _)| *node).collect()
        };
        PingAnswer {
            vitals,
            late_nodes: nodes(&|link| lease < link.latest_round_trip()),
            slow_nodes: nodes(&|link| self.limits.wait <= link.lateness(timely_max)),
            quick_nodes: nodes(&|link| link.last_answer.is_some() && link.lateness(timely_max).is_zero()),
        }
    }

    fn measure(&mut self) -> NodeVitals {
        let timely_max = self.allow_for_best_peer(self.limits.round_trip);
        let is_log_full = self.monitor.log_full_at.lock().is_some_and(|at| at.elapsed() < self.limits.wait);
        NodeVitals {
            apply_wait: self.measure_apply_wait(),
            round_trip: self.of_majority(PingedLink::round_trip).unwrap_or(UNREACHABLE),
            // Without a majority of connections there is nothing to compare, as while the node starts.
            lateness: self.of_majority(|link| link.lateness(timely_max)).unwrap_or_default(),
            is_log_full,
            ..self.monitor.own_vitals()
        }
    }

    /// Returns the longest wait among the best links that make a majority with this node, if so many are connected.
    fn of_majority(&self, wait: impl Fn(&PingedLink) -> Duration) -> Option<Duration> {
        let mut waits: Vec<_> = self.links.values().map(wait).chain([Duration::ZERO]).collect();
        waits.sort_unstable();
        waits.get(self.neighbours.1.len().div_ceil(2)).copied()
    }

    fn measure_apply_wait(&mut self) -> Duration {
        let behind = |shard: &Shard| {
            let (id, applied) = (shard.group().shard, shard.applied_index_if_behind()?);
            let unchanged = self.unapplied.get(&id).filter(|(before, _)| *before == applied);
            Some((id, unchanged.copied().unwrap_or((applied, Instant::now()))))
        };
        let replicas = self.monitor.replicas.all();
        self.unapplied = replicas.iter().filter_map(behind).collect_map();
        let waits = self.unapplied.values().map(|(_, since)| since.elapsed());
        waits.chain(replicas.iter().map(Shard::scripts_overdue_for)).max().unwrap_or_default()
    }

    fn compare(&self, complaint: Option<Impairment>) -> Comparison {
        let answers = self.links.values().filter_map(|link| link.last_answer.as_ref());
        let is_better = |(own, theirs): &&(NodeVitals, PingAnswer)| {
            complaint.is_some_and(|part| theirs.vitals.is_far_better_than(own, part, self.limits))
        };
        Comparison {
            nodes: self.neighbours.1.len() + 1,
            better: answers.clone().filter(is_better).count(),
            well: answers.filter(|(_, theirs)| theirs.vitals.is_well(self.limits)).count(),
        }
    }

    fn publish_condition(&self, findings: &LinkFindings<'_>, symptom: Option<Impairment>) {
        let (ctx, own) = (&self.monitor.ctx, &findings.own.vitals);
        let delays_of = |link: &PingedLink| NodeDelays {
            round_trip: link.round_trip(),
            sync: link.peer_vitals().unwrap_or(own).latest_disk_wait,
        };
        let own_delays = NodeDelays { round_trip: Duration::ZERO, sync: own.latest_disk_wait };
        let delays = self.links.iter().map(|(node, link)| (*node, delays_of(link)));
        let sync = self.of_majority(|link| delays_of(link).sync).map(|of_peers| of_peers.max(own_delays.sync));
        let steps = [(SlowStep::RoundTrip, self.of_majority(PingedLink::distance)), (SlowStep::Sync, sync)];
        ctx.condition.store(Arc::new(NodeCondition {
            slow_step: steps.into_iter().find(|(_, time)| Some(SLOW_STEP_MIN) <= *time).map(|(step, _)| step),
            declines_leading: own.fitness != Fitness::Fit,
            late_nodes: findings.witnesses_of_late_nodes(),
            is_disk_stalled: symptom == Some(Impairment::Disk) || STALL_TIME <= own.lasting_disk_wait,
            delays: delays.chain([(ctx.node_id(), own_delays)]).collect_map(),
            slowest_round_trip: self.links.values().map(PingedLink::lasting_round_trip).max().unwrap_or_default(),
        }));
        for shard in self.monitor.replicas.all() {
            shard.check_if_blocked();
            shard.check_backlog();
        }
    }
}

fn neighbours_in(ctx: &NodeContext, table: &RoutingTable) -> BTreeSet<NodeId> {
    if !table.has_cluster_map() {
        return ctx.transport().peers().iter().map(PeerHandle::node_id).collect();
    }
    let (me, shards) = (ctx.node_id(), table.cluster_map().shards().values());
    let shared = shards.filter(|it| it.id() == ShardId::META || it.replicas.iter().any(|it| it.node() == me));
    shared.flat_map(|it| ctx.other_nodes(&it.replicas)).collect()
}

impl fmt::Debug for FitnessMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FitnessMonitor").finish_non_exhaustive()
    }
}
