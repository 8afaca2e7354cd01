//! Escapes keys, values and server messages, so that they cannot inject terminal control sequences.

use std::fmt::Write;

/// Returns bytes as one line, escaping control characters and invalid UTF-8.
pub fn escape_line(bytes: &[u8]) -> String {
    escape_control_chars(bytes, |_, _| false)
}

/// Like [`escape_line`], but keeps newlines and tabs.
pub fn escape_controls_keep_newlines(bytes: &[u8]) -> String {
    escape_control_chars(bytes, |c, next| matches!(c, '\n' | '\t') || (c == '\r' && next == Some('\n')))
}

fn escape_control_chars(bytes: &[u8], keeps: impl Fn(char, Option<char>) -> bool) -> String {
    let mut shown = String::with_capacity(bytes.len());
    let mut escaped = |text: std::fmt::Arguments<'_>| {
        shown.write_fmt(text).expect("a string takes all that is written");
    };
    for chunk in bytes.utf8_chunks() {
        let mut letters = chunk.valid().chars().peekable();
        while let Some(c) = letters.next() {
            match c {
                _ if !is_terminal_control(c) || keeps(c, letters.peek().copied()) => escaped(format_args!("{c}")),
                '\n' | '\r' | '\t' => escaped(format_args!("{}", c.escape_default())),
                '\0'..='\x7f' => escaped(format_args!("\\x{:02x}", u32::from(c))),
                _ => escaped(format_args!("{}", c.escape_unicode())),
            }
        }
        chunk.invalid().iter().for_each(|byte| escaped(format_args!("\\x{byte:02x}")));
    }
    shown
}

/// Whether a terminal would interpret `c`: control characters and bidirectional overrides.
pub fn is_terminal_control(c: char) -> bool {
    let is_turn = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || is_turn || matches!(c, '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_letters_are_not() {
        let letters = "gr\u{fc}n \u{65e5}\u{672c} \u{1f469}\u{200d}\u{1f680} \\";
        assert_eq!(escape_line(letters.as_bytes()), letters);
        assert_eq!(escape_controls_keep_newlines(letters.as_bytes()), letters);
        let bytes = b"a\x1b]0;b\x07\r\n\tc\xff\xc2\x9b31m\x7f\xe2\x80\xae";
        assert_eq!(escape_line(bytes), r"a\x1b]0;b\x07\r\n\tc\xff\u{9b}31m\x7f\u{202e}");
        assert_eq!(escape_controls_keep_newlines(bytes), "a\\x1b]0;b\\x07\r\n\tc\\xff\\u{9b}31m\\x7f\\u{202e}");
        assert_eq!(escape_controls_keep_newlines(b"50%\rdone"), r"50%\rdone", "it would write over what is there");
    }
}
