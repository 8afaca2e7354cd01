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

use hmac::{Hmac, Mac};
use sha2::Sha256;
use steadfast_codec::limits;
use subtle::ConstantTimeEq;

use super::hello::{HandshakeMessage, MAC_BYTES};
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use crate::sys::net::Nonce;

/// The cluster's shared secret. The default is none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterToken(Arc<[u8]>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTokenError {
    #[error(
        "a token must be {} to {} bytes, but this one has {bytes}",
        limits::TOKEN_BYTES_MIN,
        limits::TOKEN_BYTES_MAX
    )]
    Length { bytes: usize },
    /// It has a byte that no HTTP header can carry.
    #[error("a token must be printable ASCII, without spaces")]
    InvalidByte,
}

impl ClusterToken {
    /// Parses a token file's contents, trimming surrounding whitespace.
    pub fn new(text: &[u8]) -> Result<Self, InvalidTokenError> {
        let text = text.trim_ascii();
        if !text.iter().all(u8::is_ascii_graphic) {
            return Err(InvalidTokenError::InvalidByte);
        }
        match text.len() {
            limits::TOKEN_BYTES_MIN..=limits::TOKEN_BYTES_MAX => Ok(Self(text.into())),
            bytes => Err(InvalidTokenError::Length { bytes }),
        }
    }

    pub fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether `presented` is this token. The timing reveals only the length.
    pub fn matches(&self, presented: &[u8]) -> bool {
        self.0.ct_eq(presented).into()
    }
}

impl fmt::Debug for ClusterToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "Token(secret)" } else { "Token(none)" })
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum HandshakeSide {
    Dialler,
    Acceptor,
}

/// The handshake messages so far, keyed with the token.
pub(super) struct HandshakeTranscript(Hmac<Sha256>);

impl HandshakeTranscript {
    pub(super) fn new(token: &ClusterToken) -> Self {
        Self(Hmac::new_from_slice(&token.0).expect("HMAC takes keys of any length"))
    }

    /// Adds a message, re-encoded by this end: its meaning counts, not the bytes received.
    pub(super) fn add(&mut self, message: &HandshakeMessage) {
        self.0.update(&message.encode());
    }

    pub(super) fn dialler_proof(&mut self, nonce: Nonce) -> HandshakeMessage {
        let mac = self.mac_with_nonce(&nonce, HandshakeSide::Dialler).finalize().into_bytes().into();
        HandshakeMessage::Proof { nonce, mac }
    }

    pub(super) fn acceptor_mac_message(&self) -> HandshakeMessage {
        HandshakeMessage::Seal(self.mac_with_nonce(&[], HandshakeSide::Acceptor).finalize().into_bytes().into())
    }

    pub(super) fn verify_mac(
        &self,
        end: HandshakeSide,
        nonce: &[u8],
        mac: &[u8; MAC_BYTES],
    ) -> Result<(), ConnectionRefusal> {
        self.mac_with_nonce(nonce, end).verify_slice(mac).map_err(|_differs| {
            let text = "the tokens of these two nodes differ, or one of them has none; start all \
                        nodes of the cluster with the same --token-file";
            ConnectionRefusal::new(ConnectionRefusalCode::Token, text)
        })
    }

    fn mac_with_nonce(&self, nonce: &[u8], end: HandshakeSide) -> Hmac<Sha256> {
        let label: &[u8] = match end {
            HandshakeSide::Dialler => b"dialler",
            HandshakeSide::Acceptor => b"acceptor",
        };
        self.0.clone().chain_update(nonce).chain_update(label)
    }
}
