//! Exit codes. Scripts depend on these numbers.

use crate::api::problem::{Outcome, Problem, code};

/// The exit code of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Done = 0,
    /// Something unexpected happened.
    Unexpected = 1,
    /// The usage was wrong.
    Usage = 2,
    /// What the command asked for does not exist.
    NotFound = 3,
    /// The command's condition did not hold.
    PreconditionFailed = 4,
    /// The caller is not authorized.
    NotAuthorised = 5,
    /// The cluster was unavailable, and nothing was applied.
    Unavailable = 6,
    /// The outcome is unknown.
    OutcomeUnknown = 7,
    /// A wait timed out.
    WaitDeadline = 8,
    /// A safety check refused the command.
    Refused = 9,
    /// The cluster is not healthy.
    Unhealthy = 10,
    /// A history holds what no correct cluster can produce.
    Violation = 11,
    /// Whether a history is right could not be decided. (12 is kept for versions that do not match.)
    Undecided = 13,
}

/// The part of `--help` that lists the exit codes.
pub const HELP: &str = "\
Exit codes:
  0  success                   6  unavailable: not applied, safe to retry
  1  unexpected error          7  outcome unknown: read the key before you retry
  2  usage error               8  timed out while waiting
  3  no such key or shard      9  refused by a safety check
  4  precondition failed      10  cluster unhealthy, or export or import left data out
  5  not authorised           11  consistency violation found
                              13  consistency check inconclusive";

impl Exit {
    /// Returns the exit code for an answer that is a problem.
    pub fn of(problem: &Problem) -> Self {
        match (problem.outcome, problem.status) {
            (Outcome::Unknown, _) => Self::OutcomeUnknown,
            (_, 404) if code::NOT_FOUND.contains(&problem.code.as_str()) => Self::NotFound,
            (_, 404) if problem.code == code::NO_SUCH_SESSION => Self::NotFound,
            (_, 412) => Self::PreconditionFailed,
            (_, 409) if code::UNCOUNTED.contains(&problem.code.as_str()) => Self::PreconditionFailed,
            (_, 401 | 403) => Self::NotAuthorised,
            (_, 409) => Self::Refused,
            (_, 408 | 429 | 503 | 504 | 507) => Self::Unavailable,
            (_, 400..500) => Self::Usage,
            _ => Self::Unexpected,
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::problem::Retry;

    #[track_caller]
    fn assert_exit_code(status: u16, code: &str, outcome: Outcome, expected: Exit) {
        let problem = Problem {
            code: code.to_owned(),
            title: String::new(),
            status,
            detail: String::new(),
            outcome,
            retry: Retry::Never,
            hint: None,
            leader: None,
            expires_in_ms: None,
        };
        assert_eq!(Exit::of(&problem), expected, "{status} {code}");
    }

    #[test]
    fn docs_list_every_exit_code() {
        let document = include_str!("../../../docs/reference/cli.md");
        let rows = document.split("## Exit codes").nth(1).expect("it has them").lines();
        let rows = rows.filter_map(|row| row.strip_prefix("| ")?.split(' ').next());
        let documented: Vec<u8> = rows.filter_map(|number| number.parse().ok()).collect();
        let helped = HELP.split_whitespace().filter_map(|word| word.parse().ok());
        let mut helped: Vec<u8> = helped.collect();
        helped.sort_unstable();
        assert_eq!(documented, helped);
        assert_eq!(helped.last(), Some(&(Exit::Undecided as u8)));
    }

    #[test]
    fn problem_responses_map_to_exit_codes() {
        assert_exit_code(404, code::KEY_NOT_FOUND, Outcome::NotApplied, Exit::NotFound);
        assert_exit_code(404, code::NO_SUCH_SHARD, Outcome::NotApplied, Exit::NotFound);
        assert_exit_code(404, code::NO_SUCH_NODE, Outcome::NotApplied, Exit::NotFound);
        assert_exit_code(404, "no-such-route", Outcome::NotApplied, Exit::Usage);
        assert_exit_code(400, "bad-ttl", Outcome::NotApplied, Exit::Usage);
        assert_exit_code(413, "value-too-large", Outcome::NotApplied, Exit::Usage);
        assert_exit_code(403, "foreign-origin", Outcome::NotApplied, Exit::NotAuthorised);
        for uncounted in code::UNCOUNTED {
            assert_exit_code(409, uncounted, Outcome::NotApplied, Exit::PreconditionFailed);
        }
        assert_exit_code(409, "init-conflict", Outcome::NotApplied, Exit::Refused);
        assert_exit_code(412, code::PRECONDITION_FAILED, Outcome::NotApplied, Exit::PreconditionFailed);
        assert_exit_code(503, "no-leader", Outcome::NotApplied, Exit::Unavailable);
        assert_exit_code(507, "disk-full", Outcome::NotApplied, Exit::Unavailable);
        assert_exit_code(504, code::OUTCOME_UNKNOWN, Outcome::Unknown, Exit::OutcomeUnknown);
        assert_exit_code(500, "internal", Outcome::Unknown, Exit::OutcomeUnknown);
        assert_exit_code(500, "internal", Outcome::NotApplied, Exit::Unexpected);
    }

    #[test]
    fn exit_code_numbers_are_stable() {
        let codes = [
            (Exit::Done, 0),
            (Exit::Unexpected, 1),
            (Exit::Usage, 2),
            (Exit::NotFound, 3),
            (Exit::PreconditionFailed, 4),
            (Exit::NotAuthorised, 5),
            (Exit::Unavailable, 6),
            (Exit::OutcomeUnknown, 7),
            (Exit::WaitDeadline, 8),
            (Exit::Refused, 9),
            (Exit::Unhealthy, 10),
            (Exit::Violation, 11),
            (Exit::Undecided, 13),
        ];
        for (exit, number) in codes {
            assert_eq!(exit as u8, number);
            assert!(HELP.contains(&format!("{number}  ")), "{number} is in the help");
        }
    }
}
