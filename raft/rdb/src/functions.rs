//! What `FUNCTION DUMP` returns and `FUNCTION RESTORE` takes.
//!
//! ```text
//!   (0xf5 | a library's code, as a string) ... | the footer of a payload
//! ```

use std::io;

use crate::decoder::{RdbStringLimits, corrupt_data_error};
use crate::encode::put_string;
use crate::file::RDB_OPCODE_FUNCTION2;
use crate::payload::DumpPayload;

/// The RDB version of Redis 7.0, which brought functions: every later Redis and Valkey accepts it.
const VERSION: u16 = 10;

pub fn encode_libraries<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut body = Vec::new();
    for code in codes {
        body.push(RDB_OPCODE_FUNCTION2);
        put_string(&mut body, code);
    }
    DumpPayload::append_footer(body, VERSION)
}

/// Returns the code of each library, of up to `bytes_max` in all. Any version is accepted: Redis gives a new format a
/// new opcode.
pub fn decode_libraries(payload: &[u8], bytes_max: usize) -> io::Result<Vec<Vec<u8>>> {
    let payload = DumpPayload::parse(payload).filter(|it| it.is_intact);
    let payload = payload.ok_or_else(|| corrupt_data_error("DUMP payload version or checksum are wrong"))?;
    let limits = RdbStringLimits { string_bytes_max: bytes_max, compact_bytes_max: 0 };
    let Some((mut opcode, mut decoder)) = payload.type_and_decoder(limits) else { return Ok(Vec::new()) };
    let (mut codes, mut room) = (Vec::new(), bytes_max);
    loop {
        if opcode != RDB_OPCODE_FUNCTION2 {
            return Err(corrupt_data_error("given type is not a function"));
        }
        let code = decoder.read_string_up_to(room)?;
        // Each takes memory, even an empty one.
        let left = room.checked_sub(size_of::<Vec<u8>>() + code.head.len()).filter(|_| code.is_whole());
        room = left.ok_or_else(|| corrupt_data_error(&format!("the libraries have more than {bytes_max} bytes")))?;
        codes.push(code.head);
        if decoder.is_empty() {
            return Ok(codes);
        }
        [opcode] = decoder.read_fixed_bytes()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_function_dumps_are_refused_or_bounded() {
        let codes = [vec![b'a'; 70], vec![b'b'; 5]];
        let payload = encode_libraries(codes.iter().map(Vec::as_slice));
        assert_eq!(decode_libraries(&payload, 200).unwrap(), codes);
        assert!(decode_libraries(&payload, 100).is_err());
        assert!((0..payload.len()).all(|end| decode_libraries(&payload[..end], 200).is_err()));
        let body = &payload[..payload.len() - 10];
        for (at, byte) in (0..body.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut body = body.to_vec();
            body[at] = byte;
            let decoded = decode_libraries(&DumpPayload::append_footer(body, VERSION), 200);
            assert!(decoded.unwrap_or_default().concat().len() <= 200);
        }
    }
}
