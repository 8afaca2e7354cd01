//! Starts the servers under test on this machine: steadfast, etcd, Valkey and Redis.

mod fleet;
mod process;
mod site;
mod spec;
mod start;
mod zones;

pub(crate) use fleet::BenchServerFleet;
pub(crate) use process::exec_tied_to_parent;
pub(crate) use site::{BenchScratchSpace, DiskSyncProbePercentiles, probe_syncs};
pub(crate) use spec::{BenchServerSpec, BenchedSystemKind};
pub(crate) use start::{find_server_program, start_server_group};
pub(crate) use zones::ZoneDelays;
