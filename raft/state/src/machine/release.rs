//! What this build does not know, it must not apply: its peers may know it, and their states would differ.

use steadfast_codec::types::Release;

use crate::commands::Operation;
use crate::entry::Command;
use crate::entry::meta::MetaCommand;
use crate::entry::request::WriteRequest;

/// A command is of a later release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// It says so.
    #[error("it needs release {0}, and this is {latest}: upgrade this node", latest = Release::LATEST)]
    Release(Release),
    /// It calls an operation with this number.
    #[error("operation {0} is unknown; if a later release wrote it, upgrade this node")]
    Operation(u16),
}

impl Command {
    /// Checks that this build knows all of it.
    pub fn check_supported(&self) -> Result<(), Unsupported> {
        let release = if let Self::Meta(MetaCommand::Release(release)) = self {
            *release
        } else {
            let options = self.request().and_then(WriteRequest::batch_options);
            options.map_or(Release::FIRST, |options| options.release)
        };
        if Release::LATEST < release {
            return Err(Unsupported::Release(release));
        }
        let mut calls = self.request().into_iter().flat_map(WriteRequest::calls);
        let unknown = calls.find(|call| Operation::numbered(call.operation).is_none());
        unknown.map_or(Ok(()), |call| Err(Unsupported::Operation(call.operation)))
    }
}
