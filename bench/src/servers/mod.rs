//! Starts the servers under test on this machine: steadfast, etcd and Redis.

mod fleet;
mod process;
mod site;
mod spec;
mod start;

pub(crate) use fleet::Fleet;
pub(crate) use process::hold;
pub(crate) use site::{Disk, Site};
pub(crate) use spec::{Kind, Spec};
pub(crate) use start::start_fleet;
