//! TLS: this node's certificate and the CAs it trusts.
//!
//! ```text
//!   tls_cert tls_key tls_ca --> files --> Certificates --> the handshake of each new connection
//!            ^                                |
//!            +-- reloaded when they change    +--> peers: both ends are nodes
//!                                             +--> clients, with a certificate if required
//! ```
//!
//! - The first byte of a connection shows whether it is TLS, so one port can serve both TLS and
//!   plaintext while a cluster migrates.
//! - Established connections are unaffected when the files change or become invalid.

use std::io;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use rustls::pki_types::ServerName;
use steadfast_raft::sys::runtime::spawn;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::config::{ConfigError, TlsSettings};
use files::{Certificates, DAY_S, Files};

mod files;
pub(crate) mod peers;
mod stream;
#[cfg(test)]
mod tests;
mod verifier;

pub(crate) use stream::{ReadHalf, Stream};

/// What the first message of a handshake begins with.
const HANDSHAKE: u8 = 0x16;
/// How long a handshake may take once it has begun.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A node warns daily from this many days before its certificate expires.
const WARNING_DAYS: u64 = 30;
const WARNING_INTERVAL: Duration = Duration::from_secs(DAY_S);

/// Whose connections a port takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Clients,
    Peers,
}

/// Makes handshakes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Tls(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    settings: TlsSettings,
    current: RwLock<Arc<Certificates>>,
    /// What the files held when they were last read, if they could be.
    seen: Mutex<Option<Files>>,
}

impl Tls {
    /// Loads the files, and fails unless they match each other.
    pub(crate) fn load(settings: TlsSettings) -> Result<Self, ConfigError> {
        files::check_permissions(&settings);
        let files = Files::read(&settings)?;
        let current = RwLock::new(Arc::new(files.check(&settings)?));
        Ok(Self(Arc::new(Inner { settings, current, seen: Mutex::new(Some(files)) })))
    }

    /// Reads the files again when they change, and warns weeks before the certificate expires.
    pub(crate) fn keep_fresh(&self) {
        drop(spawn(keep_fresh(self.clone())));
    }

    /// Whether connections without TLS are served, too.
    pub(crate) fn takes_plain(&self) -> bool {
        self.0.settings.optional
    }

    /// Performs the server handshake if the client starts one. A plaintext connection is returned
    /// as is, so it can be sent an error if TLS is required.
    pub(crate) async fn accept(&self, stream: TcpStream, port: Port) -> io::Result<Stream> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [HANDSHAKE] {
            if port == Port::Peers && !self.takes_plain() {
                let why =
                    "it does not use TLS, which this node requires of peers: check its --tls-cert";
                return Err(io::Error::other(why));
            }
            return Ok(Stream::Plain(stream));
        }
        let current = self.current();
        let config = match port {
            Port::Clients => &current.clients,
            Port::Peers => &current.peers,
        };
        let accepting = TlsAcceptor::from(Arc::clone(config)).accept(Stream::Plain(stream));
        let stream = timeout(HANDSHAKE_TIMEOUT, accepting).await??;
        Ok(Stream::Encrypted(Box::new(TlsStream::Server(stream))))
    }

    /// Performs the client handshake with a peer.
    async fn connect(&self, stream: TcpStream) -> io::Result<Stream> {
        let connector = TlsConnector::from(Arc::clone(&self.current().dialled));
        let nobody = ServerName::from(stream.peer_addr()?.ip());
        let stream = connector.connect(nobody, Stream::Plain(stream)).await?;
        Ok(Stream::Encrypted(Box::new(TlsStream::Client(stream))))
    }

    fn current(&self) -> Arc<Certificates> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reloads the files if they changed and are valid. Returns nothing if unchanged.
    fn reload(&self) -> Option<Result<(), ConfigError>> {
        let settings = &self.0.settings;
        let mut seen = self.0.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let read = Files::read(settings);
        if seen.as_ref() == read.as_ref().ok() {
            return None;
        }
        *seen = None;
        let checked = read.and_then(|files| seen.insert(files).check(settings));
        Some(checked.map(|new| {
            *self.0.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        }))
    }

    /// Returns the remaining validity of this node's certificate.
    pub(crate) fn seconds_left(&self) -> u64 {
        self.current().expires_s.saturating_sub(files::now_s())
    }

    /// Returns how many whole days that is.
    pub(crate) fn days_left(&self) -> u64 {
        self.seconds_left() / DAY_S
    }
}

async fn keep_fresh(tls: Tls) {
    let mut warned: Option<Instant> = None;
    loop {
        let days = tls.days_left();
        if days < WARNING_DAYS && warned.is_none_or(|warned| WARNING_INTERVAL <= warned.elapsed()) {
            let certificate = tls.0.settings.cert.display();
            tracing::warn!(%certificate, days, "the certificate expires soon; replace it");
            warned = Some(Instant::now());
        }
        sleep(POLL_INTERVAL).await;
        let looking = tls.clone();
        match spawn_blocking(move || looking.reload()).await {
            Ok(Some(Ok(()))) => {
                warned = None;
                tracing::info!(days = tls.days_left(), "new certificates are in use");
            }
            Ok(Some(Err(error))) => {
                tracing::warn!(
                    %error,
                    "cannot load the changed TLS files; keeping the previous certificates"
                );
            }
            Ok(None) => {}
            // The runtime ends.
            Err(_) => return,
        }
    }
}
