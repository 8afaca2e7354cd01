//! Starts the servers under test on this machine: steadfast, etcd and Redis.

mod fleet;
mod process;
mod site;
mod spec;
mod start;

pub(crate) use fleet::ServerGroup;
pub(crate) use process::exec_tied_to_parent;
pub(crate) use site::{DiskSyncLatency, ServerWorkspace};
pub(crate) use spec::{ServerKind, ServerSpec};
pub(crate) use start::start_server_group;
