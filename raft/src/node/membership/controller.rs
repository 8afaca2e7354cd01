//! The leader of the meta shard works through what operators asked for: it takes new nodes in, says
//! which replica goes where next, and takes nodes off the map that have nothing any more.
//!
//! ```text
//!   Begin{add} ------> claim the node ------> Joined ---.
//!   Begin{remove} ------------------------------------- policy::next --> Place{shard, nodes} ...
//!                                                        each shard's leader does it: see `members`
//!                                                        nothing left --> Forget, End
//! ```
//!
//! It remembers nothing: all it goes by is the map and who can be reached. So the next leader goes on
//! where this one stopped, and a decision that crosses another one is void and made anew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Inner;
use super::placement::policy;
use crate::command::membership::{Decision, Request};
use crate::command::meta::MetaCommand;
use crate::limits;
use crate::net::Address;
use crate::shard::Shard;
use crate::state::meta::{Meta, NodePhase, OperationRecord};
use crate::transport::bootstrap::{Claim, Verdict};
use crate::transport::frame::Kind;
use crate::types::{Epoch, LogTime, NodeId, Term};

/// Time between two looks at the map, while there is something to do.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Works through the map whenever the replica here leads the meta shard, for ever.
pub(super) async fn run(inner: Arc<Inner>, meta: Shard) {
    loop {
        let before = meta.leadership();
        if before.leader == Some(meta.me()) {
            let (term, since) = (before.term, Instant::now());
            let leader = MetaLeader { inner: &inner, meta: &meta, term, since };
            // Whichever notices first that it leads no more ends both: should this node lead again a
            // moment later, the other would go on alone.
            tokio::select! {
                biased;
                () = leader.welcome() => {}
                () = leader.decide() => {}
                () = leader.upgrade() => {}
            }
        }
        if meta.leadership() == before {
            meta.leadership_changed().await;
        }
    }
}

/// One time of leading the meta shard.
struct MetaLeader<'a> {
    inner: &'a Inner,
    meta: &'a Shard,
    term: Term,
    since: Instant,
}

impl MetaLeader<'_> {
    fn lasts(&self) -> bool {
        let now = self.meta.leadership();
        now.leader == Some(self.meta.me()) && now.term == self.term
    }

    /// Waits until there may be something else to do.
    async fn next_look(&self, map: &Meta) {
        let mut tables = self.inner.table.subscribe();
        let changed = tables.wait_for(|table| table.version() != map.version());
        let is_busy = !map.changes().is_empty()
            || map.operations().values().any(|operation| operation.ended.is_none());
        // Who can be reached changes without the map.
        let pause = if is_busy { LOOK_INTERVAL } else { limits::LEADER_LOOK_INTERVAL };
        // Its end is no news either way.
        drop(timeout(pause, changed).await);
    }

    /// Asks nodes that are to join to take their place, until they have or it is given up.
    async fn welcome(&self) {
        let mut asked: BTreeMap<NodeId, Instant> = BTreeMap::new();
        while self.lasts() {
            let table = self.inner.table();
            let map = table.meta();
            let joining = map.nodes().iter().filter(|(_, it)| it.phase == NodePhase::Joining);
            for (node, record) in joining {
                let first = *asked.entry(*node).or_insert_with(Instant::now);
                let address = Address(record.addresses.peer.clone());
                match self.claim(map, *node, &address).await {
                    Ok(Verdict::Done) => {
                        let joined = MetaCommand::Joined { node: *node };
                        self.tell(joined).await;
                    }
                    Ok(Verdict::Taken(why) | Verdict::Refused(why)) => {
                        self.turn_away(*node, format!("{address} cannot be {node}: {why}")).await;
                    }
                    Err(why) if limits::NEW_NODE_PATIENCE <= first.elapsed() => {
                        self.turn_away(*node, why).await;
                    }
                    Err(why) => tracing::info!(%node, why, "the new node has not joined yet"),
                }
            }
            self.next_look(map).await;
        }
    }

    async fn claim(&self, map: &Meta, node: NodeId, at: &Address) -> Result<Verdict, String> {
        let is_known = |it: &NodeId, phase: NodePhase| *it == node || phase != NodePhase::Joining;
        let nodes = map.nodes().iter().filter(|(it, record)| is_known(it, record.phase));
        let nodes = nodes.map(|(it, record)| (*it, Address(record.addresses.peer.clone())));
        // The numbers are for those who found a cluster.
        let (cluster, nodes) = (map.cluster(), nodes.collect());
        let claim = Claim { cluster, node, nodes, shards: 0, replicas: 0 };
        self.inner.ask(at, Kind::Claim, claim.encode()).await
    }

    /// Gives up on a node that was to join.
    async fn turn_away(&self, node: NodeId, why: String) {
        tracing::warn!(%node, why, "the new node does not join");
        let table = self.inner.table();
        let running = table.meta().operations().iter();
        let about = running.filter(|(_, it)| it.node == Some(node) && it.ended.is_none());
        for (operation, _) in about {
            let why = shortened(why.clone());
            let decision = Decision::End { operation: *operation, failed: Some(why) };
            // The node itself is forgotten next: nobody waits for it any more.
            self.make(self.inner.table().version(), decision).await;
        }
    }

    /// Makes one decision after another.
    async fn decide(&self) {
        while self.lasts() {
            let table = self.inner.table();
            let map = table.meta();
            match self.next(map) {
                Some(decision) => {
                    tracing::info!(?decision, "decided");
                    if !self.make(map.version(), decision).await {
                        sleep(LOOK_INTERVAL).await;
                    }
                }
                None => self.next_look(map).await,
            }
        }
    }

    /// Has the map say which release every node runs, once each has noted that its data needs it.
    async fn upgrade(&self) {
        while self.lasts() {
            let table = self.inner.table();
            let map = table.meta();
            if let Some(release) = self.inner.next_release(map).await {
                tracing::info!(%release, "every node runs this release: what came with it is used now");
                self.tell(MetaCommand::Release(release)).await;
            }
            self.next_look(map).await;
        }
    }

    /// Returns what to decide next, if anything.
    fn next(&self, map: &Meta) -> Option<Decision> {
        let cluster_state = self.inner.cluster_state();
        let next = policy::next(map, &cluster_state);
        for stuck in &next.stuck {
            tracing::debug!(shard = %stuck.shard, why = stuck.why, "a replica stays for now");
        }
        self.hopeless(map)
            .or_else(|| leftover(map))
            .or_else(|| {
                // What was just taken in gets its share once it can be reached and has room.
                let rests = next.decision.is_none()
                    && next.stuck.is_empty()
                    && map.changes().is_empty()
                    && !map.is_paused();
                self.ended(map, |node| {
                    rests
                        && cluster_state.reachable.contains(&node)
                        && policy::held_up(map, &cluster_state, node).is_none()
                })
            })
            .or(next.decision)
    }

    /// Finds a change that waits for a node which is not there, or is to go itself.
    fn hopeless(&self, map: &Meta) -> Option<Decision> {
        let leaves = |node: NodeId| {
            let phase = map.nodes().get(&node).map(|record| record.phase);
            phase.is_none_or(|phase| matches!(phase, NodePhase::Leaving { .. }))
        };
        map.changes().iter().find_map(|(shard, change)| {
            let old = &map.shards()[shard].replicas;
            let new = change.replicas.iter().filter(|replica| !old.contains(replica));
            let lost = new.map(|replica| replica.node()).any(|node| {
                // One whose disk is full answers, and takes nothing.
                leaves(node) || self.is_silent(node) || self.inner.leaders.is_full(node)
            });
            (lost && !change.taken_back).then_some(Decision::TakeBack { shard: *shard })
        })
    }

    /// Whether a node has been silent for so long that nobody should wait for it.
    fn is_silent(&self, node: NodeId) -> bool {
        if node == self.inner.me() || self.since.elapsed() < limits::NEW_NODE_PATIENCE {
            return false;
        }
        let heard_ms = self.inner.transport().peer(node).and_then(|peer| peer.heard_ms_ago());
        heard_ms.is_none_or(|ms| limits::NEW_NODE_PATIENCE <= Duration::from_millis(ms))
    }

    /// Finds an operation that has come to its end.
    fn ended(&self, map: &Meta, is_settled: impl Fn(NodeId) -> bool) -> Option<Decision> {
        let running = map.operations().iter().filter(|(_, it)| it.ended.is_none());
        running.into_iter().find_map(|(operation, record)| {
            let leads = |node| self.may_lead(node, record.begun);
            let failed = outcome(map, record, &is_settled, leads)?;
            Some(Decision::End { operation: *operation, failed })
        })
    }

    /// Whether a node leads anything, by what it has told since a moment. One that is silent does not.
    fn may_lead(&self, node: NodeId, since: LogTime) -> bool {
        let now = self.meta.time().current();
        let elapsed_ms = now.map_or(0, |now| now.0.saturating_sub(since.0));
        let told = self.inner.node_facts().into_iter().find(|it| it.node == node && it.is_fresh());
        told.is_some_and(|told| {
            told.told_ms_ago.is_none_or(|ms| elapsed_ms <= ms)
                || told.replicas.iter().any(|replica| replica.leads)
        })
    }

    /// Has the meta shard carry a decision out. Returns whether it did.
    async fn make(&self, at: Epoch, decision: Decision) -> bool {
        self.tell(MetaCommand::Decide { at, decision: Box::new(decision) }).await
    }

    /// Has the meta shard take a command, and waits until this node knows. Returns whether that
    /// changed anything.
    async fn tell(&self, command: MetaCommand) -> bool {
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        match self.inner.change_map(command, deadline).await {
            Ok((_, changed)) => changed,
            Err(error) => {
                tracing::info!(%error, "the map is not changed");
                false
            }
        }
    }
}

/// Finds a node that has nothing any more, or that nobody waits for.
fn leftover(map: &Meta) -> Option<Decision> {
    let is_awaited = |node: &NodeId| {
        map.operations().values().any(|it| it.node == Some(*node) && it.ended.is_none())
    };
    map.nodes().iter().find_map(|(node, record)| {
        let is_left = match record.phase {
            NodePhase::Joining => !is_awaited(node),
            NodePhase::Leaving { .. } => true,
            NodePhase::Active | NodePhase::Draining => false,
        };
        let forget = Decision::Forget { node: *node };
        let command = MetaCommand::Decide { at: map.version(), decision: Box::new(forget.clone()) };
        (is_left && map.after(&command).is_some()).then_some(forget)
    })
}

/// Returns what has become of an operation, if it has ended. `is_settled`: whether a node has all that
/// it should get. `leads`: whether a node leads anything.
fn outcome(
    map: &Meta,
    operation: &OperationRecord,
    is_settled: impl Fn(NodeId) -> bool,
    leads: impl Fn(NodeId) -> bool,
) -> Option<Option<String>> {
    let phase = |node: NodeId| map.nodes().get(&node).map(|record| record.phase);
    match &operation.request {
        Request::Add { .. } => match operation.node.and_then(phase) {
            Some(NodePhase::Joining) => None,
            Some(NodePhase::Active | NodePhase::Draining) => {
                operation.node.is_some_and(is_settled).then_some(None)
            }
            Some(NodePhase::Leaving { .. }) | None => Some(Some("the node went again".into())),
        },
        Request::Remove { node } => phase(*node).is_none().then_some(None),
        Request::Replace { node, .. } => match phase(*node) {
            None => Some(None),
            Some(NodePhase::Leaving { .. }) => None,
            Some(_) => Some(Some("the node that was to take its place went again".into())),
        },
        Request::Drain { node } if phase(*node) == Some(NodePhase::Draining) => {
            (!leads(*node)).then_some(None)
        }
        Request::Drain { .. } => Some(Some("it was taken back".into())),
        Request::Undrain { .. } | Request::Pause | Request::Resume => Some(None),
    }
}

/// Cuts a text to what the map takes.
fn shortened(mut text: String) -> String {
    while limits::TEXT_BYTES_MAX < text.len() {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::{Host, request, with_hosts};
    use crate::transport::exchange::Eligibility;
    use crate::types::ShardId;

    /// Returns the map of a cluster whose shard 1 is on its way to the node that lacks it, and that
    /// node.
    fn with_a_newcomer(map: &Meta) -> (Meta, NodeId) {
        let shard = ShardId(1);
        let mut nodes: Vec<_> = map.replicas(shard).iter().map(|replica| replica.node()).collect();
        let newcomer = map.nodes().keys().find(|node| !nodes.contains(node));
        let newcomer = *newcomer.expect("it has three of four");
        nodes[2] = newcomer;
        let decision = Box::new(Decision::Place { shard, nodes });
        let place = MetaCommand::Decide { at: map.version(), decision };
        (map.after(&place).expect("it may go there"), newcomer)
    }

    #[test]
    fn a_change_towards_a_full_disk_is_taken_back_once() {
        with_hosts(4, |hosts, _fabric| async move {
            let deadline = Instant::now() + Duration::from_secs(10);
            let founded = hosts[0].node.init(request(&[0, 1, 2, 3]), deadline).await;
            founded.expect("all are free");
            let inner = |host: &Host| Arc::clone(&host.node.inner);
            let leads =
                |inner: &Arc<Inner>| inner.shard(ShardId::META).is_some_and(|it| it.leads());
            let inner = hosts.iter().map(inner).find(leads).expect("founding elects one");
            let meta = inner.shard(ShardId::META).expect("it leads it");
            let leader = MetaLeader {
                inner: &inner,
                meta: &meta,
                term: Term::default(),
                since: Instant::now(),
            };

            let (map, newcomer) = with_a_newcomer(inner.table().meta());
            assert_eq!(leader.hopeless(&map), None, "it has room");
            inner.leaders.hear(newcomer, Eligibility::DiskFull, &[]);
            let take_back = Decision::TakeBack { shard: ShardId(1) };
            assert_eq!(leader.hopeless(&map), Some(take_back.clone()));
            let decided = MetaCommand::Decide { at: map.version(), decision: Box::new(take_back) };
            let after = map.after(&decided).expect("nobody has voted yet");
            assert_eq!(leader.hopeless(&after), None, "that was said");
        });
    }
}
