//! Who may run which command, and what they see.

use steadfast_state::commands::{CommandSpec, KeySpec};
use steadfast_state::entry::access::RolePermissions;
use steadfast_state::permissions::{CommandPermission, RequiredAccess};

use super::*;
use crate::access::edit::AclChange;
use crate::access::tests::{CALLERS, TOKEN, allowed_callers, change_acl, check_permissions_doc, run_with_users};
use crate::resp::commands::COMMANDS;

fn with_auth_port(shards: u32, test: impl AsyncFnOnce(Arc<RedisPortState>)) {
    run_with_users(shards, async |node, gate| {
        test(Arc::new(RedisPortState::new(
            &node,
            gate,
            7501,
            RedisPortSettings {
                is_for_cluster_clients: false,
                files: None,
                memory: &ClientMemoryPools::new(None),
                timeout: RedisTimeout::default(),
            },
        )))
        .await
    });
}

impl RespTestClient {
    async fn connect_and_log_in(port: &Arc<RedisPortState>, secret: &str) -> Self {
        let mut client = Self::connect(port);
        assert_eq!(client.run_inline(&format!("AUTH {secret}")).await, "+OK");
        client
    }

    /// Returns the answers to the last commands of a connection.
    async fn run_and_quit(mut self, commands: &str) -> String {
        self.send(format!("{commands}\r\nQUIT\r\n")).await;
        self.read_to_end().await
    }
}

/// Returns each form of a command that has a permission of its own: its name, words with the key `app:k`, and that.
fn command_variants(permission: CommandPermission) -> Vec<(String, &'static str, CommandPermission)> {
    let name = permission.name;
    let Some(own) = COMMANDS.find_by_name(name.as_bytes()) else {
        let args = match CommandSpec::by_name(name.as_bytes()).unwrap().1.keys {
            KeySpec { after_streams: true, .. } => "STREAMS app:k 0",
            KeySpec { numkeys_at: 1, .. } => "1 app:k",
            KeySpec { numkeys_at: 2, .. } => "app:k 1 app:k",
            KeySpec { .. } => "app:k app:k app:k",
        };
        return vec![(name.to_owned(), args, permission)];
    };
    if own.permission(b"nosuch") != permission {
        let form = |it: &str| (format!("{name} {it}"), "", own.permission(it.as_bytes()));
        return steadfast_state::permissions::subcommand_names(own.synopsis).map(form).collect();
    }
    let args = match name {
        "HELLO" => "2 AUTH reader reader",
        "RESET" | "DBSIZE" | "RANDOMKEY" => "",
        "SCAN" => "0 MATCH app:*",
        "SWAPDB" => "0 1",
        "LOCKLIST" => "PREFIX app:",
        "LOCKVALUE" => "app:k 1 1 v",
        "LOCK" | "UNLOCK" | "SETSEQ" => "app:k 1",
        _ => "app:k",
    };
    vec![(name.to_owned(), args, permission)]
}

#[test]
fn every_redis_command_enforces_its_declared_permissions() {
    with_auth_port(1, async |port| {
        let mut table = Vec::new();
        for (name, args, permission) in COMMANDS.permissions().flat_map(command_variants) {
            let mut seen = [false; 5];
            for (caller, seen) in CALLERS.into_iter().zip(&mut seen) {
                let client = match caller {
                    Some(user) => RespTestClient::connect_and_log_in(&port, user).await,
                    None => RespTestClient::connect(&port),
                };
                let reply = client.run_and_quit(&format!("{name} {args}")).await;
                *seen = !reply.starts_with("-NOPERM") && !reply.starts_with("-NOAUTH");
            }
            let (need, on) = match (permission.name, permission.access) {
                ("DBSIZE" | "RANDOMKEY" | "FLUSHALL" | "FLUSHDB" | "SWAPDB", _) => {
                    (RequiredAccess::Admin, " on all keys")
                }
                ("PUBSUB", _) | ("SCRIPT" | "FUNCTION", RequiredAccess::Read) => {
                    (RequiredAccess::Login, ", on nothing")
                }
                ("WATCH", _) => (RequiredAccess::Read, " and read"),
                (_, need) => (need, ""),
            };
            assert_eq!(seen, allowed_callers(need), "{name} {args}");
            let needs = match on {
                ", on nothing" => format!("`@{}`", permission.category.name()),
                on => format!("`@{}`, {:?}{on}", permission.category.name(), permission.access),
            };
            table.push((needs.to_lowercase(), name, seen));
        }
        check_permissions_doc("Redis commands", table);
    });
}

#[test]
fn acl_dryrun_denies_what_a_run_denies() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        let plain = COMMANDS.permissions().flat_map(command_variants).map(|(name, args, _)| format!("{name} {args}"));
        let with_options = [
            "CLIENT TRACKING ON BCAST",
            "CLIENT TRACKING ON BCAST PREFIX app:",
            "GEORADIUS app:k 1 1 9 km STORE app:near",
            "LOCKLIST",
            "MOVE app:k 1",
            "SESSION OPEN 9000",
            "SORT app:k",
        ];
        assert_eq!(admin.run_inline("ACL SETUSER other ~app:* +move +sort +unlock +keys").await, "+OK");
        // A `FENCE` is checked only in a transaction.
        for command in plain.filter(|it| !it.starts_with("FENCE")).chain(with_options.map(str::to_owned)) {
            for user in ["reader", "other", "writer"] {
                let foretold = admin.run_inline(&format!("ACL DRYRUN {user} {command}")).await;
                let reply = RespTestClient::connect_and_log_in(&port, user).await.run_and_quit(&command).await;
                assert_eq!(foretold != "+OK", reply.starts_with("-NOPERM"), "{user}: {command}: {foretold}, {reply}");
            }
        }
        assert_ne!(admin.run_inline("ACL DRYRUN reader FENCE other:k 1").await, "+OK");
    });
}

#[test]
fn acl_check_cmd_heeds_patterns_and_destinations() {
    with_auth_port(1, async |port| {
        let mut writer = RespTestClient::connect_and_log_in(&port, "writer").await;
        for command in ["KEYS", "SCAN 0 MATCH", "GEORADIUS app:k 1 1 9 km STORE"] {
            let check = format!("EVAL \"return redis.acl_check_cmd(unpack(ARGV))\" 0 {command}");
            assert_eq!(writer.run_inline(&format!("{check} app:*\r\n{check} other:*")).await, ":1 $-1", "{command}");
        }
    });
}

#[test]
fn scans_scripts_and_transactions_reveal_no_forbidden_key() {
    [1, 6].into_iter().for_each(assert_no_forbidden_key_is_revealed);
}

fn assert_no_forbidden_key_is_revealed(shards: u32) {
    with_auth_port(shards, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        admin.run_inline("MSET a secret app:1 x app:2 y other:secret secret z:1 z\r\nRPUSH app:l secret").await;
        assert_eq!(admin.run_inline("ACL SETUSER writer %R~z:* +@read").await, "+OK");
        let mut writer = RespTestClient::connect_and_log_in(&port, "writer").await;
        assert_eq!(writer.run_inline("KEYS *").await, "*4 $5 app:1 $5 app:2 $5 app:l $3 z:1");
        for command in ["MULTI\r\nKEYS *\r\nEXEC", "EVAL \"return redis.call('KEYS', '*')\" 0"] {
            let reply = writer.run_inline(command).await;
            assert!(reply.ends_with("*4 $5 app:1 $5 app:2 $5 app:l $3 z:1"), "{command}: {reply}");
        }
        let scanned =
            writer.run_inline("EVAL \"local keys = redis.call('SCAN', 0)[2] table.sort(keys) return keys\" 0");
        assert_eq!(scanned.await, "*4 $5 app:1 $5 app:2 $5 app:l $3 z:1");
        assert!(shards > 1 || writer.run_inline("SCAN 0 COUNT 1").await.ends_with(" *1 $5 app:1"));
        for command in [
            "MGET app:1 a",
            "SORT app:l BY nosort GET other:*",
            "EVAL \"redis.call('SET', 'app:1', 'no') return redis.call('GET', 'a')\" 1 app:1",
            "EVAL \"return redis.pcall('COPY', 'a', 'app:copy')\" 0",
            "EVAL \"return redis.call('SET', 'z:1', 'no')\" 1 z:1",
            "EVAL \"return redis.call('PUBLISH', 'other:news', 'no')\" 0",
            "MULTI\r\nSET app:1 no\r\nGET a\r\nEXEC",
            "MULTI\r\nEVAL \"return redis.call('GET', 'a')\" 1 app:1\r\nEXEC",
            "EVAL \"return redis.call('KEYS', 'other:*')\" 0",
            "EVAL \"return redis.call('RANDOMKEY')\" 0",
            "EVAL \"return redis.call('DBSIZE')\" 0",
            "EVAL \"return redis.call('FLUSHDB')\" 0",
            "MULTI\r\nFLUSHALL\r\nEXEC",
            "PSUBSCRIBE ap*",
        ] {
            let reply = writer.run_inline(command).await;
            assert!(reply.contains("-NOPERM") && !reply.contains("secret"), "{command}: {reply}");
        }
        assert_eq!(writer.run_inline("EVAL \"return redis.call('MGET', 'app:1', 'z:1')\" 0").await, "*2 $1 x $1 z");
        assert_eq!(writer.run_inline("CLIENT NOSUCH").await, "-ERR unknown subcommand");
        assert!(admin.run_inline("ACL LOG 1").await.contains("channel $7 context"));
    });
}

#[test]
fn revoked_rights_apply_to_open_connections() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, "admin").await;
        assert_eq!(admin.run_inline("ACL SETUSER ada on >pw ~app:* &app:* +@all").await, "+OK");
        let connect = || RespTestClient::connect_and_log_in(&port, "ada pw");
        let (mut queuing, mut waiting, mut listening) = tokio::join!(connect(), connect(), connect());
        queuing.send("MULTI\r\nSET app:k v\r\n").await;
        queuing.expect_bytes(b"+OK\r\n+QUEUED\r\n").await;
        listening.send("SUBSCRIBE app:c\r\n").await;
        listening.expect_bytes(b"*3\r\n$9\r\nsubscribe\r\n$5\r\napp:c\r\n:1\r\n").await;
        pops::send_and_wait_until_blocked(&port, &mut waiting, "BLPOP app:l 0").await;
        assert_eq!(RespTestClient::connect_and_log_in(&port, "other").await.run_inline("PUBSUB CHANNELS").await, "*0");

        admin.run_inline("ACL SETUSER ada resetkeys resetchannels\r\nRPUSH app:l job\r\nPUBLISH app:c news").await;
        assert!(queuing.run_inline("EXEC").await.starts_with("-NOPERM"));
        waiting.expect_bytes(b"-NOPERM").await;
        assert_eq!(listening.read_to_end().await, "");
        assert_eq!(admin.run_inline("EXISTS app:k app:l\r\nACL DELUSER ada nobody").await, ":1 :1");
        assert!(queuing.run_and_quit("PING").await.starts_with("-NOAUTH"));
    });
}

#[test]
fn removing_a_cluster_token_logs_out_the_connections_that_used_it() {
    with_auth_port(1, async |port| {
        let next = "the-next-token-of-the-nodes";
        let connect = || RespTestClient::connect_and_log_in(&port, TOKEN);
        let (mut idle, mut waiting, mut listening) = tokio::join!(connect(), connect(), connect());
        listening.send("SUBSCRIBE c\r\n").await;
        listening.expect_bytes(b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n").await;
        pops::send_and_wait_until_blocked(&port, &mut waiting, "BLPOP l 0").await;
        port.node.token().replace(&ClusterToken::new(format!("{next}\n{TOKEN}").as_bytes()).unwrap());
        assert_eq!(idle.run_inline("SET k v").await, "+OK");

        let mut renewed = RespTestClient::connect_and_log_in(&port, next).await;
        port.node.token().replace(&ClusterToken::new(next.as_bytes()).unwrap());
        renewed.run_inline("RPUSH l job\r\nPUBLISH c news").await;
        waiting.expect_bytes(b"-NO").await;
        assert_eq!(listening.read_to_end().await, "");
        assert!(idle.run_and_quit("DEL k").await.starts_with("-NOAUTH"));
        assert_eq!(renewed.run_inline("EXISTS k l").await, ":2");
    });
}

#[test]
fn deleting_users_together_with_default_deletes_nobody() {
    with_auth_port(1, async |port| {
        let mut root = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        let refusal = root.run_inline("ACL DELUSER other default").await;
        assert!(refusal.starts_with("-ERR"), "{refusal}");
        assert_eq!(root.run_inline("ACL DELUSER other").await, ":1");
    });
}

#[test]
fn an_administrator_can_delete_itself_together_with_others() {
    with_auth_port(1, async |port| {
        let (mut admin, mut reply) = (RespTestClient::connect_and_log_in(&port, "admin").await, [0; 4]);
        // Anything behind it would be refused.
        admin.send("ACL DELUSER admin other admin\r\n").await;
        admin.stream.read_exact(&mut reply).await.expect("it answers");
        assert_eq!(&reply, b":2\r\n");
        let mut root = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        assert_eq!(root.run_inline("ACL DELUSER admin other").await, ":0");
    });
}

#[test]
fn monitors_see_no_secrets_and_end_with_their_rights() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        let mut monitor = RespTestClient::connect_and_log_in(&port, "admin").await;
        monitor.send("MONITOR\r\n").await;
        monitor.expect_bytes(b"+OK\r\n").await;
        let commands = "GET secret\r\nAUTH a secret\r\nHELLO 2 AUTH a secret";
        RespTestClient::connect(&port).run_and_quit(commands).await;
        admin.run_inline("ACL SETUSER ada >secret\r\nACL SETUSR ada >secret\r\nsecret").await;
        let seen = monitor.read_until("\"end\"").await;
        assert!(seen.contains(r#""AUTH" "(redacted)" "(redacted)""#) && !seen.contains("secret"), "{seen}");
        admin.run_inline("ACL DELUSER admin\r\nGET hidden").await;
        assert_eq!(monitor.read_to_end().await, "");
    });
}

#[test]
fn users_cannot_redirect_sentinel_clients() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        assert_eq!(admin.run_inline("ACL SETUSER ada on >pw ~* &* +@all").await, "+OK");
        let mut ada = RespTestClient::connect_and_log_in(&port, "ada pw").await;
        assert!(ada.run_inline("PUBLISH a 1\r\nPUBLISH +switch-master x").await.starts_with(":0 -NOPERM"));
        assert!(ada.run_inline("EVAL \"redis.call('PUBLISH', '+switch-master', 'x')\" 0").await.starts_with("-NOPERM"));
        assert!(ada.run_and_quit("SUBSCRIBE +switch-master").await.starts_with("*3"));
    });
}

#[test]
fn a_subscription_ends_when_its_user_loses_the_command() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, "admin").await;
        for command in ["subscribe", "psubscribe", "ssubscribe"] {
            for publishes in [false, true] {
                assert_eq!(admin.run_inline("ACL SETUSER ada on >pw &app:* +@all").await, "+OK");
                let mut listener = RespTestClient::connect_and_log_in(&port, "ada pw").await;
                assert!(listener.run_inline(&format!("HELLO 3\r\n{command} app:c")).await.ends_with(":1"));
                assert_eq!(admin.run_inline("ACL SETUSER ada -publish").await, "+OK");
                assert_eq!(listener.run_inline("PING").await, "+PONG");
                assert_eq!(admin.run_inline(&format!("ACL SETUSER ada -{command}")).await, "+OK");
                if publishes {
                    admin.run_inline("PUBLISH app:c news\r\nSPUBLISH app:c news").await;
                }
                let rest = tokio::time::timeout(Duration::from_secs(2), listener.read_to_end()).await;
                assert_eq!(rest.as_deref(), Ok(""), "{command}");
            }
        }
    });
}

#[test]
fn nothing_that_a_browser_sends_is_executed() {
    with_port(1, async |port| {
        for opening in ["SET /k HTTP/1.1\r\nHost: a\r\n", "\x16\x03\x01\r\nSET /k 1\r\n"] {
            let reply = RespTestClient::connect(&port).run_and_quit(opening).await;
            assert_eq!(reply, "-ERR Protocol error: this is no HTTP port\\r\\n");
            assert_eq!(RespTestClient::connect(&port).run_inline("EXISTS /k").await, ":0");
        }
    });
}

#[test]
fn tracking_tells_nothing_of_other_databases_or_of_keys_that_a_user_may_not_read() {
    with_auth_port(2, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        let (flush, invalidate) = (">2 $10 invalidate _", ">2 $10 invalidate *1 $5 app:k");
        for options in ["", "NOLOOP", "BCAST PREFIX app:"] {
            admin.run_inline("ACL SETUSER ada reset on >pw ~app:* +@all -select").await;
            let mut ada = RespTestClient::connect_and_log_in(&port, "ada pw").await;
            ada.run_tracked(&format!("HELLO 3\r\nCLIENT TRACKING ON {options}\r\nGET app:k")).await;
            assert_eq!(admin.run_inline("SELECT 1\r\nSET app:k 1\r\nFLUSHDB\r\nSELECT 0").await, "+OK +OK +OK +OK");
            assert_eq!(admin.run_inline("SELECT 2\r\nFLUSHDB\r\nSELECT 0").await, "+OK +OK +OK");
            assert_eq!(ada.pushes().await, "", "{options}");
            admin.run_inline("SET app:k 1").await;
            assert_eq!(ada.pushes().await, invalidate, "{options}");
            ada.run_tracked("GET app:k").await;
            admin.run_inline("FLUSHDB").await;
            assert_eq!(ada.pushes().await, flush, "{options}");
        }
        let mut ada = RespTestClient::connect_and_log_in(&port, "ada pw").await;
        ada.run_tracked("HELLO 3\r\nCLIENT TRACKING ON\r\nGET app:k").await;
        admin.run_inline("ACL SETUSER ada resetkeys\r\nSET app:k 2").await;
        assert_eq!(ada.pushes().await, flush, "it drops what it will hear no more of");

        let grant = RolePermissions { write: vec![String::new()], commands: vec!["+set".into()], ..Default::default() };
        change_acl(&port.authenticator, &port.node, &AclChange::SetRole("writer", grant)).await.unwrap();
        let mut writer = RespTestClient::connect_and_log_in(&port, "writer").await;
        assert!(writer.run_inline("CLIENT TRACKING ON BCAST").await.starts_with("-NOPERM"));
    });
}

#[test]
fn notifications_tell_nothing_of_other_databases() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        let setup =
            "SET ready 1\r\nACL SETUSER ada on >pw ~* &* +@all -select\r\nCONFIG SET notify-keyspace-events KEA";
        assert_eq!(admin.run_inline(setup).await, "+OK +OK +OK");
        let mut ada = RespTestClient::connect_and_log_in(&port, "ada pw").await;
        ada.send("PSUBSCRIBE *\r\n").await;
        ada.read_until(":1").await;
        let writes = "SELECT 1\r\nSET secret 1\r\nFLUSHDB\r\nSELECT 0\r\nSET page 1";
        assert_eq!(admin.run_inline(writes).await, "+OK +OK +OK +OK +OK");
        let heard = tokio::time::timeout(Duration::from_secs(9), ada.read_until("page")).await.unwrap();
        assert!(heard.contains("page") && !heard.contains("secret") && !heard.contains("@1"), "{heard}");
    });
}

#[test]
fn tracking_reveals_no_forbidden_key() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        assert_eq!(admin.run_inline("ACL SETUSER ada on >pw ~app:* +@all").await, "+OK");
        let redirect = format!("REDIRECT {}", admin.id().await);
        let mut ada = RespTestClient::connect_and_log_in(&port, "ada pw").await;
        for options in ["BCAST", "BCAST PREFIX app", "BCAST PREFIX app: PREFIX b", &redirect] {
            let reply = ada.run_inline(&format!("CLIENT TRACKING ON {options}")).await;
            assert!(reply.starts_with("-NOPERM"), "{options}: {reply}");
        }
        assert!(ada.run_inline("HELLO 3\r\nCLIENT TRACKING ON BCAST PREFIX app:").await.ends_with("+OK"));
        assert_eq!(admin.run_inline("ACL SETUSER ada resetkeys").await, "+OK");
        let rest = tokio::time::timeout(Duration::from_secs(2), ada.read_to_end()).await;
        assert!(rest.is_ok(), "it is disconnected");
    });
}

#[test]
fn a_client_that_never_logs_in_is_disconnected() {
    with_auth_port(1, async |port| {
        let (mut user, began) = (RespTestClient::connect_and_log_in(&port, "reader").await, Instant::now());
        assert_eq!(RespTestClient::connect(&port).read_to_end().await, "");
        assert_eq!(began.elapsed().as_secs(), 30);
        assert_eq!(user.run_inline("ACL WHOAMI").await, "$6 reader");
    });
}

#[test]
fn an_admin_deleted_in_its_pipeline_changes_nothing() {
    with_auth_port(1, async |port| {
        let (mut root, mut admin) = tokio::join!(
            RespTestClient::connect_and_log_in(&port, TOKEN),
            RespTestClient::connect_and_log_in(&port, "admin")
        );
        root.run_inline("SETRANGE large 900000 x").await;
        admin.send("GET large\r\nFLUSHALL\r\n").await;
        admin.expect_bytes(b"$900001").await;
        assert_eq!(root.run_inline("ACL DELUSER admin").await, ":1");
        assert!(admin.run_and_quit("").await.contains("-NOPERM"));
        assert_eq!(root.run_inline("DBSIZE").await, ":1");
    });
}

#[test]
fn notifications_reveal_no_forbidden_key() {
    with_auth_port(1, async |port| {
        let (mut admin, mut writer) = tokio::join!(
            RespTestClient::connect_and_log_in(&port, TOKEN),
            RespTestClient::connect_and_log_in(&port, "writer")
        );
        admin.run_inline("ACL SETUSER writer &* +@pubsub\r\nCONFIG SET notify-keyspace-events KEA").await;
        let mut listener = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        listener.run_inline("HELLO 3\r\nSUBSCRIBE __keyspace@0__:secret").await;
        let tried = writer.run_inline("PUBSUB CHANNELS\r\nPUBLISH __keyevent@0__:del app:1").await;
        assert!(tried.starts_with("*0 -NOPERM"), "{tried}");
        writer.run_inline("HELLO 3\r\nPSUBSCRIBE *").await;
        admin.run_inline("SET secret v\r\nSET app:k v").await;
        writer.expect_bytes(b">4\r\n$8\r\npmessage\r\n$1\r\n*\r\n$20\r\n__keyspace@0__:app:k").await;
    });
}

#[test]
fn prefixes_apply_in_every_database_unless_the_role_lacks_select() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        assert_eq!(admin.run_inline("ACL SETUSER zero on >secret ~* +@all -select").await, "+OK");
        let mut writer = RespTestClient::connect_and_log_in(&port, "writer").await;
        let replies = writer.run_inline("SELECT 1\r\nSET app:k v\r\nSET other:k v").await;
        assert!(replies.starts_with("+OK +OK -NOPERM"), "{replies}");
        let mut zero = RespTestClient::connect_and_log_in(&port, "zero secret").await;
        assert_eq!(zero.run_inline("SET k v").await, "+OK");
        let script = "EVAL \"redis.call('SELECT', 1) return redis.call('GET', 'app:k')\" 0";
        let in_1 = ["GET app:k", "KEYS *", "DBSIZE", "FLUSHDB"].map(|command| format!("SELECT 1\r\n{command}"));
        for command in ["MOVE k 1", "COPY k k DB 1", script].into_iter().chain(in_1.iter().map(String::as_str)) {
            let reply = zero.run_inline(command).await;
            assert!(reply.contains("no permissions"), "{command}: {reply}");
        }
        assert_eq!(writer.run_inline("KEYS *").await, "*1 $5 app:k");
    });
}

#[test]
fn acl_rules_may_name_subcommands_and_commands_that_are_missing() {
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        let users = "ACL SETUSER limiter on >a-test-password ~rate:* +evalsha +script|load\r\n\
                     ACL SETUSER web on >b-test-password ~* +@all -flushall -debug -shutdown";
        assert_eq!(admin.run_inline(users).await, "+OK +OK");
        let limiter = RespTestClient::connect(&port);
        let replies = limiter.run_and_quit("AUTH limiter a-test-password\r\nSCRIPT LOAD return\r\nSCRIPT FLUSH").await;
        assert!(replies.starts_with("+OK\\r\\n$40") && replies.contains("-NOPERM"), "{replies}");
        let mut limiter = RespTestClient::connect_and_log_in(&port, "limiter a-test-password").await;
        let hash = limiter.run_inline("SCRIPT LOAD return(7)").await.split_off(4);
        let replies =
            limiter.run_inline(&format!("EVALSHA {hash} 1 rate:1\r\nEVALSHA {hash} 1 other\r\nEVAL return(7) 0")).await;
        assert!(replies.starts_with(":7 -NOPERM") && replies.matches("-NOPERM").count() == 2, "{replies}");
        let web = RespTestClient::connect(&port);
        let replies = web.run_and_quit("AUTH web b-test-password\r\nSET k 1\r\nFLUSHALL").await;
        assert!(replies.starts_with("+OK\\r\\n+OK\\r\\n-NOPERM"), "{replies}");
    });
}

#[test]
fn a_password_without_a_name_has_the_rights_of_default_and_its_hash_is_no_password() {
    const DIGEST_OF_SECRET: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    with_auth_port(1, async |port| {
        let mut admin = RespTestClient::connect_and_log_in(&port, TOKEN).await;
        assert_eq!(admin.run_inline(&format!("ACL SETUSER default on #{DIGEST_OF_SECRET} ~app:* +@all")).await, "+OK");
        let mut client = RespTestClient::connect_and_log_in(&port, "secret").await;
        assert_eq!(client.run_inline("SET app:k 1").await, "+OK");
        for denied in ["SET other 1", "ACL SETUSER default +@admin", "CONFIG SET requirepass mine"] {
            assert!(client.run_inline(denied).await.starts_with("-NOPERM"), "{denied}");
        }
        assert_eq!(admin.run_inline("SET other 1").await, "+OK", "the cluster token is not confined");
        assert!(!admin.run_inline("ACL LIST").await.contains(DIGEST_OF_SECRET));
        assert_eq!(admin.run_inline("CONFIG SET requirepass newer").await, "+OK");
        let mut client = RespTestClient::connect_and_log_in(&port, "newer").await;
        assert!(client.run_inline("SET other 1").await.starts_with("-NOPERM"), "a new password grants nothing");
        assert_eq!(admin.run_inline(&format!("ACL SETUSER default #{DIGEST_OF_SECRET}")).await, "+OK");
        let refusal = RespTestClient::connect(&port).run_and_quit(&format!("AUTH {DIGEST_OF_SECRET}")).await;
        assert!(refusal.starts_with("-WRONGPASS"), "{refusal}");
    });
}
