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
use std::sync::Arc;
use std::time::Duration;

use files::{DAY_S, TlsConfigs, TlsFileContents};
use parking_lot::{Mutex, RwLock};
use rustls::pki_types::ServerName;
use steadfast_config::{ConfigError, TlsSettings};
use steadfast_sys::net::MovableSocket;
use steadfast_sys::runtime::{spawn, spawn_blocking};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

mod chain;
mod files;
pub(crate) mod peers;
mod stream;
#[cfg(test)]
mod tests;
mod verifier;

pub(crate) use stream::MaybeTlsStream;

/// The first byte of a TLS handshake.
const HANDSHAKE_RECORD_TYPE: u8 = 0x16;
/// How long a handshake may take once it has begun.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the TLS files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A node warns daily from this many days before its certificate expires.
const WARNING_DAYS: u64 = 30;
const WARNING_INTERVAL: Duration = Duration::from_secs(DAY_S);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsPortKind {
    Clients,
    Peers,
}

/// Performs TLS. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct TlsContext(Arc<TlsContextInner>);

#[derive(Debug)]
struct TlsContextInner {
    settings: TlsSettings,
    current: RwLock<Arc<TlsConfigs>>,
    /// What the TLS files held when they were last loaded.
    loaded: Mutex<TlsFileContents>,
    /// Why the TLS files cannot be used as they are now.
    refusal: Mutex<Option<String>>,
}

impl TlsContext {
    /// Loads the TLS files, and fails unless they match each other.
    pub(crate) fn load(settings: TlsSettings) -> Result<Self, ConfigError> {
        files::warn_if_key_readable(&settings);
        let files = TlsFileContents::read(&settings)?;
        let current = RwLock::new(Arc::new(files.build_configs(&settings)?));
        Ok(Self(Arc::new(TlsContextInner { settings, current, loaded: files.into(), refusal: None.into() })))
    }

    /// Reads the TLS files again when they change, and warns weeks before the certificate expires.
    pub(crate) fn spawn_reloader(&self) {
        drop(spawn(reload_loop(self.clone())));
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        self.0.settings.optional
    }

    /// Performs the server handshake if the client starts one. A plaintext connection is returned
    /// as is, so it can be sent an error if TLS is required.
    pub(crate) async fn accept_tls_or_plaintext(
        &self,
        mut stream: MovableSocket,
        port: TlsPortKind,
    ) -> io::Result<MaybeTlsStream> {
        let mut first = [0];
        if stream.on_this_thread()?.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [HANDSHAKE_RECORD_TYPE] {
            if port == TlsPortKind::Peers && !self.allows_plaintext() {
                let why = "it does not use TLS, which this node requires of peers: check its --tls-cert";
                return Err(io::Error::other(why));
            }
            return Ok(MaybeTlsStream::Plain(stream));
        }
        let current = self.current();
        let config = match port {
            TlsPortKind::Clients => &current.clients,
            TlsPortKind::Peers => &current.peers,
        };
        let accepting = TlsAcceptor::from(Arc::clone(config)).accept(MaybeTlsStream::Plain(stream));
        let stream = timeout(HANDSHAKE_TIMEOUT, accepting).await??;
        Ok(MaybeTlsStream::Encrypted(Box::new(TlsStream::Server(stream))))
    }

    async fn connect(&self, stream: TcpStream) -> io::Result<MaybeTlsStream> {
        let connector = TlsConnector::from(Arc::clone(&self.current().outbound));
        let nobody = ServerName::from(stream.peer_addr()?.ip());
        let stream = connector.connect(nobody, MaybeTlsStream::Plain(stream.into())).await?;
        Ok(MaybeTlsStream::Encrypted(Box::new(TlsStream::Client(stream))))
    }

    fn current(&self) -> Arc<TlsConfigs> {
        Arc::clone(&self.0.current.read())
    }

    /// Reloads the TLS files if they changed and are valid. Returns nothing if there is nothing new to say.
    fn reload_if_files_changed(&self) -> Option<Result<(), ConfigError>> {
        let settings = &self.0.settings;
        let mut loaded = self.0.loaded.lock();
        // Files that were refused are tried each time, since a certificate may not have been valid yet.
        let reloaded = TlsFileContents::read(settings).and_then(|files| {
            let is_new = files != *loaded;
            if is_new {
                *self.0.current.write() = Arc::new(files.build_configs(settings)?);
                *loaded = files;
            }
            Ok(is_new)
        });
        let refusal = reloaded.as_ref().err().map(ToString::to_string);
        let is_news = std::mem::replace(&mut *self.0.refusal.lock(), refusal.clone()) != refusal;
        (is_news || matches!(reloaded, Ok(true))).then(|| reloaded.map(drop))
    }

    /// Whether a restart would fail, because the TLS files have been replaced by some that cannot be used.
    pub(crate) fn has_refused_files(&self) -> bool {
        self.0.refusal.lock().is_some()
    }

    pub(crate) fn seconds_left(&self) -> u64 {
        self.current().expires_s.saturating_sub(files::now_s())
    }

    pub(crate) fn days_left(&self) -> u64 {
        self.seconds_left() / DAY_S
    }
}

async fn reload_loop(tls: TlsContext) {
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
        match spawn_blocking(move || looking.reload_if_files_changed()).await {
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
