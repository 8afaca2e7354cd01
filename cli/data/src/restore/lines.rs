//! The keys of a backup as the JSON lines of an import, for a user who may import but is no administrator.

use bytes::Bytes;
use steadfast_backup::lines::export::key_lines;
use steadfast_client::api::bulk::Line;
use steadfast_codec::types::LogTime;
use steadfast_state::machine::StoredKeyValue;

const REQUEST_LINES_MAX: usize = 8_192;
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Returns the bodies of the imports that store these keys, which must be sent one after the other.
pub(crate) fn import_bodies(keys: &[StoredKeyValue], now: LogTime) -> impl Iterator<Item = Bytes> {
    let mut lines = keys.iter().flat_map(move |stored| key_lines(stored, now)).peekable();
    std::iter::from_fn(move || {
        let mut body = Vec::new();
        let mut count = 0;
        // A body that is half full takes only the rest of its key, so that only a large key is divided.
        let takes = |is_rest: bool, count: usize, bytes: usize| {
            if is_rest { bytes < 2 * REQUEST_BYTES_MAX } else { count < REQUEST_LINES_MAX && bytes < REQUEST_BYTES_MAX }
        };
        while let Some(line) = lines.next_if(|line| takes(line.more, count, body.len())) {
            line.push_to(&mut body);
            count += 1;
        }
        (!body.is_empty()).then(|| body.into())
    })
}

/// Whether one of the [`import_bodies`] begins within the last key of the one before.
pub(super) fn continues_key(body: &[u8]) -> bool {
    let first = body.split(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice::<Line>(first).is_ok_and(|line| line.more)
}

/// Whether [`import_bodies`] may divide a key.
pub(super) fn may_be_divided(stored: &StoredKeyValue, now: LogTime) -> bool {
    stored.as_unpacked().is_some()
        && import_bodies(std::slice::from_ref(stored), now).any(|it| REQUEST_BYTES_MAX < it.len())
}
