//! The gRPC API of etcd: puts, ranges, leases and locks, whose messages have so few fields that they need no generated code.

use super::{LoadRequestFailure, LoadResponseVerdict, LoadValueTemplate, http};
use crate::keys::{KEY_PREFIX, KeyDigits};

pub(crate) const PUT_PATH: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE_PATH: &str = "/etcdserverpb.KV/Range";
pub(crate) const LEASE_GRANT_PATH: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const LEASE_REVOKE_PATH: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub(crate) const LOCK_PATH: &str = "/v3lockpb.Lock/Lock";
pub(crate) const UNLOCK_PATH: &str = "/v3lockpb.Lock/Unlock";

/// Field numbers, from etcd's `rpc.proto`, `kv.proto` and `v3lock.proto`.
const REQUEST_KEY: u8 = 1;
const PUT_VALUE: u8 = 2;
const RESPONSE_HEADER: u8 = 1;
const RANGE_KVS: u8 = 2;
const KV_VALUE: u8 = 5;
const GRANT_TTL: u8 = 1;
const GRANT_ID: u8 = 2;
const REVOKE_ID: u8 = 1;
const LOCK_LEASE: u8 = 2;
const LOCK_RESPONSE_KEY: u8 = 2;

/// Protobuf's wire types.
const VARINT: u8 = 0;
const LENGTH_DELIMITED: u8 = 2;
/// A flag for compression, and the message's length.
const FRAME_HEADER_BYTES: usize = 5;

#[derive(Debug)]
pub(crate) struct EtcdGrpcCodec {
    value: LoadValueTemplate,
}

impl EtcdGrpcCodec {
    pub(crate) fn new(value_bytes: usize) -> Self {
        Self { value: LoadValueTemplate::new(value_bytes, false) }
    }

    /// Returns the body of a request.
    pub(crate) fn encode_request(&self, key: &KeyDigits, writes: bool) -> Vec<u8> {
        frame(|body| {
            put_field(body, REQUEST_KEY, [KEY_PREFIX.as_bytes(), key]);
            if writes {
                let (head, length) = self.value.encoded_prefix(key);
                put_field(body, PUT_VALUE, [&head[..length], &self.value.encoded[length..]]);
            }
        })
    }

    /// Judges the body of a response whose status was OK.
    pub(crate) fn check_response(&self, body: &[u8], key: &KeyDigits, writes: bool) -> LoadResponseVerdict {
        let message = body.get(FRAME_HEADER_BYTES..).filter(|it| find_field(it, RESPONSE_HEADER).is_some());
        let Some(message) = message else {
            let start = body[..body.len().min(40)].escape_ascii().to_string();
            return LoadResponseVerdict::Failed(LoadRequestFailure::new("not an etcd response", start));
        };
        if writes {
            return LoadResponseVerdict::Correct;
        }
        // Protobuf leaves an empty value out.
        match find_field(message, RANGE_KVS).map(|pair| find_field(pair, KV_VALUE).unwrap_or_default()) {
            Some(value) if self.value.is_expected_value_for_key(value, key) => LoadResponseVerdict::Correct,
            Some(value) => LoadResponseVerdict::Failed(http::wrong_value_failure(value)),
            None => LoadResponseVerdict::Miss,
        }
    }
}

pub(crate) fn lease_grant_request(id: u64, ttl_s: u64) -> Vec<u8> {
    frame(|body| [(GRANT_TTL, ttl_s), (GRANT_ID, id)].into_iter().for_each(|(field, it)| put_number(body, field, it)))
}

pub(crate) fn lease_revoke_request(id: u64) -> Vec<u8> {
    frame(|body| put_number(body, REVOKE_ID, id))
}

pub(crate) fn lock_request(name: &str, lease: u64) -> Vec<u8> {
    frame(|body| {
        put_field(body, REQUEST_KEY, [name.as_bytes(), &[]]);
        put_number(body, LOCK_LEASE, lease);
    })
}

/// Returns the request that releases the lock that `lock_response` has granted, if it has granted one.
pub(crate) fn unlock_request(lock_response: &[u8]) -> Option<Vec<u8>> {
    let key = find_field(lock_response.get(FRAME_HEADER_BYTES..)?, LOCK_RESPONSE_KEY)?;
    Some(frame(|body| put_field(body, REQUEST_KEY, [key, &[]])))
}

fn frame(put_message: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut body = vec![0; FRAME_HEADER_BYTES];
    put_message(&mut body);
    let length = u32::try_from(body.len() - FRAME_HEADER_BYTES).expect("a value is bounded");
    body[1..FRAME_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
    body
}

fn put_field(out: &mut Vec<u8>, number: u8, parts: [&[u8]; 2]) {
    out.push(number << 3 | LENGTH_DELIMITED);
    put_varint(out, (parts[0].len() + parts[1].len()) as u64);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn put_number(out: &mut Vec<u8>, number: u8, value: u64) {
    out.push(number << 3 | VARINT);
    put_varint(out, value);
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while 0x80 <= value {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

/// Returns the first length-delimited field of this number. `None` also if the message is malformed.
fn find_field(mut message: &[u8], number: u8) -> Option<&[u8]> {
    loop {
        let (tag, value) = (*message.split_off_first()?, take_varint(&mut message)?);
        match tag & 7 {
            VARINT => {}
            LENGTH_DELIMITED => {
                let bytes = message.split_off(..usize::try_from(value).ok()?)?;
                if tag >> 3 == number {
                    return Some(bytes);
                }
            }
            _ => return None,
        }
    }
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::keys::key_digits;

    fn range_response(value: Option<&[u8]>) -> Vec<u8> {
        // A header with revision 300.
        let mut body = b"\0\0\0\0\0\x0a\x03\x18\xac\x02".to_vec();
        if let Some(value) = value {
            let mut pair = b"\x0a\x01k\x10\x07".to_vec();
            put_field(&mut pair, KV_VALUE, [value, b""]);
            put_field(&mut body, RANGE_KVS, [&pair, b""]);
        }
        body
    }

    #[test]
    fn grpc_requests_are_framed_protobuf() {
        let key = [KEY_PREFIX.as_bytes(), b"0000000007"].concat();
        let length = u8::try_from(key.len()).expect("it is short");
        let range = [&[0, 0, 0, 0, length + 2, 0x0a, length][..], &key].concat();
        assert_eq!(EtcdGrpcCodec::new(200).encode_request(&key_digits(7), false), range);
        let put = EtcdGrpcCodec::new(200).encode_request(&key_digits(7), true);
        assert!(put[range.len()..].starts_with(b"\x12\xc8\x010000000007"), "{}", put.escape_ascii());
        assert_eq!(usize::from(put[4]), put.len() - FRAME_HEADER_BYTES);
    }

    #[test]
    fn only_the_written_value_is_a_correct_range_response() {
        let (codec, key) = (EtcdGrpcCodec::new(200), key_digits(7));
        let put = codec.encode_request(&key, true);
        let found = range_response(find_field(&put[FRAME_HEADER_BYTES..], PUT_VALUE));
        assert_eq!(codec.check_response(&found, &key, false), LoadResponseVerdict::Correct);
        assert_eq!(codec.check_response(&range_response(None), &key, false), LoadResponseVerdict::Miss);
        assert!(matches!(codec.check_response(&found, &key_digits(8), false), LoadResponseVerdict::Failed(_)));
        assert!(matches!(codec.check_response(b"", &key, true), LoadResponseVerdict::Failed(_)));
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let mut damaged = found[..random.random_range(1..found.len())].to_vec();
            let at = random.random_range(0..damaged.len());
            damaged[at] = random.random();
            assert_ne!(codec.check_response(&damaged, &key, false), LoadResponseVerdict::Correct);
        }
    }
}
