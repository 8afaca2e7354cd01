//! What ends a script that runs for too long.

use std::sync::OnceLock;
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
    /// Only the first counts, so a kill that has been confirmed is what the scripts report.
    cause: OnceLock<InterruptCause>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InterruptCause {
    Killed,
    Expired,
}

impl ScriptInterrupt {
    /// Ends the scripts as `SCRIPT KILL` does. Returns false, and does nothing, if they have expired.
    pub fn kill(&self) -> bool {
        *self.cause.get_or_init(|| InterruptCause::Killed) == InterruptCause::Killed
    }

    /// Ends the scripts as if their time were up.
    pub fn expire(&self) {
        self.cause.get_or_init(|| InterruptCause::Expired);
    }

    pub fn is_raised(&self) -> bool {
        self.cause.get().is_some()
    }

    pub fn is_killed(&self) -> bool {
        self.cause.get() == Some(&InterruptCause::Killed)
    }
}

#[expect(clippy::disallowed_methods, reason = "scripts run in real time, also in simulations")]
fn now() -> Instant {
    Instant::now()
}

pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
