//! Writes lengths, uncompressed strings and listpacks.

use bytes::BufMut;

use crate::compact::{END_MARKER, LISTPACK_HEADER_BYTES, backlen_bytes};

/// Appends a length in its shortest form.
pub fn put_length(out: &mut Vec<u8>, len: u64) {
    match len {
        ..0x40 => out.put_uint(len, 1),
        0x40..0x4000 => out.put_uint(0x4000 | len, 2),
        0x4000..=0xffff_ffff => out.put_uint(0x80 << 32 | len, 5),
        _ => {
            out.put_u8(0x81);
            out.put_u64(len);
        }
    }
}

/// Appends a string as it is, after its length.
pub fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// A listpack that is being written. It must stay below 4 GiB.
#[derive(Debug, Default)]
pub struct ListpackBuilder {
    entries: Vec<u8>,
    count: usize,
}

impl ListpackBuilder {
    /// Appends an integer, which readers take as signed.
    pub fn push_integer(&mut self, integer: u64) {
        match u8::try_from(integer) {
            Ok(small @ ..0x80) => self.push_entry_with_backlen(&[small], &[]),
            _ => self.push_entry_with_backlen(&[0xf4], &integer.to_le_bytes()),
        }
    }

    /// Appends a string, also if it spells an integer.
    pub fn push_string(&mut self, string: &[u8]) {
        match u32::try_from(string.len()).expect("a listpack is bounded").to_le_bytes() {
            [short @ ..0x40, 0, 0, 0] => self.push_entry_with_backlen(&[0x80 | short], string),
            [a, b, c, d] => self.push_entry_with_backlen(&[0xf0, a, b, c, d], string),
        }
    }

    /// Appends an entry and then its length, with seven bits in each byte. All bytes but the first have the top bit
    /// set.
    fn push_entry_with_backlen(&mut self, header: &[u8], content: &[u8]) {
        self.entries.put_slice(header);
        self.entries.put_slice(content);
        let len = header.len() + content.len();
        let last = backlen_bytes(len) - 1;
        for at in (0..=last).rev() {
            let bits = u8::try_from(len >> (7 * at) & 0x7f).expect("7 bits");
            self.entries.push(if at == last { bits } else { bits | 0x80 });
        }
        self.count += 1;
    }

    pub fn finish(self) -> Vec<u8> {
        let len = LISTPACK_HEADER_BYTES + self.entries.len() + 1;
        let mut out = Vec::with_capacity(len);
        out.put_u32_le(u32::try_from(len).expect("a listpack is bounded"));
        // A saturated count tells the reader to count for itself.
        out.put_u16_le(u16::try_from(self.count).unwrap_or(u16::MAX));
        out.put_slice(&self.entries);
        out.put_u8(END_MARKER);
        out
    }
}
