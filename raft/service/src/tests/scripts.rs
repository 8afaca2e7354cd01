//! The script cache across nodes.

use steadfast_codec::types::Database;

use super::*;

/// Returns the text that an `EVALSHA` runs there, if the node finds it.
async fn evalsha_text(host: &SimHost, hash: &Bytes) -> Option<Bytes> {
    host.node.commands().fetch_scripts(std::slice::from_ref(hash)).await;
    let call = host
        .node
        .commands()
        .parse_call(Database::ZERO, b"EVALSHA", vec![hash.clone(), "0".into()])
        .expect("it is valid");
    call.as_script().filter(|script| !script.is_hash).map(|script| script.text.clone())
}

#[test]
fn scripts_outlive_the_node_that_got_them_until_any_node_flushes() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let texts = ["return 1", "return 2"].map(Bytes::from);
        let hashes = texts.each_ref().map(|text| Bytes::from(steadfast_lua::sha1_hex(text)));
        hosts[0]
            .node
            .commands()
            .parse_call(Database::ZERO, b"EVAL", vec![texts[0].clone(), "0".into()])
            .expect("it is valid");
        assert_eq!(hosts[0].node.commands().load_script(&texts[1]).await.as_ref(), Ok(&hashes[1]));
        let restarted = hosts.remove(0).crash_and_restart(&fabric, 0).await;
        restarted.wait_until_ready().await;
        while !restarted.node.inner.ctx.transport().peers().iter().all(|peer| peer.is_connected()) {
            sleep(Duration::from_millis(10)).await;
        }
        hosts.push(restarted);
        for host in &hosts {
            for (hash, text) in hashes.iter().zip(&texts) {
                assert_eq!(evalsha_text(host, hash).await.as_ref(), Some(text));
            }
        }
        hosts[2].node.commands().flush_scripts().await;
        for host in &hosts {
            assert_eq!(evalsha_text(host, &hashes[1]).await, None);
        }
    });
}

#[test]
fn unreachable_peers_delay_script_commands_only_briefly() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        fabric.partition("m0", "m1");
        let started = Instant::now();
        let hash = hosts[0].node.commands().load_script(&"return 1".into()).await.expect("it compiles");
        hosts[0].node.commands().fetch_scripts(&vec![Bytes::from("0".repeat(40)); 100]).await;
        assert!(started.elapsed() < Duration::from_millis(1_100));
        assert!(evalsha_text(&hosts[1], &hash).await.is_some());
    });
}
