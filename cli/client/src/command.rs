//! Redis-style commands.

use super::kv::Facts;
use super::{ApiRequest, Client, ClientError};
use crate::api::command::{CommandAnswer, CommandRequest, PATH, Word};
use crate::api::library::{self, LibraryAnswer, LibraryRequest};

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Commanded {
    /// The command's reply.
    pub result: Word,
    /// The response metadata.
    pub facts: Facts,
}

impl Client {
    /// Executes a command, such as `[b"EXPIRE", b"session/7", b"1800"]`.
    pub async fn command(&self, words: &[&[u8]]) -> Result<Commanded, ClientError> {
        let request = CommandRequest(words.iter().map(|word| Word::of(word)).collect());
        let call = ApiRequest::post_json(PATH.to_owned(), &request);
        // The first argument is nearly always a key; if not, any node can serve the command.
        let response = match words.get(1) {
            Some(key) => self.send_routed(key, call).await?,
            None => self.send(call).await?,
        };
        let CommandAnswer { result } = response.parse_json(true)?;
        Ok(Commanded { result, facts: Facts::from_headers(&response.headers) })
    }

    /// Loads a library of functions for `FCALL`.
    pub async fn load_library(&self, request: &LibraryRequest) -> Result<LibraryAnswer, ClientError> {
        self.send(ApiRequest::post_json(library::PATH.to_owned(), request)).await?.parse_json(true)
    }
}
