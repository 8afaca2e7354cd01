//! The programs that are installed beside the server, without a cluster. `tests/cluster` runs them against one.

mod bench;
mod jepsen;
