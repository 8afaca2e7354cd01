//! What a user meets who sets nothing and reads no warning: a command does all that was asked, or says that it has not.

use std::process::{Child, Command, Stdio};

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, free_address};
use crate::redis::{RedisTextClient, open_redis_ports};
use crate::shell::expect;

/// A script that stores `count` keys with values of `bytes` under `prefix`.
fn import_keys(prefix: &str, count: u32, bytes: u32) -> String {
    format!("{{ echo key,value; seq {count} | sed \"s|.*|{prefix}&,$(printf %0{bytes}d 0)|\"; }} | steadfast import -")
}

#[test]
#[ignore = "slow"]
fn an_offline_backup_of_a_majority_has_every_acknowledged_write() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let (leader, [one, other]) = (cluster.wait_for_leader(), cluster.followers());
    (0..20).for_each(|number| cluster.put(leader, &format!("order/{number}"), b"paid"));
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    let data = format!("--data n{} --data n{}", one + 1, other + 1);
    expect(&cluster, 0, &format!("steadfast backup {data} -f all"), (0, "backed up 20 keys"));
    expect(&cluster, 0, &format!("steadfast export {data} -f keys"), (0, "exported 20 keys"));
}

#[test]
#[ignore = "slow"]
fn a_script_gets_all_keys_of_a_listing() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    expect(&cluster, 0, &import_keys("user/", 2_500, 1), (0, ""));
    for (words, lines) in [("-o raw", "2500"), ("", "2500"), ("--values", "2501"), ("-q --limit 1200", "1200")] {
        expect(&cluster, 0, &format!("steadfast list user/ {words} | sort -u | wc -l"), (0, lines));
    }
}

#[test]
#[ignore = "slow"]
fn an_import_heeds_or_refuses_each_column_and_field() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let import = |text: &str, flags: &str| format!("printf '{text}' | steadfast import - {flags}");
    expect(&cluster, 0, &import("key,value,TTL_seconds\\na,1,60\\n", ""), (2, "does not know: \"TTL_seconds\""));
    expect(&cluster, 0, &import("key,value,ttl,ttl_ms\\na,1,1h,5\\n", ""), (2, "both ttl and ttl_ms"));
    expect(&cluster, 0, &import("db,key,value\\n16,a,1\\n", ""), (2, "from 0 to 15"));
    let said = expect(&cluster, 0, &import(r#"{"key":"a","value":"1","expiry":5}"#, ""), (2, "rename the field"));
    assert!(!said.contains("jq"), "{said}");
    expect(&cluster, 0, "steadfast get a", (3, ""));

    expect(&cluster, 0, &import("db,key,value,Note\\n0,a,live,x\\n1,a,test,y\\n", "--ignore-column note"), (0, ""));
    expect(&cluster, 0, "echo $(steadfast get a) $(steadfast --db 1 get a)", (0, "live test"));
    expect(&cluster, 0, &import("db,key,value\\n0,b,1\\n1,b,2\\n", "--db 1"), (2, "would lose one"));
}

#[test]
#[ignore = "slow"]
fn nothing_is_evicted_for_an_import_or_a_quota_unless_that_is_allowed() {
    let cluster = ProcessCluster::bootstrap_shards(&format!("{STEADY}memory_max = \"2MiB\"\n"), 1);
    expect(&cluster, 0, &format!("steadfast cluster eviction lru; {}", import_keys("session:", 100, 500)), (0, ""));
    expect(&cluster, 0, &import_keys("page:", 300, 10_000), (9, "--allow-eviction"));
    let quota = "steadfast namespace set web --prefix session: --policy lru --quota 512";
    expect(&cluster, 0, quota, (9, "--allow-eviction"));
    expect(&cluster, 0, "steadfast list | wc -l", (0, "100"));

    expect(&cluster, 0, &format!("{quota}KiB; {quota} --allow-eviction"), (0, ""));
    expect(&cluster, 0, &format!("{} --allow-eviction", import_keys("page:", 300, 10_000)), (0, "imported 300"));
}

#[test]
#[ignore = "slow"]
fn a_namespace_or_role_keeps_what_is_not_named() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let namespace = "steadfast -o json namespace set jobs";
    expect(&cluster, 0, &format!("{namespace} --quota 1MiB"), (2, "--prefix creates one"));
    expect(&cluster, 0, &format!("{namespace} --prefix job: --policy noeviction --default-ttl 90m"), (0, ""));
    let kept = expect(&cluster, 0, &format!("{namespace} --prefix job: --quota 2MiB"), (0, "noeviction"));
    assert!(kept.contains("5400000") && kept.contains("2097152"), "{kept}");
    expect(&cluster, 0, &format!("{namespace} --prefix job: --replace"), (0, "\"policy\":null"));

    let role = "steadfast -o json role set shop";
    expect(&cluster, 0, &format!("{role} --write shop/ --commands=-@dangerous"), (0, ""));
    let kept = expect(&cluster, 0, &format!("{role} --read prices/"), (0, "-@dangerous"));
    assert!(kept.contains("\"shop/*\"") && kept.contains("\"prices/*\""), "{kept}");
    expect(&cluster, 0, &format!("{role} --read prices/ --replace"), (0, "\"write\":[]"));
}

#[test]
#[ignore = "slow"]
fn a_partial_restore_keeps_deadlines_and_spares_ephemeral_keys() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let script = r#"steadfast put cart/web old; steadfast do SET cart/text v; steadfast do HSET cart/hash a 1
        steadfast do EVAL "for i = 1, 9 do redis.call('RPUSH', KEYS[1], string.rep('x', 60000)) end return 1" 1 cart/large
        steadfast namespace set carts --prefix cart/ --default-ttl 1h; steadfast backup -f all; steadfast del --prefix cart/
        session=$(steadfast -o raw session open --ttl 1h)
        for key in web live; do steadfast --session $session put cart/$key alive; done
        steadfast restore all --prefix cart/ --yes"#;
    expect(&cluster, 0, script, (0, ""));
    expect(&cluster, 0, "echo $(for key in text hash large; do steadfast do TTL cart/$key; done)", (0, "-1 -1 -1"));
    expect(&cluster, 0, "echo $(steadfast get cart/web) $(steadfast get cart/live)", (0, "alive alive"));
}

#[test]
#[ignore = "slow"]
fn http_heeds_or_refuses_each_body_header_and_number() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    cluster.put(0, "n", b"100");
    let send = |method, target, header: &[(&str, &str)], body: &str| {
        let headers = [&[("Content-Type", "application/json")], header].concat();
        cluster.client(0).send(method, target, &headers, body.as_bytes()).expect("it answers")
    };
    for (method, target, header, body) in [
        ("POST", "/v1/sessions", &[][..], r#"{"TTL": 60}"#),
        ("POST", "/v1/sessions?ttl=5s", &[], r#"{"ttl": "60s"}"#),
        ("POST", "/v1/cluster/finish-upgrade", &[], r#"{"dry_run": true}"#),
        ("DELETE", "/v1/kv/n", &[], r#"{"if_match": 7}"#),
        ("PUT", "/v1/kv/n", &[("Steadfast-Fencing-Token", "job=7")], "late"),
        ("POST", "/v1/txn", &[], r#"{"then": [{"incr": {"key": "n", "by": null}}]}"#),
    ] {
        assert_eq!(send(method, target, header, body).status, 400, "{method} {target} {body}");
    }
    assert_eq!(cluster.get(0, "n").as_deref(), Some(&b"100"[..]));
    for body in [r#"{"ttl": "60s"}"#, r#"{"ttl_ms": 60000}"#] {
        assert_eq!(send("POST", "/v1/sessions", &[], body).json()["ttl_ms"], 60_000);
    }
    for number in ["12345678901234567890123", "1.10", "-0"] {
        assert_eq!(send("POST", "/v1/command", &[], &format!("[\"SET\", \"n\", {number} ]")).status, 200);
        assert_eq!(cluster.get(0, "n").as_deref(), Some(number.as_bytes()));
    }
}

#[test]
#[ignore = "slow"]
fn a_user_who_may_not_scan_learns_no_names() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let [port, ..] = open_redis_ports(&mut cluster);
    let mut client = RedisTextClient::connect(port);
    assert_eq!(client.run_command("ACL SETUSER web on >password ~* +@all -keys -scan"), "OK");
    cluster.put(0, "session:secret", b"alice");
    let login = [("Authorization", "Basic d2ViOnBhc3N3b3Jk")];
    let get = |target| cluster.client(0).send("GET", target, &login, b"").expect("it answers").status;
    assert_eq!(get("/v1/kv/session:secret"), 200);
    for target in ["/v1/kv", "/v1/kv?values=true", "/v1/export", "/v1/changes", "/v1/watch"] {
        assert_eq!(get(target), 403, "{target}");
    }
    assert_eq!(client.run_command("AUTH web password"), "OK");
    for command in ["RANDOMKEY", "EVAL return(redis.call(ARGV[1])) 0 RANDOMKEY", "CLIENT TRACKING ON BCAST"] {
        let reply = client.run_command(command);
        assert!(reply.contains("NOPERM"), "{command}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn a_namespace_holds_in_all_databases_also_after_a_restore() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let restored = crate::backup::start_cluster_of_one(&mut cluster, "");
    expect(&cluster, 0, "steadfast namespace set shop --prefix shop/ --max-value 5B; steadfast backup -f all", (0, ""));
    expect(&cluster, restored, "steadfast restore all", (0, ""));
    for node in [0, restored] {
        expect(&cluster, node, "! steadfast --db 1 put shop/a too-long", (0, "at most 5 bytes"));
    }
}

#[test]
#[ignore = "slow"]
fn a_node_without_settings_has_a_memory_limit() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let [port, ..] = open_redis_ports(&mut cluster);
    let info = RedisTextClient::connect(port).run_command("INFO memory");
    let bytes = info.lines().find_map(|line| line.strip_prefix("maxmemory:")).expect("INFO has it");
    assert_ne!(bytes.trim(), "0");
}

#[test]
#[ignore = "slow"]
fn a_snapshot_on_request_erases_deleted_values_from_the_disk() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let files_with_card = "grep --recursive --files-with-matches --text 4111-qzkx n1";
    expect(&cluster, 0, "steadfast put card 4111-qzkx && steadfast put other kept", (0, ""));
    expect(&cluster, 0, "steadfast shard snapshot 1 && steadfast shard snapshot 2", (0, ""));
    expect(&cluster, 0, &format!("steadfast put card 4111-qzkx && sleep 1 && {files_with_card}"), (0, "log"));
    expect(&cluster, 0, "steadfast del card && sleep 1 && steadfast shard snapshot 1", (0, ""));
    expect(&cluster, 0, files_with_card, (1, ""));
    expect(&cluster, 0, "steadfast get other", (0, "kept"));
}

#[test]
#[ignore = "slow"]
fn an_erasure_covers_deletions_that_the_node_has_missed() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    expect(&cluster, 0, "for key in $(seq 8); do steadfast put $key 4111-qzkx; done", (0, ""));
    cluster.assert_replicas_equal();
    cluster.nodes[2].kill();
    expect(&cluster, 0, "for key in $(seq 8); do steadfast del $key --timeout 30s; done", (0, ""));
    cluster.nodes[2].start();
    eventually("it erases", || (crate::shell::run(&cluster, 2, "steadfast shard snapshot 1").0 == 0).then_some(()));
    expect(&cluster, 0, "grep --recursive --files-with-matches --text 4111-qzkx n3", (1, ""));
}

/// A Redis that ends with the test.
struct Redis {
    process: Child,
    port: u16,
}

impl Redis {
    /// It keeps its settings in a file of the cluster's folder, which a later start on the same port reads again.
    fn start(cluster: &ProcessCluster, port: u16, settings: &str) -> Self {
        let file = cluster.root.path().join(format!("redis-{port}.conf"));
        if !file.exists() {
            let usual = format!("bind 127.0.0.1\nport {port}\nsave \"\"\nrepl-diskless-sync-delay 0\n");
            std::fs::write(&file, usual + settings).expect("there is room");
        }
        let mut command = Command::new("redis-server");
        let process = command.arg(file).current_dir(cluster.root.path()).stdout(Stdio::null()).spawn();
        let redis = Self { process: process.expect("redis-server is installed"), port };
        eventually("Redis listens", || std::net::TcpStream::connect(("127.0.0.1", port)).ok());
        redis
    }

    fn run(&self, command: &str) -> String {
        RedisTextClient::connect(self.port).run_command(command)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).expect("it is a child of this process");
    }
}

#[test]
#[ignore = "needs redis-server: apt-get install redis-server"]
fn an_import_from_one_node_of_a_redis_cluster_has_the_keys_of_all() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let [one, other, one_bus, other_bus] = [(); 4].map(|()| free_address().port());
    let masters = [(one, one_bus, "0 8191"), (other, other_bus, "8192 16383")].map(|(port, bus, slots)| {
        let settings = format!("cluster-enabled yes\ncluster-config-file nodes-{port}\ncluster-port {bus}\n");
        let master = Redis::start(&cluster, port, &settings);
        assert_eq!(master.run(&format!("CLUSTER ADDSLOTSRANGE {slots}")), "OK");
        master
    });
    let import = format!("steadfast import --from redis://127.0.0.1:{other}");
    expect(&cluster, 0, &import, (2, "does not name a master for each slot"));
    masters[0].run(&format!("CLUSTER MEET 127.0.0.1 {other} {other_bus}"));
    for master in &masters {
        eventually("Redis Cluster forms", || master.run("CLUSTER INFO").contains("cluster_state:ok").then_some(()));
        (0..40).for_each(|number| drop(master.run(&format!("SET key/{number} 1"))));
    }
    expect(&cluster, 0, &import, (0, "imported 40 keys"));
}

#[test]
#[ignore = "needs redis-server: apt-get install redis-server"]
fn a_cut_over_stops_at_a_gap_and_closes_redis_for_good() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let port = free_address().port();
    let redis = Redis::start(&cluster, port, "");
    redis.run("SET orders 1");
    // The nodes have no port for Redis's clients.
    let cut_over = format!("steadfast follow redis://127.0.0.1:{port} --cut-over");
    expect(&cluster, 0, &cut_over, (9, "--accept port"));
    assert_eq!(redis.run("SET orders 2"), "OK");
    expect(&cluster, 0, &format!("{cut_over} --accept port; steadfast incr orders"), (0, "\n3\n"));
    drop(redis);
    assert!(Redis::start(&cluster, port, "").run("SET orders 4").contains("NOREPLICAS"));
}

#[test]
#[ignore = "slow"]
fn a_standby_is_promoted_only_once_its_source_is_silent() {
    let mut source = ProcessCluster::bootstrap_shards(STEADY, 1);
    let standby = crate::backup::start_cluster_of_one(&mut source, "");
    source.put(0, "invoice", b"1");
    let mut stream = Command::new(crate::process::PROGRAM);
    stream.args(["stream", "--endpoint", &source.nodes[0].http.to_string(), "--to"]);
    let mut stream = stream.arg(format!("http://{}", source.nodes[standby].http)).spawn().expect("it starts");
    let has_copy = || source.nodes[standby].responds_ok("/v1/kv/invoice?consistency=stale");
    eventually("the standby has a copy", || has_copy().then_some(()));
    expect(&source, standby, "steadfast get invoice", (9, "serves only stale reads"));
    expect(&source, standby, "steadfast list --consistency stale", (0, "invoice"));
    for target in ["/v1/kv/invoice?consistency=stale&max_staleness=1ms", "/v1/changes"] {
        assert!(!source.nodes[standby].responds_ok(target), "{target}");
    }
    eventually("it is refused", || {
        let (code, said) = crate::shell::run(&source, standby, "steadfast cluster promote");
        assert_eq!(code, 9, "{said}");
        said.contains("--cut-over").then_some(())
    });
    source.nodes[..standby].iter_mut().for_each(NodeProcess::kill);
    expect(&source, standby, "steadfast cluster promote; steadfast incr invoice", (0, "\n2\n"));
    stream.kill().and_then(|()| stream.wait()).expect("it is a child of this process");
}
