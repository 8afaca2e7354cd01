//! Runs calls on a keyspace, within the budgets for replies and the limits of namespaces.

use steadfast_codec::types::{Key, LogTime};
use steadfast_codec::{budget, limits};

use super::args::{CommandTarget, RedisArgParser};
use super::{CommandHandler, CommandSpec};
use crate::context::CommandContext;
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::FailureKind;
use crate::keyspace::lookups::{KeyLookups, LookupKind};
use crate::keyspace::{AppliedKeyChanges, Keyspace, KeyspaceReadView, KeyspaceWriteView};
use crate::limit;

/// Runs read-only calls until together they exceed one call's reply or item budget, or one exceeds its own item budget.
/// The first always gets a result; the caller must retry the rest.
pub(crate) fn run_read_calls(
    calls: &[RedisCall],
    keyspace: &Keyspace,
    now: LogTime,
    mut context: CommandContext,
    lookups: &KeyLookups,
) -> ReadAttempt {
    let (mut outputs, mut bytes, mut due) = (Vec::with_capacity(calls.len()), 0, None);
    let (mut visited, mut built) = (0, 0);
    let mut prefetched = Vec::new();
    if 1 < calls.len() {
        prefetched.reserve(calls.len());
        let first_keys = calls.iter().map(|call| call.db.sort_key(call.keys().next().unwrap_or_default()));
        keyspace.prefetch(first_keys, |item| prefetched.push(item));
    }
    for (index, call) in calls.iter().enumerate() {
        let (mut view, noted) = (keyspace.read_view(now, context).noting(lookups, call.lookup_kind()), lookups.len());
        view.prefetched = prefetched.get(index).copied().flatten();
        let steps = usize::try_from(call.string_scan_work_estimate()).unwrap_or(usize::MAX);
        let output = view.visit_budget().charge(steps).map_or_else(RedisReply::from, |()| run_read_call(call, &view));
        let is_too_long = matches!(&output, RedisReply::Bytes(string) if context.reply_bytes_max < string.len());
        let output = if is_too_long { limit::STRING_REPLY_TOO_LARGE.into() } else { output };
        (bytes, visited) = (bytes + output.approx_bytes(), visited + view.visited_count());
        let ran_out = output.failed_with(FailureKind::TooManyVisits);
        let is_left = (context.reply_bytes_max < bytes || ran_out) && !outputs.is_empty();
        if is_left || ran_out {
            lookups.truncate(noted);
        }
        if is_left {
            break;
        }
        // A single value is shared, not built.
        built += if matches!(output, RedisReply::Bytes(_)) { 0 } else { output.approx_bytes() };
        outputs.push(output);
        due = due.max(view.latest_overdue_deadline_seen());
        if context.visits_max <= visited || context.built_bytes_max <= built || ran_out {
            break;
        }
        context = context.for_next_call(context.reply_bytes_max);
    }
    due.map_or(Ok(outputs), Err)
}

/// The results of read-only calls; or the deadline of a key that is still in the state but expired by the reader's
/// time. The state's time must then advance first, or a key could be absent in one reply and present in the next.
pub type ReadAttempt = Result<Vec<RedisReply>, LogTime>;

pub(super) fn run_read_call(call: &RedisCall, view: &KeyspaceReadView<'_>) -> RedisReply {
    let run = || {
        let operation = CommandSpec::by_number(call.operation).ok_or("unknown command")?;
        let CommandHandler::Read(parse) = operation.handler else { return Err("this command writes".into()) };
        parse(&mut RedisArgParser::new(operation, call).with_target(CommandTarget::Read(view))).map(RedisReply::from)
    };
    run().unwrap_or_else(RedisReply::from)
}

/// Runs one call of a log entry.
pub(crate) fn run_call(
    call: &RedisCall,
    keyspace: &mut Keyspace,
    changes: &mut AppliedKeyChanges,
    context: CommandContext,
) -> RedisReply {
    if !call.is_write() {
        let view = keyspace.read_view(keyspace.now(), context).noting(&changes.lookups, call.lookup_kind());
        let output = run_read_call(call, &view);
        return context.reply_budget().check(output).unwrap_or_else(RedisReply::from);
    }
    if let Err(why) = keyspace.check_trial_limit(0) {
        return why.into();
    }
    // Such calls run off the runtime, and may each build as much as an earlier one has discarded.
    if !changes.to_free.is_empty() && call.copies_stored_data() {
        changes.to_free.clear();
    }
    let checkpoint = keyspace.savepoint_for_limits(|| quota_checked_keys(call), changes);
    let (revision, noted, changed) = (keyspace.revision(), changes.lookups.len(), changes.keys.len());
    let output = write_or_undo_if_reply_too_big(call, keyspace, changes, context);
    budget::check();
    if (revision, noted) == (keyspace.revision(), changes.lookups.len()) && call.lookup_kind() == Some(LookupKind::Read)
    {
        keyspace.note_touches(&changes.lookups, call.db, call.keys());
    }
    match keyspace.roll_back_if_over_limits(checkpoint, changes) {
        Ok(()) => {
            keyspace.note_changed_by(call, &changes.keys[changed..]);
            output
        }
        Err(violation) => violation.to_failure(keyspace.release()).into(),
    }
}

/// Returns the keys for which a call is checked against the limits of namespaces. A consumer group records what it
/// delivers, and must be able to drain a stream that is full.
fn quota_checked_keys(call: &RedisCall) -> Vec<Key> {
    match CommandSpec::by_number(call.operation).map(|it| it.name) {
        Some("XREADGROUP" | "XCLAIM" | "XAUTOCLAIM" | "XNACK") => Vec::new(),
        _ => call.stored_keys().collect(),
    }
}

fn write_or_undo_if_reply_too_big(
    call: &RedisCall,
    keyspace: &mut Keyspace,
    changes: &mut AppliedKeyChanges,
    context: CommandContext,
) -> RedisReply {
    if limits::VALUE_BYTES_MAX < context.reply_bytes_max {
        // A write's reply is within its budget, or is one value, which it shares with the data. So it is never undone.
        return run_write_call(call, keyspace.begin_write(changes, context));
    }
    let mut start = keyspace.savepoint(changes);
    call.stored_keys().for_each(|key| start.undo.save(keyspace, &key));
    let output = run_write_call(call, keyspace.begin_write(changes, context));
    context.reply_budget().check(output).unwrap_or_else(|failure| {
        keyspace.roll_back_to(start, changes);
        failure.into()
    })
}

fn run_write_call(call: &RedisCall, edit: KeyspaceWriteView<'_>) -> RedisReply {
    let mut edit = edit.noting_reads_as(call.lookup_kind());
    let run = || {
        let operation = CommandSpec::by_number(call.operation).ok_or("unknown command")?;
        let (CommandHandler::Write(parse) | CommandHandler::Copy(parse)) = operation.handler else {
            return Err("this command does not write".into());
        };
        let args = RedisArgParser::new(operation, call).with_value_bytes_max(edit.value_bytes_max());
        edit.set_event_name(operation.name);
        parse(&mut args.with_target(CommandTarget::Write(edit))).map(RedisReply::from)
    };
    run().unwrap_or_else(RedisReply::from)
}
