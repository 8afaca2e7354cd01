//! `steadfast jepsen doctor`: which faults this machine can inject, and what the others need.

use clap::ValueEnum;
use steadfast_cli::command::tool::find;
use steadfast_cli::exit::Exit;

use super::{CommandError, print};
use crate::env::Kind;
use crate::nemesis::Nemesis;
use crate::probe::{Probe, Setup, probe};

pub(crate) const HELP: &str = "\
Shows which faults can be injected on this machine, and what to install for the others.

Examples:
  steadfast jepsen doctor
  sudo steadfast jepsen doctor

As root, it tests them: it creates two network namespaces and two small file systems, cuts a link,
simulates a power cut, fills and freezes a disk, attaches to a process, and cleans up.
`steadfast jepsen run` reports and skips unavailable faults, and then exits with 13 at best.";

/// Says what can be broken here.
#[derive(Clone, Debug, clap::Args)]
pub struct Doctor {}

impl Doctor {
    /// Prints a line for each fault.
    pub(crate) fn run(&self) -> Result<Exit, CommandError> {
        let found = probe();
        let kind = best(&found);
        let mut lines = vec![match &found.netns {
            None => {
                "netns          available: a network and a disk of its own for each node".to_owned()
            }
            Some(why) => format!("netns          missing: {why}; runs use --env local"),
        }];
        lines.push("local          available: loopback and folders".to_owned());
        for nemesis in Nemesis::value_variants() {
            let name = nemesis.name();
            lines.push(match found.missing(*nemesis, kind) {
                None => format!("{name:<14} available"),
                Some(why) => format!("{name:<14} missing: {why}"),
            });
        }
        print(&lines.join("\n"));
        Ok(Exit::Done)
    }
}

/// Finds the program of the nodes, and what can be done here.
pub(super) fn find_setup(asked: Option<Kind>) -> Result<Setup, CommandError> {
    let program = find("steadfast")?;
    if asked == Some(Kind::Local) {
        return Ok(Setup { kind: Kind::Local, probe: Probe::default(), program });
    }
    let probe = probe();
    if let (Some(why), Some(Kind::Netns)) = (&probe.netns, asked) {
        let why = format!("--env netns: {why}; `steadfast jepsen doctor` says more");
        return Err(CommandError::Asked(why));
    }
    Ok(Setup { kind: best(&probe), probe, program })
}

/// Returns the default environment.
fn best(found: &Probe) -> Kind {
    if found.netns.is_none() { Kind::Netns } else { Kind::Local }
}
