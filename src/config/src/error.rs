//! Why settings are refused.

use std::path::PathBuf;

/// Why a node's settings cannot be used. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("the settings file {} cannot be read: {why}", path.display())]
    Unreadable { path: PathBuf, why: std::io::Error },
    /// A source has bad syntax, an unknown key or a wrong type.
    #[error("{origin}: {why}")]
    Malformed { origin: String, why: String },
    #[error(
        "{key} is not set: give --{key}, STEADFAST_{}, or {key} in the settings file",
        key.to_uppercase()
    )]
    Missing { key: &'static str },
    #[error("{key} = {value}: {allowed}")]
    InvalidValue { key: &'static str, value: String, allowed: String },
}
