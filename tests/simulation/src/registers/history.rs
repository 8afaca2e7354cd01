//! Clients' requests, with their times and outcomes.

use std::fmt;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::trace::SimTrace;

/// A point of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SimInstant {
    /// Its place among all beginnings and ends: the true real-time order.
    pub(crate) order: u64,
    /// Milliseconds of true time since the run began.
    pub(crate) ms: u64,
}

/// The guarantee that a read asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SimReadFreshness {
    Linearizable,
    /// The same at whichever replica is asked: no node forwards the request.
    AtReplica,
    Lease,
    /// The reply reports its maximum staleness, which is at most this many milliseconds.
    Stale {
        max_ms: Option<u64>,
    },
}

/// A reply's position in a shard's history: count and time grow along its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryPosition {
    pub(crate) shard: u32,
    /// The count of mutations.
    pub(crate) applied: u64,
    /// The log time.
    pub(crate) now_ms: u64,
    /// For a stale read, its reported maximum staleness.
    pub(crate) staleness_ms: Option<u64>,
}

/// What must hold for the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SimCondition {
    Always,
    Absent,
    Present,
    Revision(u64),
}

/// What a client asked. Each put has an id of its own, which its value begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SimRequest {
    Put { id: u64, ttl_ms: Option<u64>, condition: SimCondition },
    Delete { condition: SimCondition },
    Read { freshness: SimReadFreshness },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SimOutcome {
    /// The put is the mutation number `at.applied`.
    Stored { created: bool, at: HistoryPosition },
    /// The deletion is the mutation number `at.applied`, if there was anything to delete.
    Deleted { existed: bool, at: HistoryPosition },
    /// The condition did not hold.
    Refused { current: Option<u64>, at: HistoryPosition },
    /// A read found the put `id`.
    Found { id: u64, revision: u64, at: HistoryPosition },
    /// A read found nothing.
    Absent { at: HistoryPosition },
    /// Nothing happened, and nothing will.
    NotApplied(String),
    /// The outcome is unknown. For a read: there was no reply.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryRecord {
    pub(crate) client: usize,
    pub(crate) machine: usize,
    pub(crate) key: usize,
    pub(crate) ask: SimRequest,
    pub(crate) begin: SimInstant,
    pub(crate) end: SimInstant,
    pub(crate) outcome: SimOutcome,
}

/// Collects the operations of a run.
#[derive(Debug)]
pub(crate) struct SimHistory {
    origin: Instant,
    trace: SimTrace,
    inner: Mutex<SimHistoryInner>,
}

#[derive(Debug, Default)]
struct SimHistoryInner {
    order: u64,
    ids: u64,
    records: Vec<HistoryRecord>,
}

impl SimOutcome {
    /// Returns the reply's position, if there is one.
    pub(crate) fn position(&self) -> Option<HistoryPosition> {
        match self {
            Self::Stored { at, .. }
            | Self::Deleted { at, .. }
            | Self::Refused { at, .. }
            | Self::Found { at, .. }
            | Self::Absent { at } => Some(*at),
            Self::NotApplied(_) | Self::Unknown(_) => None,
        }
    }
}

impl SimHistory {
    pub(crate) fn new(trace: &SimTrace) -> Self {
        Self { origin: Instant::now(), trace: trace.clone(), inner: Mutex::default() }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).expect("a run is short")
    }

    /// Returns an id that no other put has.
    pub(crate) fn next_put_id(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.ids += 1;
        inner.ids
    }

    pub(crate) fn begin_operation(&self, client: usize, machine: usize, key: usize, ask: SimRequest) -> SimInstant {
        let m = machine + 1;
        self.record_event(format_args!("client {client} asks m{m} about {key}: {ask:?}"))
    }

    pub(crate) fn end_operation(&self, client: usize, outcome: &SimOutcome) -> SimInstant {
        self.record_event(format_args!("client {client} has {outcome:?}"))
    }

    /// Records an event, and returns the current moment.
    pub(crate) fn record_event(&self, what: fmt::Arguments<'_>) -> SimInstant {
        self.trace.record(what);
        let ms = self.now_ms();
        let mut inner = self.inner.lock();
        inner.order += 1;
        SimInstant { order: inner.order, ms }
    }

    pub(crate) fn add_record(&self, record: HistoryRecord) {
        self.inner.lock().records.push(record);
    }

    pub(crate) fn take_records(&self) -> Vec<HistoryRecord> {
        std::mem::take(&mut self.inner.lock().records)
    }
}
