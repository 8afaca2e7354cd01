//! Keeps a table of what each node's clients wait for up to date on all nodes (decision 48): its subscribers, or its
//! blocked clients.
//!
//! A node sends each peer the rows that have changed, one numbered update at a time. An update with the number 0
//! replaces all earlier ones. A peer refuses any other that does not follow its last, and the node then begins again.
//!
//! ```text
//!   update   number u64 | row ...
//!   answer   whether it was accepted
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode};
use steadfast_io::transport::call::{PeerCall, PeerCallError, Repeated};
use steadfast_raft::node::context::NodeContext;
use steadfast_sys::runtime::watch::LatestValueSender;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// After so long a peer counts as silent, and nobody waits for it any more.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a node with rows sends an update even if nothing has changed.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// For how long a peer's rows hold without an update.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const UPDATE_BYTES_MAX: usize = 256 << 10;

/// A table with a row for each node and name.
pub(crate) trait Census: Sync {
    type Name: Clone + Ord + Send;
    type Row: Encode + Decode + Send + Sync + 'static;
    const UPDATE: PeerCall<CensusUpdate<Self::Row>, bool>;
    /// For how long a node sends nothing after each update, so that many changes share the next.
    const PAUSE: Duration;

    fn changes(&self) -> &CensusChanges<Self::Name>;
    fn exchange(&self) -> &CensusExchange;
    fn has_own_rows(&self) -> bool;
    fn own_names(&self) -> BTreeSet<Self::Name>;
    /// Returns this node's row, which may say that it has nothing.
    fn own_row(&self, name: Self::Name) -> Self::Row;
    fn set_row(&self, peer: NodeId, row: Self::Row);
    fn forget(&self, peer: NodeId);

    /// Applies a peer's update, unless an earlier one is missing.
    fn apply_update(&self, from: NodeId, update: CensusUpdate<Self::Row>) -> bool {
        let mut received = self.exchange().received.lock();
        if update.number == 0 {
            self.forget(from);
        } else if received.get(&from).is_none_or(|(last, _)| *last != update.number - 1) {
            return false;
        }
        update.rows.0.into_iter().for_each(|row| self.set_row(from, row));
        if received.insert(from, (update.number, Instant::now())).is_none() {
            self.changes().wakeup.notify_one();
        }
        true
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CensusUpdate<Row> {
    pub(crate) number: u64,
    pub(crate) rows: Repeated<Row>,
}

impl<Row: Encode> Encode for CensusUpdate<Row> {
    fn put(&self, out: &mut impl ByteSink) {
        (self.number, &self.rows).put(out);
    }
}

impl<Row: Decode> Decode for CensusUpdate<Row> {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        input.read().map(|(number, rows)| Self { number, rows })
    }
}

/// The names whose rows have changed on this node since they were last taken.
#[derive(Debug)]
pub(crate) struct CensusChanges<Name> {
    /// The names, and the number of all changes so far.
    pending: Mutex<(BTreeSet<Name>, u64)>,
    wakeup: Notify,
}

impl<Name> Default for CensusChanges<Name> {
    fn default() -> Self {
        Self { pending: Mutex::default(), wakeup: Notify::new() }
    }
}

impl<Name: Ord> CensusChanges<Name> {
    pub(crate) fn note(&self, name: Name) {
        let (names, count) = &mut *self.pending.lock();
        names.insert(name);
        *count += 1;
        self.wakeup.notify_one();
    }

    fn take(&self) -> (BTreeSet<Name>, u64) {
        let (names, count) = &mut *self.pending.lock();
        (std::mem::take(names), *count)
    }
}

#[derive(Debug)]
pub(crate) struct CensusExchange {
    /// The number and the time of each peer's last update.
    received: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    /// How many of this node's changes are known to all peers that answer.
    announced: LatestValueSender<u64>,
}

impl Default for CensusExchange {
    fn default() -> Self {
        Self { received: Mutex::default(), announced: LatestValueSender::new(0) }
    }
}

/// What one peer has yet to learn.
struct Outbox<C: Census> {
    names: BTreeSet<C::Name>,
    next_number: u64,
    sent_at: Option<Instant>,
    /// Set while an update is under way: how many changes the peer knows once it has accepted that.
    in_flight: Option<u64>,
    known_changes: u64,
    is_silent: bool,
}

/// Waits until all peers that answer have this node's rows as they are now. Returns whether they do in time.
pub(crate) async fn wait_until_announced(census: &impl Census) -> bool {
    let (changes, mut announced) = (census.changes().pending.lock().1, census.exchange().announced.subscribe());
    timeout(2 * ANSWER_TIMEOUT, announced.wait_for(|count| changes <= *count)).await.is_ok()
}

/// Sends this node's rows to its peers, and forgets those of silent peers, until the node stops.
pub(crate) async fn run_census<C: Census>(census: &C, ctx: &NodeContext) {
    let (mut outboxes, mut under_way) = (BTreeMap::<NodeId, Outbox<C>>::new(), FuturesUnordered::new());
    loop {
        let (changed, changes) = census.changes().take();
        let mut peers = ctx.transport().peers();
        peers.retain(|peer| peer.is_connected() && peer.serves(C::UPDATE));
        let is_connected = |node: NodeId| peers.iter().any(|peer| peer.node_id() == node);
        outboxes.retain(|node, outbox| is_connected(*node) || outbox.in_flight.is_some());
        let (has_rows, mut pause) = (census.has_own_rows(), Duration::ZERO);
        for peer in &peers {
            let node = peer.node_id();
            let outbox = outboxes.entry(node).or_insert_with(|| Outbox::from_the_start(census));
            outbox.names.extend(changed.iter().cloned());
            if let Some(update) = outbox.next_update(census, changes, has_rows) {
                let answer = peer.call(C::UPDATE, GroupId::default(), &update);
                under_way.push(async move { (node, answer.await) });
                pause += C::PAUSE;
            }
        }
        let known = outboxes.values().filter(|outbox| !outbox.is_silent).map(|outbox| outbox.known_changes).min();
        census.exchange().announced.send_replace(known.unwrap_or(changes));
        let has_peer_rows = forget_silent_peers(census, is_connected);
        let mut note_answer = |(node, answer)| {
            outboxes.get_mut(&node).expect("it is kept until its answer").note_answer(census, &answer);
        };
        if pause.is_zero() {
            tokio::select! {
                biased;
                Some(answer) = under_way.next() => note_answer(answer),
                () = census.changes().wakeup.notified() => {}
                () = sleep(RENEWAL_INTERVAL), if has_rows || has_peer_rows => {}
            }
        } else {
            let mut answers = std::pin::pin!(under_way.by_ref().take_until(sleep(pause)));
            let until = Instant::now() + pause;
            while let Some(answer) = answers.next().await {
                note_answer(answer);
            }
            sleep_until(until).await;
        }
    }
}

/// Forgets the rows of a peer that has sent nothing for so long. Its next update is refused, so it sends them all again.
pub(crate) fn forget_if_silent(census: &impl Census, peer: NodeId, silence: Duration) {
    let mut received = census.exchange().received.lock();
    if received.get(&peer).is_some_and(|(_, at)| silence <= at.elapsed()) {
        received.remove(&peer);
        census.forget(peer);
    }
}

/// Returns whether the rows of any peer are left.
fn forget_silent_peers(census: &impl Census, is_connected: impl Fn(NodeId) -> bool) -> bool {
    let mut received = census.exchange().received.lock();
    let is_silent = |node: &NodeId, (_, at): &mut (u64, Instant)| !is_connected(*node) || SILENCE_MAX < at.elapsed();
    received.extract_if(.., is_silent).for_each(|(node, _)| census.forget(node));
    !received.is_empty()
}

impl<C: Census> Outbox<C> {
    fn from_the_start(census: &C) -> Self {
        let names = census.own_names();
        Self { names, next_number: 0, sent_at: None, in_flight: None, known_changes: 0, is_silent: false }
    }

    /// Returns the update that is due, if any. The outbox has the names of the first `changes` changes.
    fn next_update(&mut self, census: &C, changes: u64, has_rows: bool) -> Option<CensusUpdate<C::Row>> {
        if self.in_flight.is_some() {
            return None;
        }
        let is_renewal_due = self.sent_at.is_none_or(|at| RENEWAL_INTERVAL <= at.elapsed());
        if self.names.is_empty() {
            self.known_changes = changes;
        }
        let is_due = if self.names.is_empty() || self.is_silent { is_renewal_due && has_rows } else { true };
        if !is_due {
            self.names.retain(|_| has_rows);
            return None;
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < UPDATE_BYTES_MAX
            && let Some(name) = self.names.pop_first()
        {
            let row = census.own_row(name);
            bytes += row.encoded_len() + size_of::<C::Row>();
            rows.push(row);
        }
        self.in_flight = Some(if self.names.is_empty() { changes } else { self.known_changes });
        self.sent_at = Some(Instant::now());
        Some(CensusUpdate { number: self.next_number, rows: Repeated(rows) })
    }

    fn note_answer(&mut self, census: &C, answer: &Result<bool, PeerCallError>) {
        if *answer == Ok(true) {
            self.known_changes = self.in_flight.take().expect("an update was sent");
            (self.next_number, self.is_silent) = (self.next_number + 1, false);
        } else {
            *self = Self { sent_at: self.sent_at, is_silent: answer.is_err(), ..Self::from_the_start(census) };
        }
    }
}
