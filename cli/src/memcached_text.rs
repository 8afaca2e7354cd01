//! As much of a client of memcached's text protocol as the importer, the benchmarks and the fault harness share.
//!
//! It does no I/O, since each of them waits in its own way.

/// The reply to a command, or to a `get` or `gets` of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemcachedTextReply<'a> {
    /// A hit, with its `END`.
    Value(MemcachedValueHeader<'a>, &'a [u8]),
    /// Any other reply, without its line end. A miss is `END`.
    Line(&'a [u8]),
}

/// `VALUE key flags bytes [cas]`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemcachedValueHeader<'a> {
    pub key: &'a [u8],
    pub flags: u32,
    pub bytes: usize,
    pub cas: Option<u64>,
}

/// A reply is not in memcached's text protocol. Nothing after that reply on the connection can be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the memcached protocol")]
pub struct NotMemcachedText;

const VALUE_END: &[u8] = b"\r\nEND\r\n";

impl<'a> MemcachedValueHeader<'a> {
    /// Parses a line without its end.
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut words = line.strip_prefix(b"VALUE ")?.split(|byte| *byte == b' ');
        let (key, flags, bytes) = (words.next()?, parse_number(words.next()?)?, parse_number(words.next()?)?);
        let cas = match words.next() {
            Some(word) => Some(parse_number(word)?),
            None => None,
        };
        Some(Self { key, flags, bytes, cas })
    }
}

impl<'a> MemcachedTextReply<'a> {
    /// Returns the first reply and its length, or `None` if it is incomplete.
    pub fn parse(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, NotMemcachedText> {
        let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let (line, rest) = (bytes[..end].strip_suffix(b"\r").ok_or(NotMemcachedText)?, &bytes[end + 1..]);
        if !line.starts_with(b"VALUE ") {
            let name = line.split(|byte| *byte == b' ').next().unwrap_or_default();
            let is_reply = name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
            return if is_reply { Ok(Some((Self::Line(line), end + 1))) } else { Err(NotMemcachedText) };
        }
        let header = MemcachedValueHeader::parse(line).ok_or(NotMemcachedText)?;
        let Some(block) = rest.get(..header.bytes.saturating_add(VALUE_END.len())) else { return Ok(None) };
        let value = block.strip_suffix(VALUE_END).ok_or(NotMemcachedText)?;
        Ok(Some((Self::Value(header, value), end + 1 + block.len())))
    }
}

/// Returns the `set` of text authentication, whose reply is `STORED`.
///
/// A server without users takes the login for a write. Its expiry is in the past, so nobody can read the password.
pub fn encode_login(user: &str, password: &str) -> Vec<u8> {
    format!("set login 0 -1 {}\r\n{user} {password}\r\n", user.len() + 1 + password.len()).into_bytes()
}

pub fn parse_number<Number: std::str::FromStr>(word: &[u8]) -> Option<Number> {
    str::from_utf8(word).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memcached_replies_parse_only_when_whole() {
        let hit = b"VALUE k 5 7 9\r\n\r\nEND\r\n\r\nEND\r\nSTORED\r\n";
        let header = MemcachedValueHeader { key: b"k", flags: 5, bytes: 7, cas: Some(9) };
        let length = hit.len() - "STORED\r\n".len();
        assert_eq!(
            MemcachedTextReply::parse(hit),
            Ok(Some((MemcachedTextReply::Value(header, b"\r\nEND\r\n"), length)))
        );
        assert!((0..length).all(|cut| MemcachedTextReply::parse(&hit[..cut]) == Ok(None)));
        assert_eq!(MemcachedTextReply::parse(&hit[length..]), Ok(Some((MemcachedTextReply::Line(b"STORED"), 8))));
        for bad in ["-ERR x\r\n", "HTTP/1.1 400\r\n", "END\n", "VALUE k 0\r\n", "VALUE k 0 1\r\nab\r\nEND\r\n"] {
            assert_eq!(MemcachedTextReply::parse(bad.as_bytes()), Err(NotMemcachedText), "{bad}");
        }
    }
}
