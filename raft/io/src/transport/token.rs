//! The secret shared by clients and the nodes of a cluster, and the mutual authentication based on it.
//!
//! ```text
//!   dialler                              acceptor
//!   hello    ---------------------------->
//!            <---------------------------- challenge: a nonce
//!   proof: a nonce of its own, and a MAC ->
//!            <---------------------------- hello, or a refusal
//!            <---------------------------- seal: a MAC
//! ```
//!
//! A MAC is the HMAC-SHA-256, keyed with the token, of the connection's transcript so far and the sender's role. So a
//! proof is valid for one connection, one end and its self-description; the token itself is never sent. The dialler
//! authenticates first, so a stranger learns nothing of the acceptor. Nodes without a token run the same steps with an
//! empty one.
//!
//! This neither encrypts nor authenticates what follows. Anyone who can modify packets in transit can take over an
//! authenticated connection.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use steadfast_codec::limits;
use steadfast_sys::net::Nonce;
use subtle::ConstantTimeEq;

use super::hello::{HandshakeMessage, MAC_BYTES};
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};

/// The cluster's shared secret, and while it is being replaced a second one, which is accepted but not used. The default
/// is none. Clones share state.
#[derive(Clone, Default)]
pub struct ClusterToken(Arc<ArcSwap<Vec<Arc<[u8]>>>>);

/// The token with which a client or a peer has logged in. The login lasts while the node [accepts](ClusterToken::accepts)
/// it.
#[derive(Clone)]
pub struct PresentedToken(Arc<[u8]>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTokenError {
    #[error(
        "a token must be {} to {} bytes, but this one has {bytes}",
        limits::TOKEN_BYTES_MIN,
        limits::TOKEN_BYTES_MAX
    )]
    Length { bytes: usize },
    /// The token has a byte that no HTTP header can carry.
    #[error("a token must be printable ASCII, without spaces")]
    InvalidByte,
    #[error("it has more than two lines: the token in use, and one that is also accepted")]
    TooMany,
}

impl ClusterToken {
    /// Parses a token file's contents: a token per line, without surrounding whitespace.
    pub fn new(text: &[u8]) -> Result<Self, InvalidTokenError> {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let tokens: Vec<Arc<[u8]>> = lines.filter(|line| !line.is_empty() || text.is_empty()).map(Arc::from).collect();
        if 2 < tokens.len() {
            return Err(InvalidTokenError::TooMany);
        }
        for token in &tokens {
            if !token.iter().all(u8::is_ascii_graphic) {
                return Err(InvalidTokenError::InvalidByte);
            }
            if !(limits::TOKEN_BYTES_MIN..=limits::TOKEN_BYTES_MAX).contains(&token.len()) {
                return Err(InvalidTokenError::Length { bytes: token.len() });
            }
        }
        Ok(Self(Arc::new(ArcSwap::from_pointee(tokens))))
    }

    pub fn is_set(&self) -> bool {
        0 < self.count()
    }

    pub fn count(&self) -> usize {
        self.0.load().len()
    }

    /// Whether `presented` is one of the tokens. The timing reveals only their lengths.
    pub fn matches(&self, presented: &[u8]) -> bool {
        self.0.load().iter().fold(false, |matches, token| matches | bool::from(token.ct_eq(presented)))
    }

    /// Logs a client in, if `presented` is one of the tokens.
    pub fn log_in(&self, presented: &[u8]) -> Option<PresentedToken> {
        self.matches(presented).then(|| PresentedToken(Arc::from(presented)))
    }

    /// Whether a login still holds. Its token has been right, so the time of the comparison helps nobody to guess.
    pub fn accepts(&self, login: &PresentedToken) -> bool {
        let tokens = self.0.load();
        tokens.is_empty() || tokens.contains(&login.0)
    }

    /// Refuses a peer whose token has been removed since its handshake.
    pub(super) fn check_peer(&self, login: &PresentedToken) -> Result<(), ConnectionRefusal> {
        if self.accepts(login) {
            return Ok(());
        }
        let text = "the cluster token of this connection was removed; the nodes connect again if they share another";
        Err(ConnectionRefusal::new(ConnectionRefusalCode::Token, text))
    }

    /// Returns a MAC under each token, first the one in use, by which peers that have proved themselves notice that
    /// their tokens have drifted apart. It reveals no more than a handshake does.
    pub fn fingerprints(&self) -> Vec<u64> {
        let fingerprint = |token: &[u8]| {
            let mac = Hmac::<Sha256>::new_from_slice(token).expect("HMAC takes keys of any length");
            let mac = mac.chain_update(b"fingerprint").finalize().into_bytes();
            u64::from_be_bytes(mac[..8].try_into().expect("a MAC is longer"))
        };
        self.0.load().iter().map(|token| fingerprint(token)).collect()
    }

    /// Changes the token for all clones. Logins with a token that `new` lacks end.
    pub fn replace(&self, new: &Self) {
        self.0.store(new.0.load_full());
    }
}

impl PartialEq for ClusterToken {
    fn eq(&self, other: &Self) -> bool {
        **self.0.load() == **other.0.load()
    }
}

impl Eq for ClusterToken {}

impl fmt::Debug for ClusterToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "Token(secret)" } else { "Token(none)" })
    }
}

impl fmt::Debug for PresentedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(secret)")
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum HandshakeSide {
    Dialler,
    Acceptor,
}

/// The handshake messages so far, keyed with each token that the other end may use. This end uses the first.
pub(super) struct HandshakeTranscript(Vec<(Hmac<Sha256>, PresentedToken)>);

impl HandshakeTranscript {
    pub(super) fn new(token: &ClusterToken) -> Self {
        let keyed = |key: &Arc<[u8]>| {
            let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
            (mac, PresentedToken(Arc::clone(key)))
        };
        let tokens = token.0.load();
        Self(if tokens.is_empty() { vec![keyed(&Arc::from(&b""[..]))] } else { tokens.iter().map(keyed).collect() })
    }

    /// Returns the token in use, which is the other end's once its MAC is verified.
    pub(super) fn token(&self) -> PresentedToken {
        self.0[0].1.clone()
    }

    /// Adds a message, re-encoded by this end: its meaning counts, not the bytes received.
    pub(super) fn add(&mut self, message: &HandshakeMessage) {
        let encoded = message.encode();
        self.0.iter_mut().for_each(|(keyed, _)| keyed.update(&encoded));
    }

    pub(super) fn dialler_proof(&mut self, nonce: Nonce) -> HandshakeMessage {
        let mac = mac_with_nonce(&self.0[0].0, &nonce, HandshakeSide::Dialler).finalize().into_bytes().into();
        HandshakeMessage::Proof { nonce, mac }
    }

    pub(super) fn acceptor_mac_message(&self) -> HandshakeMessage {
        HandshakeMessage::Seal(
            mac_with_nonce(&self.0[0].0, &[], HandshakeSide::Acceptor).finalize().into_bytes().into(),
        )
    }

    /// Checks the other end's MAC. From then on, this end uses the token that the other has used.
    pub(super) fn verify_mac(
        &mut self,
        end: HandshakeSide,
        nonce: &[u8],
        mac: &[u8; MAC_BYTES],
    ) -> Result<(), ConnectionRefusal> {
        let used = self.0.iter().position(|(keyed, _)| mac_with_nonce(keyed, nonce, end).verify_slice(mac).is_ok());
        used.map(|used| self.0.swap(0, used)).ok_or_else(|| {
            let text = "the tokens of these two nodes differ, or one of them has none; start all \
                        nodes of the cluster with the same --token-file; if STEADFAST_TOKEN_FILE is set, it overrides \
                        the settings file";
            ConnectionRefusal::new(ConnectionRefusalCode::Token, text)
        })
    }
}

fn mac_with_nonce(transcript: &Hmac<Sha256>, nonce: &[u8], end: HandshakeSide) -> Hmac<Sha256> {
    let label: &[u8] = match end {
        HandshakeSide::Dialler => b"dialler",
        HandshakeSide::Acceptor => b"acceptor",
    };
    transcript.clone().chain_update(nonce).chain_update(label)
}
