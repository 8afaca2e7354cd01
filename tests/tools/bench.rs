//! Exit codes and messages of `steadfast-bench`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

fn bench_command(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_steadfast-bench"));
    command.env_clear().args(arguments.split(' ')).stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, says: &str) {
    let said = [&output.stdout[..], &output.stderr[..]].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains(says), "no {says:?} in\n{said}");
    assert_eq!(output.status.code(), Some(code), "{said}");
}

/// Starts a server that takes every request for a write, and says so each time.
fn start_mock_server() -> (SocketAddr, Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it has one");
    let (asked, asks) = channel();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let asked = asked.clone();
            thread::spawn(move || {
                let response = |mut stream: TcpStream| -> std::io::Result<()> {
                    let mut buffer = [0; 4096];
                    while stream.read(&mut buffer)? != 0 {
                        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
                        if asked.send(()).is_err() {
                            break;
                        }
                    }
                    Ok(())
                };
                drop(response(stream));
            });
        }
    });
    (address, asks)
}

#[test]
fn bench_returns_documented_exit_codes() {
    let silent = TcpListener::bind("127.0.0.2:0").expect("a port").local_addr().expect("one");
    let output = bench_command(&format!("--endpoint {silent}")).output().expect("it starts");
    assert_exit(&output, 6, "does not respond");
    assert_exit(&bench_command("--reads 2").output().expect("it starts"), 2, "from 0 to 1");
    assert_exit(&bench_command("--describe").output().expect("it starts"), 0, "\"zipf\"");
    let (address, _asks) = start_mock_server();
    let load = format!("--endpoint {address} --requests 50 --warm-up 0s --value-size 9");
    let output = bench_command(&format!("{load} --reads 0")).output().expect("it starts");
    assert_exit(&output, 0, "50 correct responses");
    let output = bench_command(&format!("{load} --reads 1 --no-fill")).output().expect("it starts");
    assert_exit(&output, 1, "a value that differs from the one written: 0 bytes");
}

#[test]
fn bench_reports_partial_results_when_interrupted() {
    let (address, asks) = start_mock_server();
    let load = format!("--endpoint {address} --reads 0 --time 1h --warm-up 0s -c 2");
    let running = bench_command(&load).spawn().expect("it starts");
    (0..100).for_each(|_| asks.recv().expect("it asks"));
    kill_process(Pid::from_child(&running), Signal::INT).expect("it runs");
    assert_exit(&running.wait_with_output().expect("it ends"), 1, "interrupted; until then ");
}
