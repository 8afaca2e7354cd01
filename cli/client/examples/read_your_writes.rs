//! Cheap reads at any node that never miss the client's own writes.
//!
//! A stale read is served locally, so it may predate this client's last write. Each response
//! carries its shard's mutation count, and a stale read can require at least that count. If the
//! response is behind anyway (the slot may have moved to a shard with another count), the read is
//! repeated linearizably.
//!
//! ```sh
//! steadfast dev &
//! cargo run -p steadfast-client --example read_your_writes
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it did")]

use bytes::Bytes;
use steadfast_client::api::slot;
use steadfast_client::kv::{Condition, Consistency, Facts};
use steadfast_client::{Client, ClientError, ENDPOINTS_DEFAULT};

/// The newest response metadata of each slot that this client wrote to.
#[derive(Default)]
pub(crate) struct OwnWrites(Vec<(u16, Facts)>);

impl OwnWrites {
    /// Stores a value, and remembers its shard's position.
    pub(crate) async fn put(&mut self, client: &Client, key: &[u8], value: Bytes) -> Result<(), ClientError> {
        let facts = client.put(key, value, None, &Condition::Always).await?.facts;
        let slot = slot::of(key);
        self.0.retain(|(known, _)| *known != slot);
        self.0.push((slot, facts));
        Ok(())
    }

    /// Reads a value that is at least as new as this client's own writes.
    pub(crate) async fn get(&self, client: &Client, key: &[u8]) -> Result<Option<Bytes>, ClientError> {
        let written = self.0.iter().find(|(slot, _)| *slot == slot::of(key));
        let min_revision = written.map(|(_, known)| known.applied);
        let stale = Consistency::Stale { max_staleness_ms: Some(1_000), min_revision };
        if let Ok(read) = client.get(key, stale).await
            && self.covers(&read.facts)
        {
            return Ok(read.found.map(|found| found.value));
        }
        let read = client.get(key, Consistency::Linearizable).await?;
        Ok(read.found.map(|found| found.value))
    }

    /// Returns whether an answer reflects all of this client's writes to the answer's shard.
    fn covers(&self, facts: &Facts) -> bool {
        let written = self.0.iter().filter(|(_, known)| known.shard == facts.shard);
        written.map(|(_, known)| known.applied).all(|applied| applied <= facts.applied)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let client = Client::new(&ENDPOINTS_DEFAULT.map(str::to_owned), None)?.routed();
    let mut own_writes = OwnWrites::default();
    own_writes.put(&client, b"profile", "blue".into()).await?;
    let value = own_writes.get(&client, b"profile").await?.expect("it was just written");
    println!("{}", String::from_utf8_lossy(&value));
    Ok(())
}
