//! Which slots a node has led, and when. Leaders move while connections stay open, so a cluster client may take a node
//! for the master of any slot that it has led since the client last looked. A flush or a listing covers those, unless
//! the client must know their present leader as a master too, and so sends it the same command.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::types::{BootNumber, NodeId, Slot};
use steadfast_raft::node::api::ShardRoute;
use steadfast_service::Node;
use tokio::time::Instant;

/// For how long a client is taken to keep an outdated slot map.
const SLOT_MAP_AGE_MAX: Duration = Duration::from_secs(10 * 60);

/// For how long a slot that has moved is always covered: its new leader may have had the command just before it came.
const MOVE_AGE_MIN: Duration = Duration::from_secs(10);

/// What a connection has shown of the age of its client's slot map.
#[derive(Clone, Copy, Debug)]
pub(super) enum SlotsSeen {
    /// The connection was opened then, and the map may be older.
    Connected(Instant),
    Asked(Instant),
}

impl SlotsSeen {
    pub(super) fn time(self) -> Instant {
        let (Self::Connected(time) | Self::Asked(time)) = self;
        time
    }

    /// Returns the earliest time that the client's slot map is taken to be from. `None`: before the clock began.
    pub(super) fn earliest_map_time(self) -> Option<Instant> {
        match self {
            Self::Connected(time) => time.checked_sub(SLOT_MAP_AGE_MAX),
            Self::Asked(time) => Some(time),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct LedSlots(Mutex<LeadershipHistory>);

/// The first and last slots of ranges, and when each was last seen.
type LastSeen = BTreeMap<(Slot, Slot), Instant>;

#[derive(Debug, Default)]
struct LeadershipHistory {
    last_led: LastSeen,
    /// The ranges of the masters whose replica the node has appeared as.
    last_followed: LastSeen,
    /// The nodes that lead a shard, and since when they have. `None`: from the start.
    masters: BTreeMap<NodeId, Option<Instant>>,
    /// Whether a sample has found a leader for every shard. Only later masters are new.
    has_settled: bool,
}

impl LedSlots {
    /// Notes the slots that the node leads or follows now, and returns the time.
    pub(super) fn sample(&self, node: &Node) -> Instant {
        let routes = node.status().shard_routes();
        let mut history = self.0.lock();
        let now = Instant::now();
        let LeadershipHistory { last_led, last_followed, masters, has_settled } = &mut *history;
        let new_since = has_settled.then_some(now);
        *has_settled |= !routes.is_empty() && routes.iter().all(|route| route.leader.is_some());
        let leaders = routes.iter().filter_map(|route| route.leader);
        *masters = leaders.map(|leader| (leader, masters.get(&leader).copied().unwrap_or(new_since))).collect();
        let (last_seen, master) = if masters.contains_key(&node.id()) {
            (last_led, Some(node.id()))
        } else {
            (last_followed, routes.iter().find(|it| it.replicas.contains(&node.id())).and_then(|it| it.leader))
        };
        let held = routes.into_iter().filter(|route| master.is_some() && route.leader == master);
        last_seen.extend(held.flat_map(|route| route.slots).map(|range| (range.into_inner(), now)));
        now
    }

    /// Returns the slots that a client may flush only at this node, which has run since `began`.
    pub(super) fn for_flush(&self, node: &Node, seen: SlotsSeen, began: Instant) -> Vec<RangeInclusive<Slot>> {
        let time = seen.earliest_map_time();
        let mut slots = self.expected_here(node, time, time);
        if BootNumber(1) < node.boot() && time < Some(began) && began.elapsed() < SLOT_MAP_AGE_MAX {
            // What the node led before its restart is forgotten. Most likely it was the shards that prefer it.
            let routes = node.status().shard_routes().into_iter();
            slots.extend(routes.filter(|it| it.replicas.first() == Some(&node.id())).flat_map(|it| it.slots));
        }
        slots
    }

    /// Returns the slots that a client may list only at this node, if its slot map is from `time` or later.
    pub(super) fn for_listing(
        &self,
        node: &Node,
        time: Option<Instant>,
        reads_replicas: bool,
    ) -> Vec<RangeInclusive<Slot>> {
        let held_since = time.max(Instant::now().checked_sub(SLOT_MAP_AGE_MAX));
        let mut slots = self.expected_here(node, time, held_since);
        if reads_replicas {
            let history = self.0.lock();
            let followed = history.last_followed.iter().filter(|(_, last)| held_since <= Some(**last));
            slots.extend(followed.map(|((start, end), _)| *start..=*end));
        }
        slots
    }

    /// Returns the slots that the node has led since `led_since`, and that a client may reach at no other node if its
    /// slot map is from `time` or later.
    fn expected_here(
        &self,
        node: &Node,
        time: Option<Instant>,
        led_since: Option<Instant>,
    ) -> Vec<RangeInclusive<Slot>> {
        self.sample(node);
        let (routes, history) = (node.status().shard_routes(), self.0.lock());
        let LeadershipHistory { last_led, masters, .. } = &*history;
        let is_known = |leader: NodeId| masters.get(&leader).is_some_and(|since| *since <= time);
        let may_be_missed = |route: &ShardRoute| {
            last_led.iter().any(|((start, end), last)| {
                route.slots.iter().any(|range| range.start() <= end && start <= range.end())
                    && led_since <= Some(*last)
                    && (last.elapsed() < MOVE_AGE_MIN || !route.leader.is_some_and(is_known))
            })
        };
        routes.into_iter().filter(may_be_missed).flat_map(|route| route.slots).collect()
    }
}
