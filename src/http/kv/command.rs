//! `POST /v1/command`: any data operation, as a Redis-style command.

use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use steadfast_cli::api::command::Word;
use steadfast_cli::api::problem::{Outcome, Problem};
use steadfast_codec::limits;
use steadfast_raft::node::api::{Consistency, Route};
use steadfast_raft::service::Node;
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::permissions::Permission;
use tokio::time::Instant;

use super::request;
use crate::http::problem::{ErrorCode, RequestKind, request_error};
use crate::http::query::{Name, Query};
use crate::http::{auth, body};

/// Maximum body size, with room for JSON escapes and base64.
pub(super) const BODY_BYTES_MAX: usize = 8 << 20;

const EXAMPLE: &str = "send [\"EXPIRE\", \"session/7\", 1800] as application/json";

/// The request parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Parameters {
    /// The consistency of a read-only command.
    pub(super) consistency: Consistency,
    /// The timeout.
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: Route,
}

impl Parameters {
    /// Parses the request head.
    pub(super) fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Self, Box<Problem>> {
        auth::check_origin(headers)?;
        body::check_json(headers, EXAMPLE)?;
        let route = request::route(headers)?;
        let known = [Name::Consistency, Name::MaxStaleness, Name::MinRevision, Name::Timeout];
        let query = Query::parse(uri, &known)?;
        let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
        let consistency = request::consistency(&query)?;
        body::check_length(headers, BODY_BYTES_MAX)?;
        Ok(Self { consistency, timeout, route })
    }
}

/// Reads the body: the command's name and its arguments.
pub(super) fn words(bytes: &[u8]) -> Result<Vec<Bytes>, Box<Problem>> {
    let words: Vec<Value> = body::parse(bytes, EXAMPLE)?;
    let words: Option<Vec<_>> = words.iter().map(bytes_of).collect();
    let words = words.filter(|words| !words.is_empty());
    words.ok_or_else(|| refuse("a command is its name and its words: texts and numbers".to_owned()))
}

fn refuse(why: String) -> Box<Problem> {
    ErrorCode::BadCommand.with_hint(why, EXAMPLE)
}

/// Makes a call of a name and its arguments.
pub(super) async fn parse(
    node: &Node,
    mut words: Vec<Bytes>,
    deadline: Instant,
) -> Result<Call, Box<Problem>> {
    let rest = words.split_off(1);
    // Check the name as sent: parsing rewrites some commands into others.
    if let Some((number, _)) = Operation::named(&words[0]) {
        node.permit(|rights| rights.check(&Permission::of(number), []))
            .map_err(|denied| ErrorCode::Forbidden.with_detail(denied.to_string()))?;
    }
    // Parsing copies the function's code from this node, which may have missed a replacement.
    if [&b"FCALL"[..], b"FCALL_RO"].iter().any(|name| words[0].eq_ignore_ascii_case(name)) {
        let synced = Box::pin(node.sync_libraries(deadline)).await;
        synced.map_err(|error| request_error(&error, RequestKind::Read, &node.status()))?;
    }
    node.parse(&words[0], rest).map_err(|why| refuse(why.to_string()))
}

/// Returns an argument's bytes. Numbers are taken as written: `1.5` equals `"1.5"`.
fn bytes_of(word: &Value) -> Option<Bytes> {
    if let Value::Number(number) = word {
        return Some(number.to_string().into());
    }
    Word::deserialize(word).ok()?.to_bytes().map(Bytes::from)
}

/// Returns an answer in a form that fits JSON, or why the operation was not executed.
pub(super) fn word(output: &Output) -> Result<Word, Box<Problem>> {
    Ok(match output {
        Output::Nil => Word::Nil,
        Output::Publishing(answer, _) => word(answer)?,
        Output::Done => Word::Text("OK".to_owned()),
        Output::Status(text) => Word::Text(text.clone().into_owned()),
        Output::Integer(number) => Word::of_integer(*number),
        Output::Bytes(bytes) => Word::of(bytes),
        Output::Number(text) => Word::Text(text.clone()),
        Output::List(list) | Output::Set(list) => {
            Word::List(list.iter().map(word).collect::<Result<_, _>>()?)
        }
        Output::Map(pairs) | Output::Pairs(pairs) => {
            let words = pairs.iter().flat_map(|(name, output)| [word(name), word(output)]);
            Word::List(words.collect::<Result<_, _>>()?)
        }
        Output::Named(pairs) => {
            let pair = |(name, of): &(Output, Output)| Ok(Word::List(vec![word(name)?, word(of)?]));
            Word::List(pairs.iter().map(pair).collect::<Result<_, Box<Problem>>>()?)
        }
        Output::Failed(why) => {
            return Err(ErrorCode::CommandFailed.with_detail(why.to_string()));
        }
        Output::Error(why) => {
            // From a script or a full Bloom filter. `not_applied` would invite a retry, and released clients cannot
            // parse a third outcome.
            let title = "The command ran and returned an error";
            let hint = "anything it wrote before the error is kept";
            let problem = ErrorCode::CommandFailed.with_title(title, why.clone(), hint);
            return Err(Box::new(Problem { outcome: Outcome::Unknown, ..*problem }));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `unknown` tells the client to read before retrying.
    #[test]
    fn errors_that_keep_writes_have_an_unknown_outcome() {
        let outcome = |output| word(&output).expect_err("it is an error").outcome;
        let why = || "ERR a".to_owned();
        assert_eq!(outcome(Output::Failed("a".into())), Outcome::NotApplied);
        assert_eq!(outcome(Output::Error(why())), Outcome::Unknown);
        assert_eq!(outcome(Output::List(vec![Output::Error(why())])), Outcome::Unknown);
        let problem = word(&Output::Error(why())).expect_err("it is an error");
        assert_eq!(problem.title, "The command ran and returned an error");
    }
}
