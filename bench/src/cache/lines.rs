//! Reads the lines of a text file in bounded memory, whatever its line ends, and in UTF-8 or UTF-16.

use std::io::{self, BufRead};

pub(super) const LINE_BYTES_MAX: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct TextLines<R> {
    input: R,
    /// How two bytes make a code unit, if the text is in UTF-16.
    utf16_unit: Option<fn([u8; 2]) -> u16>,
    follows_return: bool,
}

impl<R: BufRead> TextLines<R> {
    pub(super) fn new(mut input: R) -> io::Result<Self> {
        let utf16_unit: Option<fn([u8; 2]) -> u16> = match input.fill_buf()? {
            [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0, ..] => Some(u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255, ..] => Some(u16::from_be_bytes),
            _ => None,
        };
        Ok(Self { input, utf16_unit, follows_return: false })
    }

    /// Puts the next line into `line`, and returns false if there is none. A line is cut somewhere after
    /// [`LINE_BYTES_MAX`].
    pub(super) fn read_line(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        loop {
            line.clear();
            let end = match self.utf16_unit {
                None => self.read_bytes(line)?,
                Some(unit) => self.read_utf16(unit, line)?,
            };
            let is_rest_of_crlf = self.follows_return && end == Some(b'\n') && line.is_empty();
            self.follows_return = end == Some(b'\r');
            if !is_rest_of_crlf {
                // Files that were joined have a byte order mark at the start of each part.
                if line.starts_with("\u{feff}".as_bytes()) {
                    line.drain(.."\u{feff}".len());
                }
                return Ok(end.is_some() || !line.is_empty());
            }
        }
    }

    /// Returns the byte that ended the line, if any did.
    fn read_bytes(&mut self, line: &mut Vec<u8>) -> io::Result<Option<u8>> {
        loop {
            let bytes = self.input.fill_buf()?;
            let length = bytes.iter().position(|byte| matches!(byte, b'\r' | b'\n')).unwrap_or(bytes.len());
            let end = bytes.get(length).copied();
            line.extend_from_slice(&bytes[..length]);
            self.input.consume(length + usize::from(end.is_some()));
            if end.is_some() || length == 0 || 2 * LINE_BYTES_MAX < line.len() {
                return Ok(end);
            }
        }
    }

    fn read_utf16(&mut self, unit: fn([u8; 2]) -> u16, line: &mut Vec<u8>) -> io::Result<Option<u8>> {
        let (mut units, mut end) = (Vec::new(), None);
        while end.is_none() && units.len() <= 2 * LINE_BYTES_MAX && !self.input.fill_buf()?.is_empty() {
            let mut pair = [0; 2];
            self.input.read_exact(&mut pair)?;
            end = u8::try_from(unit(pair)).ok().filter(|byte| matches!(byte, b'\r' | b'\n'));
            units.extend(end.is_none().then_some(unit(pair)));
        }
        line.extend_from_slice(String::from_utf16_lossy(&units).as_bytes());
        Ok(end)
    }
}
