//! The text protocol.
//!
//! ```text
//!   set k 0 60 5\r\nhello\r\n      STORED\r\n
//!   get k other\r\n                VALUE k 0 5\r\nhello\r\nEND\r\n
//! ```

use bytes::Bytes;
use smallvec::SmallVec;

use super::request::{
    Expiry, Format, KEY_BYTES_MAX, MemcachedCommand, MemcachedRequest, RequestHead, StoreMode, parse_number, take_word,
    words,
};
use super::response::{BAD_FORMAT, MEMCACHED_VERSION, MemcachedError, MemcachedResponse};
use crate::resp::ReplyBuffer;

const BAD_EXPIRY: MemcachedError = MemcachedError::Invalid("invalid exptime argument");
const BAD_DELTA: MemcachedError = MemcachedError::Invalid("invalid numeric delta argument");
const BAD_DELETE: MemcachedError = MemcachedError::Invalid("bad command line format.  Usage: delete <key> [noreply]");
/// More arguments than any command but `get` has.
const ARGS_MAX: usize = 8;

/// Parses a line, given as its first word and the rest.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others begin with a key")]
pub(super) fn parse(name: &[u8], rest: Bytes) -> RequestHead {
    let command = match name {
        b"get" | b"gets" | b"gat" | b"gats" => return parse_get(name, rest),
        b"set" | b"cas" => MemcachedCommand::Store(StoreMode::Set),
        b"add" => MemcachedCommand::Store(StoreMode::Add),
        b"replace" => MemcachedCommand::Store(StoreMode::Replace),
        b"append" => MemcachedCommand::Store(StoreMode::Append),
        b"prepend" => MemcachedCommand::Store(StoreMode::Prepend),
        b"delete" => MemcachedCommand::Delete,
        b"incr" => MemcachedCommand::Increment,
        b"decr" => MemcachedCommand::Decrement,
        b"touch" => MemcachedCommand::Touch,
        b"flush_all" => MemcachedCommand::Flush,
        b"stats" => MemcachedCommand::Stats,
        b"version" => MemcachedCommand::Version,
        b"verbosity" | b"cache_memlimit" => MemcachedCommand::Tune,
        b"quit" => MemcachedCommand::Quit,
        _ => {
            let unknown = MemcachedRequest::default().refused(MemcachedError::UnknownCommand);
            // A page in a browser may send a request here, with commands in its body.
            let is_http = words(&rest).last().is_some_and(|word| word.starts_with(b"HTTP/"));
            return if is_http { RequestHead::Fatal(unknown) } else { RequestHead::Whole(unknown) };
        }
    };
    let mut request = MemcachedRequest::new(command, Format::Text);
    let mut args: SmallVec<&[u8], ARGS_MAX> = words(&rest).take(ARGS_MAX).collect();
    // A key may be named so.
    let first_option = match command {
        MemcachedCommand::Flush | MemcachedCommand::Tune => 0,
        MemcachedCommand::Stats | MemcachedCommand::Version | MemcachedCommand::Quit => ARGS_MAX,
        _ => 1,
    };
    request.is_quiet = first_option < args.len() && args[args.len() - 1] == b"noreply";
    args.truncate(args.len() - usize::from(request.is_quiet));
    request.key = args.first().map(|key| rest.slice_ref(key)).unwrap_or_default();
    if let MemcachedCommand::Store(_) = command {
        return parse_store(request, &args, name == b"cas");
    }
    request.error = parse_args(&mut request, &args).err();
    RequestHead::Whole(request)
}

fn parse_get(name: &[u8], mut rest: Bytes) -> RequestHead {
    let mut request = MemcachedRequest::new(MemcachedCommand::Get, Format::Text);
    if name.starts_with(b"gat")
        && let Some(word) = take_word(&mut rest)
    {
        request.expiry = Expiry::parse(&word);
        request.error = request.expiry.is_none().then_some(BAD_EXPIRY);
    } else if words(&rest).next().is_none() {
        request.error = Some(MemcachedError::UnknownCommand);
    }
    RequestHead::BeforeKeys(MemcachedRequest { has_more: true, returns_cas: name.ends_with(b"s"), ..request }, rest)
}

fn parse_store(mut request: MemcachedRequest, args: &[&[u8]], has_cas: bool) -> RequestHead {
    let count = 4 + usize::from(has_cas);
    if args.len() != count {
        // As with a space in the key, which leaves open what is the length.
        let error = if args.len() == count + 1 { BAD_FORMAT } else { MemcachedError::UnknownCommand };
        return RequestHead::Fatal(request.refused(error));
    }
    let Some(value_bytes) = parse_number::<u32>(args[3]) else {
        return RequestHead::Fatal(request.refused(BAD_FORMAT));
    };
    let flags = parse_number(args[1]);
    let cas = args.get(4).and_then(|cas| parse_number(cas));
    (request.flags, request.expiry, request.cas) = (flags.unwrap_or(0), Expiry::parse(args[2]), cas);
    if flags.is_none() || request.expiry.is_none() || has_cas != cas.is_some() || KEY_BYTES_MAX < request.key.len() {
        request.error = Some(BAD_FORMAT);
    }
    RequestHead::BeforeValue(request, value_bytes as usize)
}

fn parse_args(request: &mut MemcachedRequest, args: &[&[u8]]) -> Result<(), MemcachedError> {
    match (request.command, args) {
        (MemcachedCommand::Delete, [_, time] | [_, time, _]) if args.len() == 3 || *time != b"0" => {
            return Err(BAD_DELETE);
        }
        (MemcachedCommand::Increment | MemcachedCommand::Decrement, [_, delta]) => {
            request.delta = parse_number(delta).ok_or(BAD_DELTA)?
        }
        (MemcachedCommand::Touch, [_, expiry]) => request.expiry = Some(Expiry::parse(expiry).ok_or(BAD_EXPIRY)?),
        (MemcachedCommand::Flush, [delay]) => request.expiry = Some(Expiry::parse(delay).ok_or(BAD_EXPIRY)?),
        (MemcachedCommand::Tune, [level]) => drop(parse_number::<u32>(level).ok_or(BAD_FORMAT)?),
        (MemcachedCommand::Delete, [_] | [_, _])
        | (MemcachedCommand::Flush, [])
        | (MemcachedCommand::Stats | MemcachedCommand::Version | MemcachedCommand::Quit, _) => {}
        _ => return Err(MemcachedError::UnknownCommand),
    }
    if KEY_BYTES_MAX < request.key.len() { Err(BAD_FORMAT) } else { Ok(()) }
}

/// Appends a response up to its value. Returns what follows the value, if the value is to be sent.
pub(super) fn render(
    request: &MemcachedRequest,
    response: &MemcachedResponse,
    out: &mut ReplyBuffer,
) -> Option<&'static [u8]> {
    let line = match (response, request.command) {
        _ if request.is_quiet => return None,
        (MemcachedResponse::Error(error), _) => &error.to_line(),
        (MemcachedResponse::Found { item, value_bytes, .. }, MemcachedCommand::Get) => {
            out.put_raw(b"VALUE ");
            out.put_raw(&request.key);
            let cas = request.returns_cas.then_some(item.cas.0);
            for number in [item.metadata.flags.into(), *value_bytes as u64].into_iter().chain(cas) {
                out.put_raw(b" ");
                out.put_decimal(number);
            }
            out.put_raw(b"\r\n");
            return Some(if request.has_more { b"\r\n" } else { b"\r\nEND\r\n" });
        }
        (MemcachedResponse::Found { .. }, MemcachedCommand::Touch) => "TOUCHED\r\n",
        (MemcachedResponse::Found { .. }, _) => return Some(b"\r\n"),
        (MemcachedResponse::NotFound, MemcachedCommand::Get) if request.has_more => return None,
        (MemcachedResponse::Done, MemcachedCommand::Quit) => return None,
        (MemcachedResponse::NotFound, MemcachedCommand::Get) | (MemcachedResponse::Done, MemcachedCommand::Noop) => {
            "END\r\n"
        }
        (MemcachedResponse::NotFound, _) => "NOT_FOUND\r\n",
        (MemcachedResponse::Stored(_), _) | (MemcachedResponse::Done, MemcachedCommand::Store(_)) => "STORED\r\n",
        (MemcachedResponse::Exists, _) => "EXISTS\r\n",
        (MemcachedResponse::NotStored, _) => "NOT_STORED\r\n",
        (MemcachedResponse::Stats(stats), _) => {
            stats.iter().for_each(|(name, value)| out.put_raw(format!("STAT {name} {value}\r\n").as_bytes()));
            "END\r\n"
        }
        (MemcachedResponse::Done, MemcachedCommand::Delete) => "DELETED\r\n",
        (MemcachedResponse::Done, MemcachedCommand::Stats) => "RESET\r\n",
        (MemcachedResponse::Done, MemcachedCommand::Version) => &format!("VERSION {MEMCACHED_VERSION}\r\n"),
        (MemcachedResponse::Done, _) => "OK\r\n",
    };
    out.put_raw(line.as_bytes());
    None
}
