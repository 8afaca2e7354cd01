//! The settings in effect, as text for diagnostics. Files are named, never read, so no secret is among them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use steadfast_sys::net::PeerAddress;

use super::check::{ThreadCount, TokenFile};
use crate::logging::LogFormat;

pub(super) trait EffectiveValue {
    /// Returns the setting's value as text, which is empty if the setting is unset.
    fn to_text(&self) -> String;
}

macro_rules! as_displayed {
    ($($type:ty),*) => {$(
        impl EffectiveValue for $type {
            fn to_text(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

as_displayed!(bool, u32, u64, usize, String, SocketAddr, PeerAddress);

impl EffectiveValue for Duration {
    fn to_text(&self) -> String {
        self.as_millis().to_string()
    }
}

impl EffectiveValue for PathBuf {
    fn to_text(&self) -> String {
        self.display().to_string()
    }
}

impl EffectiveValue for LogFormat {
    fn to_text(&self) -> String {
        format!("{self:?}").to_ascii_lowercase()
    }
}

impl EffectiveValue for ThreadCount {
    fn to_text(&self) -> String {
        self.max.to_string()
    }
}

impl EffectiveValue for TokenFile {
    fn to_text(&self) -> String {
        self.path.to_text()
    }
}

impl<T: EffectiveValue> EffectiveValue for Option<T> {
    fn to_text(&self) -> String {
        self.as_ref().map(T::to_text).unwrap_or_default()
    }
}

impl<T: EffectiveValue> EffectiveValue for Vec<T> {
    fn to_text(&self) -> String {
        self.iter().map(T::to_text).collect::<Vec<_>>().join(",")
    }
}
