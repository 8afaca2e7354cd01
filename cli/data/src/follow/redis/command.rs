//! The commands of a master's stream, and the calls that do the same here.
//!
//! A master has already rewritten what depends on chance or on its clock. So most commands stay as they are.

use std::io::{self, BufRead, Read};
use std::ops::RangeInclusive;
use std::sync::Once;

use bytes::Bytes;
use steadfast_cli::output::escape::escape_line;
use steadfast_codec::types::{Database, Slot};
use steadfast_state::commands::args::parse_integer;
use steadfast_state::commands::following::SortKeyRange;
use steadfast_state::commands::key::keyspace::flush_call;
use steadfast_state::commands::{CommandHandler, CommandSpec};
use steadfast_state::entry::call::RedisCall;

use super::error::FollowError;
use crate::environment::say;

/// Longest line that gives a count or a length.
const HEAD_BYTES_MAX: u64 = 32;
/// Room for a longer word is made as its bytes come.
const RESERVED_BYTES_MAX: u64 = 1 << 16;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SourceCommand {
    Calls(Vec<RedisCall>),
    Select(u64),
    Multi,
    Exec,
    /// The function libraries have changed.
    Function,
}

/// Reads a command, and adds its length to `offset`. `None`: the stream has ended, perhaps within a command.
pub(super) fn read_command(input: &mut impl BufRead, offset: &mut u64) -> io::Result<Option<Vec<Bytes>>> {
    let (mut bytes, mut line) = (0, Vec::new());
    let mut read_number = |input: &mut dyn BufRead, kind: u8, bytes: &mut u64| {
        line.clear();
        *bytes += input.take(HEAD_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
        if !line.ends_with(b"\n") && (line.len() as u64) < HEAD_BYTES_MAX {
            return Ok(None);
        }
        let number =
            line.strip_prefix(&[kind]).and_then(|it| u64::try_from(parse_integer(it.strip_suffix(b"\r\n")?)?).ok());
        number.map(Some).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is not a stream of commands"))
    };
    let (Some(count), mut words) = (read_number(input, b'*', &mut bytes)?, Vec::new()) else { return Ok(None) };
    for _ in 0..count {
        let Some(len) = read_number(input, b'$', &mut bytes)? else { return Ok(None) };
        let mut word = Vec::with_capacity(usize::try_from(len.min(RESERVED_BYTES_MAX) + 2).expect("it is bounded"));
        if (input.take(len + 2).read_to_end(&mut word)? as u64) < len + 2 {
            return Ok(None);
        }
        word.truncate(word.len() - 2);
        bytes += len + 2;
        words.push(word.into());
    }
    *offset += bytes;
    Ok(Some(words))
}

/// Returns the calls that delete all keys of the master with these slots, in `db` or in all databases.
pub(super) fn flush_calls(slots: &[RangeInclusive<u16>], db: Option<Database>) -> Vec<RedisCall> {
    if slots.is_empty() {
        return Database::all().filter(|it| db.is_none_or(|db| db == *it)).map(flush_call).collect();
    }
    let ranges = slots.iter().filter_map(|it| Some(Slot::new(*it.start())?..=Slot::new(*it.end())?));
    let slots = Vec::from_iter(ranges);
    let Some(keys) = db.map(|db| db.sort_key_range(b"")) else { return vec![RedisCall::clear_slots(&slots)] };
    vec![RedisCall::clear_range(
        &slots,
        &SortKeyRange { from: keys.start.into(), to: Some(keys.end.into()), spared: None },
    )]
}

pub(super) fn database(number: u64) -> Result<Database, FollowError> {
    u8::try_from(number)
        .ok()
        .and_then(Database::new)
        .ok_or_else(|| FollowError::ForeignKey(format!("keys in database {number}")))
}

/// Fails for a key that the master with these slots is taking over from another.
pub(super) fn check_slot(slots: &[RangeInclusive<u16>], key: &[u8]) -> Result<(), FollowError> {
    let is_own = slots.is_empty() || slots.iter().any(|range| range.contains(&Slot::for_key_bytes(key).number()));
    if is_own { Ok(()) } else { Err(FollowError::SlotsMoved) }
}

/// Translates a command that the master with these slots has sent in a database, at about `now_ms`.
pub(super) fn translate(
    mut words: Vec<Bytes>,
    db: u64,
    slots: &[RangeInclusive<u16>],
    now_ms: u64,
) -> Result<SourceCommand, FollowError> {
    make_expiry_absolute(&mut words, now_ms);
    // A master names the id of each entry that it adds. A repeated XADD IDMP adds none, and is passed on as it came.
    if remove_spent_stream_options(&mut words).is_some_and(|id| id == "*") {
        return Ok(SourceCommand::Calls(Vec::new()));
    }
    let (name, args) =
        words.split_first().map_or((Vec::new(), &[][..]), |(name, args)| (name.to_ascii_uppercase(), args));
    let refuse = |why: &str| {
        let shown: Vec<_> = words.iter().take(2).map(|word| escape_line(&word[..word.len().min(64)])).collect();
        FollowError::Refused { what: shown.join(" "), why: why.to_owned() }
    };
    Ok(match (&name[..], args) {
        (b"SELECT", [db]) => SourceCommand::Select(
            parse_integer(db).and_then(|it| it.try_into().ok()).ok_or_else(|| refuse("that is no database"))?,
        ),
        (b"MULTI", _) => SourceCommand::Multi,
        (b"EXEC", _) => SourceCommand::Exec,
        (b"FUNCTION", _) => SourceCommand::Function,
        // They change no key. `PFCOUNT` only caches its result.
        (b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" | b"PFCOUNT", _) => {
            SourceCommand::Calls(Vec::new())
        }
        (b"FLUSHALL", _) => SourceCommand::Calls(flush_calls(slots, None)),
        (b"FLUSHDB", _) => {
            SourceCommand::Calls(database(db).map(|db| flush_calls(slots, Some(db))).unwrap_or_default())
        }
        (b"RESTORE-ASKING" | b"TRIMSLOTS", _) if !slots.is_empty() => return Err(FollowError::SlotsMoved),
        _ => {
            // A name with a dot is a module's, whose values differ from ours.
            let found = CommandSpec::by_name(&name).filter(|_| !name.contains(&b'.'));
            let (operation, spec) = found.ok_or_else(|| refuse("it has no such command"))?;
            if matches!(spec.handler, CommandHandler::Script(_)) {
                return Err(refuse("the source must replicate the effects of scripts, as Redis 5 and later do"));
            }
            words.remove(0);
            let call = RedisCall::in_db(operation, database(db)?, words);
            call.keys().try_for_each(|key| check_slot(slots, key))?;
            SourceCommand::Calls(vec![call])
        }
    })
}

/// Rewrites the TTLs that Redis sent before 7.0, since a replay has no time to count them from.
fn make_expiry_absolute(words: &mut Vec<Bytes>, now_ms: u64) {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let at = |ttl: &Bytes, unit_ms: i64| {
        let deadline = parse_integer(ttl).map(|ttl| now_ms.cast_signed().saturating_add(ttl.saturating_mul(unit_ms)));
        deadline.map_or_else(|| ttl.clone(), |ms| ms.to_string().into())
    };
    let unit_ms = |word: &Bytes| if word[0].eq_ignore_ascii_case(&b'p') { 1 } else { 1_000 };
    match &mut words[..] {
        [name, _, ttl, ..] if is(name, "EXPIRE") || is(name, "PEXPIRE") => {
            (*ttl, *name) = (at(ttl, unit_ms(name)), "PEXPIREAT".into())
        }
        [name, key, ttl, value] if is(name, "SETEX") || is(name, "PSETEX") => {
            *words = vec!["SET".into(), key.clone(), value.clone(), "PXAT".into(), at(ttl, unit_ms(name))];
        }
        [name, _, _, options @ ..] if is(name, "SET") => {
            let found = options.iter().position(|it| is(it, "EX") || is(it, "PX"));
            if let Some([option, ttl, ..]) = found.map(|index| &mut options[index..]) {
                (*ttl, *option) = (at(ttl, unit_ms(option)), "PXAT".into());
            }
        }
        [name, _, ttl, _, options @ ..]
            if is(name, "RESTORE") && *ttl != "0" && !options.iter().any(|it| is(it, "ABSTTL")) =>
        {
            *ttl = at(ttl, 1);
            words.push("ABSTTL".into());
        }
        _ => {}
    }
}

/// Removes the options that only a master's replicas take once it has rewritten a command: the `LIMIT` of a trim that
/// is exact now, and the producer of an entry that has its id. Returns the id of an `XADD`.
fn remove_spent_stream_options(words: &mut Vec<Bytes>) -> Option<&Bytes> {
    static WARNING: Once = Once::new();
    let is = |word: &Bytes, names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    if !words.first().is_some_and(|name| is(name, &["XADD", "XTRIM"])) {
        return None;
    }
    let mut at = 2;
    while let Some([option, next, ..]) = words.get(at..) {
        let (count, is_spent) = match option {
            _ if is(option, &["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]) => (1, false),
            _ if is(option, &["MAXLEN", "MINID"]) => (2 + usize::from(is(next, &["=", "~"])), false),
            _ if is(option, &["LIMIT"]) => (2, true),
            _ if is(option, &["IDMP", "IDMPAUTO"]) => {
                WARNING.call_once(|| say("warning: left out the ids by which XADD IDMP detects repeats"));
                (2 + usize::from(is(option, &["IDMP"])), true)
            }
            _ => break,
        };
        if is_spent {
            words.drain(at..words.len().min(at + count));
        } else {
            at += count;
        }
    }
    words.get(at)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn words(text: &str) -> Vec<Bytes> {
        text.split(' ').map(|word| word.to_owned().into()).collect()
    }

    #[test]
    fn relative_expiry_times_become_absolute() {
        for (sent, replayed) in [
            ("expire k 2", "PEXPIREAT k 3000"),
            ("PEXPIRE k 2 NX", "PEXPIREAT k 1002 NX"),
            ("SETEX k 2 v", "SET k v PXAT 3000"),
            ("set ex px NX px 2", "set ex px NX PXAT 1002"),
            ("RESTORE k 2 payload REPLACE", "RESTORE k 1002 payload REPLACE ABSTTL"),
            ("RESTORE k 0 payload", "RESTORE k 0 payload"),
            ("SET k v PXAT 2", "SET k v PXAT 2"),
        ] {
            let mut command = words(sent);
            make_expiry_absolute(&mut command, 1_000);
            assert_eq!(command, words(replayed));
        }
    }

    #[test]
    fn spent_options_go_and_an_entry_keeps_its_fields() {
        for (sent, replayed) in [
            ("XTRIM k MAXLEN = 5 LIMIT 9", "XTRIM k MAXLEN = 5"),
            ("xadd k nomkstream limit 9 minid = 5 7-0 LIMIT 1", "xadd k nomkstream minid = 5 7-0 LIMIT 1"),
            ("XADD k IDMP p 1 MAXLEN = 5 LIMIT 9 7-0 a b", "XADD k MAXLEN = 5 7-0 a b"),
            ("XADD k MAXLEN 5 7-0 LIMIT 1", "XADD k MAXLEN 5 7-0 LIMIT 1"),
        ] {
            let mut command = words(sent);
            remove_spent_stream_options(&mut command);
            assert_eq!(command, words(replayed));
        }
    }

    #[test]
    fn repeated_idempotent_entry_is_not_added_again() {
        let is_skipped = |text| translate(words(text), 0, &[], 0).unwrap() == SourceCommand::Calls(Vec::new());
        assert!(is_skipped("XADD k IDMP p 1 * a b") && is_skipped("XADD k MAXLEN 5 IDMPAUTO p * a b"));
        assert!(!is_skipped("XADD k IDMP p * 7-0 * *"));
    }

    #[test]
    fn what_cannot_be_replayed_stops_the_replicator() {
        let refusal = |text, db, slots| translate(words(text), db, slots, 0).unwrap_err().to_string();
        assert_eq!(
            refusal("JSON.SET doc $ 1", 0, &[]),
            "the cluster cannot apply JSON.SET doc: it has no such command"
        );
        assert!(refusal("BF.ADD filter a", 0, &[]).contains("no such command"));
        assert!(refusal("EVAL return 0", 0, &[]).contains("effects of scripts"));
        assert!(refusal("SET k v", 16, &[]).contains("database 16"));
        assert!(refusal("SET k v", 0, &[0..=9, 11..=12]).contains("slots have moved"));
    }

    #[test]
    fn a_stream_that_is_cut_or_damaged_yields_no_part_of_a_command() {
        let stream = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\na\r\nb\r\n";
        for end in 0..=stream.len() {
            let mut offset = 0;
            let expected = (end == stream.len()).then(|| vec!["SET".into(), Bytes::new(), "a\r\nb".into()]);
            assert_eq!(read_command(&mut &stream[..end], &mut offset).unwrap(), expected);
            assert_eq!(offset, expected.map_or(0, |_| stream.len() as u64));
        }
        let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut damaged = stream.to_vec();
            let (at, pieces) =
                (rng.random_range(0..damaged.len()), ["9", "-", "\r\n", "$", "*", "9223372036854775807", ""]);
            damaged.splice(at..at + rng.random_range(0..=1), pieces[rng.random_range(0..pieces.len())].bytes());
            let mut offset = 0;
            if let Ok(Some(words)) = read_command(&mut &damaged[..], &mut offset) {
                drop(translate(words, 0, &[], 0));
            }
            assert!(offset <= damaged.len() as u64);
        }
    }
}
