//! The primitives. Each format has golden-byte tests beside its layout.

use super::*;
use crate::limits;
use crate::types::TtlMs;

#[derive(Debug, PartialEq, Eq)]
enum SampleEnum {
    Unit,
    Tuple(Option<u16>),
    Fields { blob: Bytes, list: Vec<u8> },
}

layout!(enum SampleEnum, "sample" {
    1 => Unit,
    2 => Tuple(number),
    7 => Fields { list: LengthPrefixedListCodec::U32(2, "number of items"), blob },
});

#[test]
fn codec_layout_encodes_fields_in_the_order_listed() {
    let fields = SampleEnum::Fields { blob: Bytes::from_static(b"x"), list: vec![9] };
    for (sample, golden) in [
        (SampleEnum::Unit, &[1][..]),
        (SampleEnum::Tuple(Some(0x0304)), &[2, 1, 3, 4]),
        (fields, &[7, 0, 0, 0, 1, 9, 0, 0, 0, 1, b'x']),
    ] {
        assert_eq!(sample.to_bytes(), golden);
        assert_eq!(sample.encoded_len(), golden.len());
        assert_eq!(SampleEnum::from_bytes(golden), Ok(sample));
        for len in 0..golden.len() {
            assert_eq!(SampleEnum::from_bytes(&golden[..len]), Err(DecodeError::Truncated));
        }
    }
}

#[test]
fn decode_refuses_bad_tags_counts_and_trailing_bytes() {
    let error = |bytes: &[u8]| SampleEnum::from_bytes(bytes).unwrap_err();
    assert_eq!(error(&[3]), DecodeError::UnknownTag { what: "sample", tag: 3 });
    assert_eq!(error(&[2, 2]), DecodeError::UnknownTag { what: "flag", tag: 2 });
    assert_eq!(error(&[1, 0]), DecodeError::TrailingBytes { bytes: 1 });
    let too_many = DecodeError::TooLarge { what: "number of items", found: 3, max: 2 };
    assert_eq!(error(&[7, 0, 0, 0, 3]), too_many);
}

#[test]
fn encoded_len_does_not_check_limits() {
    assert_eq!((TtlMs(0), vec![0_u8; 70_000]).encoded_len(), 8 + 2 + 70_000);
}

#[test]
fn truncated_text_is_cut_at_a_char_boundary() {
    let start = "a".repeat(limits::TEXT_BYTES_MAX - 1);
    let mut out = BytesMut::new();
    TruncatingTextCodec.put(&format!("{start}\u{e9}"), &mut out);
    assert_eq!(String::from_bytes(out), Ok(start));
}
