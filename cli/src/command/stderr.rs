//! Messages and progress bars, which go to standard error.

use std::borrow::Cow;
use std::io::{IsTerminal, Write};

use indicatif::{ProgressBar, ProgressStyle};

use crate::output::escape;

/// Prints a line, escaped on a terminal because `text` may contain keys or server messages.
pub fn print_stderr(text: &str) {
    let mut stderr = std::io::stderr();
    let text = if stderr.is_terminal() {
        escape::escape_controls_keep_newlines(text.as_bytes()).into()
    } else {
        Cow::from(text)
    };
    drop(writeln!(stderr, "{text}"));
}

/// Returns a bar that is drawn only on a terminal.
pub fn progress_bar(template: &str, quiet: bool) -> ProgressBar {
    if quiet {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(template);
    ProgressBar::no_length().with_style(style.expect("a template that a test shows"))
}
