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

use super::hello::{MAC_BYTES, Message};
use super::refusal::{Code, Refusal};
use crate::sys::net::Nonce;

/// A secret. The default is none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Token(Arc<[u8]>);

/// Why a text cannot be a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// It has too few or too many bytes.
    #[error(
        "a token must be {} to {} bytes, but this one has {bytes}",
        limits::TOKEN_BYTES_MIN,
        limits::TOKEN_BYTES_MAX
    )]
    Length {
        /// How many it has.
        bytes: usize,
    },
    /// It has a byte that no HTTP header can carry.
    #[error("a token must be printable ASCII, without spaces")]
    Bytes,
}

impl Token {
    /// Makes a token of what a file holds; space around it is not part of it.
    pub fn new(text: &[u8]) -> Result<Self, BadToken> {
        let text = text.trim_ascii();
        if !text.iter().all(u8::is_ascii_graphic) {
            return Err(BadToken::Bytes);
        }
        match text.len() {
            limits::TOKEN_BYTES_MIN..=limits::TOKEN_BYTES_MAX => Ok(Self(text.into())),
            bytes => Err(BadToken::Length { bytes }),
        }
    }

    /// Whether there is one.
    pub fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether `presented` is this token. The timing reveals only the length.
    pub fn is(&self, presented: &[u8]) -> bool {
        self.0.ct_eq(presented).into()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "Token(secret)" } else { "Token(none)" })
    }
}

/// Which end a MAC is of.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Dialler,
    Acceptor,
}

/// The handshake messages so far, keyed with the token.
pub(super) struct Transcript(Hmac<Sha256>);

impl Transcript {
    pub(super) fn new(token: &Token) -> Self {
        Self(Hmac::new_from_slice(&token.0).expect("HMAC takes keys of any length"))
    }

    /// Adds a message, re-encoded by this end: its meaning counts, not the bytes received.
    pub(super) fn add(&mut self, message: &Message) {
        self.0.update(&message.encode());
    }

    /// Returns the proof of the dialler, with its nonce.
    pub(super) fn prove(&mut self, nonce: Nonce) -> Message {
        let mac = self.clone_with(&nonce, End::Dialler).finalize().into_bytes().into();
        Message::Proof { nonce, mac }
    }

    /// Returns the seal of the acceptor.
    pub(super) fn seal(&self) -> Message {
        Message::Seal(self.clone_with(&[], End::Acceptor).finalize().into_bytes().into())
    }

    /// Checks the MAC of `end`.
    pub(super) fn check(
        &self,
        end: End,
        nonce: &[u8],
        mac: &[u8; MAC_BYTES],
    ) -> Result<(), Refusal> {
        self.clone_with(nonce, end).verify_slice(mac).map_err(|_differs| {
            let text = "the tokens of these two nodes differ, or one of them has none; start all \
                        nodes of the cluster with the same --token-file";
            Refusal::new(Code::Token, text)
        })
    }

    fn clone_with(&self, nonce: &[u8], end: End) -> Hmac<Sha256> {
        let label: &[u8] = match end {
            End::Dialler => b"dialler",
            End::Acceptor => b"acceptor",
        };
        self.0.clone().chain_update(nonce).chain_update(label)
    }
}
