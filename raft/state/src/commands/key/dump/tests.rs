//! What Redis dumps, and what is dumped here.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, Value};
use steadfast_rdb::DumpPayload;
use steadfast_rdb::types::RDB_TYPE_STREAM_LISTPACKS;

use super::*;
use crate::commands::number::parse_float;
use crate::failure::Failure;
use crate::keyspace::stored::StoredKeyValue;
use crate::limit;
use crate::values::bloom::Bloom;
use crate::values::collection::{Collection, KeyContent};
use crate::values::hash::Hash;
use crate::values::list::List;
use crate::values::set::Set;
use crate::values::stream::Stream;
use crate::values::stream::group::PendingEntry;
use crate::values::stream::id::StreamEntryId;
use crate::values::zset::SortedSet;

fn from_hex(hex: &str) -> Vec<u8> {
    let digits = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
    digits.collect::<Result<_, _>>().expect("hexadecimal")
}

fn byte_strings(args: &[&str]) -> Vec<Vec<u8>> {
    args.iter().map(|arg| arg.as_bytes().to_vec()).collect()
}

fn build_list(items: &[Vec<u8>]) -> Collection {
    let mut list = List::default();
    items.iter().for_each(|item| list.push(item));
    list.into()
}

fn build_set(members: &[Vec<u8>]) -> Collection {
    let mut set = Set::default();
    assert!(members.iter().all(|member| set.add(member)));
    set.into()
}

fn build_hash(pairs: &[Vec<u8>]) -> Collection {
    let mut hash = Hash::default();
    assert!(pairs.chunks(2).all(|pair| hash.restore_field(&pair[0], &pair[1], None)));
    hash.into()
}

fn build_sorted_set(pairs: &[Vec<u8>]) -> Collection {
    let mut set = SortedSet::default();
    assert!(pairs.chunks(2).all(|pair| set.set(&pair[0], parse_float(&pair[1]).unwrap()).is_none()));
    set.into()
}

fn encode_dump(stored: &StoredKeyValue) -> Vec<u8> {
    encode_dump_payload(&stored.content())
}

#[track_caller]
fn assert_restores_to(dumped: &str, expected: Collection) {
    assert_eq!(decode_dump_payload(&from_hex(dumped)), Ok(KeyContent::Collection(expected)), "{dumped}");
}

#[test]
fn redis_7_dumps_are_restored() {
    for (dumped, value) in [
        ("000568656c6c6f0a006372df766534200a", "hello"),
        ("00c139300a009d94ea2793fc08b9", "12345"),
        ("00c0f90a005e26d130d7a242ab", "-7"),
        ("00c2a08601000a00f12403506f2fa674", "100000"),
        ("00c3094064016161e057000161610a00e8a3b507b06df271", &"a".repeat(100)),
    ] {
        let value = Value::try_from(Bytes::from(value.to_owned())).expect("short");
        assert_eq!(decode_dump_payload(&from_hex(dumped)), Ok(KeyContent::Value(value)));
    }
    let fields = byte_strings(&["f", "v", "n", "-7", "long", "abc"]);
    let packed = "101e1e0000000600816602817602816e02dff902846c6f6e67058361626304ff0a0021211fd2f35f0d54";
    assert_restores_to(packed, build_hash(&fields));
    assert_restores_to("04020161c0010162c0020a0017143a96eba75d5c", build_hash(&byte_strings(&["a", "1", "b", "2"])));
    let (least, many) = (i64::MIN.to_string(), "x".repeat(20));
    let items = ["a", "12345", "-1", "4096", "100000", "3000000000", &least, "", &many];
    let packed = "120102c33640461d460000000900816102f1393003dfff02f1001003f2a0860104f4005ed0b2201c020009f42004400005800980019478e00a000115ff0a00dde9f5266e44f030";
    assert_restores_to(packed, build_list(&byte_strings(&items)));
    let nodes = "1202020a0a0000000100816102ff020a0a0000000100816202ff0a00aa4ac1805e293d2e";
    assert_restores_to(nodes, build_list(&byte_strings(&["a", "b"])));
    let numbers = "0b140400000003000000feffffff01000000701101000a0030527df8cc311f3b";
    assert_restores_to(numbers, build_set(&byte_strings(&["1", "-2", "70000"])));
    assert_restores_to("0202c00101610a00b064e3d36cb07eb6", build_set(&byte_strings(&["a", "1"])));
    let scored = || build_sorted_set(&byte_strings(&["a", "1.5", "b", "inf", "c", "-3"]));
    let packed = "111d1d0000000600816302dffd0281610283312e350481620283696e6604ff0a008ad580ebec10beeb";
    assert_restores_to(packed, scored());
    let plain = "05030162000000000000f07f0161000000000000f83f016300000000000008c00a00e197ea03b65076bb";
    assert_restores_to(plain, scored());
}

#[test]
fn dumps_of_redis_8_and_valkey_9_are_restored_once_all_nodes_can() {
    let of_redis =
        "1900d8c32cbb0300001f1f0000000600816602817602f400d8c32cbb030000098167028177020001ff0e003d1b3537211f66a1";
    let of_valkey = "16020166017600d8c32cbb03000001670177ffffffffffffffff5000e60a2f75e1b45a59";
    for dumped in [of_redis, of_valkey] {
        let mut hash = Hash::default();
        assert!(
            hash.restore_field(b"f", b"v", Some(LogTime(4_102_444_800_000))) && hash.restore_field(b"g", b"w", None)
        );
        assert_restores_to(dumped, hash.into());
    }
    // Its entry 2-1 was released by XNACK.
    let dumped = "1b01100000000000000001000000000000000128280000000f00020100010101816602000102010001000181760204010201010100018177020401ff0202010101000002010567726f7570020102020000000000000001000000000000000130de8eb2a20100000100000000000000020000000000000001000000000000000001010672656164657230de8eb2a201000030de8eb2a201000001000000000000000100000000000000010100000000000000020000000000000001406440640000000e007b4cf87058350b21";
    let Ok(KeyContent::Collection(Collection::Stream(stream))) = decode_dump_payload(&from_hex(dumped)) else {
        panic!("it is a stream")
    };
    let group = stream.group(b"group").unwrap();
    let released = stream.pending_entry(group, StreamEntryId::new(2, 1)).unwrap();
    assert_eq!((released.consumer, released.delivered_at), (stream.consumer(group, b"").unwrap().number, LogTime(0)));
}

#[test]
fn redis_stream_dumps_are_restored() {
    let dumped = "13011000000000000000050000000000000007405b5b00000020000301010102018166028167020001020100010001817602f13930030501020100010101817702dfff02050100010401dffb020101856f7468657206817802060101010501dff902010181660284676f6e65050601ff030a0005070a00040103677270050881ffffffffffffffff020000000000000005000000000000000767ed7496a2010000010000000000000005000000000000000867ed7496a201000001020469646c656fed7496a201000000026d6567ed7496a20100000200000000000000050000000000000007000000000000000500000000000000080a009cd1e340b8b515fd";
    let Ok(KeyContent::Collection(Collection::Stream(stream))) = decode_dump_payload(&from_hex(dumped)) else {
        panic!("it is a stream")
    };
    let shown = stream.entries(stream.all_entry_positions()).map(|entry| {
        let fields = entry.fields().map(|it| format!(" {}", it.bytes().escape_ascii()));
        format!("{}{}", entry.id, fields.collect::<String>())
    });
    let entries = ["5-7 f v g 12345", "5-8 f w g -1", "9-2 other x"];
    assert_eq!(shown.collect::<Vec<_>>(), entries);
    let head = stream.metadata();
    assert_eq!(
        (head.last_id, head.max_deleted_id, head.entries_added),
        (StreamEntryId::new(10, 0), StreamEntryId::new(10, 0), 4)
    );
    let group = stream.group(b"grp").expect("it is there");
    assert_eq!((group.last_delivered, group.entries_read), (StreamEntryId::new(5, 8), None));
    let taken = |name: &[u8]| {
        let consumer = stream.consumer(group, name).expect("it is there");
        let taken = stream
            .consumer_pending_ids(stream.consumer_pending_range(consumer, &(StreamEntryId::ZERO..=StreamEntryId::MAX)));
        taken.map(|id| id.to_string()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!([taken(b"me"), taken(b"idle")], ["5-7 5-8", ""]);
}

/// As its releases before 7 packed them.
#[test]
fn ziplists_are_restored() {
    let zipped = "0a1d1d0000001a0000000400 00f3 02f6 020b48656c6c6f20576f726c64 0dfef9 ff";
    let mut payload = from_hex(&zipped.replace(' ', ""));
    let len = u8::try_from(payload.len() - 2).expect("short");
    (payload[1], payload[2]) = (len, len);
    let items = byte_strings(&["2", "5", "Hello World", "-7"]);
    assert_eq!(
        decode_dump_payload(&DumpPayload::append_footer(payload, 9)),
        Ok(KeyContent::Collection(build_list(&items)))
    );
}

/// Returns a stream with these entries, of which a consumer has taken some.
fn stream_with_pending(entries: &[Vec<Vec<u8>>]) -> Collection {
    let mut stream = Stream::default();
    let group = stream.add_group(b"g", StreamEntryId::new(7, 0), Some(7));
    let consumer = stream.touch_consumer(group, b"c", LogTime(5)).number;
    for (n, fields) in (1..).zip(entries) {
        let fields: Vec<_> = fields.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        // Their sequence numbers descend.
        let id = StreamEntryId::new(n, 1_000 - n);
        stream.append_entry(id, &fields);
        if n % 3 == 0 {
            stream.assign_pending(
                group,
                id,
                PendingEntry { consumer, delivered_at: LogTime(n << 40), delivery_count: n },
            );
        }
    }
    stream.into()
}

fn any_collection() -> impl Strategy<Value = Collection> {
    let bytes = || vec(any::<u8>(), 0..80);
    let strings = vec(bytes(), 1..90);
    prop_oneof![
        strings.clone().prop_map(|items| build_list(&items)),
        strings.clone().prop_map(|members| {
            let mut set = Set::default();
            members.iter().for_each(|member| {
                set.add(member);
            });
            set.into()
        }),
        strings.prop_map(|names| {
            let mut hash = Hash::default();
            names.iter().for_each(|name| {
                hash.restore_field(name, &name.repeat(2), None);
            });
            hash.into()
        }),
        vec(vec(bytes(), 2), 0..250).prop_map(|entries| stream_with_pending(&entries)),
        vec((bytes(), any::<i32>()), 1..90).prop_map(|members| {
            let mut set = SortedSet::default();
            for (member, score) in members {
                set.set(&member, f64::from(score) / 3.0);
            }
            set.into()
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn dump_and_restore_round_trip(value in vec(any::<u8>(), 0..70_000), it in any_collection()) {
        let key = Key::try_from(Bytes::from("k")).expect("short");
        let value = Value::try_from(Bytes::from(value)).expect("short");
        let plain = StoredKeyValue::new(&key, &value, Revision(1), None);
        prop_assert_eq!(decode_dump_payload(&encode_dump(&plain)), Ok(KeyContent::Value(value)));
        let stored = StoredKeyValue::from_collection(&key, it.clone(), Revision(1), None);
        prop_assert_eq!(decode_dump_payload(&encode_dump(&stored)), Ok(KeyContent::Collection(it)));
    }

    #[test]
    fn restoring_arbitrary_bytes_never_panics(kind in 0..22_u8, mut payload in vec(any::<u8>(), 0..300)) {
        payload.insert(0, kind);
        drop(decode_dump_payload(&DumpPayload::append_footer(payload, 9)));
    }
}

#[test]
fn bloom_filters_round_trip_through_dump() {
    let mut filter = Bloom::default();
    assert!(filter.load_record(&from_hex("000000000000000000000000000000050002070000000000000001")));
    assert!(filter.load_record(&[from_hex("0001000000000000"), vec![7; 64]].concat()));
    assert_eq!(round_trip(filter.clone().into()), Ok(KeyContent::Collection(filter.into())));
}

fn round_trip(collection: Collection) -> Result<KeyContent, Failure> {
    let key = Key::try_from(Bytes::from("k")).unwrap();
    decode_dump_payload(&encode_dump(&StoredKeyValue::from_collection(&key, collection, Revision(1), None)))
}

#[test]
fn restore_refuses_collection_items_over_the_value_size_limit() {
    let long = build_list(&[vec![0; limits::VALUE_BYTES_MAX + 1]]);
    assert_eq!(round_trip(long).err(), Some(limit::BAD_RESTORE_PAYLOAD));
}

#[test]
fn restore_computes_entries_read_for_redis_6_consumer_groups() {
    // No entries, the last id 5-0, and a group `g` that is there.
    let body = [vec![RDB_TYPE_STREAM_LISTPACKS], from_hex("0000050001016705000000")].concat();
    let Ok(KeyContent::Collection(Collection::Stream(stream))) =
        decode_dump_payload(&DumpPayload::append_footer(body, 9))
    else {
        panic!("it is a stream")
    };
    assert_eq!(stream.group(b"g").unwrap().entries_read, Some(0));
}

fn decode_dump_payload(bytes: &[u8]) -> Result<KeyContent, Failure> {
    deserialize::decode_dump_payload(bytes, limits::VALUE_BYTES_MAX)
}
