//! What ends a script that runs for too long.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A budget of this thread's CPU time, so that a busy machine aborts no script. Reading CPU time takes a system call,
/// so the first millisecond is free, and it is reread only when the budget could be spent.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimeBudget {
    allowed: Duration,
    /// The thread's CPU time at which the budget is spent, once measured.
    end: Option<Duration>,
    check_at: Instant,
}

impl CpuTimeBudget {
    pub(crate) fn new(allowed: Duration) -> Self {
        Self { allowed, end: None, check_at: now() + Duration::from_millis(1) }
    }

    /// Starts a budget whose first millisecond counts too, for callers that check seldom.
    pub fn start_immediately(allowed: Duration) -> Self {
        Self { allowed, end: Some(thread_cpu_time() + allowed), check_at: now() + allowed }
    }

    pub fn is_exhausted(&mut self) -> bool {
        let now = now();
        if now < self.check_at {
            return false;
        }
        let used = thread_cpu_time();
        // What ran before the first reading is charged by the wall clock, but a stalled thread keeps half.
        let unseen = (now - self.check_at).min(self.allowed / 2);
        let left = self.end.get_or_insert(used + self.allowed - unseen).saturating_sub(used);
        self.check_at = now + left;
        left.is_zero()
    }
}

/// Ends scripts before their CPU time is spent.
#[derive(Debug, Default)]
pub struct ScriptInterrupt {
    is_killed: AtomicBool,
    is_expired: AtomicBool,
}

impl ScriptInterrupt {
    /// Ends the scripts as `SCRIPT KILL` does. Returns false, and does nothing, if they have expired.
    pub fn kill(&self) -> bool {
        let is_running = !self.is_expired.load(Relaxed);
        self.is_killed.fetch_or(is_running, Relaxed);
        is_running
    }

    /// Ends the scripts as if their time were up.
    pub fn expire(&self) {
        self.is_expired.store(true, Relaxed);
    }

    pub fn is_raised(&self) -> bool {
        self.is_killed() || self.is_expired.load(Relaxed)
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }
}

#[expect(clippy::disallowed_methods, reason = "scripts run in real time, also in simulations")]
fn now() -> Instant {
    Instant::now()
}

pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
