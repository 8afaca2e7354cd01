//! The table of rules. To add one, add it to its check, and provoke it in the program's `tests::health`.

use super::rule::Check;

mod cluster;
mod health;
mod machine;
mod security;

/// All health rules, grouped by subject.
pub const CHECKS: &[Check] = &[
    health::HEALTH,
    cluster::REACHABILITY,
    machine::ROUND_TRIPS,
    cluster::CLOCKS,
    machine::SYNC,
    machine::FILE_SYSTEM,
    machine::DISK,
    machine::OPEN_FILES,
    machine::MEMORY,
    security::SECURITY,
    cluster::VERSIONS,
    cluster::SETTINGS,
    cluster::ZONES,
    cluster::BACKUP,
    cluster::SKEW,
];
