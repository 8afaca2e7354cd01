//! A first example. `docs/use/rust-client.md` shows the same code, and a test compares the two.

#![expect(clippy::print_stdout, reason = "an example shows what it did")]

use std::time::Duration;

use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::new(&["127.0.0.1:7301, 127.0.0.1:7302".into()], None)?.routed();
    let stored = client.put(b"cart/42", "[]".into(), None, &Condition::Always).await?;
    // Fails with `precondition-failed` if somebody else was faster.
    let unchanged = Condition::EtagIs(stored.etag);
    client.put(b"cart/42", "[1]".into(), Duration::from_secs(60), &unchanged).await?;
    match client.get(b"cart/42", Consistency::Linearizable).await?.found {
        Some(found) => println!("{}", String::from_utf8_lossy(&found.value)),
        None => println!("it was deleted"),
    }
    Ok(())
}
