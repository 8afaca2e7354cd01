//! The machine below a node: time, disk, network and threads. Each has a real form and a simulated one, which tests
//! drive from a seed.

pub mod clock;
pub mod disk;
pub(crate) mod job;
pub mod memory;
pub mod net;
pub mod runtime;
