//! The address of a memcached, and a connection that has logged in.

use std::io;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use tokio::time::Instant;

use crate::command::error::CliError;
use crate::command::import::socket::{SourceSocket, SourceSocketAddress};
use crate::memcached_text::{encode_login, parse_number};
use crate::output::escape::escape_line;

const DEFAULT_PORT: u16 = 11211;
const PASSWORD_ENV: &str = "MEMCACHED_PASSWORD";
const LOGIN_ADVICE: &str =
    "--from memcached://USER:PASSWORD@HOST:PORT, or leave out :PASSWORD and set MEMCACHED_PASSWORD";

/// A memcached server to import from, and the login for it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MemcachedUrl {
    /// The server's display name, without credentials.
    pub(super) name: String,
    socket: SourceSocketAddress,
    pub(super) user: String,
    pub(super) password: Option<String>,
}

impl MemcachedUrl {
    pub(super) fn parse(typed: &str) -> Result<Self, CliError> {
        let url = Url::parse(typed).ok().filter(|url| url.fragment().is_none() && url.query().is_none());
        if url.as_ref().is_some_and(|url| matches!(url.scheme(), "memcacheds" | "memcached+tls")) {
            let advice = "run a local TLS tunnel such as stunnel, and import from its port with memcached://";
            return Err(CliError::usage("importing from memcached over TLS is not supported", advice));
        }
        // What was typed may hold a password.
        url.and_then(|url| Self::from_url(&url)).ok_or_else(|| {
            let advice = "--from memcached://HOST:PORT, memcached://USER:PASSWORD@HOST:PORT or memcached:///PATH, one \
                          server at a time; write / and @ in a password as %2F and %40";
            CliError::usage("--from is not a memcached URL", advice)
        })
    }

    fn from_url(url: &Url) -> Option<Self> {
        let decoded = |text| percent_decode_str(text).decode_utf8().ok().map(String::from);
        let (socket, place) = match (url.scheme(), url.host_str().unwrap_or_default(), url.path()) {
            ("memcached", "", path) if 1 < path.len() && path.starts_with('/') => {
                (SourceSocketAddress::Unix(decoded(path)?.into()), decoded(path)?)
            }
            ("memcached", host, "" | "/") if !host.is_empty() => {
                let at = format!("{host}:{}", url.port().unwrap_or(DEFAULT_PORT));
                (SourceSocketAddress::Tcp(at.clone()), at)
            }
            _ => return None,
        };
        let password = match url.password() {
            Some(password) => Some(decoded(password)?),
            None => None,
        };
        Some(Self { name: format!("memcached://{place}"), socket, user: decoded(url.username())?, password })
    }
}

pub(super) struct MemcachedSourceConnection {
    pub(super) name: String,
    pub(super) socket: SourceSocket,
    /// Whether the server has the meta commands of memcached 1.6.
    pub(super) has_meta_commands: bool,
    /// The server's clock in Unix seconds, and when it was read.
    pub(super) clock: (u64, Instant),
}

impl MemcachedSourceConnection {
    pub(super) fn open(typed: &str) -> Result<Self, CliError> {
        let address = MemcachedUrl::parse(typed)?;
        let failed = |error| server_io_error(&address.name, &error);
        let socket = SourceSocket::open(&address.socket).map_err(failed)?;
        let mut connection =
            Self { name: address.name.clone(), socket, has_meta_commands: false, clock: (0, Instant::now()) };
        let mut version = connection.ask(b"version\r\n").map_err(failed)?;
        // Only on demand: to a server without users a login is a write.
        if version.starts_with(b"CLIENT_ERROR unauthenticated") {
            connection.log_in(&address)?;
            version = connection.ask(b"version\r\n").map_err(failed)?;
        }
        if !version.starts_with(b"VERSION ") {
            let what = format!("{} is not a memcached server: it replies {}", address.name, quote_reply(&version));
            return Err(CliError::usage(what, "check the port; for Redis use --from redis://HOST:PORT"));
        }
        connection.has_meta_commands = connection.ask(b"mn\r\n").map_err(failed)? == b"MN";
        connection.clock = (connection.fetch_unix_seconds().map_err(failed)?, Instant::now());
        Ok(connection)
    }

    fn log_in(&mut self, address: &MemcachedUrl) -> Result<(), CliError> {
        let password = address.password.clone().or_else(|| std::env::var(PASSWORD_ENV).ok());
        let Some(password) = password.filter(|_| !address.user.is_empty()) else {
            return Err(CliError::usage(format!("{} requires a user and a password", self.name), LOGIN_ADVICE));
        };
        let reply = self.ask(&encode_login(&address.user, &password));
        match reply.map_err(|error| server_io_error(&self.name, &error))? {
            reply if reply == b"STORED" => Ok(()),
            reply => {
                Err(CliError::usage(format!("{} refuses the login: {}", self.name, quote_reply(&reply)), LOGIN_ADVICE))
            }
        }
    }

    fn fetch_unix_seconds(&mut self) -> io::Result<u64> {
        let (mut line, mut seconds) = (self.ask(b"stats\r\n")?, None);
        while line.starts_with(b"STAT ") {
            seconds = line.strip_prefix(b"STAT time ").and_then(parse_number).or(seconds);
            line = self.read_line()?;
        }
        seconds.filter(|_| line == b"END").ok_or_else(|| unexpected_reply_error("stats", &line))
    }

    /// Sends a command, and returns the first line of its reply.
    pub(super) fn ask(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        self.socket.send(command)?;
        self.read_line()
    }

    /// Returns a line without its end, which in a metadump has no carriage return.
    pub(super) fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = self.socket.read_line()?;
        line.pop_if(|byte| *byte == b'\n').ok_or_else(|| io::Error::other("it is not a memcached server"))?;
        line.pop_if(|byte| *byte == b'\r');
        Ok(line)
    }
}

pub(super) fn quote_reply(reply: &[u8]) -> String {
    format!("\"{}\"", escape_line(&reply[..reply.len().min(100)]))
}

pub(super) fn unexpected_reply_error(command: &str, reply: &[u8]) -> io::Error {
    io::Error::other(format!("unexpected reply to {command}: {}", quote_reply(reply)))
}

pub(super) fn server_io_error(name: &str, error: &io::Error) -> CliError {
    let advice = "check that memcached runs there, and takes the text protocol without TLS or SASL";
    CliError::usage(format!("{name}: {error}"), advice)
}
