//! `steadfast batch`, `steadfast txn`, `steadfast do`

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use steadfast_client::api::many::{BatchRequest, ManyAnswer};
use steadfast_client::api::ops::{DeleteOp, GetOp, IncrOp, Op, PutOp};
use steadfast_client::api::problem::code;
use steadfast_client::api::txn::TxnRequest;
use steadfast_client::{Client, ClientError};

use super::error::CliError;
use super::write;
use crate::output::CliCommandResult;
use crate::output::data::{KeyCommandOutput, decode_text_or_base64};

pub(super) const BATCH_HELP: &str = "\
Runs multiple independent operations. Those in the same slot run in order.

Examples:
  steadfast batch @ops.ndjson                  from a file
  jq -c -f ops.jq | steadfast batch -          from standard input

Operations are JSON lines, or the body of POST /v1/batch:

  {\"put\": {\"key\": \"a\", \"value\": \"1\", \"ttl\": \"60s\"}}
  {\"delete\": {\"key\": \"b\", \"if\": {\"revision\": \"7\"}}}
  {\"incr\": {\"key\": \"c\", \"by\": 5}}
  {\"get\": {\"key\": \"d\"}}

Any number of operations is accepted, and sent 1000 at a time. Prints each result and exits with the
worst code: 7 if any outcome is unknown.";

/// A batch is held in memory, with its results.
const BATCH_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Debug, clap::Args)]
pub struct BatchCliArgs {
    /// The operations, @FILE to read a file, or - for standard input
    #[arg(value_name = "JSON|-|@FILE")]
    operations: OsString,
}

impl BatchCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let bytes = write::read_argument_as_utf8(&self.operations, BATCH_BYTES_MAX, "a batch")?;
        let ops = parse_batch_ops(&bytes)?;
        let keys = ops.iter().map(op_key).collect();
        let ManyAnswer { results } = client.batch(ops).await?;
        Ok(CliCommandResult::Keys(KeyCommandOutput::Batch { keys, results }))
    }
}

/// Reads operations: one object that has them all, or one on each line.
fn parse_batch_ops(bytes: &[u8]) -> Result<Vec<Op>, CliError> {
    let unreadable = |what: String| {
        CliError::usage(format!("the operations cannot be read: {what}"), "steadfast batch --help shows examples")
    };
    let ops = match serde_json::from_slice::<BatchRequest>(bytes) {
        Ok(request) => request.ops,
        Err(_not_one) => {
            let lines = bytes.split(|byte| *byte == b'\n').enumerate();
            let lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());
            let op = |(at, line)| serde_json::from_slice::<Op>(line).map_err(|error| (at + 1, error.to_string()));
            let ops: Result<Vec<_>, _> = lines.map(op).collect();
            ops.map_err(|(line, why)| unreadable(format!("line {line}: {why}")))?
        }
    };
    if ops.is_empty() {
        return Err(unreadable("there are none".to_owned()));
    }
    Ok(ops)
}

fn op_key(op: &Op) -> Vec<u8> {
    let (Op::Get(GetOp { key, key64 })
    | Op::Put(PutOp { key, key64, .. })
    | Op::Delete(DeleteOp { key, key64, .. })
    | Op::Incr(IncrOp { key, key64, .. })) = op;
    decode_text_or_base64(key.as_ref(), key64.as_ref())
}

pub(super) const TXN_HELP: &str = "\
Runs an atomic transaction: all operations take effect, or none does. Keys with the same {tag} are on
one shard, which is faster, and gives all writes one version.

Examples:
  steadfast txn @move.json                 from a file
  jq -n -f move.jq | steadfast txn -       from standard input

The transaction is the JSON body of POST /v1/txn:

  {\"if\":   [{\"key\": \"from\", \"revision\": \"7\"}, {\"key\": \"to\", \"exists\": true}],
   \"then\": [{\"incr\": {\"key\": \"from\", \"by\": -5, \"min\": 0}},
            {\"incr\": {\"key\": \"to\", \"by\": 5}}],
   \"else\": [{\"get\": {\"key\": \"from\"}}, {\"get\": {\"key\": \"to\"}}]}

Exits with 0 if the conditions held, 4 if they did not (`else` ran) or an increment failed (nothing
was applied), and 7 if the outcome is unknown.";

#[derive(Clone, Debug, clap::Args)]
pub struct TxnCliArgs {
    /// The transaction, @FILE to read a file, or - for standard input
    #[arg(value_name = "JSON|-|@FILE")]
    transaction: OsString,
}

impl TxnCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let bytes = write::read_argument_as_utf8(&self.transaction, TXN_BYTES_MAX, "a transaction")?;
        let request = parse_txn(&bytes)?;
        Ok(CliCommandResult::Keys(KeyCommandOutput::Transaction(client.txn(&request).await?)))
    }
}

const TXN_BYTES_MAX: usize = 8 << 20;

fn parse_txn(bytes: &[u8]) -> Result<TxnRequest, CliError> {
    serde_json::from_slice(bytes).map_err(|error| {
        CliError::usage(format!("the transaction cannot be read: {error}"), "steadfast txn --help shows an example")
    })
}

pub(super) const DO_HELP: &str = "\
Runs any Redis data command.

Examples:
  steadfast do EXPIRE session/7 1800         expire in half an hour
  steadfast do TTL session/7                 remaining TTL in seconds
  steadfast do GETEX session/7 EX 1800       read it and renew its TTL
  steadfast do GETDEL ticket/42              read and delete it

Exits with 3 if the reply is nil, 4 if the key's value does not allow the command, and 7 if the
outcome is unknown.";

#[derive(Clone, Debug, clap::Args)]
pub struct RedisCommandCliArgs {
    /// The command and its arguments; put `--` before a non-numeric argument that starts with a
    /// dash
    #[arg(required = true, value_name = "WORD", allow_negative_numbers = true)]
    words: Vec<OsString>,
}

impl RedisCommandCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let words: Vec<&[u8]> = self.words.iter().map(|word| word.as_bytes()).collect();
        let done = client.command(&words).await.map_err(reword_error_for_shell)?;
        Ok(CliCommandResult::Keys(KeyCommandOutput::CommandReply(done)))
    }
}

/// Strips what is only for programs from an error: Redis's error prefix and the example request.
fn reword_error_for_shell(mut error: ClientError) -> CliError {
    let ClientError::Problem { problem, .. } = &mut error else { return error.into() };
    if let Some(detail) = problem.detail.strip_prefix("ERR ") {
        problem.detail = detail.to_owned();
    }
    // The title already says so.
    if let Some(detail) = problem.detail.strip_suffix("; nothing was changed")
        && problem.title == "Nothing was changed"
    {
        problem.detail = detail.to_owned();
    }
    if problem.code != code::BAD_COMMAND {
        return error.into();
    }
    CliError::usage(problem.detail.clone(), "steadfast do --help lists all commands and their arguments")
}

#[cfg(test)]
mod tests {
    use super::*;
    use steadfast_client::api::problem::Problem;

    #[test]
    fn cli_batch_input_parses_as_json_lines_or_one_request() {
        let lines = b"{\"put\": {\"key\": \"a\", \"value\": \"1\"}}\n\n{\"get\": {\"key64\": \"_w\"}}\n";
        let ops = parse_batch_ops(lines).expect("two operations");
        assert_eq!(ops.iter().map(op_key).collect::<Vec<_>>(), [b"a".to_vec(), b"\xff".to_vec()]);
        let request = b"{\"ops\": [{\"put\": {\"key\": \"a\", \"value\": \"1\"}},\n\
                    {\"get\": {\"key64\": \"_w\"}}]}";
        assert_eq!(parse_batch_ops(request).expect("the same"), ops);
        for (bad, words) in [
            ("", "there are none"),
            ("{\"get\": {\"key\": \"a\"}}\n{\"got\": {}}", "line 2"),
            ("{\"get\": {\"kye\": \"a\"}}", "line 1"),
        ] {
            let error = parse_batch_ops(bad.as_bytes()).expect_err(bad).to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn redis_errors_are_reworded_for_the_shell() {
        for (code, detail, expected) in [
            ("bad-command", "ERR unknown command 'GTE'", "unknown command 'GTE'"),
            ("command-failed", "ERR no such key", "Nothing was changed: no such key"),
            ("command-failed", "ERR slow; nothing was changed", "Nothing was changed: slow"),
            ("command-failed", "WRONGTYPE of list", "Nothing was changed: WRONGTYPE of list"),
        ] {
            let problem: Problem = serde_json::from_value(serde_json::json!({
                "code": code, "title": "Nothing was changed", "status": 409, "detail": detail,
                "outcome": "not_applied", "retry": "never",
            }))
            .expect("a problem");
            let error = reword_error_for_shell(ClientError::Problem {
                endpoint: String::new(),
                headers: Box::default(),
                problem: Box::new(problem),
            });
            assert_eq!(error.to_string(), expected);
        }
    }
}
