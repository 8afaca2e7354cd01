//! The binary protocol. Requests and responses are alike:
//!
//! ```text
//!   magic u8 | opcode u8 | key bytes u16 | extras bytes u8 | 0 u8 | status u16 | body bytes u32 | opaque u32 | CAS u64
//!   body: extras | key | value
//! ```

use bytes::{Buf, BytesMut};
use steadfast_state::failure::FailureKind;

use super::request::{
    Expiry, Format, KEY_BYTES_MAX, MemcachedCommand, MemcachedRequest, RequestHead, StoreMode, parse_number,
};
use super::response::{MEMCACHED_VERSION, MemcachedError, MemcachedResponse};
use crate::resp::ReplyBuffer;

pub(super) const REQUEST_MAGIC: u8 = 0x80;
const RESPONSE_MAGIC: u8 = 0x81;
const HEADER_BYTES: usize = 24;
/// As the expiry of an increment or decrement, this means that a missing counter is not created.
const NO_CREATION: u32 = u32::MAX;
const INVALID: MemcachedError = MemcachedError::Invalid("Invalid arguments");

/// Each command's opcode, that of its quiet form, and the bytes of its extras.
const OPCODES: [(u8, Option<u8>, MemcachedCommand, usize); 22] = [
    (0x00, Some(0x09), MemcachedCommand::Get, 0),
    (0x01, Some(0x11), MemcachedCommand::Store(StoreMode::Set), 8),
    (0x02, Some(0x12), MemcachedCommand::Store(StoreMode::Add), 8),
    (0x03, Some(0x13), MemcachedCommand::Store(StoreMode::Replace), 8),
    (0x04, Some(0x14), MemcachedCommand::Delete, 0),
    (0x05, Some(0x15), MemcachedCommand::Increment, 20),
    (0x06, Some(0x16), MemcachedCommand::Decrement, 20),
    (0x07, Some(0x17), MemcachedCommand::Quit, 0),
    (0x08, Some(0x18), MemcachedCommand::Flush, 0),
    (0x08, Some(0x18), MemcachedCommand::Flush, 4),
    (0x0a, None, MemcachedCommand::Noop, 0),
    (0x0b, None, MemcachedCommand::Version, 0),
    (0x0c, Some(0x0d), MemcachedCommand::Get, 0),
    (0x0e, Some(0x19), MemcachedCommand::Store(StoreMode::Append), 0),
    (0x0f, Some(0x1a), MemcachedCommand::Store(StoreMode::Prepend), 0),
    (0x10, None, MemcachedCommand::Stats, 0),
    (0x1c, None, MemcachedCommand::Touch, 4),
    (0x1d, Some(0x1e), MemcachedCommand::Get, 4),
    (0x20, None, MemcachedCommand::ListMechanisms, 0),
    (0x21, None, MemcachedCommand::Authenticate, 0),
    (0x22, None, MemcachedCommand::Authenticate, 0),
    (0x23, Some(0x24), MemcachedCommand::Get, 4),
];
/// The reads whose responses repeat the key.
const OPCODES_WITH_KEY: [u8; 4] = [0x0c, 0x0d, 0x23, 0x24];

mod status {
    pub(super) const OK: u16 = 0x00;
    pub(super) const NOT_FOUND: u16 = 0x01;
    pub(super) const EXISTS: u16 = 0x02;
    pub(super) const TOO_LARGE: u16 = 0x03;
    pub(super) const INVALID: u16 = 0x04;
    pub(super) const NOT_STORED: u16 = 0x05;
    pub(super) const NOT_NUMERIC: u16 = 0x06;
    pub(super) const AUTH_FAILURE: u16 = 0x20;
    pub(super) const UNKNOWN_COMMAND: u16 = 0x81;
    pub(super) const OUT_OF_MEMORY: u16 = 0x82;
    pub(super) const INTERNAL_ERROR: u16 = 0x84;
    pub(super) const TEMPORARY_FAILURE: u16 = 0x86;
}

/// Takes a request off `input` up to its value, if that much has arrived.
pub(super) fn parse(input: &mut BytesMut) -> Option<RequestHead> {
    let mut header = input.get(..HEADER_BYTES)?;
    let magic = header.get_u8();
    let opcode = header.get_u8();
    let key_bytes = usize::from(header.get_u16());
    let extras_bytes = usize::from(header.get_u8());
    header.advance(3);
    let body_bytes = header.get_u32() as usize;
    let opaque = header.get_u32();
    let cas = header.get_u64();
    let mut request = MemcachedRequest::new(MemcachedCommand::Noop, Format::Binary { opcode, opaque });
    let value_bytes = body_bytes.checked_sub(extras_bytes + key_bytes);
    let Some(value_bytes) = value_bytes.filter(|_| magic == REQUEST_MAGIC && key_bytes <= KEY_BYTES_MAX) else {
        return Some(RequestHead::Fatal(request.refused(INVALID)));
    };
    let mut forms = OPCODES.iter().filter(|(loud, quiet, ..)| *loud == opcode || *quiet == Some(opcode)).peekable();
    if forms.peek().is_none() {
        input.advance(HEADER_BYTES);
        return Some(RequestHead::BeforeValue(request.refused(MemcachedError::UnknownCommand), body_bytes));
    }
    let form = forms.find(|(.., command, extras)| *extras == extras_bytes && fits(*command, key_bytes, value_bytes));
    let Some((_, quiet, command, _)) = form else { return Some(RequestHead::Fatal(request.refused(INVALID))) };
    let extras = input.get(HEADER_BYTES..HEADER_BYTES + extras_bytes + key_bytes)?;
    (request.command, request.is_quiet, request.cas) = (*command, *quiet == Some(opcode), (cas != 0).then_some(cas));
    parse_extras(&mut request, &extras[..extras_bytes]);
    input.advance(HEADER_BYTES + extras_bytes);
    request.key = input.split_to(key_bytes).freeze();
    Some(if value_bytes == 0 && !matches!(command, MemcachedCommand::Store(_)) {
        RequestHead::Whole(request)
    } else {
        RequestHead::BeforeValue(request, value_bytes)
    })
}

/// Whether a command takes a key and a value of these lengths.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others take a key alone")]
fn fits(command: MemcachedCommand, key_bytes: usize, value_bytes: usize) -> bool {
    match command {
        MemcachedCommand::Store(_) | MemcachedCommand::Authenticate => 0 < key_bytes,
        MemcachedCommand::Stats => value_bytes == 0,
        MemcachedCommand::Flush
        | MemcachedCommand::Version
        | MemcachedCommand::ListMechanisms
        | MemcachedCommand::Noop
        | MemcachedCommand::Quit => key_bytes + value_bytes == 0,
        _ => 0 < key_bytes && value_bytes == 0,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others have at most an expiry")]
fn parse_extras(request: &mut MemcachedRequest, mut extras: &[u8]) {
    match request.command {
        MemcachedCommand::Increment | MemcachedCommand::Decrement => {
            (request.delta, request.initial) = (extras.get_u64(), extras.get_u64());
            request.expiry_on_miss = Some(extras.get_u32()).filter(|it| *it != NO_CREATION).map(|it| Expiry(it.into()));
        }
        MemcachedCommand::Store(StoreMode::Set | StoreMode::Add | StoreMode::Replace) => {
            request.flags = extras.get_u32();
            if request.cas.is_some() {
                request.command = MemcachedCommand::Store(StoreMode::Set);
            }
        }
        _ => {}
    }
    request.expiry = extras.try_get_u32().ok().map(|seconds| Expiry(seconds.into()));
}

/// A response up to its value.
#[derive(Debug, Default)]
struct Packet<'a> {
    status: u16,
    cas: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value_bytes: usize,
}

/// Appends a response up to the value of an item. Returns whether the value follows.
pub(super) fn render(
    request: &MemcachedRequest,
    (opcode, opaque): (u8, u32),
    response: &MemcachedResponse,
    out: &mut ReplyBuffer,
) -> bool {
    let mut put = |packet: Packet<'_>, value: &[u8]| {
        Packet { value_bytes: packet.value_bytes + value.len(), ..packet }.put(opcode, opaque, out);
        out.put_raw(value);
    };
    let key = if OPCODES_WITH_KEY.contains(&opcode) { &request.key[..] } else { b"" };
    let is_read = request.command == MemcachedCommand::Get;
    match (response, request.command) {
        (MemcachedResponse::NotFound, _) if request.is_quiet && is_read => {}
        (MemcachedResponse::Found { .. } | MemcachedResponse::Stored(_) | MemcachedResponse::Done, _)
            if request.is_quiet && !is_read => {}
        (MemcachedResponse::Found { item, value_bytes, .. }, MemcachedCommand::Get | MemcachedCommand::Touch) => {
            let extras = &item.metadata.flags.to_be_bytes();
            put(Packet { status: status::OK, cas: item.cas.0, extras, key, value_bytes: *value_bytes }, b"");
            return is_read;
        }
        (MemcachedResponse::Found { item, .. }, _) => {
            let sum: u64 = item.value.as_deref().and_then(parse_number).expect("it has been counted");
            put(Packet { cas: item.cas.0, ..Packet::default() }, &sum.to_be_bytes());
        }
        (MemcachedResponse::Stored(cas), _) => put(Packet { cas: cas.0, ..Packet::default() }, b""),
        (MemcachedResponse::Stats(stats), _) => {
            for (name, value) in stats {
                put(Packet { key: name.as_bytes(), ..Packet::default() }, value.as_bytes());
            }
            put(Packet::default(), b"");
        }
        (MemcachedResponse::Done, MemcachedCommand::Version) => put(Packet::default(), MEMCACHED_VERSION.as_bytes()),
        (MemcachedResponse::Done, MemcachedCommand::ListMechanisms) => put(Packet::default(), b"PLAIN"),
        (MemcachedResponse::Done, MemcachedCommand::Authenticate) => put(Packet::default(), b"Authenticated"),
        (MemcachedResponse::Done, _) => put(Packet::default(), b""),
        (MemcachedResponse::NotFound, _) if !key.is_empty() => {
            put(Packet { status: status::NOT_FOUND, key, ..Packet::default() }, b"")
        }
        (MemcachedResponse::NotFound, _)
        | (MemcachedResponse::NotStored, MemcachedCommand::Store(StoreMode::Replace)) => {
            put(Packet::failed(status::NOT_FOUND), b"Not found");
        }
        (MemcachedResponse::Exists, _) | (MemcachedResponse::NotStored, MemcachedCommand::Store(StoreMode::Add)) => {
            put(Packet::failed(status::EXISTS), b"Data exists for key.");
        }
        (MemcachedResponse::NotStored, _) => put(Packet::failed(status::NOT_STORED), b"Not stored."),
        (MemcachedResponse::Error(error), _) => {
            let (status, message) = status_and_message(error);
            put(Packet::failed(status), message.as_bytes());
        }
    }
    false
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others cannot be repeated as they are")]
fn status_and_message(error: &MemcachedError) -> (u16, String) {
    let (status, message) = match error {
        MemcachedError::UnknownCommand => (status::UNKNOWN_COMMAND, "Unknown command"),
        MemcachedError::Invalid(why) => (status::INVALID, *why),
        MemcachedError::NotNumeric => (status::NOT_NUMERIC, "Non-numeric server-side value for incr or decr"),
        MemcachedError::TooLarge => (status::TOO_LARGE, "Too large."),
        MemcachedError::Unauthenticated | MemcachedError::WrongCredentials => (status::AUTH_FAILURE, "Auth failure."),
        MemcachedError::Failed(failure) => {
            let status = match failure.kind() {
                FailureKind::WrongType => status::INVALID,
                FailureKind::NoPermission => status::AUTH_FAILURE,
                FailureKind::OutOfMemory => status::OUT_OF_MEMORY,
                FailureKind::TryAgain | FailureKind::ClusterDown | FailureKind::Loading => status::TEMPORARY_FAILURE,
                _ => status::INTERNAL_ERROR,
            };
            return (status, failure.to_string());
        }
    };
    (status, message.to_owned())
}

impl Packet<'_> {
    fn failed(status: u16) -> Self {
        Self { status, ..Self::default() }
    }

    fn put(&self, opcode: u8, opaque: u32, out: &mut ReplyBuffer) {
        let Self { status, cas, extras, key, value_bytes } = *self;
        let body_bytes = u32::try_from(extras.len() + key.len() + value_bytes).expect("a value is bounded");
        out.put_raw(&[RESPONSE_MAGIC, opcode]);
        out.put_raw(&u16::try_from(key.len()).expect("a key is short").to_be_bytes());
        out.put_raw(&[u8::try_from(extras.len()).expect("they are a number"), 0]);
        let rest = [&status.to_be_bytes()[..], &body_bytes.to_be_bytes(), &opaque.to_be_bytes(), &cas.to_be_bytes()];
        rest.into_iter().chain([extras, key]).for_each(|part| out.put_raw(part));
    }
}
