//! Locks, fences, ephemeral keys and idempotency keys over HTTP, and commands that run under them.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, PROGRAM};

/// Starts `steadfast` with these words and then a shell script, if there is one.
fn spawn(cluster: &ProcessCluster, words: &str, script: Option<&str>) -> Child {
    piped_command(cluster, words, script).spawn().expect("it starts")
}

fn piped_command(cluster: &ProcessCluster, words: &str, script: Option<&str>) -> Command {
    let endpoints: Vec<_> = cluster.nodes.iter().map(|node| node.http.to_string()).collect();
    let mut command = Command::new(PROGRAM);
    command.env("STEADFAST_ENDPOINTS", endpoints.join(",")).env("steadfast", PROGRAM).args(words.split(' '));
    command.args(script.iter().flat_map(|script| ["--", "sh", "-c", script]));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

fn read_line(child: &mut Child) -> String {
    let mut line = String::new();
    BufReader::with_capacity(1, child.stdout.as_mut().expect("it is piped")).read_line(&mut line).expect("it is text");
    line.trim_end().to_owned()
}

/// Returns its exit code, once it and all that share its output have ended.
fn exit_code(mut child: Child) -> Option<i32> {
    let mut output = child.stdout.take().expect("it is piped");
    let reader = thread::spawn(move || output.read_to_end(&mut Vec::new()).expect("it can be read"));
    eventually("the command and its children have ended", || reader.is_finished().then_some(()));
    child.wait().expect("it was started").code()
}

#[test]
fn http_writes_are_fenced_on_every_shard_and_bad_requests_are_explained() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let send = |request: &str, fence: &str, body: &str| {
        let (method, target) = request.split_once(' ').expect("it has both");
        let headers = [("Content-Type", "application/json"), ("Steadfast-Fence", fence)];
        let headers = &headers[..if fence.is_empty() { 1 } else { 2 }];
        cluster.client(1).send(method, target, headers, body.as_bytes()).expect("an answer")
    };
    let [ann, bob] = [(); 2].map(|()| send("POST /v1/sessions?ttl=60s", "", "").json()["id"].clone());
    let fence = format!("a/b={}", send(&format!("POST /v1/locks/a/b?session={ann}"), "", "").json()["fence"]);
    let writes = |key| {
        [
            (format!("PUT /v1/kv/{key}"), "1".to_owned()),
            (format!("POST /v1/incr/{key}"), String::new()),
            ("POST /v1/command".to_owned(), format!(r#"["INCR", "{key}"]"#)),
            ("POST /v1/txn".to_owned(), format!(r#"{{"then": [{{"incr": {{"key": "{key}"}}}}]}}"#)),
            ("POST /v1/batch".to_owned(), format!(r#"{{"ops": [{{"incr": {{"key": "{key}"}}}}]}}"#)),
        ]
    };
    for key in ["a", "b"] {
        let etags = writes(key).map(|(request, body)| send(&request, &fence, &body).header("etag").map(str::to_owned));
        assert_eq!(cluster.get(0, key), Some(b"5".to_vec()));
        let (etag, target) = (etags[0].as_deref().expect("a put has one"), format!("/v1/kv/{key}"));
        let outdated = cluster.client(0).send("PUT", &target, &[("Steadfast-Fence", &fence), ("If-Match", etag)], b"");
        assert_eq!(outdated.expect("an answer").header("etag"), send(&format!("GET {target}"), "", "").header("etag"));
    }
    for (request, fence, status, code) in [
        (format!("POST /v1/locks/a%2Fb?session={bob}&wait=50ms"), "", 409, "lock-busy"),
        (format!("DELETE /v1/locks/a/b?session={bob}"), "", 409, "lock-not-held"),
        (format!("POST /v1/locks/a/b?session={ann}&shared=true"), "", 409, "lock-mode-differs"),
        (format!("POST /v1/locks/?session={ann}"), "", 400, "bad-lock"),
        ("POST /v1/locks/a".to_owned(), "", 400, "bad-lock"),
        ("POST /v1/locks/a?session=7".to_owned(), "", 404, "no-such-session"),
        ("POST /v1/sessions?ttl=0s".to_owned(), "", 400, "bad-ttl"),
        ("POST /v1/sessions?ttl=8760h".to_owned(), "", 400, "bad-ttl"),
        ("PUT /v1/kv/a".to_owned(), "a/b", 400, "bad-fence"),
        ("POST /v1/delete-prefix".to_owned(), &fence, 400, "bad-fence"),
    ] {
        let response = send(&request, fence, "");
        assert_eq!((response.status, &*response.problem_code()), (status, code), "{request}");
    }
    assert_eq!(send(&format!("POST /v1/locks/a/b?session={bob}&keep_place=true"), "", "").status, 202);
    assert_eq!(send(&format!("DELETE /v1/sessions/{ann}"), "", "").status, 204);
    assert_eq!(send("GET /v1/locks/a/b", "", "").json()["holders"][0]["session"], bob);
    for key in ["a", "b"] {
        for (request, body) in writes(key).into_iter().chain([(format!("DELETE /v1/kv/{key}"), String::new())]) {
            let response = send(&request, &fence, &body);
            assert!(response.text().contains("\"fenced\""), "{request}: {}", response.text());
            assert_eq!(response.status, if request.ends_with("batch") { 200 } else { 412 });
        }
        assert_eq!(cluster.get(0, key), Some(b"5".to_vec()));
    }
}

#[test]
fn a_command_under_nested_locks_writes_only_while_all_of_them_hold() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let exit_code_of = |script: String| {
        let mut shell = Command::new("sh");
        shell.env("STEADFAST_ENDPOINTS", cluster.nodes[0].http.to_string()).env("s", PROGRAM);
        shell.args(["-c", &script]).output().expect("it runs").status.code()
    };
    // These are the variables of a script that runs on although its lock has ended.
    let lose_outer = "export $($s lock outer -- env | grep ^STEADFAST_FENCE);";
    for key in ["a", "b"] {
        for (before, code) in [
            ("$s lock outer -- $s elect middle me --".to_owned(), 0),
            (lose_outer.to_owned(), 4),
            (format!("{lose_outer} $s lock middle --"), 4),
            (format!("{lose_outer} env -u STEADFAST_FENCE"), 0),
            ("STEADFAST_FENCE=of-another-cluster=7".to_owned(), 0),
        ] {
            assert_eq!(exit_code_of(format!("{before} $s lock inner -- $s put {key} 1")), Some(code), "{before}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn commands_under_a_lock_take_turns_and_stop_before_it_is_lost() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let mut observer = spawn(&cluster, "elect job -o raw", None);
    assert_eq!(read_line(&mut observer), "");
    let mut first =
        spawn(&cluster, "elect job ann", Some("trap 'exit 42' TERM; echo $STEADFAST_FENCE; sleep 600 & wait"));
    let fence = read_line(&mut first);
    assert_eq!(read_line(&mut observer), "ann");
    assert_eq!(exit_code(spawn(&cluster, "lock job --no-wait", Some("exit 0"))), Some(8));
    let stubborn = "trap '' TERM; $steadfast -o raw put turn bob; echo; sleep 600";
    let mut second = spawn(&cluster, "elect job bob --ttl 4s", Some(stubborn));
    eventually("it waits", || {
        let lock = cluster.client(0).send("GET", "/v1/locks/job", &[], b"").expect("an answer").json();
        (lock["waiter_count"] == 1).then_some(())
    });
    assert_eq!(cluster.get(0, "turn"), None);

    kill_process(Pid::from_child(&first), Signal::TERM).expect("it runs");
    assert_eq!((exit_code(first), &*read_line(&mut observer)), (Some(42), "bob"));
    read_line(&mut second);
    assert_eq!(exit_code(spawn(&cluster, &format!("--fence {fence} put turn ann"), None)), Some(4));
    assert_eq!(cluster.get(0, "turn"), Some(b"bob".to_vec()));

    cluster.nodes.iter().for_each(|node| node.freeze());
    assert_eq!(exit_code(second), Some(7));
    cluster.nodes.iter().for_each(|node| node.thaw());
    observer.kill().expect("it runs");
    assert_eq!(exit_code(observer), None);
}

#[test]
#[ignore = "slow"]
fn a_lock_lasts_until_every_process_of_its_job_has_ended() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let is_free = || exit_code(spawn(&cluster, "lock job --no-wait", Some("true"))) == Some(0);
    let end = cluster.root.path().join("end");
    // The worker survives SIGTERM, which ends the shell that has started it.
    let worker = format!("trap '' TERM; echo $$; until [ -e {} ]; do sleep 0.05; done", end.display());
    let script = format!("sh -c \"{}\"; echo done", worker.replace('$', "\\$"));

    let mut holder = spawn(&cluster, "lock job", Some(&script));
    read_line(&mut holder);
    kill_process(Pid::from_child(&holder), Signal::TERM).expect("it runs");
    assert!((0..10).all(|_| !is_free()));
    std::fs::write(&end, "").expect("there is room");
    assert_eq!(exit_code(holder), Some(143));
    std::fs::remove_file(&end).expect("it is there");

    let mut holder = spawn(&cluster, "lock job --ttl 2s", Some(&format!("setsid {script}")));
    let worker = format!("/proc/{}", read_line(&mut holder).trim());
    kill_process(Pid::from_child(&holder), Signal::STOP).expect("it runs");
    eventually("the lock of a stopped holder is free", || is_free().then_some(()));
    assert!(!std::path::Path::new(&worker).exists(), "its job runs on");
    kill_process(Pid::from_child(&holder), Signal::CONT).expect("it is stopped");
    assert_eq!(exit_code(holder), Some(7));

    let mut starter = spawn(&cluster, "lock job --allow-daemons", Some("sleep 60 >/dev/null 2>&1 & echo $!"));
    let daemon = Pid::from_raw(read_line(&mut starter).trim().parse().expect("it is a number")).expect("it is an id");
    assert_eq!(exit_code(starter), Some(0));
    kill_process(daemon, Signal::KILL).expect("the daemon has been left running");
}

#[test]
#[ignore = "slow"]
fn registered_key_lasts_as_long_as_its_command_and_watchers_see_why_it_ends() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let mut watch = piped_command(&cluster, "watch web/ -o json", None);
    let mut watcher = watch.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut notices = BufReader::new(watcher.stderr.take().expect("it is piped")).lines();
    assert!(notices.next().is_some_and(|line| line.is_ok_and(|line| line.starts_with("watching"))));
    let mut server = spawn(&cluster, "register web/a here", Some("echo up; read line"));
    assert_eq!((&*read_line(&mut server), cluster.get(1, "web/a")), ("up", Some(b"here".to_vec())));
    assert_eq!(exit_code(spawn(&cluster, "del web/a", None)), Some(0));
    eventually("it is put back", || cluster.get(1, "web/a").filter(|value| value == b"here"));
    drop(server.stdin.take());
    assert_eq!((exit_code(server), cluster.get(2, "web/a")), (Some(1), None));
    let events = std::iter::repeat_with(|| read_line(&mut watcher));
    assert!(
        events.filter(|event| event.contains("\"delete\"")).nth(1).is_some_and(|event| event.contains("SESSIONEND"))
    );
    watcher.kill().expect("it runs");
    assert_eq!(exit_code(watcher), None);
}

#[test]
#[ignore = "slow"]
fn repeat_with_an_idempotency_key_gets_the_first_reply_after_a_restart_of_all_nodes() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let requests = [
        ("PUT", "/v1/kv/a", "1"),
        ("POST", "/v1/incr/a", ""),
        ("POST", "/v1/kv?prefix=q/", "job"),
        ("POST", "/v1/txn", r#"{"then": [{"incr": {"key": "a"}}, {"incr": {"key": "b"}}]}"#),
        ("POST", "/v1/batch", r#"{"ops": [{"incr": {"key": "a"}}, {"incr": {"key": "a"}}]}"#),
    ];
    let send = |cluster: &ProcessCluster, node, key: &str, (method, target, body): (_, _, &str)| {
        let headers = [("Content-Type", "application/json"), ("Idempotency-Key", key)];
        eventually("it serves", || {
            let response = cluster.client(node).send(method, target, &headers, body.as_bytes()).ok()?;
            let is_served =
                response.status < 500 && response.header("steadfast-batch-failed").is_none_or(|it| it == "0");
            is_served
                .then(|| (response.status, response.header("etag").map(str::to_owned), response.text().to_string()))
        })
    };
    let first = requests.map(|request| send(&cluster, 0, request.1, request));
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    assert_eq!(requests.map(|request| send(&cluster, 1, &format!("\"{}\"", request.1), request)), first);
    assert_eq!(cluster.get(2, "a"), Some(b"5".to_vec()));
    eventually("the replica at that node has the record", || {
        (cluster.client(1).send("GET", "/v1/kv/a?consistency=stale", &[], b"").ok()?.text() == "5").then_some(())
    });
    // The second is of the other shard.
    for target in ["/v1/kv/a", "/v1/kv/b"] {
        assert_eq!(send(&cluster, 1, "/v1/kv/a", ("PUT", target, "2")).0, 422);
    }
    assert_eq!(send(&cluster, 1, &"k".repeat(256), requests[0]).0, 400);
}

#[test]
#[ignore = "slow"]
fn command_and_its_children_end_when_the_lock_is_released_or_its_wrapper_is_killed() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    // The output stays open while the grandchild lives, which is until the test's input closes.
    let script = Some("exec 3<&0; trap '' USR1; cat <&3 & trap 'echo signalled' USR1; echo up; wait; wait");
    let mut holder = spawn(&cluster, "lock job --ttl 5s", script);
    read_line(&mut holder);
    let (_input, send) = (holder.stdin.take(), |method, target: &str| cluster.client(0).send(method, target, &[], b""));
    let claim = send("GET", "/v1/locks/job").expect("it answers").json()["holders"][0].clone();
    assert!(claim["value"].as_str().is_some_and(|it| it.ends_with(&format!("pid {}", holder.id()))), "{claim}");
    send("DELETE", &format!("/v1/locks/job?session={}", claim["session"])).expect("it answers");
    assert_eq!(exit_code(holder), Some(7));

    let mut holder = spawn(&cluster, "lock job --ttl 5s", script);
    read_line(&mut holder);
    let _input = holder.stdin.take();
    // It passes a signal on only once it has started all that it needs, which must survive that signal.
    kill_process(Pid::from_child(&holder), Signal::USR1).expect("it runs");
    assert_eq!(read_line(&mut holder), "signalled");
    holder.kill().expect("it runs");
    assert_eq!(exit_code(holder), None);

    // At a terminal, the command has no process group of its own.
    let terminal = std::fs::File::open("/dev/ptmx").expect("a terminal");
    for (input, script) in [
        (Stdio::from(terminal), "(trap '' TERM; sleep 600 & echo up; wait) & wait"),
        // `timeout` leaves the command's group.
        (Stdio::null(), "timeout 600 sh -c 'echo up; exec sleep 600' & wait"),
    ] {
        let mut holder = piped_command(&cluster, "lock typed", Some(script)).stdin(input).spawn().expect("it starts");
        read_line(&mut holder);
        let claim = send("GET", "/v1/locks/typed").expect("it answers").json()["holders"][0].clone();
        send("DELETE", &format!("/v1/locks/typed?session={}", claim["session"])).expect("it answers");
        assert_eq!(exit_code(holder), Some(7));
    }

    let mut immune = Command::new("nohup");
    immune.env("STEADFAST_ENDPOINTS", cluster.nodes[0].http.to_string());
    immune.arg(PROGRAM).args(["lock", "detached", "--", "sh", "-c", "kill -s HUP $PPID $$; exit 42"]);
    assert_eq!(immune.output().expect("it starts").status.code(), Some(42), "under nohup, a hangup ends neither");
}
