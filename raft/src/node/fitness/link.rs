//! What pings have shown of the link to one peer.

use std::time::Duration;

use steadfast_io::transport::peer::PeerHandle;
use tokio::time::Instant;

use super::PingAnswer;
use super::rates::bytes_per_second;
use super::verdict::{NodeVitals, WaitLimits};

const PING_INTERVAL: Duration = Duration::from_millis(200);
/// By how much a timely ping reduces a link's lateness. So a link that is late for over a fifth of the time is found out.
const LATENESS_RELIEF: Duration = Duration::from_millis(50);
/// Pings can wait behind this much traffic in a window. Less is what heartbeats and small requests send in any case.
const LOAD_BYTES_MIN: u64 = 256 << 10;
/// A ping that takes this much longer than the quickest has found the link in use.
const QUEUED_TIME_MIN: Duration = Duration::from_millis(25);
/// The time over which a link's traffic is measured. Connections count theirs once a second.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(2);

/// The quickest ping is remembered for at least this long. Among so many, one finds both nodes idle.
const DISTANCE_WINDOW: Duration = Duration::from_secs(30);

/// One connection to a peer.
#[derive(Debug)]
pub(super) struct PingedLink {
    peer: PeerHandle,
    /// The number of the connection, since another may lead to another process.
    connection: u64,
    /// When the open ping was sent, and this node's vitals then.
    open_ping: Option<(Instant, NodeVitals)>,
    next_ping_at: Instant,
    /// How long the last two pings took, the later one last.
    round_trips: [Duration; 2],
    /// The quickest pings of the last and the present [`DISTANCE_WINDOW`], and when the latter began.
    quickest: ([Option<Duration>; 2], Instant),
    lateness: Duration,
    /// The last and the present window of traffic.
    windows: [TrafficWindow; 2],
    /// Whether another node would carry far more than this link does when it is full.
    pub(super) is_narrow: bool,
    /// This node's vitals when it sent the last ping that was answered, and the answer.
    pub(super) last_answer: Option<(NodeVitals, PingAnswer)>,
}

#[derive(Clone, Copy, Debug)]
struct TrafficWindow {
    began_at: Instant,
    /// The link's counts of sent and received bytes then.
    counts: [u64; 2],
    /// For how long since the link has had a queue, by the pings that have ended.
    queued_for: Duration,
}

impl TrafficWindow {
    fn begin(peer: &PeerHandle) -> Self {
        Self { began_at: Instant::now(), counts: byte_counts(peer), queued_for: Duration::ZERO }
    }
}

impl PingedLink {
    pub(super) fn new(peer: PeerHandle) -> Self {
        Self {
            connection: peer.counters().connections.get(),
            open_ping: None,
            next_ping_at: Instant::now(),
            round_trips: Default::default(),
            quickest: ([None; 2], Instant::now()),
            lateness: Duration::ZERO,
            windows: [TrafficWindow::begin(&peer); 2],
            is_narrow: false,
            last_answer: None,
            peer,
        }
    }

    pub(super) fn peer(&self) -> &PeerHandle {
        &self.peer
    }

    pub(super) fn connection(&self) -> u64 {
        self.connection
    }

    pub(super) fn is_connected(&self) -> bool {
        self.peer.is_connected() && self.connection == self.peer.counters().connections.get()
    }

    pub(super) fn peer_vitals(&self) -> Option<&NodeVitals> {
        self.last_answer.as_ref().map(|(_, theirs)| &theirs.vitals)
    }

    /// Returns whether a ping is due, and if so takes it as sent. `slack` is the caller's precision.
    pub(super) fn begin_ping(&mut self, own: NodeVitals, slack: Duration) -> bool {
        let now = Instant::now();
        let is_due = self.open_ping.is_none() && self.next_ping_at <= now + slack;
        if is_due {
            (self.open_ping, self.next_ping_at) = (Some((now, own)), now + PING_INTERVAL);
        }
        is_due
    }

    /// Ends the open ping. A ping that could not be sent, or was refused, has no `answer` and measures nothing.
    pub(super) fn end_ping(&mut self, answer: Option<PingAnswer>, timely_max: Duration, limits: WaitLimits) {
        let Some(((sent_at, own), theirs)) = self.open_ping.take().zip(answer) else { return };
        let took = sent_at.elapsed();
        self.round_trips = [self.round_trips[1], took];
        self.last_answer = Some((own, theirs));
        if DISTANCE_WINDOW <= self.quickest.1.elapsed() {
            self.quickest = ([self.quickest.0[1], None], Instant::now());
        }
        self.quickest.0[1] = self.quickest.0[1].into_iter().chain([took]).min();
        if self.has_queue() {
            self.windows[1].queued_for += took.max(PING_INTERVAL);
        }
        // The cap ends a complaint soon after its cause.
        self.lateness = if took <= timely_max && !self.is_narrow || self.is_busy() {
            self.lateness.saturating_sub(LATENESS_RELIEF)
        } else {
            (self.lateness + took.max(PING_INTERVAL)).min(limits.wait + limits.wait / 4)
        };
    }

    /// Returns the part of a round trip that no load explains.
    pub(super) fn distance(&self) -> Duration {
        self.quickest.0.into_iter().flatten().min().unwrap_or_default()
    }

    /// Returns the round trip that has lasted: one slow ping is forgotten when it ends.
    pub(super) fn lasting_round_trip(&self) -> Duration {
        self.round_trips[0].min(self.round_trips[1])
    }

    /// Returns the lasting round trip, or the age of an older open ping. A busy link is as good as a quick one.
    pub(super) fn round_trip(&self) -> Duration {
        if self.is_busy() { Duration::ZERO } else { self.lasting_round_trip().max(self.open_for()) }
    }

    /// Like [`Self::round_trip`], but one slow ping counts until a quick one has ended.
    pub(super) fn latest_round_trip(&self) -> Duration {
        if self.is_busy() { Duration::ZERO } else { self.round_trips[1].max(self.open_for()) }
    }

    /// Returns for how long pings have taken more than `timely_max`, the open one included.
    pub(super) fn lateness(&self, timely_max: Duration) -> Duration {
        let open_for = self.open_for();
        if open_for <= timely_max || self.is_busy() { self.lateness } else { self.lateness + open_for }
    }

    fn open_for(&self) -> Duration {
        self.open_ping.map_or(Duration::ZERO, |(sent_at, _)| sent_at.elapsed())
    }

    pub(super) fn measure_traffic(&mut self) {
        if TRAFFIC_WINDOW <= self.windows[1].began_at.elapsed() {
            self.windows = [self.windows[1], TrafficWindow::begin(&self.peer)];
        }
    }

    /// Returns what has lately crossed the link in its busier direction, if pings can have waited behind that.
    fn load_bytes(&self) -> Option<u64> {
        let (now, before) = (byte_counts(&self.peer), self.windows[0].counts);
        Some((now[0] - before[0]).max(now[1] - before[1])).filter(|bytes| LOAD_BYTES_MIN <= *bytes)
    }

    fn has_queue(&self) -> bool {
        self.distance() + QUEUED_TIME_MIN < self.round_trips[1]
    }

    /// Returns the bytes a second that the link carries while it has a queue, if its load makes pings late, or keeps the
    /// node's `backlog_bytes` of writes waiting. A leader sends little ahead, so its pings may stay timely.
    pub(super) fn rate_if_full(&self, backlog_bytes: u64, limits: WaitLimits) -> Option<u64> {
        let queued_for = self.windows.iter().map(|it| it.queued_for).sum::<Duration>() + self.open_for();
        let rate = bytes_per_second(self.load_bytes()?, queued_for.min(self.windows[0].began_at.elapsed()));
        let is_late = limits.round_trip < self.round_trips[0].max(self.round_trips[1]).max(self.open_for());
        (is_late || self.has_queue() && rate <= bytes_per_second(backlog_bytes, limits.wait)).then_some(rate)
    }

    /// Whether pings wait behind the nodes' own traffic, as they would at whichever node had these clients.
    fn is_busy(&self) -> bool {
        let is_alive = || self.peer.heard_ms_ago().is_some_and(|ms| Duration::from_millis(ms) < PING_INTERVAL);
        !self.is_narrow && self.load_bytes().is_some() && is_alive()
    }
}

fn byte_counts(peer: &PeerHandle) -> [u64; 2] {
    [peer.counters().sent_bytes.get(), peer.counters().received_bytes.get()]
}
