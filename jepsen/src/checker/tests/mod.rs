//! Tests the checkers against each other, brute force, a third-party checker, and histories with
//! known verdicts.

mod backups;
mod banks;
mod histories;
mod lists;
mod near_cache;
mod progress;
mod registers;
mod sessions;
mod transactions;
