//! Backups, restores, and recovery from a lost majority, as an operator types them.

use std::fs;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use steadfast_backup::format::{BackedUpShard, BackupBlock, BackupHeader};
use steadfast_codec::Encode;
use steadfast_codec::types::{ReleaseVersion, Revision, ShardId};
use steadfast_service::admin::follow::FollowRequest;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::RedisCall;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY, request_init_shards};
use crate::process::{NodeProcess, PROGRAM};
use crate::shell::{expect, run};

/// Returns the highest revision, and a fencing token.
fn fill(cluster: &ProcessCluster) -> [u64; 2] {
    let script = r#"steadfast do HSET hash a 1; steadfast do HEXPIRE hash 9000 FIELDS 1 a; steadfast --db 3 put other 3 --ttl 1h
        steadfast do SETRANGE long 3000000 x; steadfast do XADD stream 1-1 a b; steadfast do XGROUP CREATE stream group 0
        steadfast do EVAL "for i = 1, 50 do redis.call('RPUSH', KEYS[1], string.rep('x', 60000) .. i) end return 1" 1 list
        steadfast role set shop --write shop/; steadfast user set web --role shop; steadfast -q token create web prod > token
        steadfast namespace set shop --prefix shop/ --default-ttl 1h; steadfast cluster eviction lru; steadfast put shop/1 v
        steadfast --session "$(steadfast -o raw session open --ttl 1h)" put ephemeral e"#;
    expect(cluster, 0, script, (0, ""));
    newest_numbers(cluster, 0)
}

fn newest_numbers(cluster: &ProcessCluster, node: usize) -> [u64; 2] {
    let script =
        r#"steadfast -o raw put newest 1 | tr -d '"'; steadfast lock job -- sh -c 'echo " ${STEADFAST_FENCE#*=}"'"#;
    let output = expect(cluster, node, script, (0, ""));
    let numbers: Vec<u64> = output.split_whitespace().map(|it| it.parse().expect("it is a number")).collect();
    numbers.try_into().expect("there are two")
}

fn assert_everything_is_back(cluster: &ProcessCluster, node: usize, before: [u64; 2]) {
    for (script, words) in [
        ("steadfast get shop/1 --token-file token", "v"),
        ("steadfast namespace list", "shop/"),
        ("steadfast cluster eviction", "lru"),
        ("steadfast --db 3 get other", "3"),
        ("steadfast do STRLEN long", "3000001"),
        ("steadfast do LLEN list", "50"),
        ("steadfast do HPERSIST hash FIELDS 1 a | grep -v -- -", "1"),
        ("steadfast do XINFO GROUPS stream", "group"),
        ("steadfast do MSET a 1 b 2 c 3", "OK"),
    ] {
        expect(cluster, node, script, (0, words));
    }
    expect(cluster, node, "steadfast get ephemeral", (3, ""));
    let after = newest_numbers(cluster, node);
    assert!(before[0] + (1 << 40) < after[0] && before[1] < after[1], "{before:?} {after:?}");
}

fn start_empty_node(cluster: &mut ProcessCluster, settings: &str) -> usize {
    let mut node = NodeProcess::new(cluster.root.path(), &format!("n{}", cluster.nodes.len() + 1), settings);
    node.start();
    eventually("it lives", || node.responds_ok("/livez").then_some(()));
    cluster.nodes.push(node);
    cluster.nodes.len() - 1
}

pub(crate) fn start_cluster_of_one(cluster: &mut ProcessCluster, settings: &str) -> usize {
    let index = start_empty_node(cluster, &format!("{STEADY}{settings}"));
    let node = &cluster.nodes[index];
    eventually("it is bootstrapped", || {
        (request_init_shards(node, &[node.peer.to_string()], 3).status < 300).then_some(())
    });
    index
}

/// Leaves what a restore does that is interrupted after a wrong beginning of the list.
fn interrupt_restore(cluster: &ProcessCluster, node: usize, file: &str) {
    let file = fs::read(cluster.root.path().join(file)).expect("it is there");
    let checksum = file.last_chunk().copied().map(u64::from_be_bytes);
    let start = serde_json::json!({ "backup": checksum, "revision": 0, "holder": 1, "is_renewal": false }).to_string();
    let (push, _) = CommandSpec::by_name(b"RPUSH").expect("it is a command");
    let call = RedisCall::new(push, vec!["list".into(), "x".into()]);
    let load = FollowRequest::Load { attempt: Some(1), calls: vec![call] }.to_message();
    for (target, media, body) in
        [("/v1/restore/start", "application/json", start.as_bytes()), ("/v1/follow", "application/octet-stream", &load)]
    {
        let answer = cluster.client(node).send("POST", target, &[("Content-Type", media)], body);
        assert_eq!(answer.expect("it answers").status, 200, "{target}");
    }
}

#[test]
#[ignore = "slow"]
fn scheduled_backups_of_an_empty_new_or_half_restored_cluster_displace_no_others() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let new = start_cluster_of_one(&mut cluster, "");
    let programs = Path::new(PROGRAM).parent().expect("it is in a directory").display();
    let back_up = format!("PATH={programs}:$PATH KEEP=2 {}/deploy/backup kept", env!("CARGO_MANIFEST_DIR"));
    let old =
        "mkdir kept; steadfast put key value; for day in 1 2 3; do steadfast backup -f kept/2001-0${day}Z.backup; done";
    expect(
        &cluster,
        0,
        &format!("{old}; {back_up}; mv kept/2*T*Z.backup kept/2002Z.backup; echo kept/*"),
        (0, "\nkept/2001-03Z.backup kept/2002Z.backup\n"),
    );
    let later = "mkdir -p later/kept; cd later
        for name in 2001 2999 saved-2001; do cp ../kept/2002Z.backup kept/${name}Z.backup; done";
    expect(&cluster, 0, &format!("({later}; {back_up}; echo files: $(ls kept | wc -l))"), (0, "files: 4\n"));
    expect(&cluster, 0, &format!("steadfast del key; {back_up}"), (0, "the cluster is empty"));
    expect(&cluster, new, &back_up, (0, "the cluster is empty"));
    interrupt_restore(&cluster, new, "kept/2002Z.backup");
    expect(&cluster, new, &back_up, (6, "only a part of what a restore"));
    expect(
        &cluster,
        new,
        &format!("steadfast restore --abandon; {back_up}"),
        (0, "2 backups of other clusters are kept"),
    );
    expect(&cluster, new, "echo kept/*Z.backup | wc -w; steadfast put key value", (0, "3\n"));
}

#[test]
#[ignore = "slow"]
fn hourly_job_keeps_the_last_backup_before_a_flush() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let programs = Path::new(PROGRAM).parent().expect("it is in a directory").display();
    let script = format!(
        "mkdir kept; seq 20000 | steadfast put key -
        for year in 2001 2002; do steadfast backup -f kept/${{year}}Z.backup; done
        steadfast del key; steadfast put other 1; steadfast backup -f kept/2003Z.backup
        PATH={programs}:$PATH KEEP=1 {}/deploy/backup kept; echo kept/200?Z.backup",
        env!("CARGO_MANIFEST_DIR")
    );
    expect(&cluster, 0, &script, (0, "\nkept/2002Z.backup\n"));
}

#[test]
fn restore_brings_everything_back_on_other_shards_and_refuses_what_it_cannot() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let before = fill(&cluster);
    expect(&cluster, 1, "steadfast backup -f all --token-file token", (5, ""));
    expect(&cluster, 1, "steadfast backup > /dev/full", (1, "No space left"));
    expect(&cluster, 1, "steadfast backup -f all; ls -A | grep -c partial", (1, "backed up 8 keys"));
    assert_eq!(fs::metadata(cluster.root.path().join("all")).expect("it is there").permissions().mode() & 0o777, 0o600);
    assert_ne!(cluster.nodes[1].metric("steadfast_last_backup_timestamp_seconds"), 0);
    expect(&cluster, 1, "steadfast backup -f all", (2, "exists already"));
    expect(&cluster, 1, "steadfast restore all", (9, "the cluster is not empty"));
    expect(&cluster, 1, "steadfast restore all --prefix shop/ --check -o json", (0, r#""replaced":1"#));
    expect(&cluster, 1, "steadfast export shop -f -; test ! -e ./-", (0, "shop/1"));
    expect(&cluster, 1, "steadfast export -f - --resume", (2, "cannot be resumed"));
    expect(&cluster, 1, "steadfast export -f - --format rdb", (2, "needs a name"));
    expect(
        &cluster,
        1,
        "steadfast export --token-file token shop --partial -f some.gz; ls -l some.gz; gunzip -c some.gz",
        (0, "exported 1 keys"),
    );

    let small = start_cluster_of_one(&mut cluster, "memory_max = \"2mb\"");
    expect(&cluster, small, "steadfast restore all", (9, "restart n1 with `--memory-max 6MiB`"));
    expect(&cluster, small, "steadfast restore --check - < all", (9, "n1, whose memory_max is"));
    expect(&cluster, 1, "gzip < all | steadfast restore --check -", (0, "refused now, since the cluster is not empty"));
    let strict = start_cluster_of_one(&mut cluster, "value_bytes_max = \"1MiB\"\nkey_bytes_max = \"1KiB\"");
    expect(&cluster, strict, "steadfast restore all", (9, "set value_bytes_max to at least 2930KiB and restart"));
    let large_item = r#"steadfast do DEL long
        steadfast do EVAL "return redis.call('HSET', KEYS[1], 'f', string.rep('x', 1500000))" 1 $(printf %02000d 0)
        steadfast backup -f item"#;
    expect(&cluster, 1, large_item, (0, ""));
    let both = "set key_bytes_max to at least 2KiB, value_bytes_max to at least 1465KiB";
    expect(&cluster, strict, "steadfast restore item", (9, both));
    expect(&cluster, strict, "steadfast get shop/1", (3, ""));
    let new = start_cluster_of_one(&mut cluster, "");
    expect(&cluster, new, "head -c -1 all > cut; steadfast restore cut", (2, "truncated"));
    expect(&cluster, new, "steadfast restore --check all", (0, "keys: 8, shards: 2, users: 1, namespaces: 1"));
    expect(&cluster, new, "gzip < all | head -c -9 | steadfast restore -", (2, "copy it again"));
    interrupt_restore(&cluster, new, "all");
    expect(&cluster, new, "steadfast put key value", (6, "steadfast restore --abandon"));
    expect(&cluster, new, "steadfast cluster wait --timeout 300ms", (8, "a restore has not ended"));
    expect(&cluster, new, "steadfast restore item", (9, "of another backup"));
    expect(&cluster, new, "steadfast cluster wait --for leader; steadfast backup -f part", (6, "which is no backup"));
    assert_eq!(cluster.nodes[new].metric("steadfast_last_backup_timestamp_seconds"), 0);
    expect(&cluster, new, "gzip < all | steadfast restore -", (0, "restored 7 keys"));
    expect(&cluster, new, "steadfast restore all", (9, "already been restored"));
    assert_everything_is_back(&cluster, new, before);
}

#[test]
#[ignore = "slow"]
fn survivor_of_a_lost_majority_becomes_a_cluster_that_grows_again_and_refuses_old_nodes() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let before = fill(&cluster);
    cluster.assert_replicas_equal();
    cluster.nodes[2].kill();
    let recover = "steadfast cluster recover --data n3 --confirm $(steadfast cluster recover --data n3 --plan -o raw)";
    expect(&cluster, 0, &format!("{recover} --assume-lost"), (9, "n1 answers at"));
    expect(&cluster, 0, "steadfast cluster recover --data n3 --plan", (0, "WOULD BE REFUSED: n2 answers at"));
    cluster.nodes[2].start();
    eventually("it is back", || cluster.nodes[2].responds_ok("/readyz").then_some(()));
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    eventually("status points to it", || {
        run(&cluster, 2, "steadfast cluster status").1.contains("cluster recover").then_some(())
    });
    expect(&cluster, 2, "steadfast cluster recover --data n3", (2, "stop it first"));
    cluster.nodes[2].kill();
    expect(&cluster, 2, "steadfast backup --data n3 -f all; steadfast restore --check all", (0, "users: 1"));
    expect(&cluster, 2, "steadfast cluster recover --data n3 --confirm 12345678", (9, "not confirmed"));
    // A node that hangs still accepts connections.
    let silent = TcpListener::bind(cluster.nodes[0].peer).expect("its node has stopped");
    expect(&cluster, 2, recover, (9, "which may be n1"));
    expect(&cluster, 2, &format!("{recover} --assume-lost"), (0, "the only node of a new cluster"));
    drop(silent);
    // As if it had been interrupted before its last step.
    expect(&cluster, 2, "mkdir n3/recovered; mv n3/identity n3/recovered", (0, ""));
    cluster.nodes[2].assert_start_fails(&["a recovery was interrupted"]);
    expect(&cluster, 2, "steadfast cluster recover --data n3", (0, "the only node of a new cluster"));

    expect(&cluster, 2, "steadfast cluster recover --data n3 --plan", (9, "start the node"));

    cluster.nodes[2].start();
    cluster.nodes[0].start();
    eventually("it serves", || cluster.nodes[2].responds_ok("/readyz").then_some(()));
    assert_everything_is_back(&cluster, 2, before);
    eventually("the old node is refused", || cluster.nodes[0].log_output().contains(" there").then_some(()));
    assert!(!cluster.nodes[0].responds_ok("/readyz"));
    for _ in 0..2 {
        let node = start_empty_node(&mut cluster, STEADY);
        expect(&cluster, 2, &format!("steadfast node add {} --yes --wait", cluster.nodes[node].peer), (0, ""));
    }
    cluster.nodes[2].stop();
    assert_eq!(cluster.get(3, "shop/1"), Some(b"v".to_vec()));
}

#[test]
#[ignore = "slow"]
fn last_copy_with_a_damaged_log_is_saved_up_to_the_damage() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    expect(&cluster, 0, "for value in early MIDDLE late later; do steadfast put $value $value; done", (0, ""));
    cluster.assert_replicas_equal();
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    for segment in fs::read_dir(cluster.root.path().join("n1/log")).expect("it has a log") {
        let path = segment.expect("it can be listed").path();
        let mut bytes = fs::read(&path).expect("it can be read");
        if let Some(at) = bytes.windows(6).take(4 << 20).position(|it| it == b"MIDDLE") {
            bytes[at] ^= 1;
            fs::write(path, bytes).expect("it can be written");
        }
    }
    cluster.nodes[0].assert_start_fails(&["is damaged", "if this is the last copy"]);
    expect(&cluster, 0, "steadfast backup --data n1 -f all", (9, "save what precedes the damage"));
    expect(&cluster, 0, "steadfast backup --data n1 --data n2 -f all", (0, "backed up 4 keys"));
    let (exit, export) = run(&cluster, 0, "steadfast export --data n1");
    assert!(exit != 0 && export.contains("early") && !export.contains("\"late") && export.contains("LOST"), "{export}");
    let recover = "steadfast cluster recover --data n1 --confirm $(steadfast cluster recover --data n1 --plan -o raw)";
    expect(&cluster, 0, recover, (0, "entries are LOST"));
    cluster.nodes[0].start();
    eventually("it serves", || cluster.nodes[0].responds_ok("/readyz").then_some(()));
    assert_eq!([cluster.get(0, "early"), cluster.get(0, "late")], [Some(b"early".to_vec()), None]);
}

#[test]
#[ignore = "slow"]
fn recovery_and_start_say_when_a_node_gets_more_than_its_memory_max() {
    let settings = format!("{STEADY}memory_max = \"8MiB\"\n");
    let nodes = |root: &Path| (1..=5).map(|n| NodeProcess::new(root, &format!("n{n}"), &settings)).collect();
    let mut cluster = ProcessCluster::start_with_nodes(nodes).into_bootstrapped(5);
    (0..100).for_each(|number| cluster.put(0, &number.to_string(), &[b'v'; 100_000]));
    expect(&cluster, 0, "steadfast backup -f all; steadfast restore --check all", (0, "MiB of its 8.0MiB"));
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    let plan = "steadfast cluster recover --data n1 --data n2 --data n3";
    expect(&cluster, 0, &format!("{plan} --plan"), (0, "will hold 9.5MiB, MORE THAN ITS memory_max of 8.0MiB"));
    let recover = format!("{plan} --confirm $({plan} --plan -o raw)");
    expect(&cluster, 0, &recover, (9, "add --allow-eviction"));
    let raised =
        format!("echo 'memory_limit = \"1GiB\"' > raised.toml; {plan} --config raised.toml --confirm 12345678");
    expect(&cluster, 0, &raised, (9, "the recovery was not confirmed"));
    expect(&cluster, 0, &format!("{recover} --allow-eviction"), (0, "the only node of a new cluster"));
    cluster.nodes[0].start();
    let warning = "this node holds 9.5MiB of data, and its memory_max is 8.0MiB";
    eventually("it warns", || cluster.nodes[0].log_output().contains(warning).then_some(()));
    assert_eq!(cluster.get(0, "99"), Some(vec![b'v'; 100_000]));
}

#[test]
fn recovery_heeds_the_limit_of_the_nodes_last_container() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    let plan_with = |limit: &str| {
        let settings = format!("echo 'memory_limit = \"{limit}\"' > new.toml");
        let script = format!("{settings}; steadfast cluster recover --data n1 --config new.toml --plan");
        let output = expect(&cluster, 0, &script, (0, "memory_max"));
        output.lines().find(|line| line.contains("The one node")).expect("it names the memory").to_owned()
    };
    let as_if_set = plan_with("256MiB");
    // A test cannot make a container, so it leaves the note that a node in one does.
    fs::write(cluster.root.path().join("n1/memory-max.container"), format!("{}\n", 256 << 20)).unwrap();
    assert_eq!(plan_with("4GiB"), as_if_set);
}

#[test]
#[ignore = "slow"]
fn restore_splits_automatic_shards_first_if_three_nodes_cannot_hold_the_backup() {
    let settings = format!("{STEADY}memory_max = \"8MiB\"\n");
    let nodes = |root: &Path| (1..=4).map(|n| NodeProcess::new(root, &format!("n{n}"), &settings)).collect();
    let mut cluster = ProcessCluster::start_with_nodes(nodes).into_bootstrapped(1);
    let old = start_cluster_of_one(&mut cluster, "");
    (1..=400).for_each(|number| cluster.put(old, &number.to_string(), &[b'v'; 24_000]));
    expect(&cluster, old, "steadfast backup -f all", (0, ""));
    expect(&cluster, 0, "steadfast restore all", (9, "the backup does not fit"));
    let check = "steadfast cluster shards auto --yes --wait; steadfast restore --check all";
    expect(&cluster, 0, check, (0, "the shards are split first"));
    // As a restore leaves it that is interrupted while it spreads the shards.
    let fix = "steadfast cluster shards fixed --reason 'a restore spreads its keys over the nodes'";
    expect(&cluster, 0, &format!("{fix}; steadfast restore all"), (0, "restored 400 keys"));
    expect(&cluster, 3, "steadfast do STRLEN 400", (0, "24000"));
    assert_eq!(cluster.cluster_view(0).expect("it answers")["auto_shards"], true);
    let listed = cluster.client(0).send("GET", "/v1/operations", &[], b"").expect("it answers").json();
    assert!(listed["operations"].as_array().expect("a list").iter().any(|it| it["kind"] == "split"), "{listed}");
}

#[test]
#[ignore = "slow"]
fn partial_restore_checks_for_room_although_the_role_lacks_memory_usage() {
    let cluster = ProcessCluster::bootstrap_shards(&format!("{STEADY}memory_max = \"2MiB\"\n"), 2);
    let fill =
        |prefix: &str| (0..12).for_each(|number| cluster.put(0, &format!("{prefix}{number}"), &vec![b'v'; 100_000]));
    fill("cart/");
    let set_up = "steadfast cluster eviction lru; steadfast backup -f all
        steadfast role set shop --write cart/ --commands scan,set,del,select; steadfast user set web --role shop
        steadfast -q token create web prod > token";
    expect(&cluster, 0, set_up, (0, ""));
    let restore = "steadfast restore all --prefix cart/ --yes --token-file token";
    // The keys that it replaces make the room, and so do those that it deletes.
    expect(&cluster, 0, restore, (0, ""));
    let flush = "steadfast del --prefix cart/";
    expect(&cluster, 0, flush, (0, ""));
    fill("cart/new/");
    expect(&cluster, 0, restore, (0, ""));
    expect(&cluster, 0, flush, (0, ""));
    fill("other/");
    cluster.put(0, "cart/0", b"small");
    expect(&cluster, 0, restore, (9, "do not fit"));
    expect(&cluster, 0, &format!("{restore} --allow-eviction"), (0, ""));
}

/// Runs shell commands that have a stand-in for S3, which keeps its files in the directory `bucket`. It begins with a
/// backup, and a job with `--keep` runs during each download. `READ_ONLY=1` takes the right to write there.
fn run_beside_s3(script: &str) -> (i32, String) {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    // The command looks beside itself first.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target folder is writable");
    let tools = directory.path().display();
    let set_up = r#"mkdir bucket; steadfast put key value
        cat > "$tools/steadfast-storage" <<'END'
#!/bin/sh -e
case $1$READ_ONLY in
    list*) cd bucket; for name in $(ls); do echo "$(wc -c < "$name") $name"; done;;
    put) cat > "bucket/${2##*/}";;
    delete) cd bucket; xargs rm;;
    fetch*) names=$(cat); for _ in 1 2; do READ_ONLY= "${0%-storage}" backup --to "$2" --keep 1ms; done; cd bucket; cp $names "$3";;
    *) exit 1;;
esac
END
        chmod +x "$tools/steadfast-storage"; "$tools/steadfast" backup --to s3://bucket/cache --keep 1ms"#;
    let link = format!("tools={tools}; ln {PROGRAM} $tools/steadfast || cp {PROGRAM} $tools/steadfast");
    expect(&cluster, 0, &format!("{link}; {set_up}"), (0, ""));
    run(&cluster, 0, &format!("steadfast() {{ {tools}/steadfast \"$@\"; }}\n{script}"))
}

/// Adds two old backups. The first, `$old`, has been unneeded for over an hour, as at the end of a long download.
const OLD_BACKUPS: &str = r#"name=$(ls bucket); old=20200101T000000.000Z_${name#*_}
    cp "bucket/$name" "bucket/$old"; cp "bucket/$name" "bucket/20200102T000000.000Z_${name#*_}""#;

#[test]
fn retention_spares_what_a_restore_is_fetching_from_s3() {
    let (exit, output) = run_beside_s3("export READ_ONLY=1; steadfast restore --check s3://bucket/cache");
    assert!(exit == 0, "retention spares what a restore is fetching from S3: {output}");
}

#[test]
#[ignore = "slow"]
fn retention_spares_a_download_from_s3_for_as_long_as_it_takes() {
    let script = r#"steadfast restore --check s3://bucket/cache --at 2020-01-01T12:00:00Z
        steadfast restore --check "s3://bucket/cache/$old"
        steadfast backup --to s3://bucket/cache --keep 1ms; ! ls bucket | grep ^20200101"#;
    let (exit, output) = run_beside_s3(&format!("{OLD_BACKUPS}\n{script}"));
    assert!(exit == 0, "the backup stays while it is read, and no longer: {output}");
}

// See Known faults.
#[test]
#[ignore = "slow"]
#[should_panic(expected = "a long download needs no right to write")]
fn known_fault_retention_removes_a_long_download_of_a_login_that_only_reads() {
    let script = "export READ_ONLY=1; steadfast restore --check s3://bucket/cache --at 2020-01-01T12:00:00Z";
    let (exit, output) = run_beside_s3(&format!("{OLD_BACKUPS}\n{script}"));
    assert!(exit == 0, "a long download needs no right to write: {output}");
}

#[test]
fn a_change_stream_of_release_0_4_restores() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let restore = concat!("steadfast restore ", env!("CARGO_MANIFEST_DIR"), "/tests/released/0.4.0-stream");
    expect(&cluster, 0, restore, (0, "restored 9 keys"));
    for (command, reply) in [
        ("do EXISTS gone", "0"),
        ("get text", "ab"),
        ("do PEXPIRETIME text", "9000000000000"),
        ("do HKEYS small", "z a"),
        ("do LRANGE list 296 -1", "298 299 last"),
        ("do SMISMEMBER set m0 m1 new", "0 1 1"),
        ("do HGET hash f1", "x"),
        ("do HPEXPIRETIME hash FIELDS 3 f0 f1 f2", "-2 9000000000000 -1"),
        ("do ZRANGE zset 0 1 WITHSCORES", "m9 0.5 m1 1"),
        ("do XRANGE stream - +", "1-1 a b 2-1 c d"),
        ("do XPENDING stream group", "1 1-1 1-1 worker 1"),
        ("do BF.MEXISTS bloom a b c", "1 1 0"),
        ("--db 3 get other", "3"),
    ] {
        let output = expect(&cluster, 0, &format!("steadfast -o raw {command}"), (0, ""));
        assert_eq!(output.replace(['\0', '\n'], " ").trim(), reply, "{command}");
    }
}

/// Returns a backup of release 9.0, with content and a block that no release knows yet.
fn backup_of_a_later_release() -> Vec<u8> {
    let header = BackupHeader { release: ReleaseVersion { major: 9, minor: 0 }, shards: 1, ..BackupHeader::default() };
    let shard = BackedUpShard { shard: ShardId::META, keys: 0, bytes: 0, revision: Revision(0) };
    let (mut file, mut checksum) = (b"stdf-bak\0\x01".to_vec(), 0);
    for block in [
        BackupBlock::Header(header).to_bytes(),
        "~ is an unknown tag".into(),
        BackupBlock::Shard(shard).to_bytes(),
        BackupBlock::Content("unknown content".into()).to_bytes(),
        BackupBlock::End.to_bytes(),
    ] {
        checksum = xxh3_64_with_seed(&block, checksum);
        file.extend_from_slice(&(block, checksum).to_bytes());
    }
    file
}

/// Runs `steadfast backup` against a server that answers each request with `file`.
fn back_up_from_mock(file: Vec<u8>, to: &Path) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (mut client, _) = listener.accept()?;
            client.peek(&mut [0])?;
            write!(client, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", file.len())?;
            client.write_all(&file)?;
            io::copy(&mut client, &mut io::sink())?;
        }
    });
    Command::new(PROGRAM).args(["backup", "--endpoint", &endpoint, "-f"]).arg(to).output().expect("the program starts")
}

#[test]
fn backup_stores_the_file_of_a_later_release_if_it_is_whole() {
    let (whole, folder) = (backup_of_a_later_release(), tempfile::tempdir().unwrap());
    let path = folder.path().join("backup");
    let damaged = whole.iter().map(|byte| if *byte == b'~' { b'!' } else { *byte }).collect();
    for (file, words) in
        [(damaged, "damaged"), (whole[..whole.len() - 1].to_vec(), "truncated"), (whole.clone(), "9.0")]
    {
        let is_whole = file == whole;
        let output = back_up_from_mock(file, &path);
        assert!(String::from_utf8_lossy(&output.stderr).contains(words), "{output:?}");
        assert_eq!([output.status.success(), path.exists()], [is_whole; 2], "{output:?}");
    }
    assert_eq!(fs::read(&path).unwrap(), whole);
}
