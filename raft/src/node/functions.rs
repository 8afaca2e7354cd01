//! Libraries of functions. They are in the map, so every node has them, and turns an `FCALL` into a script.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Node;
use super::api::RequestError;
use crate::command::call::Call;
use crate::command::library::{Libraries, Library};
use crate::command::meta::MetaCommand;
use crate::data::script::{FCALL, FCALL_RO};
use crate::data::{Failure, Operation};
use crate::limits;
use crate::script::library;

impl Node {
    /// Returns the libraries, as far as this node knows.
    pub fn libraries(&self) -> Arc<Libraries> {
        Arc::clone(self.inner.table().meta().libraries())
    }

    /// Reads a library, off the thread that serves.
    pub async fn read_library(&self, code: Bytes) -> Result<(String, Library), Failure> {
        let read = self.inner.seams.snapshots.thread().run(move || Ok(library::load(&code))).await;
        read.unwrap_or_else(|error: std::io::Error| Err(Failure(format!("ERR {error}").into())))
    }

    /// Changes the libraries of the cluster, unless `edit` fails. It is called again if another change came first.
    pub async fn edit_libraries(
        &self,
        edit: impl Fn(&mut Libraries) -> Result<(), Failure>,
        deadline: Instant,
    ) -> Result<Result<(), Failure>, RequestError> {
        loop {
            let before = Arc::clone(self.inner.newest_settings(deadline).await?.meta().libraries());
            let mut after = Libraries::clone(&before);
            let edited = edit(&mut after);
            if edited.is_err() || after == *before {
                return Ok(edited);
            }
            if limits::LIBRARIES_BYTES_MAX < after.bytes() {
                return Ok(Err("ERR all libraries together have 1 MiB at most".into()));
            }
            after.version += 1;
            if self.inner.change_settings(MetaCommand::Libraries(after.into()), deadline).await? {
                return Ok(Ok(()));
            }
        }
    }

    /// Puts a script in the place of the name, if this is the call of a function.
    pub(super) fn with_function(
        &self,
        operation: &Operation,
        mut call: Call,
    ) -> Result<Call, Failure> {
        if ![FCALL.name, FCALL_RO.name].contains(&operation.name) {
            return Ok(call);
        }
        let libraries = self.libraries();
        let (library, function) = libraries.find(&call.words[0]).ok_or("ERR Function not found")?;
        if function.flags.iter().any(|flag| flag == "no-writes") {
            (call.operation, _) = Operation::named(FCALL_RO.name.as_bytes()).expect("it is listed");
        } else if operation.name == FCALL_RO.name {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        call.words[0] = library::caller(library, function);
        Ok(call)
    }
}
