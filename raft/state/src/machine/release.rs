//! What this build does not know, it must not apply: its peers may know it, and their states would differ.

use steadfast_codec::types::ReleaseVersion;

use crate::commands::CommandSpec;
use crate::entry::LogCommand;
use crate::entry::meta::MetaCommand;
use crate::entry::request::WriteRequest;
use crate::entry::two_phase::TwoPhaseStep;

/// A log command needs a later release of steadfast than this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandTooNewError {
    /// The command names this release, which this build does not know.
    #[error("it needs release {0}, and this is {latest}: upgrade this node", latest = ReleaseVersion::LATEST)]
    Release(ReleaseVersion),
    /// The command calls an operation with this number, which this build does not know.
    #[error("operation {0} is unknown; if a later release wrote it, upgrade this node")]
    Operation(u16),
}

impl LogCommand {
    /// Checks that this build knows the release and all operations that the command names.
    pub fn check_supported(&self) -> Result<(), CommandTooNewError> {
        let release = if let Self::Meta(MetaCommand::Release(release)) = self {
            *release
        } else if let Self::TwoPhase(TwoPhaseStep::Prepare { part, .. }) = self {
            part.release
        } else {
            self.as_write_request().and_then(WriteRequest::release).unwrap_or(ReleaseVersion::FIRST)
        };
        if ReleaseVersion::LATEST < release {
            return Err(CommandTooNewError::Release(release));
        }
        let mut calls = self.as_write_request().into_iter().flat_map(WriteRequest::calls);
        let unknown = calls.find(|call| CommandSpec::by_number(call.operation).is_none());
        unknown.map_or(Ok(()), |call| Err(CommandTooNewError::Operation(call.operation)))
    }
}
