//! `steadfast import --from memcached://`, from a real memcached.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;

use steadfast_cli::launch::ServerProcess;
use steadfast_client::api::bulk::Line;

use crate::dev::DevProcess;
use crate::process::PROGRAM;
use crate::{PATIENCE, eventually};

/// More than one batch of reads.
const FILLER_KEYS: usize = 1_000;

/// Sends commands of which only the last has a reply, and returns its line.
fn ask(mut stream: &UnixStream, commands: &[u8]) -> String {
    stream.write_all(commands).expect("memcached reads");
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("memcached replies");
    line.trim_end().to_owned()
}

#[test]
#[ignore = "needs memcached: apt-get install memcached"]
fn import_from_memcached_keeps_flags_and_ttls_and_resumes() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (socket, mut memcached) = (folder.path().join("socket"), ServerProcess::new(folder.path().join("log")));
    let mut command = Command::new("memcached");
    command.args(["-u", "root", "-I", "2m", "-s"]).arg(&socket);
    memcached.start(&mut command).expect("memcached is installed");
    let mut dev = DevProcess::start_steady_with_env(&[("STEADFAST_VALUE_BYTES_MAX", "1MiB")]);
    dev.wait_until_up();
    let source = eventually("memcached listens", || UnixStream::connect(&socket).ok());
    source.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let filler: String = (0..FILLER_KEYS).map(|n| format!("set filler{n} 0 0 1 noreply\r\nx\r\n")).collect();
    assert_eq!(ask(&source, &[filler.as_bytes(), b"set a%+ 7 1000 2\r\n\xff\0\r\n"].concat()), "STORED");
    // The key is "a b\n".
    assert_eq!(ask(&source, b"ms YSBiCg== 0 b F4294967295\r\n\r\n"), "HD");
    assert_eq!(ask(&source, b"ms stale 1 q\r\nx\r\nmd stale I\r\n"), "HD");
    assert_eq!(ask(&source, b"mg awaited N1000\r\n"), "HD W");
    // A byte more than the cluster takes.
    let large = (1 << 20) + 1;
    assert_eq!(ask(&source, format!("set large 0 0 {large}\r\n{}\r\n", "x".repeat(large)).as_bytes()), "STORED");

    let run = |args: &str| {
        let script = format!("cd {}; {PROGRAM} {args}", folder.path().display());
        let output = dev.script_command(&script).output().expect("a shell");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let import = format!("import --from memcached://{}", socket.display());
    let stopped = run(&import);
    assert!(stopped.0 != Some(0) && stopped.2.contains("value_bytes_max"), "{stopped:?}");
    assert_eq!(ask(&source, b"delete large\r\n"), "DELETED");
    let resumed = run(&format!("{import} --resume"));
    assert_eq!(resumed.0, Some(0), "{resumed:?}");
    assert_eq!(fs::read_dir(folder.path()).expect("a directory").count(), 2, "only the socket and the log remain");
    assert_eq!(ask(&source, b"mg stale\r\n"), "HD X W", "the application still gets to recache it");

    let (_, export, _) = run("export");
    let lines = export.lines().map(|line| serde_json::from_str::<Line>(line).expect("a line"));
    let (filler, mut rest): (Vec<_>, Vec<_>) =
        lines.filter(|line| line.key.is_some()).partition(|line| line.value.as_deref() == Some("x"));
    assert_eq!(filler.len(), FILLER_KEYS);
    rest.sort_by_key(|line| line.flags);
    let [brief, binary] = &rest[..] else { panic!("{rest:?}") };
    assert!(brief.ttl_ms.is_some_and(|ms| (800_000..=1_000_000).contains(&ms)), "{brief:?}");
    let lasting = Line { ttl_ms: None, expires_at_ms: None, ..brief.clone() };
    assert_eq!(lasting, Line { flags: 7, ..Line::of(b"a%+", b"\xff\0") });
    assert_eq!(*binary, Line { flags: u32::MAX, ..Line::of(b"a b\n", b"") });
}
