//! The function libraries of a Redis source.

use steadfast_client::api::command::Word;
use steadfast_client::api::library::LibraryRequest;
use steadfast_client::{Client, ClientError};
use steadfast_rdb::StringHead;

use crate::output::escape::escape_line;
use crate::output::skipped::SkippedImportKeys;

/// How many bytes a cluster takes of all function libraries together.
pub(super) const LIBRARIES_BYTES_MAX: usize = 1 << 20;
/// HTTP statuses that refuse a library: for its code, for the caller's rights, or from a release without the route.
const REFUSALS: [u16; 4] = [400, 403, 404, 413];

#[derive(Debug, Default)]
pub(crate) struct SourceLibraries {
    pub(super) codes: Vec<Vec<u8>>,
    bytes: usize,
}

impl SourceLibraries {
    pub(crate) fn is_empty(&self) -> bool {
        self.codes.is_empty()
    }

    pub(super) fn add(&mut self, code: StringHead, skipped: &mut SkippedImportKeys) {
        let bytes = self.bytes + size_of::<Vec<u8>>() + code.head.len();
        if code.is_whole() && bytes <= LIBRARIES_BYTES_MAX {
            self.bytes = bytes;
            self.codes.push(code.head);
        } else {
            skipped.add_other("function libraries beyond 1 MiB in all", library_name(&code.head));
        }
    }

    /// Loads each library, and returns how many it has stored. Repeating this is harmless.
    pub(crate) async fn load(
        &self,
        client: &Client,
        if_absent: bool,
        skipped: &mut SkippedImportKeys,
    ) -> Result<usize, ClientError> {
        let mut stored = 0;
        for code in &self.codes {
            match client.load_library(&LibraryRequest { code: Word::of(code), if_absent }).await {
                Ok(answer) => stored += usize::from(answer.stored),
                Err(ClientError::Problem { problem, .. }) if REFUSALS.contains(&problem.status) => {
                    let why = escape_line(problem.detail.as_bytes());
                    skipped
                        .add_other(&format!("function libraries that the cluster refuses ({why})"), library_name(code));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(stored)
    }
}

/// Returns the name in a first line such as `#!lua name=lib`.
fn library_name(code: &[u8]) -> &[u8] {
    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(b"name=")).unwrap_or(line)
}
