use std::io::Cursor;
use std::net::TcpListener;
use std::thread::{self, JoinHandle};

use indicatif::ProgressBar;
use steadfast_client::api::bulk::Line;

use super::connection::{RedisReplyToken, RedisSourceConnection};
use super::rdb::{RdbImportSource, decode_dumped_collection};
use super::server::{RedisScanPosition, RedisServerScanner};
use crate::command::import::checkpoint::{ImportCheckpoint, ImportCheckpointFile};
use crate::command::import::socket::SourceSocket;
use crate::command::import::source::ImportSource;

/// Of Redis 7: see `fixtures/make`.
const SMALL: &[u8] = include_bytes!("fixtures/small.rdb");
const LARGE: &[u8] = include_bytes!("fixtures/large.rdb");
/// Of Redis 8.8 and Valkey 9.1: see `fixtures/make-current`.
const REDIS: &[u8] = include_bytes!("fixtures/redis.rdb");
const VALKEY: &[u8] = include_bytes!("fixtures/valkey.rdb");

struct RdbReadResult {
    /// The lines, sorted.
    lines: Vec<String>,
    libraries: Vec<Vec<u8>>,
    left: String,
    broken: Option<String>,
}

fn read_rdb_file(file: &[u8]) -> RdbReadResult {
    let mut dump = RdbImportSource::new(Box::new(Cursor::new(file.to_vec()))).expect("it has a head");
    let mut lines: Vec<_> =
        std::iter::from_fn(|| dump.next_key_lines()).flatten().map(|line| line_to_text(&line)).collect();
    lines.sort();
    assert!(dump.next_key_lines().is_none(), "an end is an end");
    let libraries = dump.libraries.codes;
    RdbReadResult { lines, libraries, left: dump.skipped.stderr_message().unwrap_or_default(), broken: dump.error }
}

fn line_to_text(line: &Line) -> String {
    serde_json::to_string(line).expect("strings and numbers")
}

#[test]
fn rdb_values_are_read_in_all_encodings() {
    let strings = [
        ("4711", "a number for a name".to_owned()),
        ("empty", String::new()),
        ("greeting", "hello".to_owned()),
        ("i16", "12345".to_owned()),
        ("i32", "100000".to_owned()),
        ("i64", "9007199254740993".to_owned()),
        ("i8", "-7".to_owned()),
        ("packed", "abcabcabd".repeat(200)),
        ("runs", "x".repeat(1_000)),
    ];
    let strings = strings.map(|(key, value)| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"));
    for (file, big) in [(SMALL, true), (LARGE, false)] {
        assert!(steadfast_rdb::is_rdb(&file[..10]));
        let RdbReadResult { mut lines, left, broken, .. } = read_rdb_file(file);
        assert_eq!(broken, None);
        lines.retain(|line| !line.contains("\"items\""));
        let past = lines.iter().position(|line| line.contains("\"past\"")).expect("it is in the file");
        let past: Line = serde_json::from_str(&lines.remove(past)).expect("a line");
        assert!(past.expires_at_ms.is_some_and(|ms| (1 << 40..2 << 40).contains(&ms)), "{past:?}");
        let mut expected = strings.to_vec();
        expected.push("{\"key\":\"binary\",\"value64\":\"_wANCg\"}".to_owned());
        expected.push("{\"key\":\"until\",\"value\":\"2100\",\"expires_at_ms\":4102444800000}".to_owned());
        expected.push(r#"{"key":"elsewhere","db":3,"value":"x"}"#.to_owned());
        expected.push(format!(r#"{{"key":"{}","value":"a long name"}}"#, "k".repeat(1_025)));
        expected.sort();
        assert_eq!(lines, expected);
        assert_eq!(left, if big { "left out 1 key whose value has more than 1048576 bytes: big" } else { "" });
    }
}

/// Returns a file with this content and no checksum.
fn build_rdb_file(head: &str, content: &[&[u8]]) -> Vec<u8> {
    [head.as_bytes(), &content.concat(), &[0xff], &[0; 8]].concat()
}

#[test]
fn rdb_import_skips_module_types() {
    let last = b"\0\x01z\x01v";
    // "ReJSON-RL" and 3, as its module spells it.
    let module = b"\x07\x01m\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x02\x07\x03abcd\x04abcdefgh\0";
    let meta = b"\xf3\x01kmet\x05\x02xy\0\0\x01a\x01b";
    let beside = b"\xf7\x01\x02\x01\x02\x05\0\xf4\x01\x02\x03";
    let redis = read_rdb_file(&build_rdb_file("REDIS0013", &[beside, module, meta, last]));
    assert_eq!(redis.broken, None);
    assert_eq!(redis.lines, ["{\"key\":\"a\",\"value\":\"b\"}", "{\"key\":\"z\",\"value\":\"v\"}"]);
    let left = [
        "left out what modules store outside keys: AAAAAAAAA",
        "left out 1 key of type ReJSON-RL: m",
        "left out what modules have attached to keys: a",
    ];
    assert_eq!(redis.left, left.join("\n"));
    let unknown = read_rdb_file(&build_rdb_file("REDIS0099", &[last, b"\x60\x01u\x01\x01", last]));
    let why = unknown.broken.expect("nobody knows where it ends");
    assert!(unknown.lines.len() == 1 && why.contains("type 96"), "{why}");
}

#[test]
fn files_of_current_redis_and_valkey_are_read_with_all_databases_and_libraries() {
    let beyond = "left out 1 key of database 16: beyond";
    let of_redis = [
        beyond,
        "left out 1 key of type vectorset: vectors",
        "left out 2 keys of type array: ",
        "left out the ids by which XADD IDMP detects repeats in streams: once",
    ];
    for (file, records, expected) in [(REDIS, "55123230", &of_redis[..]), (VALKEY, "5512330", &[beyond][..])] {
        let RdbReadResult { lines, libraries, left, broken } = read_rdb_file(file);
        assert_eq!(broken, None);
        assert!(lines.contains(&r#"{"key":"greeting","db":15,"value":"fifteen"}"#.to_owned()), "{lines:?}");
        assert!(libraries.len() == 1 && libraries[0].starts_with(b"#!lua name=lib\n"));
        let of =
            |key: &str| line_fields(lines.iter().find(|line| line.contains(&format!("\"key\":\"{key}\""))).unwrap());
        for hash in [of("small"), of("large")] {
            let expiries = if hash[1] == "f" { "[4102444800000, 0]" } else { "[0, 4102444800000]" };
            assert_eq!(hash[5], expiries);
        }
        assert_eq!(of("stream")[1..].iter().map(|record| &record[3..4]).collect::<String>(), records);
        assert!(left.lines().count() == expected.len() && expected.iter().all(|it| left.contains(it)), "{left}");
        // No damage makes it panic.
        for (at, byte) in (9..file.len()).zip([0, 0x40, 0x81, 0xc3, 0xf3].into_iter().cycle()) {
            read_rdb_file(&[&file[..at], &[byte], &file[at + 1..]].concat());
        }
    }
}

#[test]
fn keys_of_slots_that_valkey_was_receiving_are_left_out() {
    // "a" is in slot 15,495, and "b" in 3,300.
    let file = build_rdb_file("VALKEY080", &[b"\xf3\x03job\x01\x7c\x87\x7c\x87", b"\0\x01a\x01v\0\x01b\x01v"]);
    let RdbReadResult { lines, left, .. } = read_rdb_file(&file);
    assert_eq!(lines, [r#"{"key":"b","value":"v"}"#]);
    assert_eq!(left, "left out 1 key of slots that another node still owned: a");
}

#[test]
fn truncated_or_corrupt_rdb_is_reported() {
    let broken = |file: &[u8]| read_rdb_file(file).broken.unwrap_or_default();
    let end = LARGE.len();
    assert_eq!(broken(&LARGE[..end - 1]), format!("it is truncated after {} bytes", end - 1));
    (9..end).step_by(7).for_each(|end| assert_ne!(broken(&LARGE[..end]), "", "{end}"));
    let mut damaged = SMALL.to_vec();
    let at = damaged.windows(5).position(|it| it == b"hello").expect("a value");
    damaged[at] = b'j';
    assert!(broken(&damaged).contains("checksum"), "{}", broken(&damaged));
    // A release before 7 puts the commands since behind it.
    let appended = [SMALL, b"*1\r\n$4\r\nPING\r\n"].concat();
    assert!(broken(&appended).contains("append-only"), "{}", broken(&appended));
    let base = build_rdb_file("REDIS0010", &[b"\xfa\x08aof-base\xc0\x01"]);
    assert!(broken(&base).contains("append-only"), "{}", broken(&base));
    // It has less than it says.
    for huge in [&b"\0\x01k\x81\x7f\xff\xff\xff\xff\xff\xff\xffv"[..], b"\0\x01k\xc3\x04\x80\xff\xff\xff\xffv"] {
        assert!(broken(&[&b"REDIS0011"[..], huge].concat()).contains("truncated"));
    }
}

/// Any file is read to its end or to where it is broken: nothing panics, hangs, or takes memory for what is
/// not there.
#[test]
fn arbitrary_rdb_bytes_never_panic_or_hang() {
    let mut state = 0x5eed_u64;
    let mut random = |below: usize| {
        // xorshift64*
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        usize::try_from(state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33).expect("31 bits") % below
    };
    // Not the long strings of letters.
    let places: Vec<_> = (9..LARGE.len()).filter(|at| !b"abcdkx".contains(&LARGE[*at])).collect();
    let mut broken = 0;
    for _ in 0..1_000 {
        let mut file = LARGE.to_vec();
        for _ in 0..=random(4) {
            let at = places[random(places.len())];
            let byte = [0, 1, 0x40, 0x80, 0x81, 0xc3, 0xff, random(256)][random(8)];
            file[at] = u8::try_from(byte).expect("a byte");
        }
        broken += usize::from(read_rdb_file(&file).broken.is_some());
    }
    assert!((100..1_000).contains(&broken), "{broken}");
}

/// Returns the type of a line, its elements, and when its fields expire.
fn line_fields(line: &str) -> Vec<String> {
    let line: Line = serde_json::from_str(line).unwrap();
    let items = line.items.iter().flatten().map(|it| it.to_bytes().unwrap().escape_ascii().to_string());
    let expiries = line.fields_expire_at_ms.map(|it| format!("{it:?}"));
    line.kind.into_iter().chain(items).chain(expiries).collect()
}

#[test]
fn collections_of_redis_7_are_read_in_both_encodings() {
    for (file, zset) in [(SMALL, "1 2.5 a b c inf zset"), (LARGE, "1.0 2.5 a b c inf zset")] {
        let lines = read_rdb_file(file).lines;
        let of = |key: &str| {
            let start = format!("{{\"key\":\"{key}\"");
            line_fields(lines.iter().find(|line| line.starts_with(&start)).unwrap())
        };
        assert_eq!(of("list"), ["list", "a", "b", "3"]);
        for (key, sorted) in [("numbers", "1 2 3 set"), ("set", "3 a b set"), ("hash", "2 f g hash v"), ("zset", zset)]
        {
            let mut args = of(key);
            args.sort();
            assert_eq!(args.join(" "), sorted);
        }
        let records: String = of("stream")[1..].iter().map(|record| &record[3..4]).collect();
        assert_eq!(records, "551230", "two entries, group, consumer, pending entry, head");
    }
}

const ZIPLIST: &[u8] = b"\x11\x11\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xfe\xf9\xff";
const LISTPACK: &[u8] = b"\x0f\x0f\0\0\0\x03\0\x81f\x02\xdf\xf9\x02\x09\x01\xff";
const TIME: &[u8] = b"\x64\0\0\0\0\0\0\0";

/// Encodings that Redis 7.0 does not write: file header, type, value, and what it holds.
const ENCODINGS: [(&str, u8, &[&[u8]], &str); 12] = [
    ("REDIS0006", 1, &[b"\x02\x01a\xc0\x07"], "list a 7"),
    ("REDIS0006", 3, &[b"\x02\x01a\x031.5\x01b\xff"], "zset a 1.5 b -inf"),
    ("REDIS0006", 10, &[ZIPLIST], "list a -7"),
    ("REDIS0009", 12, &[ZIPLIST], "zset a -7"),
    ("REDIS0009", 13, &[ZIPLIST], "hash a -7"),
    ("REDIS0009", 14, &[b"\x02", ZIPLIST, ZIPLIST], "list a -7 a -7"),
    ("REDIS0011", 18, &[b"\x02\x01\x01a\x02", LISTPACK], "list a f -7 9"),
    ("REDIS0011", 20, &[LISTPACK], "set f -7 9"),
    ("REDIS0012", 22, &[b"\x01\x05\x01f\x01v"], "hash f v [5]"),
    ("REDIS0012", 24, &[TIME, b"\x02\0\x01f\x01v\x05\x01g\x01w"], "hash f v g w [0, 104]"),
    ("REDIS0012", 25, &[TIME, LISTPACK], "hash f -7 [9]"),
    ("VALKEY080", 22, &[b"\x02\x01f\x01v", TIME, b"\x01g\x01w", &[0xff; 8]], "hash f v g w [100, 0]"),
];

#[test]
fn collections_of_other_redis_versions_are_read() {
    for (head, kind, value, expected) in ENCODINGS {
        let whole = build_rdb_file(head, &[&[kind, 1, b'k'], &value.concat()]);
        let RdbReadResult { lines, broken, .. } = read_rdb_file(&whole);
        assert_eq!((broken, &*line_fields(&lines[0]).join(" ")), (None, expected));
        // No damage makes it panic.
        for at in 9..whole.len() {
            for byte in [0, 1, 0x40, 0x80, 0xc0, 0xe0, 0xf0, 0xfe, 0xff] {
                read_rdb_file(&[&whole[..at], &[byte], &whole[at + 1..]].concat());
            }
        }
    }
}

#[test]
fn rdb_import_skips_a_whole_collection_with_an_oversized_item() {
    let list = b"\x01\x01l\x03\x01a\x80\0\x10\0\x01";
    let found = read_rdb_file(&build_rdb_file("REDIS0011", &[list, &vec![0; (1 << 20) + 1], b"\x01b\0\x01z\x01v"]));
    assert_eq!(found.lines, ["{\"key\":\"z\",\"value\":\"v\"}"]);
    assert_eq!(found.left, "left out 1 key with an item of more than 1048576 bytes: l");
}

#[test]
fn rdb_import_resumes_and_skips_a_multi_line_list_as_a_unit() {
    let (string, list) = (b"\0\x01z\x01v", b"\x01\x01l\x67\x10");
    let file = build_rdb_file("REDIS0011", &[b"\xfe\0", string, list, &b"\x01a".repeat(10_000), string]);
    let (mut source, mut part) = (ImportSource::new(Cursor::new(file), "f").unwrap(), Vec::new());
    while source.append_next_line(&mut part).unwrap() {
        source.skipping |= source.lines_read == 3;
    }
    let part = String::from_utf8(part).unwrap();
    let lines: Vec<_> = part.lines().collect();
    assert!(!lines[1].contains("more") && lines[2].ends_with("\"more\":true}"));
    assert_eq!(lines[3..], ["", lines[0]]);
    assert_eq!([0, 1, 2, 3, 4, 5].map(|lines| source.resume_position(lines).0), [0, 1, 1, 1, 4, 5]);
}

#[test]
fn each_line_of_a_collection_has_its_expiry() {
    let file = build_rdb_file("REDIS0011", &[b"\xfc", TIME, b"\x01\x01l\x67\x10", &b"\x01a".repeat(10_000)]);
    let expiry = |line: &String| serde_json::from_str::<Line>(line).unwrap().expires_at_ms;
    assert_eq!(read_rdb_file(&file).lines.iter().map(expiry).collect::<Vec<_>>(), [Some(100); 3]);
}

#[test]
fn a_checkpoint_names_the_collection_that_has_arrived_in_part() {
    let file = build_rdb_file("REDIS0011", &[b"\xfe\x03", b"\x01\x01l\x67\x10", &b"\x01a".repeat(10_000)]);
    let path = std::env::temp_dir().join(format!("steadfast-unfinished-{}", std::process::id()));
    let keeper = ImportCheckpointFile::new(&path, ImportCheckpoint::default());
    for (lines, passed_over_at, is_named) in
        [(0, None, false), (1, None, true), (2, None, true), (2, Some(1), false), (3, None, false)]
    {
        let mut source = ImportSource::new(Cursor::new(file.clone()), "f").unwrap();
        source.skip_lines(3, passed_over_at).unwrap();
        keeper.save(&mut source, lines).unwrap();
        let kept = serde_json::to_string(&keeper.load_checkpoint_or_start_new("f", true).unwrap()).unwrap();
        assert_eq!(kept.contains(r#""unfinished":{"db":3,"key":[108]}"#), is_named, "{lines}: {kept}");
    }
    keeper.remove();
}

#[test]
fn import_from_live_redis_reads_collections_with_dump() {
    let mut set = b"\x02\x02\xc0\x01\x01a\x0a\0\xb0\x64\xe3\xd3\x6c\xb0\x7e\xb6".to_vec();
    let keys = ["gone", "huge", "s"].map(|key| (key, "set", set.clone(), 7));
    let (url, serving) = spawn_mock_redis(keys.to_vec(), true, 1);
    let mut server = RedisServerScanner::connect(&url).unwrap();
    let line = r#"{"key":"s","type":"set","items":["1","a"],"expires_at_ms":7}"#;
    assert_eq!(scan_all_lines(&mut server, 0), [line]);
    assert!(server.skipped_keys().stderr_message().unwrap().ends_with("1 key of more than 2 GiB: huge"));
    drop(server);
    serving.join().unwrap();
    set[5] = b'b';
    assert!(decode_dumped_collection(&set).is_err(), "the checksum is wrong");
}

#[test]
fn import_from_live_redis_reads_each_database_and_resumes_in_one() {
    let (url, serving) = spawn_mock_redis(vec![("a", "string", b"1".to_vec(), -1)], true, 3);
    let lines = [r#"{"key":"a","value":"1"}"#, r#"{"key":"a","db":5,"value":"1"}"#];
    let mut server = RedisServerScanner::connect(&url).unwrap();
    assert_eq!(scan_all_lines(&mut server, 0), lines);
    assert_eq!(server.fetch_libraries().unwrap().codes, [b"code"]);
    let place = server.resume_position(1).unwrap();
    drop(server);
    let mut resumed = RedisServerScanner::connect(&url).unwrap();
    resumed.resume_from(place, ProgressBar::hidden()).unwrap();
    assert_eq!(scan_all_lines(&mut resumed, 1), lines[1..]);
    drop(resumed);
    assert_eq!(scan_all_lines(&mut RedisServerScanner::connect(&format!("{url}/5")).unwrap(), 0), lines[..1]);
    serving.join().unwrap();
}

#[test]
fn import_from_live_redis_that_resumes_within_a_page_repeats_no_key() {
    let keys = ["a", "b", "c", "d"].map(|name| (name, "string", b"1".to_vec(), -1));
    let (url, serving) = spawn_mock_redis(keys.to_vec(), true, 5);
    let mut place = None;
    // Each run reads all that is left, and is interrupted once one more line is imported.
    for imported in 0..=4 {
        let mut server = RedisServerScanner::connect(&url).unwrap();
        let from = place.unwrap_or_else(|| server.start_position());
        server.resume_from(from, ProgressBar::hidden()).unwrap();
        assert_eq!(scan_all_lines(&mut server, imported).len() as u64, 4 - imported);
        place = server.resume_position(imported + 1);
    }
    serving.join().unwrap();
}

/// Name, type, value and expiry.
type MockRedisKey = (&'static str, &'static str, Vec<u8>, i64);

/// Serves a few clients these keys, two to a page, and knows only commands that read.
fn spawn_mock_redis(keys: Vec<MockRedisKey>, knows_when: bool, clients: usize) -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("redis://me:secret@{}", listener.local_addr().expect("it is bound"));
    let serving = thread::spawn(move || {
        for _ in 0..clients {
            let (client, _) = listener.accept().expect("a client");
            client.set_nodelay(true).expect("it is connected");
            serve_mock_client(
                &mut RedisSourceConnection { socket: SourceSocket::over(client.into(), None).unwrap() },
                &keys,
                knows_when,
            );
        }
    });
    (url, serving)
}

fn serve_mock_client(client: &mut RedisSourceConnection, keys: &[MockRedisKey], knows_when: bool) {
    let mut queue: Option<Vec<Vec<u8>>> = None;
    while let Ok(RedisReplyToken::Array(count)) = client.read_token() {
        let args = (0..count).map(|_| match client.read_token() {
            Ok(RedisReplyToken::String(arg)) => String::from_utf8(arg.head).expect("names are text here"),
            other => panic!("{other:?} is no word"),
        });
        let args: Vec<_> = args.collect();
        let args: Vec<_> = args.iter().map(String::as_str).collect();
        let reply = match args[..] {
            ["MULTI"] => {
                queue = Some(Vec::new());
                b"+OK\r\n".to_vec()
            }
            ["EXEC"] => {
                let replies = queue.take().expect("MULTI came before");
                [format!("*{}\r\n", replies.len()).into_bytes(), replies.concat()].concat()
            }
            _ => {
                let reply = mock_reply(&args, keys, knows_when);
                match &mut queue {
                    Some(replies) => {
                        replies.push(reply);
                        b"+QUEUED\r\n".to_vec()
                    }
                    None => reply,
                }
            }
        };
        client.send(&reply).expect("it reads");
    }
}

fn mock_reply(args: &[&str], keys: &[MockRedisKey], knows_when: bool) -> Vec<u8> {
    let bulk = |bytes: &[u8]| [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat();
    let integer = |number: i64| format!(":{number}\r\n").into_bytes();
    let of = |name: &str| keys.iter().find(|key| key.0 == name);
    match *args {
        ["AUTH", "me", "secret"] | ["SELECT", "0" | "5"] => b"+OK\r\n".to_vec(),
        ["SELECT", _] => b"-NOPERM No permissions to access a database\r\n".to_vec(),
        ["FUNCTION", "DUMP"] => bulk(&steadfast_rdb::functions::encode_libraries([&b"code"[..]])),
        ["INFO"] if keys.is_empty() => bulk(b"run_id:abc\r\nrole:slave\r\nmaster_link_status:down\r\n"),
        ["INFO"] if keys.len() == 1 => bulk(b"run_id:abc\r\ndb0:keys=1,expires=0\r\ndb5:keys=1,expires=0\r\n"),
        ["INFO"] => bulk(b"run_id:abc\r\ncluster_enabled:0\r\ndb0:keys=7,expires=1\r\ndb2:keys=3,expires=0\r\n"),
        ["SCAN", cursor, "COUNT", _] => {
            let begin: usize = cursor.parse().expect("a cursor of ours");
            let page = &keys[begin..keys.len().min(begin + 2)];
            let next = if begin + 2 < keys.len() { begin + 2 } else { 0 };
            let names: Vec<_> = page.iter().map(|key| bulk(key.0.as_bytes())).collect();
            let head = format!("*{}\r\n", names.len()).into_bytes();
            [b"*2\r\n".to_vec(), bulk(next.to_string().as_bytes()), head, names.concat()].concat()
        }
        [_, "denied", ..] => b"-NOPERM No permissions to access a key\r\n".to_vec(),
        ["TYPE", name] => format!("+{}\r\n", of(name).map_or("none", |key| key.1)).into_bytes(),
        ["STRLEN" | "GETRANGE", name, ..] if of(name).is_some_and(|key| key.1 != "string") => {
            b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n".to_vec()
        }
        ["MEMORY", "USAGE", "huge"] => integer(3 << 30),
        ["DUMP", name] if name != "gone" => bulk(of(name).map_or(&[], |key| &key.2)),
        ["DUMP", _] => b"$-1\r\n".to_vec(),
        ["STRLEN", name] => integer(of(name).map_or(0, |key| i64::try_from(key.2.len()).expect("short"))),
        ["GETRANGE", name, "0", "1048576"] => bulk(of(name).map_or(&[], |key| &key.2)),
        ["PEXPIRETIME", name] if knows_when => integer(of(name).map_or(-2, |key| key.3)),
        ["PEXPIRETIME" | "MEMORY", ..] => b"-ERR unknown command\r\n".to_vec(),
        ["PTTL", name] => integer(of(name).map_or(-2, |key| key.3.min(500))),
        _ => panic!("{args:?} is not for an import"),
    }
}

fn scan_all_lines(server: &mut RedisServerScanner, from: u64) -> Vec<String> {
    let mut read = from;
    std::iter::from_fn(|| {
        let line = server.next_key_lines(read).expect("it answers");
        read += 1;
        line.map(|lines| line_to_text(&lines[0]))
    })
    .collect()
}

#[test]
fn import_from_live_redis_scans_in_pages_and_resumes_from_one() {
    let string = |key, value: &[u8]| (key, "string", value.to_vec(), -1);
    let keys = vec![
        string("a", b"1"),
        ("h", "ReJSON-RL", Vec::new(), -1),
        ("l", "MBbloom--", Vec::new(), -1),
        string("denied", b"x"),
        string("b", b"\xff"),
        string("big", &vec![b'v'; (1 << 20) + 1]),
        ("c", "string", vec![b'v'; 1 << 20], 4_102_444_800_000),
    ];
    let (url, serving) = spawn_mock_redis(keys.clone(), true, 2);
    let mut server = RedisServerScanner::connect(&url).expect("it serves");
    assert_eq!((server.estimated_keys, server.name.contains("secret")), (7, false));
    let begin = server.start_position();
    server.resume_from(begin, ProgressBar::hidden()).unwrap();
    let read = scan_all_lines(&mut server, 0);
    let long = "v".repeat(1 << 20);
    let last = format!("{{\"key\":\"c\",\"value\":\"{long}\",\"expires_at_ms\":4102444800000}}");
    assert!(read == ["{\"key\":\"a\",\"value\":\"1\"}", "{\"key\":\"b\",\"value64\":\"_w\"}", &*last]);
    let left = server.skipped_keys().clone();
    let said = left.stderr_message().expect("much is left out");
    let expected = [
        "left out 3 keys of database 2",
        "left out 1 key of type ReJSON-RL: h",
        "left out 1 key of type MBbloom--: l",
        "left out 1 key that the server does not return (NOPERM): denied",
        "left out 1 key whose value has more than 1048576 bytes: big",
    ];
    assert_eq!(said.lines().collect::<Vec<_>>(), expected);

    // The first line is imported, and the second one perhaps.
    let place = server.resume_position(1).expect("it has begun");
    let kept = serde_json::to_string(&place).expect("strings");
    drop(server);
    let place: RedisScanPosition = serde_json::from_str(&kept).expect("it was kept");
    let mut again = RedisServerScanner::connect(&url).expect("it serves");
    assert!(
        again.start_position().has_same_server_run_id(&place)
            && !again.start_position().has_same_server_run_id(&RedisScanPosition::default())
    );
    again.resume_from(place, ProgressBar::hidden()).unwrap();
    assert!(scan_all_lines(&mut again, 1) == read[1..]);
    assert!(*again.skipped_keys() == left, "all that was left out is known again, once");
    drop(again);
    serving.join().expect("it was asked nothing else");

    let (url, serving) = spawn_mock_redis(keys, false, 1);
    let mut old = RedisServerScanner::connect(&url).expect("it serves");
    let read = scan_all_lines(&mut old, 0);
    assert!(read[2].ends_with("\",\"ttl_ms\":500}"), "it does not say when, but how long");
    drop(old);
    serving.join().expect("it was asked nothing else");
}

#[test]
fn import_from_live_redis_is_refused_if_two_keys_would_become_one() {
    let (url, serving) = spawn_mock_redis(vec![("a", "string", b"1".to_vec(), -1)], true, 4);
    let is_taken = |url: &str, db| RedisServerScanner::connect(url).unwrap().check_merges_no_keys(db).is_ok();
    assert_eq!([None, Some(3), Some(5)].map(|db| is_taken(&url, db)), [true, true, false]);
    assert!(is_taken(&format!("{url}/5"), Some(5)));
    serving.join().unwrap();
}

#[test]
fn import_notices_a_replica_without_its_master() {
    let (url, serving) = spawn_mock_redis(Vec::new(), true, 1);
    let is_cut_off = RedisServerScanner::connect(&url).unwrap().is_cut_off;
    serving.join().unwrap();
    assert!(is_cut_off);
}
