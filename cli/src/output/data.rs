//! Prints the results of multi-key commands, counters, exports and imports.

use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::{Value, json};
use steadfast_client::api::bulk::ImportAnswer;
use steadfast_client::api::command::Word;
use steadfast_client::api::key::from_key64;
use steadfast_client::api::list::{ListAnswer, ListItem};
use steadfast_client::api::many::{Item, ItemOutcome, ManyAnswer};
use steadfast_client::api::ops::{DeleteResult, GetResult, OpResult};
use steadfast_client::api::prefix::DeletePrefixAnswer;
use steadfast_client::api::units::format_ms;
use steadfast_client::command::Commanded;
use steadfast_client::exit::Exit;
use steadfast_client::incr::Counted;
use steadfast_client::txn::Transacted;

use super::escape;
use super::json::{insert_text_or_base64_field, response_metadata_json};
use super::skipped::SkippedImportKeys;
use super::style::TerminalStyle;
use super::table::table_fitted_to_width;

#[derive(Clone, Debug)]
pub enum KeyCommandOutput {
    Incremented {
        key: Vec<u8>,
        counted: Counted,
    },
    Transaction(Transacted),
    MultiGet {
        keys: Vec<Vec<u8>>,
        answer: ManyAnswer,
    },
    Batch {
        keys: Vec<Vec<u8>>,
        results: Vec<Item>,
    },
    CommandReply(Commanded),
    PrefixDeleted(DeletePrefixAnswer),
    // Without a file, the lines went to standard output.
    Exported {
        keys: u64,
        file: Option<PathBuf>,
        staleness_ms: Option<u64>,
    },
    /// The result of an import. The number counts its function libraries.
    Imported(ImportAnswer, usize, SkippedImportKeys),
    Listed {
        answer: ListAnswer,
        values: bool,
    },
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most results are a success without remarks")]
impl KeyCommandOutput {
    pub(super) fn exit_code(&self) -> Exit {
        match self {
            Self::Transaction(done) if !done.answer.succeeded => Exit::PreconditionFailed,
            Self::MultiGet { answer, .. } => {
                let worst = answer.results.iter().map(|item| item.status).max();
                match worst {
                    Some(404) => Exit::NotFound,
                    Some(500..) => Exit::Unavailable,
                    Some(400..) => Exit::Usage,
                    Some(_) | None => Exit::Done,
                }
            }
            Self::Batch { results, .. } => worst_exit_code(results),
            Self::CommandReply(done) if done.result == Word::Nil => Exit::NotFound,
            Self::Imported(_, _, left) if !left.is_empty() => Exit::Unhealthy,
            _ => Exit::Done,
        }
    }

    pub(super) fn stderr_message(&self) -> Option<String> {
        match self {
            Self::Transaction(done) if !done.answer.succeeded => {
                Some("a condition failed, so `else` was executed".to_owned())
            }
            Self::MultiGet { keys, answer } => describe_failed_items(keys, &answer.results),
            Self::Batch { keys, results } => describe_failed_items(keys, results),
            Self::Exported { keys, file: None, staleness_ms } => {
                Some(format!("exported {keys} keys{}", format_staleness_note(*staleness_ms)))
            }
            Self::Listed { answer, .. } if answer.cursor.is_some() => {
                Some("there are more keys; --limit lists more of them".to_owned())
            }
            Self::CommandReply(done) if done.result == Word::Nil => {
                Some("the reply is nil: no such key, or it was not changed".to_owned())
            }
            Self::Imported(_, _, left) => left.stderr_message(),
            _ => None,
        }
    }

    pub(super) fn write_table(&self, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Incremented { counted, .. } => writeln!(out, "{}", counted.answer.value.0),
            Self::Transaction(done) => {
                for result in &done.answer.results {
                    writeln!(out, "{}", escape::escape_if_terminal(style.is_terminal, &format_op_result(result)))?;
                }
                match done.answer.revision {
                    Some(revision) => writeln!(out, "now version \"{}\"", revision.0),
                    None if done.answer.results.iter().any(has_written) => {
                        writeln!(out, "applied across shards; `-o json` shows each key's version")
                    }
                    None => writeln!(out, "nothing changed"),
                }
            }
            Self::MultiGet { keys, answer } => {
                let row = |(key, item): (&Vec<u8>, &Item)| vec![escape::escape_line(key), format_mget_item_value(item)];
                let rows = keys.iter().zip(&answer.results).map(row).collect();
                writeln!(out, "{}", table_fitted_to_width(&["KEY", "VALUE"], rows, &[], style))
            }
            Self::Batch { keys, results } => {
                let row = |(key, item): (&Vec<u8>, &Item)| {
                    let came = match (&item.result, &item.problem) {
                        (Some(OpResult::Delete(it)), _) => describe_delete_result(it).to_owned(),
                        (Some(result), _) => format_op_result(result),
                        (None, problem) => {
                            let code = problem.as_ref().map(|problem| problem.code.as_str());
                            format!("({})", code.unwrap_or_default())
                        }
                    };
                    vec![escape::escape_line(key), came]
                };
                let rows = keys.iter().zip(results).map(row).collect();
                writeln!(out, "{}", table_fitted_to_width(&["KEY", "RESULT"], rows, &[], style))
            }
            Self::CommandReply(done) => flatten_reply(&done.result).iter().try_for_each(|word| {
                match word {
                    Some(word) if style.is_terminal => write!(out, "{}", escape::escape_controls_keep_newlines(word))?,
                    Some(word) => out.write_all(word)?,
                    None => write!(out, "(not there)")?,
                }
                writeln!(out)
            }),
            Self::PrefixDeleted(done) => writeln!(out, "deleted {} keys", done.deleted),
            Self::Exported { file: None, .. } => Ok(()),
            Self::Exported { keys, file: Some(file), staleness_ms } => {
                let age = format_staleness_note(*staleness_ms);
                writeln!(out, "exported {keys} keys to {}{age}", file.display())
            }
            Self::Imported(done, libraries, _) => {
                let ImportAnswer { stored, kept, expired, .. } = done;
                let kept = if 0 < *kept { format!(", {kept} were there") } else { String::new() };
                let expired = if 0 < *expired { format!(", {expired} had expired") } else { String::new() };
                let libraries = match libraries {
                    0 => String::new(),
                    1 => " and 1 function library".to_owned(),
                    _ => format!(" and {libraries} function libraries"),
                };
                writeln!(out, "imported {stored} keys{libraries}{kept}{expired}")
            }
            Self::Listed { answer, values } => write_key_list(answer, *values, style, out),
        }
    }

    pub(super) fn to_raw(&self) -> Vec<u8> {
        match self {
            Self::Incremented { counted, .. } => counted.answer.value.0.to_string().into_bytes(),
            Self::Transaction(done) => {
                let revision = done.answer.revision.map(|revision| revision.0.to_string());
                revision.unwrap_or_default().into_bytes()
            }
            // NUL-terminated, because values may contain newlines and text has no NUL.
            Self::MultiGet { answer, .. } => answer.results.iter().map(item_value_bytes).collect::<Vec<_>>().join(&0),
            Self::Batch { results, .. } => {
                let lines = results.iter().map(|item| format!("{}\n", item.status));
                lines.collect::<String>().into_bytes()
            }
            Self::CommandReply(done) => {
                let words = flatten_reply(&done.result).into_iter().map(Option::unwrap_or_default);
                words.collect::<Vec<_>>().join(&0)
            }
            Self::PrefixDeleted(done) => done.deleted.to_string().into_bytes(),
            Self::Exported { file: None, .. } => Vec::new(),
            Self::Exported { keys, .. } => keys.to_string().into_bytes(),
            Self::Imported(done, ..) => done.stored.to_string().into_bytes(),
            Self::Listed { answer, .. } => {
                let key = |item: &ListItem| decode_text_or_base64(item.key.as_ref(), item.key64.as_ref());
                answer.items.iter().flat_map(|item| [key(item), b"\n".to_vec()].concat()).collect()
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Incremented { key, counted } => {
                let mut object = json!(counted.answer);
                object["facts"] = response_metadata_json(&counted.facts);
                insert_text_or_base64_field(&mut object, "key", key);
                object
            }
            Self::Transaction(done) => {
                let mut object = json!(done.answer);
                object["facts"] = response_metadata_json(&done.facts);
                object
            }
            Self::MultiGet { keys, answer } => items_to_json(keys, &answer.results),
            Self::Batch { keys, results } => items_to_json(keys, results),
            Self::CommandReply(done) => {
                json!({ "result": done.result, "facts": response_metadata_json(&done.facts) })
            }
            Self::PrefixDeleted(done) => json!(done),
            // What was exported is on standard output.
            Self::Exported { file: None, .. } => Value::Null,
            Self::Exported { keys, file: Some(file), staleness_ms } => {
                let mut object = json!({ "keys": keys, "file": file.display().to_string() });
                if let Some(ms) = staleness_ms {
                    object["staleness_ms"] = json!(ms);
                }
                object
            }
            Self::Imported(done, libraries, left) => {
                let mut object = json!(done);
                if 0 < *libraries {
                    object["libraries"] = json!(libraries);
                }
                if !left.is_empty() {
                    object["left_out"] = json!(left);
                }
                object
            }
            Self::Listed { answer, .. } => json!(answer),
        }
    }
}

fn format_staleness_note(staleness_ms: Option<u64>) -> String {
    let said = |ms| format!("; writes from the last {} before it may be missing", format_ms(ms));
    staleness_ms.map(said).unwrap_or_default()
}

/// Flattens a reply. A top-level nil has no parts; inside a list it keeps its position.
fn flatten_reply(word: &Word) -> Vec<Option<Vec<u8>>> {
    let part = |word: &Word| if *word == Word::Nil { vec![None] } else { flatten_reply(word) };
    match word {
        Word::List(list) => list.iter().flat_map(part).collect(),
        Word::Nil => Vec::new(),
        Word::Integer(_) | Word::Text(_) | Word::Bytes { .. } => vec![word.to_bytes()],
    }
}

/// Returns the worst exit code of a batch's items. An unknown outcome is worst.
fn worst_exit_code(results: &[Item]) -> Exit {
    if results.iter().any(|item| item.outcome == ItemOutcome::Unknown) {
        return Exit::OutcomeUnknown;
    }
    let of = |item: &Item| match item.status {
        ..400 | 404 => Exit::Done,
        409 | 412 => Exit::PreconditionFailed,
        400..500 => Exit::Usage,
        500.. => Exit::Unavailable,
    };
    results.iter().map(of).max_by_key(|exit| *exit as u8).unwrap_or(Exit::Done)
}

fn describe_failed_items(keys: &[Vec<u8>], results: &[Item]) -> Option<String> {
    let failed = keys.iter().zip(results).filter_map(|(key, item)| {
        let problem = item.problem.as_ref()?;
        Some(format!("{}: {}", escape::escape_line(key), problem.detail))
    });
    let failed: Vec<_> = failed.collect();
    (!failed.is_empty()).then(|| failed.join("\n"))
}

fn items_to_json(keys: &[Vec<u8>], results: &[Item]) -> Value {
    let item = |(key, item): (&Vec<u8>, &Item)| {
        let mut object = json!(item);
        insert_text_or_base64_field(&mut object, "key", key);
        object
    };
    let results: Vec<_> = keys.iter().zip(results).map(item).collect();
    json!({ "results": results })
}

fn display_text_or_base64(text: Option<&String>, base64: Option<&String>) -> String {
    match (text, base64) {
        (Some(text), _) => text.clone(),
        (None, Some(base64)) => format!("{base64} (base64url)"),
        (None, None) => String::new(),
    }
}

/// Returns the bytes of `text`, or else the decoded `base64`. The result is empty if neither is given.
pub(crate) fn decode_text_or_base64(text: Option<&String>, base64: Option<&String>) -> Vec<u8> {
    match (text, base64) {
        (Some(text), _) => text.clone().into_bytes(),
        (None, base64) => base64.and_then(|it| from_key64(it.as_bytes())).unwrap_or_default(),
    }
}

/// Returns the value that an item has read, or no bytes if it has none.
fn item_value_bytes(item: &Item) -> Vec<u8> {
    match &item.result {
        Some(OpResult::Get(GetResult { value, value64, .. })) => {
            decode_text_or_base64(value.as_ref(), value64.as_ref())
        }
        Some(_) | None => Vec::new(),
    }
}

fn format_mget_item_value(item: &Item) -> String {
    match (&item.result, &item.problem) {
        (Some(OpResult::Get(GetResult { value: Some(text), .. })), _) => text.clone(),
        (Some(OpResult::Get(GetResult { value64: Some(base64), .. })), _) => {
            format!("{base64} (base64url)")
        }
        (_, Some(problem)) => format!("({})", problem.code),
        (Some(_) | None, None) => "(not there)".to_owned(),
    }
}

fn describe_delete_result(result: &DeleteResult) -> &'static str {
    if result.existed { "deleted" } else { "was not there" }
}

fn has_written(result: &OpResult) -> bool {
    match result {
        OpResult::Get(_) => false,
        OpResult::Delete(delete) => delete.existed,
        OpResult::Put(_) | OpResult::Incr(_) => true,
    }
}

fn format_op_result(result: &OpResult) -> String {
    match result {
        OpResult::Get(GetResult { found: false, .. }) => "get     not found".to_owned(),
        OpResult::Get(GetResult { value, value64, .. }) => {
            format!("get     {}", display_text_or_base64(value.as_ref(), value64.as_ref()))
        }
        OpResult::Put(put) if put.created => "put     created".to_owned(),
        OpResult::Put(_) => "put     replaced".to_owned(),
        OpResult::Delete(delete) => format!("delete  {}", describe_delete_result(delete)),
        OpResult::Incr(incr) => format!("incr    {}", incr.value.0),
    }
}

/// Writes keys, each on a line of its own, or beside their values.
fn write_key_list(response: &ListAnswer, values: bool, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
    let key = |item: &ListItem| display_text_or_base64(item.key.as_ref(), item.key64.as_ref());
    let items = response.items.iter();
    if !values {
        let mut keys = items.map(key);
        return keys.try_for_each(|it| writeln!(out, "{}", escape::escape_if_terminal(style.is_terminal, &it)));
    }
    let value = |item: &ListItem| match &item.kind {
        Some(kind) => format!("({kind})"),
        None => display_text_or_base64(item.value.as_ref(), item.value64.as_ref()),
    };
    let rows = items.map(|item| vec![key(item), value(item)]).collect();
    writeln!(out, "{}", table_fitted_to_width(&["KEY", "VALUE"], rows, &[], style))
}
