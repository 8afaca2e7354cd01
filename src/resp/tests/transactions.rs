//! `EXEC` runs only if all that was to be watched is unchanged.

use super::*;

#[test]
fn exec_does_not_run_after_a_failed_watch() {
    with_port(1, async |port| {
        let mut client = Client::connect(&port);
        let many: Vec<_> = (0..=1_000).map(|n| format!("k{n}")).collect();
        for keys in [vec!["k".repeat(2_000)], vec!["k".repeat(2 << 20)], many] {
            let watch = encode(&[vec!["WATCH".to_owned()], keys].concat());
            assert!(client.exchange(&watch).await.starts_with("-ERR"));
            let replies = client.ask("WATCH k1\r\nMULTI\r\nINCR a\r\nEXEC\r\nGET a").await;
            assert!(replies.contains("-EXECABORT") && replies.ends_with("$-1"), "{replies}");
        }
        let replies = client.ask("WATCH ''\r\nUNWATCH\r\nMULTI\r\nINCR a\r\nUNWATCH\r\nEXEC").await;
        assert!(replies.ends_with("*2 :1 +OK"), "{replies}");
    });
}
