//! Connects with TLS and a token. `docs/use/connect.md` shows the same code, and a test compares the two.

#![expect(clippy::print_stdout, reason = "an example shows what it did")]

use std::path::Path;
use std::time::Duration;

use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::tls::Tls;
use steadfast_client::token::Token;
use steadfast_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let nodes = ["db1.example:7301", "db2.example:7301", "db3.example:7301"].map(String::from);
    let tls = Tls::read(Some(Path::new("ca.pem")), None)?;
    let token = Token::read(Path::new("web.token"))?;
    let client = Client::encrypted(&nodes, Some(Duration::from_secs(5)), tls)?.with_token(token).routed();

    client.put(b"shop/greeting", "hello".into(), None, &Condition::Always).await?;
    if let Some(found) = client.get(b"shop/greeting", Consistency::Linearizable).await?.found {
        println!("{}", String::from_utf8_lossy(&found.value)); // -> hello
    }
    Ok(())
}
