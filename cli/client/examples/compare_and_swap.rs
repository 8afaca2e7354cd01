//! A read-modify-write that loses no concurrent update.
//!
//! The new value is stored only if the key still has the version that was read. Adding an item to a
//! set is idempotent, so an unknown outcome is resolved by retrying: the next read shows whether
//! anything is left to do.
//!
//! ```sh
//! steadfast dev &
//! cargo run -p steadfast-client --example compare_and_swap
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it did")]

use steadfast_client::api::problem::{Outcome, code};
use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::{Client, ClientError, ENDPOINTS_DEFAULT};

/// Retry limit: more failures than this are not just a race.
const ATTEMPTS_MAX: usize = 100;

/// Adds `item` to the set at `key`, a line each, and returns the set.
pub(crate) async fn add(client: &Client, key: &[u8], item: &str) -> Result<String, ClientError> {
    let mut attempt = 1;
    loop {
        match try_to_add(client, key, item).await {
            Err(error) if attempt < ATTEMPTS_MAX && may_be_repeated(&error) => attempt += 1,
            ended => return ended,
        }
    }
}

async fn try_to_add(client: &Client, key: &[u8], item: &str) -> Result<String, ClientError> {
    let found = client.get(key, Consistency::Linearizable).await?.found;
    let (set, unchanged) = match found {
        Some(found) => {
            let set = String::from_utf8_lossy(&found.value).into_owned();
            (set, Condition::EtagIs(found.etag))
        }
        None => (String::new(), Condition::Absent),
    };
    if set.lines().any(|line| line == item) {
        return Ok(set);
    }
    let larger = format!("{set}{item}\n");
    client.put(key, larger.clone().into(), None, &unchanged).await?;
    Ok(larger)
}

/// Returns whether to retry: after a lost race, an unapplied write or, since this change is
/// idempotent, an unknown outcome.
fn may_be_repeated(error: &ClientError) -> bool {
    match error {
        ClientError::Problem { problem, .. } => {
            problem.code == code::PRECONDITION_FAILED || problem.outcome == Outcome::Unknown || problem.status == 503
        }
        ClientError::NoAnswer { .. } | ClientError::Unreachable { .. } => true,
        ClientError::BadEndpoint { .. } | ClientError::Strange { .. } => false,
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let client = Client::new(&ENDPOINTS_DEFAULT.map(str::to_owned), None)?.routed();
    for item in ["milk", "bread", "milk"] {
        add(&client, b"shopping", item).await?;
    }
    let set = add(&client, b"shopping", "tea").await?;
    print!("{set}");
    Ok(())
}
