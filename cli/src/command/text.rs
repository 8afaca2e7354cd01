//! Decodes UTF-8 or UTF-16 text, with or without a byte order mark.

use std::io::{self, BufReader, Cursor, Read};

/// Bytes of UTF-16 that are read at a time: whole units.
const BLOCK_BYTES: u64 = 1 << 16;

type BytePairToU16Fn = fn([u8; 2]) -> u16;

/// Returns `source` as UTF-8, without its BOM. Other encodings than UTF-16 pass through unchanged.
pub(super) fn utf8_reader<'a>(mut source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut head = Vec::new();
    source.by_ref().take(4).read_to_end(&mut head)?;
    let (mark_bytes, unit): (usize, Option<BytePairToU16Fn>) = match head[..] {
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        // All supported formats start with ASCII.
        [1..=0xff, 0, 1..=0xff, 0] => (0, Some(u16::from_le_bytes)),
        [0, 1..=0xff, 0, 1..=0xff] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    let source = Cursor::new(head.split_off(mark_bytes)).chain(source);
    Ok(match unit {
        None => Box::new(source),
        Some(unit) => {
            let (source, text) = (BufReader::new(source), Cursor::default());
            Box::new(Utf16ToUtf8Reader { source, unit, pending_surrogate: None, text })
        }
    })
}

pub(super) fn decode_to_utf8(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(bytes.len());
    utf8_reader(bytes)?.read_to_end(&mut text)?;
    Ok(text)
}

struct Utf16ToUtf8Reader<R> {
    source: R,
    unit: BytePairToU16Fn,
    /// A high surrogate whose pair is in the next block.
    pending_surrogate: Option<u16>,
    /// What was decoded and not read yet.
    text: Cursor<Vec<u8>>,
}

impl<R: Read> Utf16ToUtf8Reader<R> {
    fn refill(&mut self) -> io::Result<()> {
        let broken = || io::Error::new(io::ErrorKind::InvalidData, "it is invalid UTF-16");
        let mut block = Vec::new();
        self.source.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)?;
        let (pairs, rest) = block.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(broken());
        }
        let mut units: Vec<u16> = self.pending_surrogate.take().into_iter().collect();
        units.extend(pairs.iter().map(|pair| (self.unit)(*pair)));
        if block.len() as u64 == BLOCK_BYTES {
            self.pending_surrogate = units.pop_if(|unit| (0xd800..0xdc00).contains(unit));
        }
        let text: Result<String, _> = char::decode_utf16(units).collect();
        self.text = Cursor::new(text.map_err(|_unpaired| broken())?.into_bytes());
        Ok(())
    }
}

impl<R: Read> Read for Utf16ToUtf8Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(buffer)?;
        if 0 < count || buffer.is_empty() {
            return Ok(count);
        }
        self.refill()?;
        self.text.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn utf8_and_utf16_inputs_decode_alike() {
        // Letters of two units, at odd and at even places, over several blocks.
        let long = format!("{}{{a{}", "\u{1f680}".repeat(70_000), "\u{e9}\u{1f680}".repeat(50_000));
        for text in ["{}", "{\"key\"", "a,\u{e9}\n", &format!("ab{long}"), &format!("abc{long}")] {
            let marked = format!("\u{feff}{text}");
            for bytes in [
                text.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                encode_utf16(&marked, u16::to_le_bytes),
                encode_utf16(&marked, u16::to_be_bytes),
                encode_utf16(text, u16::to_le_bytes),
                encode_utf16(text, u16::to_be_bytes),
            ] {
                assert!(decode_to_utf8(&bytes).expect("it is whole") == text.as_bytes(), "{}", bytes.len());
            }
        }
        assert_eq!(decode_to_utf8(b"").expect("nothing"), b"");
        assert_eq!(decode_to_utf8(b"a\xff").expect("not ours to judge"), b"a\xff");
    }

    #[test]
    fn malformed_utf16_is_refused() {
        for bytes in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"\xff\xfe\x00\xdc\x41\x00"] {
            assert!(decode_to_utf8(bytes).is_err(), "{bytes:?}");
        }
    }
}
