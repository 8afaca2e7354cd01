//! A minimal Redis client: address parsing, commands and replies.
//!
//! Arrays are read element by element and long strings are cut, which parsers of whole frames cannot do.

use std::io;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use steadfast_rdb::StringHead;

use crate::command::error::CliError;
use crate::command::import::limits::VALUE_BYTES_MAX;
use crate::command::import::socket::{SourceSocket, SourceSocketAddress};

/// How much of a string is read: all of it, if a cluster takes it.
pub(super) const STRING_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64;
const DEFAULT_PORT: u16 = 6379;

/// A Redis server to import from, and the login for it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RedisUrl {
    /// The server's display name, without credentials.
    pub(super) name: String,
    socket: SourceSocketAddress,
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) database: Option<u64>,
}

impl RedisUrl {
    pub(super) fn parse(typed: &str) -> Result<Self, CliError> {
        let url = if typed.contains("://") { typed.into() } else { format!("redis://{typed}") };
        let url = Url::parse(&url).ok().filter(|url| url.fragment().is_none());
        match &url {
            Some(url) if matches!(url.scheme(), "rediss" | "redis+tls" | "valkeys") => {
                let what = "importing from Redis over TLS is not supported".to_owned();
                let advice = "redis-cli --tls -h HOST --rdb dump.rdb, then steadfast import dump.rdb";
                Err(CliError::usage(what, advice))
            }
            Some(url) => Self::from_url(url).ok_or_else(invalid_url_error),
            None => Err(invalid_url_error()),
        }
    }

    fn from_url(url: &Url) -> Option<Self> {
        let decoded = |text| percent_decode_str(text).decode_utf8().ok().map(String::from);
        let mut database = None;
        for (name, value) in url.query_pairs() {
            database = Some(value.parse().ok().filter(|_| name == "db")?);
        }
        let at_database =
            |database: Option<u64>, sign: &str| database.map(|number| format!("{sign}{number}")).unwrap_or_default();
        let (socket, name) = match url.scheme() {
            "redis" | "valkey" => {
                let host = url.host_str().filter(|host| !host.is_empty())?;
                let at = format!("{host}:{}", url.port().unwrap_or(DEFAULT_PORT));
                match url.path().trim_matches('/') {
                    "" => {}
                    number => database = Some(number.parse().ok()?),
                }
                let name = format!("redis://{at}{}", at_database(database, "/"));
                (SourceSocketAddress::Tcp(at), name)
            }
            "unix" => {
                let path = decoded(url.path()).filter(|path| 1 < path.len())?;
                let name = format!("unix://{path}{}", at_database(database, "?db="));
                (SourceSocketAddress::Unix(path.into()), name)
            }
            _ => return None,
        };
        let password = match url.password() {
            Some(password) => Some(decoded(password)?),
            None => None,
        };
        Some(Self { name, socket, user: decoded(url.username())?, password, database })
    }
}

fn invalid_url_error() -> CliError {
    // What was typed may hold a password.
    let what = "--from is not a Redis or memcached URL".to_owned();
    let advice = "--from redis://HOST:PORT, redis://USER:PASSWORD@HOST:PORT/DATABASE, unix:///PATH or \
                  memcached://HOST:PORT; write / and @ in a password as %2F and %40, or put it into REDISCLI_AUTH";
    CliError::usage(what, advice)
}

pub(super) struct RedisSourceConnection {
    pub(super) socket: SourceSocket,
}

/// A reply, or the header of an array.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RedisReplyPart {
    String(StringHead),
    Integer(i64),
    /// An array of this many replies follows.
    Array(u64),
    Nil,
    Error(String),
}

impl RedisSourceConnection {
    pub(super) fn open(address: &RedisUrl) -> io::Result<Self> {
        Ok(Self { socket: SourceSocket::open(&address.socket)? })
    }

    pub(super) fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.socket.send(commands)
    }

    /// Returns the next reply, or the next part of one.
    pub(super) fn read_reply_part(&mut self) -> io::Result<RedisReplyPart> {
        self.read_reply_part_truncating(STRING_BYTES_MAX)
    }

    /// Returns the next reply, or the next part of one, keeping up to `bytes_max` of a string.
    pub(super) fn read_reply_part_truncating(&mut self, bytes_max: u64) -> io::Result<RedisReplyPart> {
        let line = self.socket.read_line()?;
        let text = String::from_utf8_lossy(line.strip_suffix(b"\r\n").ok_or_else(protocol_error)?);
        let (kind, rest) = text.split_at_checked(1).ok_or_else(protocol_error)?;
        Ok(match kind {
            "+" => RedisReplyPart::String(Vec::from(rest).into()),
            "-" => RedisReplyPart::Error(rest.to_owned()),
            ":" => RedisReplyPart::Integer(rest.parse().map_err(|_no_number| protocol_error())?),
            "$" | "*" if rest == "-1" => RedisReplyPart::Nil,
            "$" => RedisReplyPart::String(
                self.socket.read_value(rest.parse().map_err(|_no_number| protocol_error())?, bytes_max)?,
            ),
            "*" => RedisReplyPart::Array(rest.parse().map_err(|_no_number| protocol_error())?),
            _ => return Err(protocol_error()),
        })
    }
}

pub(super) fn encode_command(commands: &mut Vec<u8>, args: &[&[u8]]) {
    commands.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        commands.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        commands.extend_from_slice(arg);
        commands.extend_from_slice(b"\r\n");
    }
}

fn protocol_error() -> io::Error {
    io::Error::other("it is not a Redis server")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_urls_parse_in_common_forms() {
        let read = |typed: &str| {
            let RedisUrl { name, user, password, database, .. } = RedisUrl::parse(typed).ok()?;
            Some((name, user, password, database))
        };
        let of = |name: &str, user: &str, password: Option<&str>, database| {
            Some((name.to_owned(), user.to_owned(), password.map(str::to_owned), database))
        };
        assert_eq!(read("localhost"), of("redis://localhost:6379", "", None, None));
        assert_eq!(read("redis://[::1]:7000/"), of("redis://[::1]:7000", "", None, None));
        let all = "redis://me:p%2Fw%40@10.0.0.5/3";
        assert_eq!(read(all), of("redis://10.0.0.5:6379/3", "me", Some("p/w@"), Some(3)));
        assert_eq!(read("valkey://:p@a?db=0"), of("redis://a:6379/0", "", Some("p"), Some(0)));
        assert_eq!(read("unix:///run/r%20s?db=2"), of("unix:///run/r s?db=2", "", None, Some(2)));
        for bad in ["", "http://a", "redis://", "redis://a/x", "redis://a?x=1", "redis://:s#t@a", "unix://"] {
            let why = RedisUrl::parse(bad).expect_err(bad).to_text();
            assert!(why.contains("redis://HOST:PORT"), "{bad}: {why}");
            assert!(!why.contains("s#t"), "{why}");
        }
        let tls = RedisUrl::parse("rediss://:secret@a").expect_err("no TLS").to_text();
        assert!(tls.contains("--rdb dump.rdb") && !tls.contains("secret"), "{tls}");
    }
}
