//! A minimal Redis client: address parsing, commands and replies.
//!
//! Arrays are read element by element and long strings are cut, which parsers of whole frames cannot do.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use reqwest::Url;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use steadfast_client::tls::{Tls, TlsError};
use steadfast_rdb::StringHead;

use super::verifier::config_for;
use crate::command::error::CliError;
use crate::command::import::limits::VALUE_BYTES_MAX;
use crate::command::import::socket::{SourceSocket, SourceSocketAddress};

/// How much of a string is read: all of it, if a cluster takes it.
pub(super) const STRING_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64;
/// What a URL in a shell's single quotes must not have as it is.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
const DEFAULT_PORT: u16 = 6379;

/// The variable that redis-cli reads a password from.
const PASSWORD_ENV: &str = "REDISCLI_AUTH";
/// Most levels of arrays in a reply that is read whole.
const DEPTH_MAX: u8 = 8;

/// A Redis server to import from or to follow, and the login for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisUrl {
    /// The server's display name, without credentials.
    pub name: String,
    socket: SourceSocketAddress,
    pub(super) user: String,
    pub(super) password: Option<String>,
    /// The one database that the URL names.
    pub database: Option<u64>,
    tls: Option<TlsFiles>,
}

/// The CAs that a server is trusted by, and the client's certificate with its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TlsFiles {
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    /// The host that was typed, which also vouches for the servers that it names. `None`: any name will do.
    typed_host: Option<String>,
}

impl RedisUrl {
    /// Reads a URL as it was typed.
    pub fn parse(typed: &str) -> Result<Self, CliError> {
        let url = if typed.contains("://") { typed.into() } else { format!("redis://{typed}") };
        let url = Url::parse(&url).ok().filter(|url| url.fragment().is_none());
        let url = url.as_ref().and_then(Self::from_url).ok_or_else(invalid_url_error)?;
        url.tls.iter().try_for_each(|files| files.read().map(drop))?;
        Ok(url)
    }

    /// Returns the URL of another server that has the same login.
    #[must_use]
    pub fn at(&self, host: &str, port: u16) -> Self {
        let at = if host.contains(':') && !host.starts_with('[') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        Self { name: self.name_of(&at), socket: SourceSocketAddress::Tcp(at), ..self.clone() }
    }

    /// If the environment has a password besides the URL's own, returns the URL with that, and the URL without its user.
    pub fn other_logins(&self) -> Vec<Self> {
        let other = std::env::var(PASSWORD_ENV).ok().filter(|it| self.password.as_ref().is_some_and(|own| own != it));
        let logins =
            |other| vec![Self { password: Some(other), ..self.clone() }, Self { user: String::new(), ..self.clone() }];
        other.map(logins).unwrap_or_default()
    }

    /// Returns the server's host, unless it is reached through a file.
    pub fn host(&self) -> Option<&str> {
        let SourceSocketAddress::Tcp(at) = &self.socket else { return None };
        Some(at.rsplit_once(':')?.0.trim_matches(['[', ']']))
    }

    /// Returns the name of the user, and the password, if there is one.
    pub fn login(&self) -> Option<(String, String)> {
        let user = if self.user.is_empty() { "default" } else { &self.user };
        Some((user.to_owned(), self.password.clone().or_else(|| std::env::var(PASSWORD_ENV).ok())?))
    }

    /// Whether the server is reached with TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the server is shown a certificate.
    pub fn has_client_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|it| it.cert.is_some())
    }

    /// Returns the URL for a command that is suggested, without its password.
    pub fn as_argument(&self) -> String {
        let user =
            if self.user.is_empty() { String::new() } else { format!("{}@", utf8_percent_encode(&self.user, ESCAPED)) };
        let options = self.tls.iter().flat_map(|TlsFiles { ca, cert, typed_host }| {
            let files = [("ca", ca), ("cert", cert)].map(|(name, path)| {
                path.as_ref().map(|it| format!("{name}={}", utf8_percent_encode(&it.to_string_lossy(), ESCAPED)))
            });
            files.into_iter().flatten().chain(typed_host.is_none().then(|| "verify=ca".to_owned()))
        });
        let url = self.name.replacen("://", &format!("://{user}"), 1);
        match Vec::from_iter(options).join("&") {
            options if options.is_empty() => url,
            options => format!("'{url}?{options}'"),
        }
    }

    fn name_of(&self, at: &str) -> String {
        format!("redis{}://{at}", if self.tls.is_some() { "s" } else { "" })
    }

    fn from_url(url: &Url) -> Option<Self> {
        let decoded = |text| percent_decode_str(text).decode_utf8().ok().map(String::from);
        let (mut database, mut tls) = (
            None,
            matches!(url.scheme(), "rediss" | "valkeys").then(|| TlsFiles {
                typed_host: url.host_str().map(|host| host.trim_matches(['[', ']']).to_owned()),
                ..TlsFiles::default()
            }),
        );
        for (name, value) in url.query_pairs() {
            match &*name {
                "db" => database = Some(value.parse().ok()?),
                "ca" => tls.as_mut()?.ca = Some(value.into_owned().into()),
                "cert" => tls.as_mut()?.cert = Some(value.into_owned().into()),
                "verify" if value == "ca" => tls.as_mut()?.typed_host = None,
                _ => return None,
            }
        }
        // Anybody can get a certificate from one of the system's CAs.
        if tls.as_ref().is_some_and(|it| it.typed_host.is_none() && it.ca.is_none()) {
            return None;
        }
        let at_database =
            |database: Option<u64>, sign: &str| database.map(|number| format!("{sign}{number}")).unwrap_or_default();
        let (socket, name) = match url.scheme() {
            "redis" | "rediss" | "valkey" | "valkeys" => {
                let host = url.host_str().filter(|host| !host.is_empty())?;
                let at = format!("{host}:{}", url.port().unwrap_or(DEFAULT_PORT));
                match url.path().trim_matches('/') {
                    "" => {}
                    number => database = Some(number.parse().ok()?),
                }
                let name =
                    format!("redis{}://{at}{}", if tls.is_some() { "s" } else { "" }, at_database(database, "/"));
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
        Some(Self { name, socket, user: decoded(url.username())?, password, database, tls })
    }
}

impl TlsFiles {
    fn read(&self) -> Result<Tls, TlsError> {
        Tls::read(self.ca.as_deref(), self.cert.as_deref())
    }
}

/// Returns a URL for a command that is suggested, where only the server's display name is known.
pub fn as_argument(name: &str) -> String {
    if name.starts_with("rediss:") { format!("'{name}?ca=FILE'") } else { name.to_owned() }
}

/// Returns what to do about an error of TLS.
pub fn certificate_advice(error: &io::Error) -> Option<&'static str> {
    let said = error.to_string().to_ascii_lowercase();
    said.contains("certificate").then_some(
        "add ?ca=FILE with the server's CA to the URL, and &cert=FILE if it wants a client certificate; if its \
         certificate does not name its host, &verify=ca checks only the CA, as redis-cli does",
    )
}

fn invalid_url_error() -> CliError {
    // What was typed may hold a password.
    let what = "that is not the URL of a server".to_owned();
    let advice = "redis://HOST:PORT, redis://USER:PASSWORD@HOST:PORT/DATABASE, rediss://HOST:PORT?ca=FILE&cert=FILE, \
                  unix:///PATH or, for an import, memcached://HOST:PORT; write / and @ in a password as %2F and %40, or put it into REDISCLI_AUTH";
    CliError::usage(what, advice)
}

/// A connection to a Redis server.
#[expect(missing_debug_implementations, reason = "a socket's stream has none")]
pub struct RedisSourceConnection {
    pub(super) socket: SourceSocket,
}

/// A reply, or the header of an array.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RedisReplyToken {
    String(StringHead),
    Integer(i64),
    /// An array of this many replies follows.
    Array(u64),
    Nil,
    Error(String),
}

/// A whole reply of a Redis server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are the types of the protocol")]
pub enum SourceReply {
    String(Vec<u8>),
    Integer(i64),
    Array(Vec<Self>),
    Nil,
    Error(String),
}

impl RedisSourceConnection {
    /// Connects, without logging in.
    pub fn open(address: &RedisUrl) -> io::Result<Self> {
        let begin_tls = |files: &TlsFiles| {
            let name = ServerName::try_from(address.host().unwrap_or_default().to_owned()).map_err(io::Error::other)?;
            let config = config_for(files.read().map_err(io::Error::other)?, files.typed_host.as_deref())?;
            ClientConnection::new(config.into(), name).map_err(io::Error::other)
        };
        Ok(Self { socket: SourceSocket::open_with(&address.socket, address.tls.as_ref().map(begin_tls).transpose()?)? })
    }

    /// Logs in with the password of the URL or the environment, if there is one. Returns the server's refusal.
    pub fn log_in(&mut self, address: &RedisUrl) -> io::Result<Option<String>> {
        let Some(password) = address.password.clone().or_else(|| std::env::var(PASSWORD_ENV).ok()) else {
            return Ok(None);
        };
        let user = Some(address.user.as_bytes()).filter(|user| !user.is_empty());
        let words: Vec<_> = [Some(&b"AUTH"[..]), user, Some(password.as_bytes())].into_iter().flatten().collect();
        Ok(if let SourceReply::Error(said) = self.ask(&words)? { Some(said) } else { None })
    }

    /// Sets for how long a read waits.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(timeout)
    }

    /// Sends a command, and returns its reply.
    pub fn ask(&mut self, words: &[&[u8]]) -> io::Result<SourceReply> {
        let mut command = Vec::new();
        encode_command(&mut command, words);
        self.send(&command)?;
        self.read_reply()
    }

    /// Returns the next reply, whole.
    pub fn read_reply(&mut self) -> io::Result<SourceReply> {
        self.read_nested(DEPTH_MAX)
    }

    fn read_nested(&mut self, depth: u8) -> io::Result<SourceReply> {
        Ok(match self.read_token_truncating(u64::MAX)? {
            RedisReplyToken::String(string) => SourceReply::String(string.head),
            RedisReplyToken::Integer(number) => SourceReply::Integer(number),
            RedisReplyToken::Array(count) => {
                let depth = depth.checked_sub(1).ok_or_else(protocol_error)?;
                SourceReply::Array((0..count).map(|_| self.read_nested(depth)).collect::<io::Result<_>>()?)
            }
            RedisReplyToken::Nil => SourceReply::Nil,
            RedisReplyToken::Error(said) => SourceReply::Error(said),
        })
    }

    /// Returns the next line, with its line end.
    pub fn read_line(&mut self) -> io::Result<Vec<u8>> {
        self.socket.read_line()
    }

    /// Reads bytes as they come. Returns 0 if none has within the timeout.
    pub fn read_some(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.read_some(buffer)
    }

    /// Sends encoded commands.
    pub fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.socket.send(commands)
    }

    /// Returns the next reply, or the header of an array.
    pub(super) fn read_token(&mut self) -> io::Result<RedisReplyToken> {
        self.read_token_truncating(STRING_BYTES_MAX)
    }

    /// Returns the next reply, or the header of an array, keeping up to `bytes_max` of a string.
    pub(super) fn read_token_truncating(&mut self, bytes_max: u64) -> io::Result<RedisReplyToken> {
        let line = self.socket.read_line()?;
        let text = String::from_utf8_lossy(line.strip_suffix(b"\r\n").ok_or_else(protocol_error)?);
        let (kind, rest) = text.split_at_checked(1).ok_or_else(protocol_error)?;
        Ok(match kind {
            "+" => RedisReplyToken::String(Vec::from(rest).into()),
            "-" => RedisReplyToken::Error(rest.to_owned()),
            ":" => RedisReplyToken::Integer(rest.parse().map_err(|_no_number| protocol_error())?),
            "$" | "*" if rest == "-1" => RedisReplyToken::Nil,
            "$" => RedisReplyToken::String(
                self.socket.read_value(rest.parse().map_err(|_no_number| protocol_error())?, bytes_max)?,
            ),
            "*" => RedisReplyToken::Array(rest.parse().map_err(|_no_number| protocol_error())?),
            _ => return Err(protocol_error()),
        })
    }
}

/// Appends a command, as a server reads it.
pub fn encode_command(commands: &mut Vec<u8>, args: &[&[u8]]) {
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
        assert_eq!(read("rediss://:secret@a"), of("rediss://a:6379", "", Some("secret"), None));
        assert!(RedisUrl::parse("rediss://a").unwrap().tls.is_some());
    }
}
