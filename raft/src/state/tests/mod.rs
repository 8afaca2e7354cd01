//! Scripts test single commands; property tests check invariants over any log.

mod batches;
mod content;
mod events;
mod eviction;
mod namespaces;
mod operations;
mod properties;
mod ranges;
mod released;
mod scripts;
mod transactions;
