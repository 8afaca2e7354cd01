//! Which releases may be connected: a node runs only beside its own release and the one before it (decision 7).
//!
//! The later of two nodes refuses the earlier one. Every release shows the text of a refusal, so it suits both ends.

use steadfast_codec::types::ReleaseVersion;

use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};

/// Refuses a node that announces `build`, if that is older than the previous release.
pub(super) fn check_peer_release(build: &str) -> Result<(), ConnectionRefusal> {
    match ReleaseVersion::parse(build).unwrap_or_default().conflict_with_latest() {
        Some(conflict) => Err(ConnectionRefusal::new(ConnectionRefusalCode::Version, conflict)),
        None => Ok(()),
    }
}
