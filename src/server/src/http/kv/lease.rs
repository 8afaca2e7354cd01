//! `GET /v1/kv/{key}?on_miss=lease`: one client that misses a key gets a lease to fetch the value, and names it in the
//! `If-Match` of its PUT; the others wait for that.

use steadfast_service::Node;
use steadfast_service::keys::blocking::{FillPolicy, FillRead, LongPollReadError};

use super::wait::LongPoll;
use crate::listener::DrainSignal;

/// A read by a client that, on a miss, can fetch the value from its origin and fill the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaseParams {
    /// The key, and how long to wait for another client's fetch.
    pub(super) wait: LongPoll,
    pub(super) timing: FillPolicy,
}

pub(super) async fn get_or_acquire_fill_lease(
    node: &Node,
    fetch: &LeaseParams,
    mut draining: DrainSignal,
) -> Result<FillRead, LongPollReadError> {
    node.keys()
        .get_or_lease(fetch.wait.as_blocking_read(), fetch.timing, Box::pin(draining.wait_for_drain_or_client_eof()))
        .await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::future::join_all;
    use steadfast_codec::types::{Database, Key, TtlMs, Value};
    use steadfast_raft::node::api::ReadConsistency;
    use steadfast_state::commands::CommandSpec;
    use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
    use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};
    use tokio::sync::watch;
    use tokio::time::{Instant, sleep};

    use super::super::condition::ReadPreconditions;
    use super::*;
    use crate::resp::tests::with_node;

    /// How many miss a key at the same time.
    const CALLERS: usize = 1_000;
    const SECOND: Duration = Duration::from_secs(1);

    fn test_key(name: &'static str) -> Key {
        Key::try_from(Bytes::from(name)).expect("short")
    }

    async fn write_command(node: &Node, request: WriteRequest) -> WriteResult {
        let deadline = Instant::now() + 10 * SECOND;
        node.keys().write(request, deadline).await.expect("it is alone").body
    }

    async fn put(node: &Node, name: &'static str, ttl_s: u64, condition: Option<Predicate>) -> WriteResult {
        let (key, value) = (test_key(name), Value::try_from(Bytes::from("v")).expect("short"));
        let put = KeyCommand::Put { key, value, ttl: Some(TtlMs(ttl_s * 1_000)) };
        write_command(node, WriteRequest::single(put, condition)).await
    }

    /// Requests a key with this stale period, in seconds.
    async fn request_lease(node: &Node, name: &'static str, [revalidate_s, error_s]: [u64; 2]) -> FillRead {
        let (versions, wait_max, timeout) = (ReadPreconditions::default(), 10 * SECOND, 10 * SECOND);
        let [stale_while_revalidate, stale_if_error] = [revalidate_s, error_s].map(Duration::from_secs);
        let timing = FillPolicy { lease: 5 * SECOND, stale_while_revalidate, stale_if_error };
        let fetch = LeaseParams { wait: LongPoll { key: test_key(name), versions, wait_max, timeout }, timing };
        let phase = watch::Sender::default();
        let draining = DrainSignal::new(phase.subscribe(), None);
        let read = Box::pin(get_or_acquire_fill_lease(node, &fetch, draining));
        read.await.expect("it is answered")
    }

    #[test]
    fn only_one_of_a_thousand_callers_gets_the_cache_fill_lease() {
        with_node(1, async |node| {
            let caller = async || {
                let fetched = request_lease(&node, "page", [0, 0]).await;
                let Some(lease) = fetched.lease else {
                    assert!(fetched.read.body.is_some(), "it has waited for the value");
                    return 0;
                };
                sleep(SECOND).await;
                let stored = put(&node, "page", 60, Some(Predicate::RevisionIs(lease))).await;
                assert!(matches!(stored.results(), [KeyCommandResult::Stored { created: true, .. }]));
                1
            };
            let fetched = join_all((0..CALLERS).map(|_| caller())).await;
            assert_eq!(fetched.iter().sum::<u32>(), 1);
        });
    }

    #[test]
    fn delete_voids_a_cache_fill_lease_so_its_put_is_rejected() {
        with_node(1, async |node| {
            let lease = request_lease(&node, "page", [0, 0]).await.lease.expect("nobody else asks");
            let (next, deleted) = tokio::join!(request_lease(&node, "page", [0, 0]), async {
                sleep(SECOND).await;
                write_command(&node, KeyCommand::Delete(test_key("page")).into()).await
            });
            assert!(matches!(deleted.results(), [KeyCommandResult::Deleted { existed: false }]));
            let old = put(&node, "page", 60, Some(Predicate::RevisionIs(lease))).await;
            assert_eq!(old, WriteResult::ConditionFailed { current: None });
            let next = next.lease.expect("who waited is asked at once");
            let new = put(&node, "page", 60, Some(Predicate::RevisionIs(next))).await;
            assert!(matches!(new.results(), [KeyCommandResult::Stored { created: true, .. }]));
        });
    }

    #[test]
    fn a_waiter_takes_over_a_refresh_when_its_lease_or_the_value_ends() {
        with_node(1, async |node| {
            for (name, ttl_s, wait_s_max) in [("abandoned", 60, 6), ("expiring", 2, 3)] {
                put(&node, name, ttl_s, None).await;
                assert!(request_lease(&node, name, [0, 100]).await.lease.is_some());
                let began = Instant::now();
                assert!(request_lease(&node, name, [0, 100]).await.lease.is_some());
                assert!(began.elapsed() < wait_s_max * SECOND, "{name}: {:?}", began.elapsed());
            }
        });
    }

    #[test]
    fn a_collection_that_expires_soon_is_reported_at_once_and_without_a_lease() {
        with_node(1, async |node| {
            for [name, argument] in [["RPUSH", "item"], ["EXPIRE", "60"]] {
                let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
                let args = vec!["list".into(), argument.into()];
                let mut calls =
                    vec![node.commands().validate_call(Database::default(), operation, args).expect("valid")];
                let ran = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, Instant::now() + SECOND);
                ran.await.expect("it is alone");
            }
            let began = Instant::now();
            for _ in 0..2 {
                let FillRead { read, lease, stale } = request_lease(&node, "list", [0, 100]).await;
                assert!(read.body.is_some_and(|found| found.expires_in.is_some()));
                assert_eq!((lease, stale), (None, None));
            }
            assert!(began.elapsed() < SECOND);
        });
    }

    #[test]
    fn a_stale_value_is_served_while_one_caller_refreshes_it() {
        with_node(1, async |node| {
            put(&node, "old", 60, None).await;
            let fresh = request_lease(&node, "old", [20, 0]).await;
            assert_eq!((fresh.lease, fresh.stale), (None, None));
            sleep(50 * SECOND).await;
            let first = request_lease(&node, "old", [20, 0]).await;
            let lease = first.lease.expect("it is the first to see it");
            assert!(first.read.body.is_some() && Some(9 * SECOND) < first.stale);
            let second = request_lease(&node, "old", [20, 0]).await;
            assert!(second.lease.is_none() && Some(9 * SECOND) < second.stale);
            // A client that accepts it only on error waits for the refresh.
            let renew = async {
                sleep(SECOND).await;
                put(&node, "old", 60, Some(Predicate::RevisionIs(lease))).await
            };
            let (third, _) = tokio::join!(request_lease(&node, "old", [0, 20]), renew);
            assert_eq!((third.lease, third.stale), (None, None));
            assert_ne!(third.read.body.expect("it is there").revision, lease);
        });
    }
}
