//! The one budget for the memory that a request takes while it works (decision 59).
//!
//! ```text
//!   the allocator --charge, refund--> the thread's credit <--check-- whatever builds or walks stored data
//!                                            | used up
//!                                            v
//!                                 the node grants a further step, or the work unwinds
//! ```
//!
//! The allocator charges, so no command can forget to. Work that may be refused must run on a copy of the state, and
//! must not use that copy again: it may end in the middle of a change. Without [`run`], a check never fails.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// What work may take before it first asks, and then between two questions.
pub const STEP_BYTES: u64 = 4 << 20;
/// More than a thread allocates in years.
const UNLIMITED_BYTES: i64 = i64::MAX / 2;

thread_local! {
    /// What the thread may still allocate. It has no destructor, so the allocator can always reach it.
    static CREDIT_BYTES: Cell<i64> = const { Cell::new(UNLIMITED_BYTES) };
    static OPEN: Cell<Option<OpenBudget>> = const { Cell::new(None) };
}

struct OpenBudget {
    grant: Box<dyn FnMut(u64) -> bool>,
    granted_bytes: u64,
    is_exceeded: bool,
}

/// Work has been given up, because the node has no room for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverBudget;

/// Counts memory that this thread has allocated. A negative number is memory that it has freed.
#[inline]
pub fn charge(bytes: isize) {
    CREDIT_BYTES.set(CREDIT_BYTES.get().wrapping_sub(bytes as i64));
}

/// Unwinds to the nearest [`catch`] if this thread's work has taken more than it is granted. Once it has, it always does.
#[inline]
pub fn check() {
    if CREDIT_BYTES.get() < 0 {
        ask_for_step();
    }
}

#[cold]
fn ask_for_step() {
    let Some(mut budget) = OPEN.take() else { return CREDIT_BYTES.set(UNLIMITED_BYTES) };
    let taken_bytes = budget.granted_bytes + CREDIT_BYTES.get().unsigned_abs();
    let is_exceeded = budget.is_exceeded || !(budget.grant)(taken_bytes);
    OPEN.set(Some(OpenBudget { granted_bytes: taken_bytes.saturating_add(STEP_BYTES), is_exceeded, ..budget }));
    CREDIT_BYTES.set(if is_exceeded { -UNLIMITED_BYTES } else { STEP_BYTES.cast_signed() });
    if is_exceeded && !std::thread::panicking() {
        resume_unwind(Box::new(OverBudget));
    }
}

/// Runs `work` within a budget. `grant` is told how much the work holds, and says whether it may take a further step.
pub fn run<T>(grant: impl FnMut(u64) -> bool + 'static, work: impl FnOnce() -> T) -> Result<T, OverBudget> {
    struct Outer(i64, Option<OpenBudget>);

    impl Drop for Outer {
        fn drop(&mut self) {
            CREDIT_BYTES.set(self.0);
            OPEN.set(self.1.take());
        }
    }

    let budget = OpenBudget { grant: Box::new(grant), granted_bytes: STEP_BYTES, is_exceeded: false };
    let _outer = Outer(CREDIT_BYTES.replace(STEP_BYTES.cast_signed()), OPEN.replace(Some(budget)));
    catch(work)
}

/// Runs a part of the work of [`run`], for a caller that must learn of its end. Other panics pass.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, OverBudget> {
    catch_unwind(AssertUnwindSafe(work))
        .map_err(|panic| if panic.is::<OverBudget>() { OverBudget } else { resume_unwind(panic) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: isize = 4 << 20;

    fn take(bytes: isize) {
        charge(bytes);
        check();
    }

    #[test]
    fn only_what_is_held_at_once_counts() {
        let within_three_steps = |taken| taken <= 3 * STEP_BYTES;
        assert_eq!(
            run(within_three_steps, || (0..99).for_each(|_| [2 * STEP, -2 * STEP].into_iter().for_each(take))),
            Ok(())
        );
        assert_eq!(run(within_three_steps, || (0..99).for_each(|_| take(STEP))), Err(OverBudget));
        take(99 * STEP);
    }

    #[test]
    fn work_that_was_refused_cannot_go_on() {
        let go_on = || {
            assert_eq!(catch(|| take(2 * STEP)), Err(OverBudget));
            take(-2 * STEP);
        };
        assert_eq!(run(|_| false, go_on), Err(OverBudget));
    }

    #[test]
    #[should_panic = "a bug"]
    fn other_panics_pass() {
        assert_eq!(run(|_| true, || panic!("a bug")), Ok(()));
    }
}
