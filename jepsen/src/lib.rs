//! Fault injection and consistency checking: runs clients against a real cluster, injects faults,
//! and checks the history that the clients observed.
//!
//! ```text
//!   command    the command line                         probe      which faults work on this machine
//!     run        environment up -> workload and nemesis -> heal -> final reads -> checkers -> report
//!       env        processes, networks and disks of the nodes
//!       nemesis    faults, each with evidence that it took effect
//!       workload   clients, and the classification of responses
//!       observer   polls nodes for leaders and replica state
//!     checker    checkers over a history: valid, invalid or unknown
//!     report     the HTML report
//!   history    operations and faults, one event per line
//!   mutants    deliberately broken nodes, and the faults that must catch them
//! ```
//!
//! It is a black-box test: it starts the real binary, uses the public client, and links neither the
//! server nor Raft. So `jepsen check` works on the history of any cluster.

pub mod checker;
pub mod command;
mod env;
pub mod history;
pub mod mutants;
mod nemesis;
mod observer;
mod probe;
mod report;
mod run;
mod workload;

pub use env::clock::LibfaketimeClockControl;
