//! Programs written for version 0.1 still compile and send the same requests, but for their idempotency keys.

#![expect(deprecated, reason = "that is what it is about")]

use bytes::Bytes;

use crate::api::incr::IncrRequest;
use crate::api::ops::{Op, PutOp};
use crate::api::problem::Outcome;
use crate::api::txn::TxnRequest;
use crate::kv::Condition;
use crate::kv::Level::{self, Linearizable};
use crate::{Client, ClientError};

async fn make_0_1_calls(client: &Client, ttl_ms: Option<u64>) -> Result<i64, ClientError> {
    client.put(b"k", "v".into(), None, &Condition::Always).await?;
    client.put(b"k", "v".into(), Some(60_000), &Condition::Absent).await?;
    let stored = client.put(b"k", Bytes::new(), ttl_ms, &Condition::Always).await?;
    let unchanged = Condition::EtagIs(stored.etag);
    client.put(b"k", "v".into(), "1".parse().ok(), &unchanged).await?;
    client.get(b"k", Linearizable).await?;
    client.get(b"k", Default::default()).await?;
    let level = Level::Stale { max_staleness_ms: Some(500), min_revision: None };
    client.mget(&[b"k".to_vec()], level).await?;
    let (key, value) = (Some("k".to_owned()), Some("v".to_owned()));
    let put = PutOp { key, value, ttl: Some("60s".to_owned()), ..PutOp::default() };
    client.batch(vec![Op::Put(put)]).await?;
    client.transact(&TxnRequest::default()).await?;
    let mut export = client.export(b"cart/", None).await?;
    while let Some(lines) = export.next().await? {
        client.import(lines, 1, false).await?;
    }
    let request = IncrRequest { ttl: Some("60s".to_owned()), ..IncrRequest::default() };
    Ok(client.increment(b"n", &request, &Condition::Always).await?.answer.value.0)
}

fn outcome_of_error(error: &ClientError) -> Outcome {
    match error {
        ClientError::Problem { problem, .. } => problem.outcome,
        ClientError::BadEndpoint { .. } | ClientError::Unreachable { .. } => Outcome::NotApplied,
        ClientError::NoAnswer { mutates, .. } | ClientError::Strange { mutates, .. } => {
            if *mutates {
                Outcome::Unknown
            } else {
                Outcome::NotApplied
            }
        }
    }
}

#[tokio::test]
async fn client_code_for_0_1_compiles_and_sends_the_same_requests() {
    let endpoints = ["http://127.0.0.1:1".to_owned()];
    let client = Client::new(&endpoints, None).expect("a good endpoint").routed();
    let error = make_0_1_calls(&client, Some(1)).await.expect_err("nobody listens there");
    assert_eq!(outcome_of_error(&error), error.outcome());

    let node = super::spawn_mock_node(super::STORED).await;
    let client = super::test_client(&[&node.endpoint]);
    let stored = client.put(b"k", "v".into(), Some(90_000), &Condition::Always).await;
    assert!(stored.is_ok() && node.last_request().starts_with("PUT /v1/kv/k?ttl=90s&sequence=1 "));
}

#[expect(dead_code, reason = "it is compiled; today's examples are run")]
mod put_get {
    use crate::kv::{Condition, Level};
    use crate::{Client, ClientError};

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), ClientError> {
        let endpoints = ["http://127.0.0.1:7301".to_owned(), "http://127.0.0.1:7302".to_owned()];
        let client = Client::new(&endpoints, None)?.routed();
        let stored = client.put(b"cart/42", "[]".into(), None, &Condition::Always).await?;
        // Fails with `precondition-failed` if somebody else was faster.
        client.put(b"cart/42", "[1]".into(), None, &Condition::EtagIs(stored.etag)).await?;
        match client.get(b"cart/42", Level::Linearizable).await?.found {
            Some(found) => println!("{}", String::from_utf8_lossy(&found.value)),
            None => println!("somebody has deleted it"),
        }
        Ok(())
    }
}

#[expect(dead_code, reason = "it is compiled; today's examples are run")]
mod compare_and_swap {
    use crate::api::problem::{Outcome, code};
    use crate::kv::{Condition, Level};
    use crate::{Client, ClientError};

    async fn try_add_to_set(client: &Client, key: &[u8], item: &str) -> Result<String, ClientError> {
        let found = client.get(key, Level::Linearizable).await?.found;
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

    fn should_retry(error: &ClientError) -> bool {
        match error {
            ClientError::Problem { problem, .. } => {
                problem.code == code::PRECONDITION_FAILED
                    || problem.outcome == Outcome::Unknown
                    || problem.status == 503
            }
            ClientError::NoAnswer { .. } | ClientError::Unreachable { .. } => true,
            ClientError::BadEndpoint { .. } | ClientError::Strange { .. } => false,
        }
    }
}

#[expect(dead_code, reason = "it is compiled; today's examples are run")]
mod counter {
    use crate::api::incr::IncrRequest;
    use crate::kv::Condition;
    use crate::{Client, ClientError, ENDPOINTS_DEFAULT};

    async fn increment(key: &[u8]) -> Result<i64, ClientError> {
        let client = Client::new(&ENDPOINTS_DEFAULT.map(str::to_owned), None)?.routed();
        let counted = client.increment(key, &IncrRequest::default(), &Condition::Always).await;
        Ok(counted?.answer.value.0)
    }
}

#[expect(dead_code, reason = "it is compiled; today's examples are run")]
mod read_your_writes {
    use bytes::Bytes;

    use crate::api::slot;
    use crate::kv::{Condition, Facts, Level};
    use crate::{Client, ClientError};

    /// The newest response metadata of each slot that this client wrote to.
    #[derive(Default)]
    struct LegacyClientSession(Vec<(u16, Facts)>);

    impl LegacyClientSession {
        async fn put(&mut self, client: &Client, key: &[u8], value: Bytes) -> Result<(), ClientError> {
            let facts = client.put(key, value, None, &Condition::Always).await?.facts;
            let slot = slot::of(key);
            self.0.retain(|(known, _)| *known != slot);
            self.0.push((slot, facts));
            Ok(())
        }

        async fn get(&self, client: &Client, key: &[u8]) -> Result<Option<Bytes>, ClientError> {
            let written = self.0.iter().find(|(slot, _)| *slot == slot::of(key));
            let min_revision = written.map(|(_, known)| known.applied);
            let stale = Level::Stale { max_staleness_ms: Some(1_000), min_revision };
            if let Ok(read) = client.get(key, stale).await
                && self.reflects_own_writes(&read.facts)
            {
                return Ok(read.found.map(|found| found.value));
            }
            let read = client.get(key, Level::Linearizable).await?;
            Ok(read.found.map(|found| found.value))
        }

        fn reflects_own_writes(&self, facts: &Facts) -> bool {
            let written = self.0.iter().filter(|(_, known)| known.shard == facts.shard);
            written.map(|(_, known)| known.applied).all(|applied| applied <= facts.applied)
        }
    }
}
