//! `POST /v1/command`: any data operation, as a Redis-style command.

use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use bytes::Bytes;
use serde_json::value::RawValue;
use steadfast_client::api::command::Word;
use steadfast_client::api::problem::{Outcome, Problem};
use steadfast_codec::limits;
use steadfast_codec::types::Database;
use steadfast_raft::node::api::{ForwardingMode, ReadConsistency};
use steadfast_service::Node;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::eval::is_evalsha;
use steadfast_state::commands::number::float_for_client;
use steadfast_state::entry::call::{RedisCall, RedisReply, VERBATIM_PREFIX_BYTES};
use steadfast_state::permissions::CommandPermission;
use tokio::time::Instant;

use super::request;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::{auth, body};

/// Maximum body size, with room for JSON escapes and base64.
pub(super) const BODY_BYTES_MAX: usize = 8 << 20;

const EXAMPLE: &str = "send [\"EXPIRE\", \"session/7\", 1800] as application/json";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HttpCommandQueryParams {
    pub(super) db: Database,
    /// The consistency of a read-only command.
    pub(super) consistency: ReadConsistency,
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: ForwardingMode,
}

impl HttpCommandQueryParams {
    pub(super) fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Self, Box<Problem>> {
        auth::check_origin(headers)?;
        body::require_json_type(headers, EXAMPLE)?;
        let route = request::parse_route_header(headers)?;
        let known = [
            QueryParam::Consistency,
            QueryParam::Db,
            QueryParam::MaxStaleness,
            QueryParam::MinRevision,
            QueryParam::Sequence,
            QueryParam::Session,
            QueryParam::Timeout,
        ];
        let query = QueryParams::parse(uri, &known)?;
        let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
        let consistency = request::parse_consistency(&query)?;
        body::check_length_and_encoding(headers, BODY_BYTES_MAX)?;
        Ok(Self { db: query.db()?.unwrap_or_default(), consistency, timeout, route })
    }
}

/// Reads the body: the command's name and its arguments.
pub(super) fn parse_body_args(bytes: &[u8]) -> Result<Vec<Bytes>, Box<Problem>> {
    let words: Vec<&RawValue> = body::parse_json_body(bytes, EXAMPLE)?;
    let words: Option<Vec<_>> = words.into_iter().map(arg_bytes).collect();
    let words = words.filter(|words| !words.is_empty());
    words.ok_or_else(|| bad_command_error("a command is its name and its words: texts and numbers".to_owned()))
}

pub(super) fn bad_command_error(why: String) -> Box<Problem> {
    ErrorCode::BadCommand.with_hint(why, EXAMPLE)
}

pub(super) async fn authorize_and_parse_call(
    node: &Node,
    db: Database,
    mut words: Vec<Bytes>,
    deadline: Instant,
) -> Result<RedisCall, Box<Problem>> {
    let rest = words.split_off(1);
    // Check the name as sent: parsing rewrites some commands into others.
    if let Some((number, _)) = CommandSpec::by_name(&words[0]) {
        node.authorize(|rights| rights.check_access(&CommandPermission::for_call(number, &rest), []))
            .map_err(|denied| ErrorCode::Forbidden.with_detail(denied.to_string()))?;
    }
    // Parsing copies the function's code from this node, which may have missed a replacement.
    if [&b"FCALL"[..], b"FCALL_RO"].iter().any(|name| words[0].eq_ignore_ascii_case(name)) {
        let synced = node.settings().confirm_latest(deadline).await;
        synced.map_err(|error| request_error_to_problem(&error, RequestKind::Read, &node.status().cluster()))?;
    }
    if is_evalsha(&words[0]) {
        node.commands().fetch_scripts(rest.get(..1).unwrap_or_default()).await;
    }
    node.commands().parse_call_or_stand_in(db, &words[0], rest).map_err(|why| bad_command_error(why.to_string()))
}

/// Returns an argument's bytes. Numbers are taken as written: `1.10` equals `"1.10"`.
fn arg_bytes(word: &RawValue) -> Option<Bytes> {
    if word.get().starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Some(Bytes::copy_from_slice(word.get().as_bytes()));
    }
    serde_json::from_str::<Word>(word.get()).ok()?.to_bytes().map(Bytes::from)
}

/// Returns a reply in a form that fits JSON, or why the command was not executed.
pub(super) fn reply_to_json(output: &RedisReply) -> Result<Word, Box<Problem>> {
    Ok(match output {
        RedisReply::Nil | RedisReply::NilList | RedisReply::Boolean(false) => Word::Nil,
        // As without `redis.setresp(3)`: released clients cannot parse a boolean.
        RedisReply::Boolean(true) => Word::of_integer(1),
        RedisReply::Verbatim(text) => Word::of(&text.slice(VERBATIM_PREFIX_BYTES..)),
        RedisReply::WithMessages(response, _)
        | RedisReply::WithReads(response, _)
        | RedisReply::WithCalls(response, _) => reply_to_json(response)?,
        RedisReply::Done => Word::Text("OK".to_owned()),
        RedisReply::Status(text) => Word::Text(text.clone().into_owned()),
        RedisReply::Integer(number) => Word::of_integer(*number),
        RedisReply::Bytes(bytes) => Word::of(bytes),
        RedisReply::Number(text) | RedisReply::BigNumber(text) => Word::Text(float_for_client(text).into_owned()),
        RedisReply::List(list) | RedisReply::Set(list) => {
            Word::List(list.iter().map(reply_to_json).collect::<Result<_, _>>()?)
        }
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => {
            let words = pairs.iter().flat_map(|(name, output)| [reply_to_json(name), reply_to_json(output)]);
            Word::List(words.collect::<Result<_, _>>()?)
        }
        RedisReply::Named(pairs) => {
            let pair =
                |(name, of): &(RedisReply, RedisReply)| Ok(Word::List(vec![reply_to_json(name)?, reply_to_json(of)?]));
            Word::List(pairs.iter().map(pair).collect::<Result<_, Box<Problem>>>()?)
        }
        RedisReply::Failed(why) => {
            return Err(ErrorCode::CommandFailed.with_detail(why.to_string()));
        }
        RedisReply::Error(why) => {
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
    use crate::http::fixture::run_test_on_in_memory_http;

    #[test]
    fn a_repeat_gets_its_reply_after_its_function_was_removed() {
        run_test_on_in_memory_http(2, async |http| {
            let library = |function: &str| {
                let code = format!(
                    "#!lua name=lib\nredis.register_function('{function}', function(k) return redis.call('INCR', k[1]) end)"
                );
                serde_json::json!({ "code": code }).to_string()
            };
            let call = r#"["FCALL", "f", 1, "app:n"]"#;
            for function in ["f", "g"] {
                http.request_text("admin", "POST /v1/libraries", &library(function)).await;
                assert_eq!(http.request_text("admin", "POST /v1/command old", call).await.trim(), r#"{"result":1}"#);
            }
            let refusal = http.request_text("admin", "POST /v1/command new", call).await;
            assert!(refusal.contains("bad-command") && refusal.contains("Function not found"), "{refusal}");
        });
    }

    /// `unknown` tells the client to read before retrying.
    #[test]
    fn command_errors_that_may_keep_writes_map_to_an_unknown_outcome() {
        let outcome = |output| reply_to_json(&output).expect_err("it is an error").outcome;
        let why = || "ERR a".to_owned();
        assert_eq!(outcome(RedisReply::Failed("a".into())), Outcome::NotApplied);
        assert_eq!(outcome(RedisReply::Error(why())), Outcome::Unknown);
        assert_eq!(outcome(RedisReply::List(vec![RedisReply::Error(why())])), Outcome::Unknown);
        let problem = reply_to_json(&RedisReply::Error(why())).expect_err("it is an error");
        assert_eq!(problem.title, "The command ran and returned an error");
    }
}
