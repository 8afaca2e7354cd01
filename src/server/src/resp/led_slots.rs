//! Which slots a node has led, and when. Leaders move while connections stay open, so a cluster client may take a node
//! for the master of any slot that it has led since the client last looked. A flush covers those, unless
//! the client must know their present leader as a master too, and so sends it a flush of its own.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::types::{NodeId, Slot};
use steadfast_service::Node;
use tokio::time::Instant;

/// How old the slot map of a client that opens a connection is taken to be.
pub(super) const SLOT_MAP_AGE_MAX: Duration = Duration::from_secs(10 * 60);

/// For how long a slot that has moved is always covered: its new leader may have been flushed just before it came.
const MOVE_AGE_MIN: Duration = Duration::from_secs(10);

/// `None`: the port has had no client yet.
#[derive(Debug, Default)]
pub(super) struct LedSlots(Mutex<Option<LeadershipHistory>>);

#[derive(Debug, Default)]
struct LeadershipHistory {
    /// When each range was last seen to be led here.
    last_led: BTreeMap<(Slot, Slot), Instant>,
    /// The nodes that lead a shard, and since when they have. `None`: since the first sample.
    masters: BTreeMap<NodeId, Option<Instant>>,
}

impl LedSlots {
    /// Notes the slots that the node leads now, and returns the time.
    pub(super) fn sample(&self, node: &Node) -> Instant {
        let routes = node.status().shard_routes();
        let mut history = self.0.lock();
        let now = Instant::now();
        let new_since = history.is_some().then_some(now);
        let LeadershipHistory { last_led, masters } = history.get_or_insert_default();
        let leaders = routes.iter().filter(|route| !route.slots.is_empty()).filter_map(|route| route.leader);
        *masters = leaders.map(|leader| (leader, masters.get(&leader).copied().unwrap_or(new_since))).collect();
        let led = routes.into_iter().filter(|route| route.leader == Some(node.id()));
        last_led.extend(led.flat_map(|route| route.slots).map(|range| (range.into_inner(), now)));
        now
    }

    pub(super) fn sample_if_used(&self, node: &Node) {
        if self.0.lock().is_some() {
            self.sample(node);
        }
    }

    /// Returns the slots that a client may flush only here, if its slot map is from `time` or later.
    pub(super) fn since(&self, node: &Node, time: Option<Instant>) -> Vec<RangeInclusive<Slot>> {
        let (routes, history) = (node.status().shard_routes(), self.0.lock());
        let Some(LeadershipHistory { last_led, masters }) = &*history else { return Vec::new() };
        let is_known = |leader: NodeId| masters.get(&leader).is_some_and(|since| *since <= time);
        let at_unknown = || routes.iter().filter(|route| !route.leader.is_some_and(is_known)).flat_map(|it| &it.slots);
        let may_be_missed = |((start, end), last): &(&(Slot, Slot), &Instant)| {
            last.elapsed() < MOVE_AGE_MIN || at_unknown().any(|range| range.start() <= end && start <= range.end())
        };
        let led = last_led.iter().filter(|(_, last)| time <= Some(**last));
        led.filter(may_be_missed).map(|((start, end), _)| *start..=*end).collect()
    }
}
