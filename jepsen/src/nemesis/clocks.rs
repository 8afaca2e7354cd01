//! Faults of wall clocks: they jump, or flip between wrong and right.

use std::time::Duration;

use serde_json::{Value, json};

use crate::env::EnvError;
use crate::env::clock::Clock;
use crate::nemesis::testbed::Testbed;
use crate::nemesis::{Fault, Nemesis};

/// The offset of a fault whose schedule names none: an hour.
const OFFSET_MS_DEFAULT: i64 = 3_600_000;
/// How long a strobing clock stays wrong, and then right.
pub(super) const STROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Clocks that are wrong.
#[derive(Debug)]
pub(super) struct Skew {
    nodes: Vec<u32>,
    offset_ms: i64,
    strobes: bool,
    /// Whether the offset is in force just now.
    is_wrong: bool,
}

impl Testbed {
    pub(super) fn skew(&self, nodes: Vec<u32>, fault: Fault) -> Result<(Skew, Value), EnvError> {
        let offset_ms = fault.offset_ms.unwrap_or(OFFSET_MS_DEFAULT);
        let mut bit = true;
        for &id in &nodes {
            let (clock, process) = (self.clock(id)?, self.env.nodes[id as usize - 1].process());
            clock.set(offset_ms)?;
            bit &= process.is_some_and(|process| clock.is_ahead_for(process.pid, offset_ms));
        }
        let evidence = json!({ "nodes": nodes, "offset_ms": offset_ms, "bit": bit });
        let strobes = fault.name == Nemesis::ClockStrobe;
        Ok((Skew { nodes, offset_ms, strobes, is_wrong: true }, evidence))
    }

    /// Flips the clocks if they strobe, and returns whether they do.
    pub(super) fn strobe(&self, skew: &mut Skew) -> Result<bool, EnvError> {
        if skew.strobes {
            skew.is_wrong = !skew.is_wrong;
            let offset_ms = if skew.is_wrong { skew.offset_ms } else { 0 };
            skew.nodes.iter().try_for_each(|id| self.clock(*id)?.set(offset_ms))?;
        }
        Ok(skew.strobes)
    }

    pub(super) fn reset_clocks(&self, skew: &Skew) -> Result<Value, EnvError> {
        skew.nodes.iter().try_for_each(|id| self.clock(*id)?.set(0))?;
        Ok(json!({ "nodes": skew.nodes }))
    }

    fn clock(&self, id: u32) -> Result<&Clock, EnvError> {
        let clock = self.env.nodes[id as usize - 1].clock.as_ref();
        clock.ok_or_else(|| EnvError::Other(format!("n{id} was started without libfaketime")))
    }
}
