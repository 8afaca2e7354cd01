//! What Debian's memcached does not do on demand. `tests/cluster/memcached_import.rs` has the real one.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::{fs, thread};

use steadfast_client::api::bulk::Line;

use super::connection::MemcachedUrl;
use super::server::MemcachedServer;
use crate::command::error::CliError;
use crate::command::import::limits::VALUE_BYTES_MAX;
use crate::command::import::socket::REPLY_TIMEOUT;

type Exchange<'a> = (&'a str, &'a str);

const STATS: Exchange<'_> = ("stats", "STAT pid 1\r\nSTAT time 1000\r\nEND\r\n");
const MODERN: [Exchange<'_>; 3] = [("version", "VERSION 1.6.18\r\n"), ("mn", "MN\r\n"), STATS];
const DUMP: &str = "lru_crawler metadump hash";

/// Reads a server that expects these requests, and closes after the last. Returns the lines, and what was left out.
fn read_server(script: &[Exchange<'_>]) -> Result<(Vec<Option<Line>>, String), String> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it listens");
    let list = std::env::temp_dir().join(format!("steadfast-import-{}-{}.keys", std::process::id(), address.port()));
    let read = || -> Result<_, CliError> {
        let mut server = MemcachedServer::connect(&format!("memcached://{address}"))?.into_reader(&list, false)?;
        fs::remove_file(&list).expect("the keys are in a file");
        let (mut lines, mut line) = (Vec::new(), Vec::new());
        while server.append_line(lines.len() as u64 + 1, &mut line)? {
            lines.push((line != b"\n").then(|| serde_json::from_slice(&line).expect("a line")));
            line.clear();
        }
        Ok((lines, server.skipped.keys.stderr_message().unwrap_or_default()))
    };
    let serve = || {
        let (mut stream, _) = listener.accept().expect("the importer connects");
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("a socket");
        let mut requests = BufReader::new(stream.try_clone().expect("a socket")).lines();
        for (request, reply) in script {
            assert_eq!(requests.next().expect(request).expect(request), *request);
            stream.write_all(reply.as_bytes()).expect("the importer reads");
        }
    };
    let read = thread::scope(|scope| {
        scope.spawn(serve);
        read()
    });
    assert!(!list.exists(), "a failed dump leaves no file");
    read.map_err(|error| error.to_text())
}

#[test]
fn memcached_import_waits_for_the_crawler_and_has_a_line_for_each_key() {
    let long = "%20".repeat(187);
    let dump =
        format!("key=a%2Bb exp=-1 la=1\nkey=gone exp=-1\nkey={long} exp=-1\nkey=big exp=-1\nkey=bad exp=-1\nEND\r\n");
    let big = format!("VA {} f0 t-1 c1\r\n{}\r\n", VALUE_BYTES_MAX + 1, "x".repeat(VALUE_BYTES_MAX + 1));
    let script = [
        (DUMP, "BUSY currently processing crawler request\r\n"),
        (DUMP, "ERROR locked try again later\r\n"),
        (DUMP, &dump),
        ("mg a+b v f t c u", "VA 2 f4294967295 t-1 c1\r\n\r\n\r\n"),
        ("mg gone v f t c u", "EN\r\n"),
        ("mg big v f t c u", &big),
        ("mg bad v f t c u", "SERVER_ERROR out of memory\r\n"),
    ];
    let (lines, left) = read_server(&[&MODERN[..], &script].concat()).expect("it is read");
    assert_eq!(lines, [Some(Line { flags: u32::MAX, ..Line::of(b"a+b", b"\r\n") }), None, None, None, None]);
    for why in ["1 key whose binary name", "1 key whose value has more than 1048576 bytes: big", "of memory\"): bad"] {
        assert!(left.contains(why), "{left}");
    }
}

#[test]
fn memcached_import_reads_a_key_list_that_begins_with_ok() {
    for (dump, keys) in [("OK\r\nkey=a exp=-1 la=1\nEND\r\n", 1), ("OK\r\nEND\r\n", 0)] {
        let item = ("get a", "VALUE a 0 1\r\nx\r\nEND\r\n");
        let replies = [("version", "VERSION 1.6.43\r\n"), ("mn", "ERROR\r\n"), STATS, (DUMP, dump), item];
        let (lines, _) = read_server(&replies[..4 + keys]).expect("it is read");
        assert_eq!(lines, vec![Some(Line::of(b"a", b"x")); keys]);
    }
}

#[test]
fn memcached_import_reads_a_server_without_meta_commands() {
    let (lines, _) = read_server(&[
        ("version", "VERSION 1.5.22\r\n"),
        ("mn", "ERROR\r\n"),
        STATS,
        (DUMP, "BADCLASS invalid class id\r\n"),
        ("lru_crawler metadump all", "key=a exp=1600 la=1\nkey=expired exp=1000 la=1\nkey=gone exp=-1 la=1\nEND\r\n"),
        ("get a", "VALUE a 5 1\r\nx\r\nEND\r\n"),
        ("get expired", "VALUE expired 0 1\r\nx\r\nEND\r\n"),
        ("get gone", "END\r\n"),
    ])
    .expect("it is read");
    let [Some(line), None, None] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(Line { ttl_ms: None, ..line.clone() }, Line { flags: 5, ..Line::of(b"a", b"x") });
    assert!(line.ttl_ms.is_some_and(|ms| (500_000..=600_000).contains(&ms)), "{line:?}");
}

#[test]
fn memcached_import_says_why_a_server_cannot_be_read() {
    let one_key = (DUMP, "key=a exp=-1\nEND\r\n");
    for (script, why) in [
        (&[(DUMP, "CLIENT_ERROR lru crawler disabled\r\n")][..], "`lru_crawler enable`"),
        (&[(DUMP, "ERROR metadump not allowed\r\n")], "started with -X"),
        (&[(DUMP, "ERROR\r\n")], "not through a proxy"),
        (&[(DUMP, "key=a exp=-1\nkey=b exp=1")], "it closed the connection"),
        (&[one_key, ("mg a v f t c u", "VA 5 f0 t-1 c1\r\nab")], "it closed the connection"),
        (&[one_key, ("mg a v f t c u", "VA 5\r\n")], "unexpected reply to mg"),
    ] {
        let said = read_server(&[&MODERN[..], script].concat()).expect_err(why);
        assert!(said.contains(why), "{said}");
    }
    let said = read_server(&[("version", "-ERR unknown command\r\n")]).expect_err("Redis");
    assert!(said.contains("is not a memcached server"), "{said}");
}

#[test]
fn memcached_urls_parse_in_common_forms() {
    let parse = MemcachedUrl::parse;
    let all = parse("memcached://me:p%2Fw%40@[::1]/").expect("a URL");
    assert_eq!((&*all.name, &*all.user, all.password.as_deref()), ("memcached://[::1]:11211", "me", Some("p/w@")));
    assert_eq!(parse("memcached:///run/m%20s").expect("a URL").name, "memcached:///run/m s");
    for bad in ["memcached://", "memcached://a/0", "memcached://a:1,b:2", "memcached://u:s#t@a", "memcacheds://u:s#t@a"]
    {
        let why = parse(bad).expect_err(bad).to_text();
        assert!(why.contains("memcached://HOST:PORT") && !why.contains("s#t"), "{bad}: {why}");
    }
    assert!(parse("memcacheds://a").expect_err("no TLS").to_text().contains("stunnel"));
}
