//! How a real reply may differ from the store's: in times, revisions, ids and random choices. A command that is not
//! named here must give the very same reply.

use steadfast_codec::types::Key;
use steadfast_state::commands::string::memcached::{Item, ItemOutcome};
use steadfast_state::entry::call::{RedisCall, RedisReply};

use crate::names::LONG_TTL_MS;
use crate::value::Value;

/// A number from here on, with as many or more digits, is taken for a reading of the clock.
const CLOCK_READINGS: std::ops::Range<i64> = 1_700_000_000_000..1_900_000_000_000;

/// The form that a port gives a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Resp2,
    Resp3,
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Likeness {
    Same,
    /// Each number that is not negative is a time in units of so many milliseconds.
    Times(i64),
    /// The last number is a time in milliseconds.
    EndsWithTime,
    /// Numbers say how long something has been idle.
    Ages,
    /// As `Ages`, and the entries of each stream come in the order of their ages.
    Claims,
    /// The reply has the same lists, numbers and texts in the same places.
    Shape,
    /// A positive number is the key's revision, and a text is a memcached item.
    Revisions,
    AnyOrder,
    Unlike,
}

/// `text` has the command's words.
fn likeness(name: &str, text: &str) -> Likeness {
    match name {
        "TTL" | "EXPIRETIME" | "HTTL" | "HEXPIRETIME" => Likeness::Times(1_000),
        "PTTL" | "PEXPIRETIME" | "HPTTL" | "HPEXPIRETIME" => Likeness::Times(1),
        "RATELIMIT" => Likeness::EndsWithTime,
        "XPENDING" if 3 < text.split(' ').count() => Likeness::Ages,
        "XINFO" if text.contains("CONSUMERS") => Likeness::Ages,
        "XREADGROUP" if text.contains("CLAIM") => Likeness::Claims,
        "OBJECT" if text.contains("IDLETIME") => Likeness::Shape,
        "OBJECT" if text.contains("SESSION") => Likeness::Unlike,
        "DUMP" | "ITEMS" | "KEYVERSION" | "MEMORY" | "HRANDFIELD" | "SRANDMEMBER" | "ZRANDMEMBER" => Likeness::Shape,
        "MISSLEASE" => Likeness::Revisions,
        _ if name.starts_with("MC.") => Likeness::Revisions,
        "KEYS" => Likeness::AnyOrder,
        "SCAN" | "RANDOMKEY" => Likeness::Unlike,
        _ => Likeness::Same,
    }
}

/// Whether a command gives the same reply, and has the same effect, whenever and wherever it meets the same keys.
pub(crate) fn is_repeatable(name: &str, text: &str) -> bool {
    likeness(name, text) == Likeness::Same && name != "SPOP"
}

/// Returns the pattern for the real reply to a call.
pub(super) fn expected_reply(call: &RedisCall, reply: &RedisReply, dialect: Dialect) -> Value {
    let value = to_value(reply, dialect);
    if call.is_lua() || dialect == Dialect::Json && value.any(&Value::is_error) {
        // An error of a script says where it was, and HTTP has no errors within a result.
        let code = |text: &str| Value::error(if dialect == Dialect::Json { "" } else { &text[..text.len().min(3)] });
        let is_error = value.any(&Value::is_error);
        let value = value.map(&|it| if let Value::Error(text) = &it { code(text) } else { it });
        return if is_error && dialect == Dialect::Json { code("") } else { value };
    }
    let words = call.args.iter().map(|arg| String::from_utf8_lossy(&arg[..arg.len().min(20)]).replace(' ', ""));
    let words: Vec<_> = [call.name().to_owned()].into_iter().chain(words).collect();
    let name = if call.name() == "KEYSPACE" { &words[1] } else { &words[0] };
    let key = || call.stored_keys().next().expect("the command has a key");
    match (likeness(name, &words.join(" ")), value) {
        (Likeness::Same, value) | (_, value @ Value::Error(_)) => value,
        (Likeness::Times(unit_ms), value) => with_times(value, unit_ms),
        (Likeness::EndsWithTime, Value::List(mut items)) => {
            let last = items.pop().map(|last| with_times(last, 1));
            Value::List(items.into_iter().chain(last).collect())
        }
        (Likeness::Ages, value) => with_any_ages(value),
        (Likeness::Claims, value) => with_entries_in_any_order(with_any_ages(value)),
        (Likeness::Shape, value) => value.map(&|part| match part {
            Value::Int(_) => Value::AnyInt,
            Value::Text(_) => Value::AnyText,
            _ => part,
        }),
        (Likeness::Revisions, Value::Int(revision @ 1..)) => Value::Revision(key(), revision.cast_unsigned()),
        (Likeness::Revisions, Value::Int(ms)) => time(ms, 1),
        (Likeness::Revisions, Value::Text(bytes)) if matches!(reply, RedisReply::Bytes(_)) => {
            item_pattern(Item::from_reply(bytes).expect("it is an item"), key())
        }
        // The header of a large item has its revision.
        (Likeness::Revisions, Value::List(mut pair)) if ItemOutcome::try_from(reply.clone()).is_ok() => {
            pair[0] = Value::AnyText;
            Value::List(pair)
        }
        (Likeness::AnyOrder, Value::List(items)) => Value::Unordered(items),
        (Likeness::Unlike, _) => Value::Any,
        (_, value) => value,
    }
}

fn with_any_ages(value: Value) -> Value {
    value.map(&|part| if let Value::Int(0..) = part { Value::AnyInt } else { part })
}

/// A claimed entry consists of its id, its fields, its age and its number of deliveries.
fn with_entries_in_any_order(value: Value) -> Value {
    match value {
        Value::List(items) if items.iter().all(|it| matches!(it.items(), [_, _, Value::AnyInt, _])) => {
            Value::Unordered(items)
        }
        Value::List(items) => Value::List(items.into_iter().map(with_entries_in_any_order).collect()),
        _ => value,
    }
}

pub(super) fn to_value(reply: &RedisReply, dialect: Dialect) -> Value {
    let convert = |reply| to_value(reply, dialect);
    let pairs = |pairs: &[(RedisReply, RedisReply)], are_nested: bool| {
        let pairs = pairs.iter().map(|(name, value)| vec![to_value(name, dialect), to_value(value, dialect)]);
        Value::List(if are_nested { pairs.map(Value::List).collect() } else { pairs.flatten().collect() })
    };
    match reply {
        RedisReply::Nil | RedisReply::NilList => Value::Nil,
        RedisReply::Done => Value::text("OK"),
        RedisReply::Integer(number) => Value::Int(*number),
        RedisReply::Boolean(is_set) => Value::Int((*is_set).into()),
        RedisReply::Bytes(bytes) | RedisReply::Verbatim(bytes) => Value::Text(bytes.clone()),
        RedisReply::Status(text) => Value::text(&**text),
        RedisReply::Number(text) | RedisReply::BigNumber(text) => Value::text(text),
        RedisReply::List(items) | RedisReply::Set(items) => Value::List(items.iter().map(convert).collect()),
        RedisReply::Map(all) => pairs(all, false),
        RedisReply::Pairs(all) => pairs(all, dialect == Dialect::Resp3),
        RedisReply::Named(all) => pairs(all, dialect != Dialect::Resp3),
        RedisReply::Failed(failure) => Value::Error(failure.to_string().replace(['\r', '\n'], " ")),
        RedisReply::Error(text) => Value::error(text),
        RedisReply::WithMessages(reply, _) | RedisReply::WithReads(reply, _) | RedisReply::WithCalls(reply, _) => {
            convert(reply)
        }
    }
}

pub(super) fn time(count: i64, unit_ms: i64) -> Value {
    let (ms, long_ms) = (count * unit_ms, LONG_TTL_MS.cast_signed());
    let is_by_wall_clock = CLOCK_READINGS.start <= ms || long_ms / 2 <= ms && ms % long_ms != 0;
    Value::Time { ms, unit_ms, is_by_wall_clock }
}

pub(super) fn with_times(value: Value, unit_ms: i64) -> Value {
    value.map(&|part| if let Value::Int(count @ 0..) = part { time(count, unit_ms) } else { part })
}

pub(super) fn item_parts(item: Item) -> Vec<Value> {
    let Item { metadata, cas, ttl_s, value } = item;
    let numbers = [metadata.flags.into(), metadata.is_stale.into(), metadata.is_claimed.into(), cas.0.cast_signed()];
    let value = Value::Text(value.unwrap_or_default());
    numbers.into_iter().chain([ttl_s]).map(Value::Int).chain([value]).collect()
}

fn item_pattern(item: Item, key: Key) -> Value {
    let (cas, ttl) = (Value::Revision(key, item.cas.0), with_times(Value::Int(item.ttl_s), 1_000));
    let mut parts = item_parts(item);
    (parts[3], parts[4]) = (cas, ttl);
    Value::Item(parts)
}

/// Whether two numbers are the same but for the clock.
pub(super) fn are_numbers_alike(one: i64, other: i64) -> bool {
    one == other || CLOCK_READINGS.contains(&one) && CLOCK_READINGS.contains(&other)
}

/// Whether two texts are the same but for the clock, which ids of stream entries and sequential keys contain.
pub(super) fn are_texts_alike(one: &[u8], other: &[u8]) -> bool {
    one == other || without_clock_readings(one) == without_clock_readings(other)
}

fn without_clock_readings(mut text: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    while let [first, rest @ ..] = text {
        let digits = text.get(..13).and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        if digits.is_some_and(|number| CLOCK_READINGS.contains(&number)) {
            text = &text[text.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'-')).count()..];
        } else {
            kept.push(*first);
            text = rest;
        }
    }
    kept
}
