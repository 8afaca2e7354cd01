//! Output formats and terminal capabilities.

use std::io::{self, IsTerminal};

/// How to print results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// For people: into a pipe a value byte for byte, on a terminal as text
    Table,
    /// For programs
    Json,
    /// The bare value, ETag or id, without a line end of ours; values of several keys with NUL between
    Raw,
}

/// Where results go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    /// Whether it is a terminal.
    pub terminal: bool,
    /// Whether to use colours.
    pub colour: bool,
    /// Letters beyond ASCII are shown.
    pub unicode: bool,
    /// How wide a line may be; `None`: as wide as it gets.
    pub width: Option<usize>,
}

impl Style {
    /// Returns what standard output takes.
    pub fn of_stdout(no_color: bool) -> Self {
        let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let stdout = io::stdout();
        let terminal = stdout.is_terminal();
        let plain = no_color || set("NO_COLOR").is_some() || set("TERM").as_deref() == Some("dumb");
        let locale = set("LC_ALL").or_else(|| set("LC_CTYPE")).or_else(|| set("LANG"));
        let locale = locale.unwrap_or_default().to_ascii_uppercase();
        let size = rustix::termios::tcgetwinsize(&stdout).ok();
        Self {
            terminal,
            colour: terminal && !plain,
            unicode: locale.contains("UTF-8") || locale.contains("UTF8"),
            // Some terminals do not know how wide they are, and say 0.
            width: size.map(|size| usize::from(size.ws_col)).filter(|&width| 0 < width),
        }
    }

    /// Returns `text` in a colour, by its number, where colours are welcome.
    pub(super) fn paint(self, colour: &str, text: &str) -> String {
        if self.colour && !colour.is_empty() {
            format!("\x1b[{colour}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}
