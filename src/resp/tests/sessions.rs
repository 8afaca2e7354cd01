//! Sessions, locks and the modifiers of transactions on the Redis port.

use super::*;

async fn number(client: &mut RespTestClient, command: &str) -> u64 {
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
