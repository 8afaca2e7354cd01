//! Operations on keys of any type.

pub mod cursors;
pub mod delete;
pub mod dump;
pub mod exists;
pub mod expire;
pub mod items;
pub mod keyspace;
pub mod lease;
pub mod object;
pub mod persist;
pub mod rename;
pub mod sort;
pub mod ttl;
