//! `steadfast jepsen doctor`: which faults this machine can inject, and what the others need.

use clap::ValueEnum;
use steadfast_cli::command::tool::find_tool_executable;
use steadfast_client::exit::Exit;

use super::{JepsenError, print_stdout};
use crate::env::JepsenEnvironmentKind;
use crate::nemesis::FaultKind;
use crate::probe::{HarnessSetup, UnsupportedFaultReasons, probe_fault_support, probe_local_fault_support};

pub(crate) const HELP: &str = "\
Shows which faults can be injected on this machine, and what to install for the others.

Examples:
  steadfast jepsen doctor
  sudo steadfast jepsen doctor

As root, it tests them: it creates two network namespaces and two small file systems, cuts and slows a
link, simulates a power cut, fills and freezes a disk, attaches to a process, and cleans up.
`steadfast jepsen run` reports and skips unavailable faults, and then exits with 13 at best.";

/// Says what can be broken here.
#[derive(Clone, Debug, clap::Args)]
pub struct DoctorCliArgs {}

impl DoctorCliArgs {
    pub(crate) fn run(&self) -> Result<Exit, JepsenError> {
        let found = probe_fault_support();
        let kind = default_environment(&found);
        let mut lines = vec![match &found.netns {
            None => "netns          available: a network and a disk of its own for each node".to_owned(),
            Some(why) => format!("netns          missing: {why}; runs use --env local"),
        }];
        lines.push("local          available: loopback and folders".to_owned());
        for nemesis in FaultKind::value_variants() {
            let name = nemesis.name();
            lines.push(match found.why_unsupported(*nemesis, kind) {
                None => format!("{name:<14} available"),
                Some(why) => format!("{name:<14} missing: {why}"),
            });
        }
        print_stdout(&lines.join("\n"));
        Ok(Exit::Done)
    }
}

/// Finds the program of the nodes, and which faults this machine supports.
pub(super) fn detect_harness_setup(asked: Option<JepsenEnvironmentKind>) -> Result<HarnessSetup, JepsenError> {
    let program = find_tool_executable("steadfast")?;
    if asked == Some(JepsenEnvironmentKind::Local) {
        return Ok(HarnessSetup {
            environment: JepsenEnvironmentKind::Local,
            support: probe_local_fault_support(),
            program,
        });
    }
    let support = probe_fault_support();
    if let (Some(why), Some(JepsenEnvironmentKind::Netns)) = (&support.netns, asked) {
        let why = format!("--env netns: {why}; `steadfast jepsen doctor` says more");
        return Err(JepsenError::InvalidOptions(why));
    }
    Ok(HarnessSetup { environment: default_environment(&support), support, program })
}

fn default_environment(found: &UnsupportedFaultReasons) -> JepsenEnvironmentKind {
    if found.netns.is_none() { JepsenEnvironmentKind::Netns } else { JepsenEnvironmentKind::Local }
}
