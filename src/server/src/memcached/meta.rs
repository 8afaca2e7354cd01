//! The meta protocol. A request's flags say what it does, and what its response has.
//!
//! ```text
//!   mg k v t N30\r\n      VA 0 t30 W\r\n\r\n      a miss, and this client has the lease to fill it
//! ```

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use steadfast_state::commands::string::memcached::Item;

use super::request::{
    Expiry, Format, KEY_BYTES_MAX, MemcachedCommand, MemcachedRequest, RequestHead, StoreMode, parse_number, take_word,
    words,
};
use super::response::{BAD_FORMAT, MemcachedError, MemcachedResponse};
use crate::resp::ReplyBuffer;

const OPAQUE_BYTES_MAX: usize = 32;
const BAD_TOKEN: MemcachedError = MemcachedError::Invalid("bad token in command line format");

/// Returns the command of this name, if the meta protocol has one.
pub(super) fn command_by_name(name: &[u8]) -> Option<MemcachedCommand> {
    Some(match name {
        b"mg" => MemcachedCommand::Get,
        b"ms" => MemcachedCommand::Store(StoreMode::Set),
        b"md" => MemcachedCommand::Delete,
        b"ma" => MemcachedCommand::Increment,
        b"me" => MemcachedCommand::Describe,
        b"mn" => MemcachedCommand::Noop,
        _ => return None,
    })
}

/// Parses what follows a command's name on its line.
pub(super) fn parse(command: MemcachedCommand, mut rest: Bytes) -> RequestHead {
    let key = take_word(&mut rest).unwrap_or_default();
    let has_value = matches!(command, MemcachedCommand::Store(_));
    let value_bytes = has_value.then(|| parse_number::<u32>(&take_word(&mut rest)?));
    let mut request =
        MemcachedRequest { key, delta: 1, ..MemcachedRequest::new(command, Format::Meta { flags: rest.clone() }) };
    if command != MemcachedCommand::Noop {
        request.error = parse_key_and_flags(&mut request, &rest).err();
    }
    match value_bytes {
        None => RequestHead::Whole(request),
        Some(Some(bytes)) => RequestHead::BeforeValue(request, bytes as usize),
        Some(None) => RequestHead::Fatal(request.refused(BAD_FORMAT)),
    }
}

fn parse_key_and_flags(request: &mut MemcachedRequest, flags: &[u8]) -> Result<(), MemcachedError> {
    if request.key.is_empty() {
        return Err(MemcachedError::UnknownCommand);
    }
    if KEY_BYTES_MAX < request.key.len() {
        return Err(BAD_FORMAT);
    }
    let mut seen = 0_u128;
    for word in words(flags) {
        let (flag, token) = (word[0], &word[1..]);
        parse_flag(request, flag, token)?;
        if seen & (1 << flag) != 0 {
            return Err(MemcachedError::Invalid("duplicate flag"));
        }
        seen |= 1 << flag;
    }
    request.reads_old_ttl = request.may_recache() && (request.precedes_new_ttl(b't') || request.precedes_new_ttl(b'R'));
    // Of these commands, 0 means no condition.
    if let MemcachedCommand::Increment
    | MemcachedCommand::Decrement
    | MemcachedCommand::Store(StoreMode::Append | StoreMode::Prepend) = request.command
    {
        request.cas = request.cas.filter(|cas| *cas != 0);
    }
    Ok(())
}

fn parse_flag(request: &mut MemcachedRequest, flag: u8, token: &[u8]) -> Result<(), MemcachedError> {
    let invalid = MemcachedError::Invalid;
    match flag {
        b'b' => request.key = BASE64_STANDARD.decode(&request.key).or(Err(invalid("error decoding key")))?.into(),
        b'q' => request.is_quiet = true,
        b'I' => request.marks_stale = true,
        b'C' => request.cas = Some(parse_number(token).ok_or(BAD_TOKEN)?),
        b'F' => request.flags = parse_number(token).ok_or(BAD_FORMAT)?,
        b'T' => request.expiry = Some(Expiry::parse(token).ok_or(BAD_TOKEN)?),
        b'N' => request.expiry_on_miss = Some(Expiry::parse(token).ok_or(BAD_TOKEN)?),
        b'R' => request.recache_s = parse_number(token).ok_or(BAD_TOKEN)?,
        b'D' => request.delta = parse_number(token).ok_or(invalid("invalid numeric delta value"))?,
        b'J' => request.initial = parse_number(token).ok_or(invalid("invalid numeric initial value"))?,
        b'M' => request.command = parse_mode(request.command, token)?,
        b'O' if OPAQUE_BYTES_MAX < token.len() => return Err(invalid("opaque token too long")),
        // These shape the response, or are hints for proxies.
        b'O' | b'c' | b'f' | b'h' | b'k' | b'l' | b's' | b't' | b'u' | b'v' | b'L' | b'P' => {}
        _ => return Err(invalid("invalid flag")),
    }
    Ok(())
}

fn parse_mode(command: MemcachedCommand, mode: &[u8]) -> Result<MemcachedCommand, MemcachedError> {
    Ok(match (command, mode) {
        (MemcachedCommand::Store(_), b"S") => MemcachedCommand::Store(StoreMode::Set),
        (MemcachedCommand::Store(_), b"E") => MemcachedCommand::Store(StoreMode::Add),
        (MemcachedCommand::Store(_), b"R") => MemcachedCommand::Store(StoreMode::Replace),
        (MemcachedCommand::Store(_), b"A") => MemcachedCommand::Store(StoreMode::Append),
        (MemcachedCommand::Store(_), b"P") => MemcachedCommand::Store(StoreMode::Prepend),
        (MemcachedCommand::Store(_), _) => return Err(MemcachedError::Invalid("invalid mode for ms M token")),
        (MemcachedCommand::Increment | MemcachedCommand::Decrement, b"I" | b"+") => MemcachedCommand::Increment,
        (MemcachedCommand::Increment | MemcachedCommand::Decrement, b"D" | b"-") => MemcachedCommand::Decrement,
        (MemcachedCommand::Increment | MemcachedCommand::Decrement, _) => {
            return Err(MemcachedError::Invalid("invalid mode for ma M token"));
        }
        _ => command,
    })
}

/// Appends a response up to its value. Returns whether the value follows.
pub(super) fn render(
    request: &MemcachedRequest,
    flags: &[u8],
    response: &MemcachedResponse,
    out: &mut ReplyBuffer,
) -> bool {
    let is_read = matches!(request.command, MemcachedCommand::Get | MemcachedCommand::Describe);
    let has_flag = |flag: &[u8]| words(flags).any(|word| word == flag);
    let mut has_value = false;
    match response {
        MemcachedResponse::Error(error) => {
            out.put_raw(error.to_line().as_bytes());
            return false;
        }
        MemcachedResponse::Found { item, value_bytes, .. } if request.command == MemcachedCommand::Describe => {
            out.put_raw(b"ME ");
            put_key(&request.key, has_flag(b"b"), out);
            out.put_raw(format!(" exp={} cas={} size={value_bytes}\r\n", item.ttl_s, item.cas).as_bytes());
            return false;
        }
        MemcachedResponse::Done if request.command == MemcachedCommand::Noop => {
            out.put_raw(b"MN\r\n");
            return false;
        }
        MemcachedResponse::NotFound if request.is_quiet && is_read => return false,
        MemcachedResponse::Found { .. } | MemcachedResponse::Stored(_) | MemcachedResponse::Done
            if request.is_quiet && !is_read =>
        {
            return false;
        }
        MemcachedResponse::Found { value_bytes, .. } if has_flag(b"v") => {
            out.put_raw(b"VA ");
            out.put_decimal(*value_bytes as u64);
            has_value = true;
        }
        MemcachedResponse::Found { .. }
        | MemcachedResponse::Stored(_)
        | MemcachedResponse::Done
        | MemcachedResponse::Stats(_) => out.put_raw(b"HD"),
        MemcachedResponse::NotFound => out.put_raw(if is_read { b"EN" } else { b"NF" }),
        MemcachedResponse::Exists => out.put_raw(b"EX"),
        MemcachedResponse::NotStored => out.put_raw(b"NS"),
    }
    for word in words(flags) {
        match word[0] {
            b'O' => [b" ", word].iter().for_each(|part| out.put_raw(part)),
            b'k' => {
                out.put_raw(b" k");
                put_key(&request.key, has_flag(b"b"), out);
                out.put_raw(if has_flag(b"b") { b" b" } else { b"" });
            }
            flag => put_number(flag, returned_number(flag, request.command, response), out),
        }
    }
    if let MemcachedResponse::Found { item: Item { metadata, .. }, has_won, .. } = response {
        for (is_set, flag) in [(metadata.is_claimed, b" Z"), (metadata.is_stale, b" X"), (*has_won, b" W")] {
            out.put_raw(if is_set { flag } else { b"" });
        }
    }
    out.put_raw(b"\r\n");
    has_value
}

/// Returns the number that a flag asks for, if the response has it.
fn returned_number(flag: u8, command: MemcachedCommand, response: &MemcachedResponse) -> Option<i64> {
    Some(match (flag, command, response) {
        (b'c', _, MemcachedResponse::Found { item: Item { cas, .. }, .. } | MemcachedResponse::Stored(cas)) => {
            cas.0.cast_signed()
        }
        (b't', _, MemcachedResponse::Found { item, .. }) => item.ttl_s,
        (b'f', MemcachedCommand::Get, MemcachedResponse::Found { item, .. }) => item.metadata.flags.into(),
        (b's', MemcachedCommand::Get, MemcachedResponse::Found { value_bytes, .. }) => {
            i64::try_from(*value_bytes).ok()?
        }
        // A refused store has no CAS value. Reads leave no trace in an item, and some clients always ask for `h` and `l`.
        (b'c', MemcachedCommand::Store(_), _)
        | (b'h' | b'l', MemcachedCommand::Get, MemcachedResponse::Found { .. }) => 0,
        _ => return None,
    })
}

fn put_number(flag: u8, number: Option<i64>, out: &mut ReplyBuffer) {
    if let Some(number) = number {
        out.put_raw(&[b' ', flag, b'-'][..2 + usize::from(number < 0)]);
        out.put_decimal(number.unsigned_abs());
    }
}

fn put_key(key: &[u8], is_base64: bool, out: &mut ReplyBuffer) {
    if is_base64 { out.put_raw(BASE64_STANDARD.encode(key).as_bytes()) } else { out.put_raw(key) }
}
