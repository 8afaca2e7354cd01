//! Scripts say what single commands do; properties say what holds whatever they do.

mod batches;
mod content;
mod events;
mod eviction;
mod namespaces;
mod operations;
mod properties;
mod scripts;
