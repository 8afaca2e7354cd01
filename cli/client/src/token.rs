//! The bearer token: `Authorization: Bearer TOKEN`.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use reqwest::header::HeaderValue;

/// The environment variable that names the token's file.
pub const TOKEN_FILE_ENV: &str = "STEADFAST_TOKEN_FILE";

/// A secret. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Arc<str>);

/// Why a token cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read.
    #[error("the token file {path} cannot be read: {why}")]
    Unreadable {
        /// Which file.
        path: String,
        /// The OS error.
        why: std::io::Error,
    },
    /// The file holds something that no header can carry.
    #[error(
        "the token file {path} holds no token: expected one line of printable characters, without \
         spaces"
    )]
    Malformed {
        /// Which file.
        path: String,
    },
}

impl Token {
    /// Reads a token from a file; space around it is not part of it.
    pub fn read(path: &Path) -> Result<Self, TokenError> {
        let shown = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|why| TokenError::Unreadable { path: shown.clone(), why })?;
        // A node's file has a second line while its token is being replaced.
        Self::new(text.trim_start().lines().next().unwrap_or_default()).ok_or(TokenError::Malformed { path: shown })
    }

    /// Makes a token of a text, if a header can carry it; space around it is not part of it.
    pub fn new(text: &str) -> Option<Self> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let fits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        fits.then(|| Self(text.into()))
    }

    pub(super) fn authorization_header(&self) -> HeaderValue {
        let mut value =
            HeaderValue::try_from(format!("Bearer {}", self.0)).expect("a token has visible characters alone");
        value.set_sensitive(true);
        value
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(secret)")
    }
}
