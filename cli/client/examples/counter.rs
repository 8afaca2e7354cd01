//! A counter that reports unknown outcomes.
//!
//! The client repeats an increment safely until its timeout. An outcome that is still unknown then is
//! returned to the caller, so no increment is silently lost or counted twice.
//!
//! ```sh
//! steadfast dev &
//! cargo run -p steadfast-client --example counter
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it did")]

use steadfast_client::api::problem::Outcome;
use steadfast_client::incr::Incr;
use steadfast_client::kv::Condition;
use steadfast_client::{Client, ClientError, ENDPOINTS_DEFAULT};

/// Maximum attempts: each waits for a leader, as long as a request may take.
const ATTEMPTS_MAX: usize = 10;

/// Adds one to the counter at `key`, and returns what it is then.
///
/// An error with [`Outcome::Unknown`] may still have incremented; no other error has. One of those
/// means that the key holds no number.
pub(crate) async fn increment(client: &Client, key: &[u8]) -> Result<i64, ClientError> {
    let mut attempt = 1;
    loop {
        match client.incr(key, &Incr::default(), &Condition::Always).await {
            Err(error) if attempt < ATTEMPTS_MAX && may_pass(&error) => attempt += 1,
            ended => return Ok(ended?.value()),
        }
    }
}

/// Returns whether nothing was applied and a retry may succeed.
fn may_pass(error: &ClientError) -> bool {
    let passes = match error {
        ClientError::Problem { problem, .. } => problem.status == 503,
        ClientError::NoAnswer { .. } | ClientError::Unreachable { .. } => true,
        ClientError::BadEndpoint { .. } | ClientError::Strange { .. } => false,
    };
    passes && error.outcome() == Outcome::NotApplied
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let client = Client::new(&ENDPOINTS_DEFAULT.map(str::to_owned), None)?.routed();
    println!("{} visits", increment(&client, b"visits").await?);
    Ok(())
}
