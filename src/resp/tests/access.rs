//! Who may run which command, and what they see.

use steadfast_state::commands::{Keys, Operation};
use steadfast_state::permissions::{Need, Permission};

use super::*;
use crate::access::tests::{CALLERS, TOKEN, allowed, check_table, with_users};
use crate::resp::commands::COMMANDS;

fn with_locked_port(shards: u32, test: impl AsyncFnOnce(Arc<Port>)) {
    with_users(shards, async |node, gate| {
        test(Arc::new(Port::new(
            &node,
            gate,
            7501,
            PortSettings { cluster: None, files: None, memory: &Memory::new(None) },
        )))
        .await
    });
}

impl Client {
    async fn logged_in(port: &Arc<Port>, secret: &str) -> Self {
        let mut client = Self::connect(port);
        assert_eq!(client.ask(&format!("AUTH {secret}")).await, "+OK");
        client
    }

    /// Returns the answers to the last commands of a connection.
    async fn last(mut self, commands: &str) -> String {
        self.send(format!("{commands}\r\nQUIT\r\n")).await;
        self.rest().await
    }
}

/// Returns each form of a command that has a permission of its own: its name, words with the key `app:k`, and that.
fn forms(permission: Permission) -> Vec<(String, &'static str, Permission)> {
    let name = permission.name;
    let Some(own) = COMMANDS.named(name.as_bytes()) else {
        let words = match Operation::named(name.as_bytes()).unwrap().1.keys {
            Keys { after_streams: true, .. } => "STREAMS app:k 0",
            Keys { counted: 1, .. } => "1 app:k",
            Keys { counted: 2, .. } => "app:k 1 app:k",
            Keys { .. } => "app:k app:k app:k",
        };
        return vec![(name.to_owned(), words, permission)];
    };
    if own.permission(b"nosuch") != permission {
        let form = |it: &str| (format!("{name} {it}"), "", own.permission(it.as_bytes()));
        return own.subcommand_names().map(form).collect();
    }
    let words = match name {
        "HELLO" => "2 AUTH reader reader",
        "RESET" | "DBSIZE" | "RANDOMKEY" => "",
        "SCAN" => "0 MATCH app:*",
        _ => "app:k",
    };
    vec![(name.to_owned(), words, permission)]
}

#[test]
fn every_command_is_allowed_or_refused_as_declared() {
    with_locked_port(1, async |port| {
        let mut table = Vec::new();
        for (name, words, permission) in COMMANDS.permissions().flat_map(forms) {
            let mut seen = [false; 5];
            for (caller, seen) in CALLERS.into_iter().zip(&mut seen) {
                let client = match caller {
                    Some(user) => Client::logged_in(&port, user).await,
                    None => Client::connect(&port),
                };
                let answer = client.last(&format!("{name} {words}")).await;
                *seen = !answer.starts_with("-NOPERM") && !answer.starts_with("-NOAUTH");
            }
            let (need, on) = match (permission.name, permission.need) {
                ("DBSIZE" | "RANDOMKEY" | "FLUSHALL" | "FLUSHDB", _) => {
                    (Need::Admin, " on all keys")
                }
                ("PUBSUB", _) | ("SCRIPT" | "FUNCTION", Need::Read) => {
                    (Need::Login, ", on nothing")
                }
                ("WATCH", _) => (Need::Read, " and read"),
                (_, need) => (need, ""),
            };
            assert_eq!(seen, allowed(need), "{name} {words}");
            let needs = match on {
                ", on nothing" => format!("`@{}`", permission.category.name()),
                on => format!("`@{}`, {:?}{on}", permission.category.name(), permission.need),
            };
            table.push((needs.to_lowercase(), name, seen));
        }
        check_table("Redis commands", table);
    });
}

#[test]
fn scans_scripts_and_transactions_show_no_foreign_key() {
    // With one shard a script can reach any key, named or not.
    with_locked_port(1, async |port| {
        let mut admin = Client::logged_in(&port, TOKEN).await;
        admin
            .ask("MSET a secret app:1 x app:2 y other:secret secret z:1 z\r\nRPUSH app:l secret")
            .await;
        assert_eq!(admin.ask("ACL SETUSER writer %R~z:* +@read").await, "+OK");
        let mut writer = Client::logged_in(&port, "writer").await;
        assert_eq!(writer.ask("KEYS *").await, "*4 $5 app:1 $5 app:2 $5 app:l $3 z:1");
        assert!(writer.ask("SCAN 0 COUNT 1").await.ends_with(" *1 $5 app:1"));
        for command in [
            "MGET app:1 a",
            "SORT app:l BY nosort GET other:*",
            "EVAL \"redis.call('SET', 'app:1', 'no') return redis.call('GET', 'a')\" 1 app:1",
            "EVAL \"return redis.pcall('COPY', 'a', 'app:copy')\" 0",
            "EVAL \"return redis.call('SET', 'z:1', 'no')\" 1 z:1",
            "EVAL \"return redis.call('PUBLISH', 'other:news', 'no')\" 0",
            "MULTI\r\nSET app:1 no\r\nGET a\r\nEXEC",
            "MULTI\r\nEVAL \"return redis.call('GET', 'a')\" 1 app:1\r\nEXEC",
            "PSUBSCRIBE ap*",
        ] {
            let answer = writer.ask(command).await;
            assert!(
                answer.contains("-NOPERM") && !answer.contains("secret"),
                "{command}: {answer}"
            );
        }
        assert_eq!(
            writer.ask("EVAL \"return redis.call('MGET', 'app:1', 'z:1')\" 0").await,
            "*2 $1 x $1 z"
        );
        assert_eq!(writer.ask("CLIENT NOSUCH").await, "-ERR unknown subcommand");
        assert!(admin.ask("ACL LOG 1").await.contains("channel $7 context"));
    });
}

#[test]
fn rights_that_are_taken_away_end_for_open_connections() {
    with_locked_port(1, async |port| {
        let mut admin = Client::logged_in(&port, "admin").await;
        assert_eq!(admin.ask("ACL SETUSER ada on >pw ~app:* &app:* +@all").await, "+OK");
        let connect = || Client::logged_in(&port, "ada pw");
        let (mut queuing, mut waiting, mut listening) =
            tokio::join!(connect(), connect(), connect());
        queuing.send("MULTI\r\nSET app:k v\r\n").await;
        queuing.takes(b"+OK\r\n+QUEUED\r\n").await;
        listening.send("SUBSCRIBE app:c\r\n").await;
        listening.takes(b"*3\r\n$9\r\nsubscribe\r\n$5\r\napp:c\r\n:1\r\n").await;
        pops::waits(&port, &mut waiting, "BLPOP app:l 0").await;
        assert_eq!(Client::logged_in(&port, "other").await.ask("PUBSUB CHANNELS").await, "*0");

        admin
            .ask("ACL SETUSER ada resetkeys resetchannels\r\nRPUSH app:l job\r\nPUBLISH app:c news")
            .await;
        assert!(queuing.ask("EXEC").await.starts_with("-NOPERM"));
        waiting.takes(b"-NOPERM").await;
        assert_eq!(listening.rest().await, "");
        assert_eq!(admin.ask("EXISTS app:k app:l\r\nACL DELUSER ada nobody").await, ":1 :1");
        assert!(queuing.last("PING").await.starts_with("-NOAUTH"));
    });
}

#[test]
fn a_subscription_ends_when_its_user_loses_the_command() {
    with_locked_port(1, async |port| {
        let mut admin = Client::logged_in(&port, "admin").await;
        for command in ["subscribe", "psubscribe", "ssubscribe"] {
            for publishes in [false, true] {
                assert_eq!(admin.ask("ACL SETUSER ada on >pw &app:* +@all").await, "+OK");
                let mut listener = Client::logged_in(&port, "ada pw").await;
                assert!(listener.ask(&format!("HELLO 3\r\n{command} app:c")).await.ends_with(":1"));
                assert_eq!(admin.ask("ACL SETUSER ada -publish").await, "+OK");
                assert_eq!(listener.ask("PING").await, "+PONG");
                assert_eq!(admin.ask(&format!("ACL SETUSER ada -{command}")).await, "+OK");
                if publishes {
                    admin.ask("PUBLISH app:c news\r\nSPUBLISH app:c news").await;
                }
                let rest = tokio::time::timeout(Duration::from_secs(2), listener.rest()).await;
                assert_eq!(rest.as_deref(), Ok(""), "{command}");
            }
        }
    });
}

#[test]
fn a_stranger_that_never_logs_in_is_disconnected() {
    with_locked_port(1, async |port| {
        let (mut user, began) = (Client::logged_in(&port, "reader").await, Instant::now());
        assert_eq!(Client::connect(&port).rest().await, "");
        assert_eq!(began.elapsed().as_secs(), 30);
        assert_eq!(user.ask("ACL WHOAMI").await, "$6 reader");
    });
}

#[test]
fn an_admin_deleted_in_its_pipeline_changes_nothing() {
    with_locked_port(1, async |port| {
        let (mut root, mut admin) =
            tokio::join!(Client::logged_in(&port, TOKEN), Client::logged_in(&port, "admin"));
        root.ask("SETRANGE large 900000 x").await;
        admin.send("GET large\r\nFLUSHALL\r\n").await;
        admin.takes(b"$900001").await;
        assert_eq!(root.ask("ACL DELUSER admin").await, ":1");
        assert!(admin.last("").await.contains("-NOPERM"));
        assert_eq!(root.ask("DBSIZE").await, ":1");
    });
}

#[test]
fn notifications_name_no_foreign_key() {
    with_locked_port(1, async |port| {
        let (mut admin, mut writer) =
            tokio::join!(Client::logged_in(&port, TOKEN), Client::logged_in(&port, "writer"));
        admin.ask("ACL SETUSER writer &* +@pubsub\r\nCONFIG SET notify-keyspace-events KEA").await;
        let mut listener = Client::logged_in(&port, TOKEN).await;
        listener.ask("HELLO 3\r\nSUBSCRIBE __keyspace@0__:secret").await;
        let tried = writer.ask("PUBSUB CHANNELS\r\nPUBLISH __keyevent@0__:del app:1").await;
        assert!(tried.starts_with("*0 -NOPERM"), "{tried}");
        writer.ask("HELLO 3\r\nPSUBSCRIBE *").await;
        admin.ask("SET secret v\r\nSET app:k v").await;
        writer.takes(b">4\r\n$8\r\npmessage\r\n$1\r\n*\r\n$20\r\n__keyspace@0__:app:k").await;
    });
}
