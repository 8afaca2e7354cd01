//! Writes an [RDB file](crate::file), whose bytes are taken out as they come.

use bytes::BufMut;
use crc::{Digest, Table};

use crate::encode::{put_length, put_string};
use crate::file::{
    RDB_OPCODE_AUX, RDB_OPCODE_EOF, RDB_OPCODE_EXPIRETIME_MS, RDB_OPCODE_FUNCTION2, RDB_OPCODE_SELECTDB,
};
use crate::payload::CRC64;

/// The version of Redis 7.0, the first with functions. Later servers know types by their numbers, whatever the version.
const REDIS_HEADER: &[u8] = b"REDIS0010";
/// The version of Valkey 9, under which its own types have their numbers.
const VALKEY_HEADER: &[u8] = b"VALKEY080";

#[expect(missing_debug_implementations, reason = "a digest has none")]
pub struct RdbFileWriter {
    digest: Digest<'static, u64, Table<16>>,
    database: Option<u8>,
}

impl RdbFileWriter {
    /// Begins a file in `out`, which is the same buffer in all later calls.
    pub fn begin(out: &mut Vec<u8>, is_valkey: bool) -> Self {
        out.put_slice(if is_valkey { VALKEY_HEADER } else { REDIS_HEADER });
        Self { digest: CRC64.digest(), database: None }
    }

    /// Appends a field that servers skip unless they know its name.
    pub fn put_note(&self, out: &mut Vec<u8>, name: &str, value: &str) {
        out.put_u8(RDB_OPCODE_AUX);
        put_string(out, name.as_bytes());
        put_string(out, value.as_bytes());
    }

    pub fn put_library(&self, out: &mut Vec<u8>, code: &[u8]) {
        out.put_u8(RDB_OPCODE_FUNCTION2);
        put_string(out, code);
    }

    /// Appends what precedes a key's value.
    pub fn put_key(
        &mut self,
        out: &mut Vec<u8>,
        (database, name): (u8, &[u8]),
        deadline_ms: Option<u64>,
        rdb_type: u8,
    ) {
        if self.database.replace(database) != Some(database) {
            out.put_u8(RDB_OPCODE_SELECTDB);
            put_length(out, database.into());
        }
        if let Some(deadline_ms) = deadline_ms {
            out.put_u8(RDB_OPCODE_EXPIRETIME_MS);
            out.put_u64_le(deadline_ms);
        }
        out.put_u8(rdb_type);
        put_string(out, name);
    }

    /// Takes the next bytes of the file out of the buffer.
    pub fn take(&mut self, out: &mut Vec<u8>) -> Vec<u8> {
        self.digest.update(out);
        std::mem::take(out)
    }

    /// Returns the file's last bytes.
    pub fn finish(mut self, mut out: Vec<u8>) -> Vec<u8> {
        out.put_u8(RDB_OPCODE_EOF);
        self.digest.update(&out);
        out.put_u64_le(self.digest.finalize());
        out
    }
}
