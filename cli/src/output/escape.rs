//! Escapes output if it goes to a terminal.

use std::borrow::Cow;
use std::fmt::Write;
use std::io::{self, IsTerminal};

use steadfast_client::api::escape::is_terminal_control;

pub use steadfast_client::api::escape::{escape_controls_keep_newlines, escape_line};

/// Writes lines of JSON. For a terminal it also escapes the controls that JSON allows in strings.
#[derive(Debug)]
pub(crate) struct JsonLinesWriter<W> {
    out: W,
    is_terminal: bool,
    /// The start of a line, which may end within a character.
    line: Vec<u8>,
}

impl<W> JsonLinesWriter<W> {
    pub(crate) fn new(out: W, is_terminal: bool) -> Self {
        Self { out, is_terminal, line: Vec::new() }
    }
}

impl JsonLinesWriter<io::Stdout> {
    pub(crate) fn stdout() -> Self {
        Self::new(io::stdout(), io::stdout().is_terminal())
    }
}

impl<W: io::Write> io::Write for JsonLinesWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.out.write(bytes);
        }
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let mut shown = String::with_capacity(self.line.len());
                for c in String::from_utf8_lossy(&std::mem::take(&mut self.line)).chars() {
                    if c != '\n' && is_terminal_control(c) {
                        write!(shown, "\\u{:04x}", u32::from(c)).map_err(io::Error::other)?;
                    } else {
                        shown.push(c);
                    }
                }
                self.out.write_all(shown.as_bytes())?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

pub(super) fn escape_if_terminal(terminal: bool, text: &str) -> Cow<'_, str> {
    if terminal { escape_line(text.as_bytes()).into() } else { text.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_json_escapes_controls_without_changing_values() {
        let json = "\"\u{9b}31m\u{7f}\u{e9}\u{202e}\"\n";
        for (is_terminal, expected) in [(false, json), (true, "\"\\u009b31m\\u007f\u{e9}\\u202e\"\n")] {
            let mut lines = JsonLinesWriter::new(Vec::new(), is_terminal);
            json.bytes().for_each(|byte| io::Write::write_all(&mut lines, &[byte]).unwrap());
            assert_eq!(lines.out, expected.as_bytes());
        }
    }
}
