//! Sessions, locks and the modifiers of transactions on the Redis port.

use super::*;

pub(super) async fn number(client: &mut RespTestClient, command: &str) -> u64 {
    let reply = client.run_inline(command).await;
    reply.strip_prefix(':').and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("{command}: {reply}"))
}

#[test]
fn fence_guards_a_transaction_on_any_shards() {
    for shards in [1, 6] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            let session = number(&mut client, "SESSION OPEN 60000").await;
            let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 a";
            for (count, commands) in (1..).zip(["INCR a", script, "SET b 1\r\nSET c 1\r\nINCR a"]) {
                let token = number(&mut client, &format!("LOCK job {session}")).await;
                let transaction = format!("MULTI\r\nFENCE job {token}\r\n{commands}\r\nEXEC");
                let replies = client.run_inline(&transaction).await;
                assert!(replies.contains(" +OK") && replies.ends_with(&format!(":{count}")), "{replies}");
                assert_eq!(client.run_inline(&format!("UNLOCK job {session}")).await, "+OK");
                let replies = client.run_inline(&format!("{transaction}\r\nGET a")).await;
                assert!(replies.contains("-FENCED") && replies.ends_with(&format!("$1 {count}")), "{replies}");
            }
            for bad in ["FENCE job x", "FENCE job", "FENCE a 1\r\nFENCE b 2"] {
                let replies = client.run_inline(&format!("MULTI\r\n{bad}\r\nDEL a\r\nEXEC\r\nEXISTS a")).await;
                assert!(replies.contains("-EXECABORT") && replies.ends_with(":1"), "{replies}");
            }
            assert_eq!(client.run_inline("FENCE job 1").await, "-ERR this command belongs between MULTI and EXEC");
            assert!(client.run_inline("MULTI\r\nFENCE job 1\r\nEXEC").await.contains("-FENCED"));
        });
    }
}

#[test]
fn lock_waits_and_says_whether_the_session_is_still_queued() {
    with_port(1, async |port| {
        let (mut ann, mut bob) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        let (a, b) = (number(&mut ann, "SESSION OPEN 60000").await, number(&mut bob, "SESSION OPEN 60000").await);
        let first = number(&mut ann, &format!("LOCK job {a} VALUE ann")).await;
        assert_eq!(bob.run_inline(&format!("LOCK job {b}\r\nLOCK job {b} WAIT 20")).await, "$-1 $-1");
        assert_eq!(number(&mut bob, &format!("LOCK job {b} KEEPPLACE")).await, 0);
        let info = ann.run_inline("LOCKINFO job").await;
        assert!(
            info.contains(&format!(":{first} $7 permits :1 $5 value $3 ann")) && info.ends_with("waiter-count :1"),
            "{info}"
        );
        let (wait, close) = (format!("LOCK job {b} WAIT 30000"), format!("SESSION CLOSE {a}"));
        let (second, closed) = tokio::join!(number(&mut bob, &wait), ann.run_inline(&close));
        assert!(first < second && closed == "+OK");
        for (command, error) in [
            (format!("SESSION KEEPALIVE {a}"), "-NOSESSION"),
            (format!("UNLOCK other {b}"), "-NOTHELD"),
            (format!("LOCK job {b} SHARED"), "-ERR the session already holds"),
            (format!("LOCK job {b} PERMITS 0"), "-ERR a lock has 1 to 1000"),
            (format!("LOCK job {b} WAIT"), "-ERR syntax"),
            (format!("LOCK '' {b}"), "-ERR the name of a lock"),
            ("SESSION OPEN 0".to_owned(), "-ERR the TTL of a session is between 2s and 24h"),
        ] {
            let reply = ann.run_inline(&command).await;
            assert!(reply.starts_with(error), "{command}: {reply}");
        }
    });
}

#[test]
fn late_unlock_or_lock_that_is_named_touches_no_other_grant() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let session = number(&mut client, "SESSION OPEN 60000").await;
        let (lock, unlock) = (format!("LOCK job {session}"), format!("UNLOCK job {session}"));
        let first = number(&mut client, &format!("{lock} IDEMPOTENT a")).await;
        assert_eq!(client.run_inline(&format!("{unlock} IDEMPOTENT b\r\n{lock} IDEMPOTENT a")).await, "+OK $-1");
        let second = number(&mut client, &lock).await;
        assert!(
            client
                .run_inline(&format!("{unlock} IDEMPOTENT b\r\n{unlock} FENCE {first}"))
                .await
                .starts_with("+OK -NOTHELD")
        );
        assert_eq!(client.run_inline(&format!("{unlock} FENCE {second}")).await, "+OK");
        assert!(client.run_inline(&format!("{unlock} FENCE")).await.starts_with("-ERR syntax"));
    });
}

#[test]
fn waiters_that_disconnect_hold_no_place_and_no_permit_and_never_block_a_free_lock() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let holder = number(&mut client, "SESSION OPEN 600000").await;
        number(&mut client, &format!("LOCK job {holder}")).await;
        let mut waiters = Vec::new();
        for command in ["LOCK job _ WAIT 30000\r\nSET unguarded 1", "LOCK job _ WAIT 30000 KEEPPLACE"] {
            let (session, mut waiter) =
                (number(&mut client, "SESSION OPEN 600000").await, RespTestClient::connect(&port));
            waiter.send(command.replace('_', &session.to_string()) + "\r\n").await;
            waiters.push(waiter);
        }
        while waiters.len() < steadfast_codec::limits::KEY_WAITS_MAX {
            let mut observer = RespTestClient::connect(&port);
            observer.send("LOCKINFO vacant WAIT 30000\r\n").await;
            waiters.push(observer);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(client.run_inline("LOCKINFO job").await.ends_with("waiter-count :2"));
        assert!(client.run_inline("LOCKINFO vacant WAIT 500").await.contains("already waiting"));
        number(&mut client, &format!("LOCK free {holder} WAIT 1000")).await;
        drop(waiters);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(client.run_inline("LOCKINFO job\r\nEXISTS unguarded").await.ends_with("waiter-count :1 :0"));
        assert!(client.run_inline("LOCKINFO vacant WAIT 500").await.ends_with("waiter-count :0"));
    });
}

#[test]
fn client_that_closes_its_side_of_the_connection_still_locks_and_unlocks() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let session = number(&mut client, "SESSION OPEN 60000").await;
        client.send(format!("LOCK job {session}\r\nUNLOCK job {session}\r\n")).await;
        client.stream.shutdown().await.expect("it is open");
        let mut replies = String::new();
        client.stream.read_to_string(&mut replies).await.expect("it answers");
        assert!(replies.starts_with(":1") && replies.ends_with("\r\n+OK\r\n"), "{replies}");
    });
}

#[test]
fn keys_skips_no_sequential_key() {
    with_port(6, async |port| {
        let (mut reader, mut made) = (RespTestClient::connect(&port), Vec::new());
        // Enough for a walk over the shards to take several turns.
        let padding: String = (0..6_000).map(|number| format!(" q/pad{number} 1")).collect();
        let words: Vec<_> = ["MSET"].into_iter().chain(padding.split_whitespace()).collect();
        assert_eq!(reader.run_encoded(&encode_command(&words)).await, "+OK\r\n");
        let (is_done, mut listings) = (std::cell::Cell::new(false), Vec::new());
        let write = async |_| {
            let (mut writer, mut made) = (RespTestClient::connect(&port), Vec::new());
            for _ in 0..10 {
                made.push(writer.run_inline("SETSEQ q/ v").await);
            }
            is_done.set(true);
            made
        };
        let read = async {
            while !is_done.get() && listings.len() < 40 {
                listings.push(reader.run_inline("KEYS q/[0-9]*").await);
            }
        };
        made.extend(tokio::join!(futures_util::future::join_all((0..4).map(write)), read).0.concat());
        made.sort();
        assert!(listings.iter().any(|listing| listing != "*0"));
        for listing in listings {
            let keys = listing.split_once(' ').map_or("", |(_, keys)| keys);
            assert!(made.join(" ").starts_with(keys), "{listing}");
        }
    });
}

#[test]
fn transaction_may_be_ephemeral_and_idempotent_and_sequential_keys_ascend() {
    for shards in [1, 6] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            let session = number(&mut client, "SESSION OPEN 60000").await;
            let transaction = format!("MULTI\r\nEPHEMERAL {session}\r\nIDEMPOTENT k\r\nINCR a\r\nRPUSH b x\r\nEXEC");
            for _ in 0..2 {
                assert!(client.run_inline(&transaction).await.ends_with("*4 +OK +OK :1 :1"));
            }
            assert!(client.run_inline("MULTI\r\nIDEMPOTENT k\r\nINCR a\r\nEXEC").await.contains("-KEYREUSED"));
            let numbered = format!("SETSEQ q/ v EPHEMERAL {session} IDEMPOTENT q");
            let first = client.run_inline(&numbered).await;
            assert_eq!(client.run_inline(&numbered).await, first);
            let second = client.run_inline("SETSEQ q/ v").await;
            assert!(first.starts_with("$18 q/") && first < second, "{first} {second}");
            let replies = client.run_inline(&format!("DBSIZE\r\nSESSION CLOSE {session}\r\nKEYS *")).await;
            assert_eq!(replies, format!(":4 +OK *1 {second}"));
        });
    }
}

#[test]
fn idempotent_transaction_counts_once_whatever_its_repeat_watches_or_the_script_cache_holds() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (count, watched) in (1..).zip(["b", "c", "d", "g"]) {
            let transaction = format!("MULTI\r\nIDEMPOTENT {watched}\r\nINCR a\r\nEXEC");
            for request in [format!("WATCH {watched}\r\n{transaction}"), transaction] {
                assert!(client.run_inline(&request).await.ends_with(&format!("+OK :{count}")), "{watched}");
            }
        }
        let script = "return(redis.call('INCR',KEYS[1]))";
        let hash = steadfast_lua::sha1_hex(script.as_bytes());
        let transaction = format!("MULTI\r\nIDEMPOTENT s\r\nEVALSHA {hash} 1 n\r\nEXEC");
        assert!(client.run_inline(&transaction).await.contains("-NOSCRIPT"));
        for before in [format!("SCRIPT LOAD \"{script}\""), "SCRIPT FLUSH".to_owned()] {
            client.run_inline(&before).await;
            assert!(client.run_inline(&transaction).await.ends_with("+OK :1"), "{before}");
        }
    });
}

#[test]
fn a_repeated_transaction_neither_publishes_nor_administers_again() {
    with_port(6, async |port| {
        let (mut client, mut subscriber) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        subscriber.send("SUBSCRIBE c\r\n").await;
        subscriber.read_until(":1").await;
        for (key, commands, first, repeat) in [
            ("a", "INCR n\r\nPUBLISH c 1\r\nECHO e", "+OK :1 :1 $1 e", "+OK :1 :1 $1 e"),
            ("b", "PUBLISH c 2", "*2 +OK :1", "*2 +OK :0"),
            ("b", "PUBLISH c 3", "*2 +OK :1", "*2 +OK :0"),
            ("c", "SCRIPT FLUSH", "*2 +OK +OK", "check its effect"),
        ] {
            for expected in [first, repeat] {
                let replies = client.run_inline(&format!("MULTI\r\nIDEMPOTENT {key}\r\n{commands}\r\nEXEC")).await;
                assert!(replies.ends_with(expected), "{commands}: {replies}");
            }
        }
        client.run_inline("PUBLISH c last").await;
        assert_eq!(subscriber.read_until("last").await.matches("message").count(), 4);
    });
}

#[test]
fn a_session_does_not_own_the_keys_from_which_it_only_takes() {
    for shards in [1, 6] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            for (commands, left) in [
                ("LMOVE jobs mine LEFT RIGHT", ":1 :0"),
                ("LPOP jobs\r\nRPUSH mine 1", ":1 :0"),
                ("SET jobs 1 NX\r\nLPOP jobs", ":1 :0"),
                ("LPOP jobs\r\nRPUSH jobs 1\r\nRPUSH mine 1", ":0 :0"),
                ("RPUSH mine 1 2\r\nLPOP mine", ":1 :0"),
            ] {
                let session = number(&mut client, "SESSION OPEN 60000").await;
                let work =
                    format!("DEL jobs\r\nRPUSH jobs 1 2 3\r\nMULTI\r\nEPHEMERAL {session}\r\n{commands}\r\nEXEC");
                let replies = client.run_inline(&work).await;
                assert!(!replies.contains(" -"), "{replies}");
                let end = format!("SESSION CLOSE {session}\r\nEXISTS jobs\r\nEXISTS mine");
                assert_eq!(client.run_inline(&end).await, format!("+OK {left}"), "{commands} on {shards} shards");
            }
        });
    }
}

#[test]
fn a_repeated_pop_returns_its_items_however_large_they_are() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let pushes: String = (0..200).map(|n| encode_command(&["RPUSH", "jobs", &format!("{n:01000}")])).collect();
        client.run_encoded(&pushes).await;
        let pop = "MULTI\r\nIDEMPOTENT batch\r\nLPOP jobs 100\r\nEXEC";
        let first = client.run_inline(pop).await;
        assert!(100_000 < first.len() && client.run_inline(pop).await == first);
        assert_eq!(client.run_inline("LLEN jobs").await, ":100");
    });
}
