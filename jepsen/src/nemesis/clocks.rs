//! Faults of wall clocks: they jump, or flip between wrong and right.

use std::time::Duration;

use serde_json::{Value, json};

use crate::env::TestEnvironmentError;
use crate::env::clock::LibfaketimeClockControl;
use crate::nemesis::testbed::NemesisTestbed;
use crate::nemesis::{FaultKind, FaultSpec};

/// The clock offset of a fault whose schedule names none: an hour.
const OFFSET_MS_DEFAULT: i64 = 3_600_000;
/// How long a strobing clock stays wrong, and then right.
pub(super) const STROBE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct ActiveClockSkew {
    nodes: Vec<u32>,
    offset_ms: i64,
    strobes: bool,
    is_offset_applied: bool,
}

impl NemesisTestbed {
    pub(super) fn skew_clocks(
        &self,
        nodes: Vec<u32>,
        fault: FaultSpec,
    ) -> Result<(ActiveClockSkew, Value), TestEnvironmentError> {
        let offset_ms = fault.offset_ms.unwrap_or(OFFSET_MS_DEFAULT);
        let mut bit = true;
        for &id in &nodes {
            let (clock, process) = (self.clock(id)?, self.env.nodes[id as usize - 1].process());
            clock.set_offset(offset_ms)?;
            bit &= process.is_some_and(|process| clock.is_offset_in_effect(process.pid, offset_ms));
        }
        let evidence = json!({ "nodes": nodes, "offset_ms": offset_ms, "bit": bit });
        let strobes = fault.name == FaultKind::ClockStrobe;
        Ok((ActiveClockSkew { nodes, offset_ms, strobes, is_offset_applied: true }, evidence))
    }

    /// Flips the skewed clocks between wrong and right if they strobe, and returns whether they do.
    pub(super) fn toggle_offset_if_strobing(&self, skew: &mut ActiveClockSkew) -> Result<bool, TestEnvironmentError> {
        if skew.strobes {
            skew.is_offset_applied = !skew.is_offset_applied;
            let offset_ms = if skew.is_offset_applied { skew.offset_ms } else { 0 };
            skew.nodes.iter().try_for_each(|id| self.clock(*id)?.set_offset(offset_ms))?;
        }
        Ok(skew.strobes)
    }

    pub(super) fn reset_clocks(&self, skew: &ActiveClockSkew) -> Result<Value, TestEnvironmentError> {
        skew.nodes.iter().try_for_each(|id| self.clock(*id)?.set_offset(0))?;
        Ok(json!({ "nodes": skew.nodes }))
    }

    fn clock(&self, id: u32) -> Result<&LibfaketimeClockControl, TestEnvironmentError> {
        let clock = self.env.nodes[id as usize - 1].clock.as_ref();
        clock.ok_or_else(|| TestEnvironmentError::Other(format!("n{id} was started without libfaketime")))
    }
}
