//! Output formats and terminal capabilities.

use std::io::{self, IsTerminal};

/// How to print results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable; values are exact bytes in a pipe, text on a terminal
    Table,
    /// Machine-readable
    Json,
    /// The bare value, ETag or ID, with no trailing newline; multiple values are NUL-separated
    Raw,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalStyle {
    pub is_terminal: bool,
    pub colour: bool,
    /// Letters beyond ASCII are shown.
    pub unicode: bool,
    /// How wide a line may be; `None`: as wide as it gets.
    pub width: Option<usize>,
}

impl TerminalStyle {
    pub fn for_stdout(no_color: bool) -> Self {
        let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        let plain = no_color || set("NO_COLOR").is_some() || set("TERM").as_deref() == Some("dumb");
        let locale = set("LC_ALL").or_else(|| set("LC_CTYPE")).or_else(|| set("LANG"));
        let locale = locale.unwrap_or_default().to_ascii_uppercase();
        let size = rustix::termios::tcgetwinsize(&stdout).ok();
        Self {
            is_terminal,
            colour: is_terminal && !plain,
            unicode: locale.contains("UTF-8") || locale.contains("UTF8"),
            // Some terminals do not know how wide they are, and say 0.
            width: size.map(|size| usize::from(size.ws_col)).filter(|&width| 0 < width),
        }
    }

    /// `colour` is an ANSI code. Does nothing if colours are off.
    pub(super) fn colorize(self, colour: &str, text: &str) -> String {
        if self.colour && !colour.is_empty() { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }
}
