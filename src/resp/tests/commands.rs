//! What follows from the table of connection commands.

use super::*;

#[test]
fn command_info_reports_key_positions() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut ask = async |args: &str| client.run_inline(&format!("COMMAND {args}")).await;
        let get = "*6 $3 get :2 *1 +readonly :1 :1 :1";
        let mset = "*6 $4 mset :-3 *1 +write :1 :-1 :2";
        let ping = "*6 $4 ping :-1 *0 :0 :0 :0";
        assert_eq!(ask("INFO get MSET nosuch Ping").await, format!("*4 {get} {mset} $-1 {ping}"));
        let blpop = "*6 $5 blpop :-3 *2 +write +blocking :1 :-2 :1";
        let blmpop = "*6 $6 blmpop :-5 *3 +write +blocking +movablekeys :0 :0 :0";
        assert_eq!(ask("INFO blpop blmpop").await, format!("*2 {blpop} {blmpop}"));
        assert_eq!(ask("GETKEYS BLPOP a b 0").await, "*2 $1 a $1 b");
        assert_eq!(ask("INFO publish").await, "*1 *6 $7 publish :3 *1 +pubsub :0 :0 :0");
        assert_eq!(ask("GETKEYS MSET a 1 b 2").await, "*2 $1 a $1 b");
        assert_eq!(ask("GETKEYS PING").await, "-ERR Invalid command specified");
        assert_eq!(ask("NOSUCH").await, "-ERR unknown subcommand 'NOSUCH'. Try COMMAND HELP.");
        let count = ask("COUNT").await;
        assert!(ask("").await.starts_with(&format!("*{} ", &count[1..])));
        assert!(ask("DOCS ping").await.contains("$10 connection"));
    });
}
