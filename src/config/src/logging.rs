//! What a process logs, and how.

/// The environment variable with the log filter, in tracing's syntax: `info,openraft=debug`.
pub const LOG_FILTER_ENV: &str = "STEADFAST_LOG";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    /// One object per line.
    Json,
}
