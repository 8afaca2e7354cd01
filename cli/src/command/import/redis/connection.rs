//! A minimal Redis client: address parsing, commands and replies.
//!
//! Arrays are read element by element and long strings are cut, which parsers of whole frames cannot do.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use steadfast_rdb::BoundedString;

use crate::api::VALUE_BYTES_MAX;
use crate::command::error::CommandError;

/// How much of a string is read: all of it, if a cluster takes it.
pub(super) const TEXT_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64;
/// The port of a server that names none.
const PORT: u16 = 6379;
/// How long each of a server's addresses may take to accept.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server may be silent when it is to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest line of an answer. Strings are no lines.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Where a server is, and how to log in.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Address {
    /// Its display name, without credentials.
    pub(super) name: String,
    place: Place,
    pub(super) user: String,
    pub(super) password: Option<String>,
    /// The database, if one is named.
    pub(super) database: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
enum Place {
    Port(String),
    Socket(PathBuf),
}

impl Address {
    pub(super) fn parse(typed: &str) -> Result<Self, CommandError> {
        let url = if typed.contains("://") { typed.into() } else { format!("redis://{typed}") };
        let url = Url::parse(&url).ok().filter(|url| url.fragment().is_none());
        match &url {
            Some(url) if matches!(url.scheme(), "rediss" | "redis+tls" | "valkeys") => {
                let what = "importing from Redis over TLS is not supported".to_owned();
                let advice =
                    "redis-cli --tls -h HOST --rdb dump.rdb, then steadfast import dump.rdb";
                Err(CommandError::usage(what, advice))
            }
            Some(url) => Self::of(url).ok_or_else(unreadable),
            None => Err(unreadable()),
        }
    }

    fn of(url: &Url) -> Option<Self> {
        let decoded = |text| percent_decode_str(text).decode_utf8().ok().map(String::from);
        let mut database = None;
        for (name, value) in url.query_pairs() {
            database = Some(value.parse().ok().filter(|_| name == "db")?);
        }
        let at_database = |database: Option<u64>, sign: &str| {
            database.map(|number| format!("{sign}{number}")).unwrap_or_default()
        };
        let (place, name) = match url.scheme() {
            "redis" | "valkey" => {
                let host = url.host_str().filter(|host| !host.is_empty())?;
                let at = format!("{host}:{}", url.port().unwrap_or(PORT));
                match url.path().trim_matches('/') {
                    "" => {}
                    number => database = Some(number.parse().ok()?),
                }
                let name = format!("redis://{at}{}", at_database(database, "/"));
                (Place::Port(at), name)
            }
            "unix" => {
                let path = decoded(url.path()).filter(|path| 1 < path.len())?;
                let name = format!("unix://{path}{}", at_database(database, "?db="));
                (Place::Socket(path.into()), name)
            }
            _ => return None,
        };
        let password = match url.password() {
            Some(password) => Some(decoded(password)?),
            None => None,
        };
        Some(Self { name, place, user: decoded(url.username())?, password, database })
    }
}

fn unreadable() -> CommandError {
    // What was typed may hold a password.
    let what = "--from is not a Redis URL".to_owned();
    let advice = "--from redis://HOST:PORT, redis://USER:PASSWORD@HOST:PORT/DATABASE or unix:///PATH; write / and \
                  @ in a password as %2F and %40, or put it into REDISCLI_AUTH";
    CommandError::usage(what, advice)
}

pub(super) struct Connection {
    socket: BufReader<File>,
}

/// An answer, or a part of one.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Text(BoundedString),
    Integer(i64),
    /// An array of this many replies follows.
    List(u64),
    Nothing,
    Refused(String),
}

impl Connection {
    pub(super) fn open(address: &Address) -> io::Result<Self> {
        let timeout = Some(ANSWER_TIMEOUT);
        let socket: OwnedFd = match &address.place {
            Place::Socket(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(timeout)?;
                stream.set_write_timeout(timeout)?;
                stream.into()
            }
            Place::Port(at) => {
                let mut stream = Err(io::Error::other("its host name does not resolve"));
                for at in at.to_socket_addrs()? {
                    stream = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT);
                    if stream.is_ok() {
                        break;
                    }
                }
                let stream = stream?;
                stream.set_read_timeout(timeout)?;
                stream.set_write_timeout(timeout)?;
                stream.set_nodelay(true)?;
                stream.into()
            }
        };
        Ok(Self::over(socket))
    }

    pub(super) fn over(socket: OwnedFd) -> Self {
        // A file reads and writes either kind of socket.
        Self { socket: BufReader::with_capacity(1 << 16, socket.into()) }
    }

    pub(super) fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.socket.get_mut().write_all(commands).map_err(late)
    }

    /// Returns the next answer, or the next part of one.
    pub(super) fn answer(&mut self) -> io::Result<Answer> {
        self.answer_within(TEXT_BYTES_MAX)
    }

    /// The same, keeping up to `bytes_max` of a string.
    pub(super) fn answer_within(&mut self, bytes_max: u64) -> io::Result<Answer> {
        let mut line = Vec::new();
        self.socket.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(late)?;
        if line.is_empty() {
            return Err(io::Error::other("it closed the connection"));
        }
        let text = String::from_utf8_lossy(line.strip_suffix(b"\r\n").ok_or_else(strange)?);
        let (kind, rest) = text.split_at_checked(1).ok_or_else(strange)?;
        Ok(match kind {
            "+" => Answer::Text(Vec::from(rest).into()),
            "-" => Answer::Refused(rest.to_owned()),
            ":" => Answer::Integer(rest.parse().map_err(|_no_number| strange())?),
            "$" | "*" if rest == "-1" => Answer::Nothing,
            "$" => {
                Answer::Text(self.text(rest.parse().map_err(|_no_number| strange())?, bytes_max)?)
            }
            "*" => Answer::List(rest.parse().map_err(|_no_number| strange())?),
            _ => return Err(strange()),
        })
    }

    /// Reads a string of this length, keeping only the first `bytes_max` bytes.
    fn text(&mut self, len: u64, bytes_max: u64) -> io::Result<BoundedString> {
        let mut head = Vec::new();
        self.socket.by_ref().take(len.min(bytes_max)).read_to_end(&mut head).map_err(late)?;
        let rest = (len - head.len() as u64).saturating_add(2);
        let passed = io::copy(&mut self.socket.by_ref().take(rest), &mut io::sink());
        if passed.map_err(late)? < rest {
            return Err(io::Error::other("it closed the connection"));
        }
        Ok(BoundedString { head, len })
    }
}

/// Appends a command to others.
pub(super) fn push(commands: &mut Vec<u8>, words: &[&[u8]]) {
    commands.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        commands.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        commands.extend_from_slice(word);
        commands.extend_from_slice(b"\r\n");
    }
}

fn strange() -> io::Error {
    io::Error::other("it is not a Redis server")
}

/// Turns a would-block error into a timeout.
fn late(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::WouldBlock {
        return io::Error::other(format!("it did not respond for {} s", ANSWER_TIMEOUT.as_secs()));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_other_programs_write_them() {
        let read = |typed: &str| {
            let Address { name, user, password, database, .. } = Address::parse(typed).ok()?;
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
        for bad in [
            "",
            "http://a",
            "redis://",
            "redis://a/x",
            "redis://a?x=1",
            "redis://:s#t@a",
            "unix://",
        ] {
            let why = Address::parse(bad).expect_err(bad).to_text();
            assert!(why.contains("redis://HOST:PORT"), "{bad}: {why}");
            assert!(!why.contains("s#t"), "{why}");
        }
        let tls = Address::parse("rediss://:secret@a").expect_err("no TLS").to_text();
        assert!(tls.contains("--rdb dump.rdb") && !tls.contains("secret"), "{tls}");
    }
}
