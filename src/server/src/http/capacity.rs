//! The HTTP port's limits: those of its [listener](crate::listener), and those of its own routes.

use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use tokio::sync::{MutexGuard, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::problem::ErrorCode;
use super::response::HttpHandlerResult;
use crate::listener::{ConnectionLimitPolicy, ConnectionTable, ResponseBudget, SPARE_CONNECTIONS};
use crate::memory::ClientMemoryPools;

/// File descriptors that the port and the node itself take, besides one for each client.
pub(crate) const OTHER_FILES: u64 = SPARE_CONNECTIONS as u64 + limits::FILES_RESERVED;
/// Most JSON values of a body: more than the longest command has, with each argument in an object.
pub(super) const VALUES_MAX: u32 = 40_000;
/// Maximum concurrent reads of pages of keys with their values. Each shard returns at least one value, even if only one
/// fits in the page.
const PAGES_MAX: usize = 8;
/// Maximum wait for a turn to read a page of keys, so that reads stuck on a leaderless shard do not block others.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(1);

const _: () = assert!(2 * (limits::CALL_ARGS_MAX + 2) < VALUES_MAX as usize);

/// The limits on the HTTP port's connections and memory.
#[derive(Debug)]
pub(super) struct HttpResourceBudgets {
    pub(super) memory: ClientMemoryPools,
    pub(super) connections: Arc<ConnectionTable>,
    pub(super) responses: Arc<ResponseBudget>,
    pages: Semaphore,
}

impl HttpResourceBudgets {
    /// Sizes the budgets. `files` limits the descriptors of this port and of the node itself.
    pub(super) fn new(files: Option<u64>, memory: ClientMemoryPools) -> Arc<Self> {
        // With a very low limit, each gets half.
        let files = files.map(|files| files - limits::FILES_RESERVED.min(files / 2));
        let connections = ConnectionTable::new(files, &memory, ConnectionLimitPolicy::EvictIdle);
        Arc::new(Self {
            responses: ResponseBudget::new(Arc::clone(&connections), &memory),
            connections,
            memory,
            pages: Semaphore::new(PAGES_MAX),
        })
    }

    /// Waits briefly for a permit to read a page of keys with their values.
    pub(super) async fn acquire_page_permit(&self) -> Option<SemaphorePermit<'_>> {
        let turn = timeout(PAGE_WAIT_MAX, self.pages.acquire()).await;
        turn.ok().map(|turn| turn.expect("nothing closes this semaphore"))
    }

    /// Runs a read. If its response is large and there is no memory for it, drops it, waits for
    /// that memory and reads again.
    pub(super) async fn read_within_response_budget<F: Future<Output = HttpHandlerResult>>(
        &self,
        deadline: Instant,
        read: impl Fn() -> F,
    ) -> HttpHandlerResult {
        self.poll_within_response_budget(|| deadline, read).await
    }

    /// Does the same for a read that may wait long, so that the deadline for memory is known only after it.
    pub(super) async fn poll_within_response_budget<F: Future<Output = HttpHandlerResult>>(
        &self,
        deadline: impl FnOnce() -> Instant,
        read: impl Fn() -> F,
    ) -> HttpHandlerResult {
        let response = read().await?;
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        if self.has_room_for_response(bytes) {
            return Ok(response);
        }
        drop(response);
        let _first = self.wait_for_response_room(bytes, deadline()).await.ok_or_else(response_memory_problem)?;
        Box::pin(read()).await
    }

    pub(super) fn has_room_for_response(&self, bytes: usize) -> bool {
        self.connections.is_small_response(bytes) || self.responses.has_capacity_for(bytes)
    }

    /// Holds back a request that returns values, and cannot be run again, while the budget is used up.
    pub(super) async fn admit_values(&self, deadline: Instant) -> Result<(), Box<Problem>> {
        if !self.responses.has_capacity_for(0) {
            drop(self.wait_for_response_room(0, deadline).await.ok_or_else(response_memory_problem)?);
        }
        Ok(())
    }

    /// Waits before the values that a write has returned are copied into its response. There is no deadline, since the
    /// write has taken effect.
    pub(super) async fn wait_to_render(&self, bytes: usize) -> Option<MutexGuard<'_, ()>> {
        if self.has_room_for_response(bytes) {
            return None;
        }
        Some(Box::pin(self.responses.evict_stalled_until_room_for(bytes)).await)
    }

    /// Waits for room for a response of `bytes`. Later callers wait until the guard is dropped.
    pub(super) async fn wait_for_response_room(&self, bytes: usize, deadline: Instant) -> Option<MutexGuard<'_, ()>> {
        Box::pin(timeout_at(deadline, self.responses.evict_stalled_until_room_for(bytes))).await.ok()
    }
}

pub(super) fn response_memory_problem() -> Box<Problem> {
    let hint = "wait and retry, set a longer timeout, or raise memory_limit";
    ErrorCode::Overloaded.with_hint("the memory for large responses is used up", hint)
}

#[cfg(test)]
mod tests {
    use axum::response::Response;
    use futures_util::FutureExt;
    use tokio::time::{advance, sleep};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn connection_limit_leaves_descriptors_for_the_node() {
        let connections_max =
            |files| HttpResourceBudgets::new(files, ClientMemoryPools::new(None)).connections.connections_max;
        assert_eq!(connections_max(None), crate::memory::CONNECTIONS_DEFAULT);
        assert_eq!(connections_max(Some(1 << 20)), crate::memory::CONNECTIONS_DEFAULT);
        assert_eq!(connections_max(Some(4_096)), 4_096 - 512 - SPARE_CONNECTIONS);
        assert_eq!(connections_max(Some(1_024)), 512 - SPARE_CONNECTIONS);
        assert_eq!(connections_max(Some(256)), 128 - SPARE_CONNECTIONS);
        assert_eq!(connections_max(Some(10)), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_page_reads_are_limited_with_a_bounded_wait() {
        let capacity = HttpResourceBudgets::new(None, ClientMemoryPools::new(None));
        let mut turns = Vec::new();
        for _ in 0..PAGES_MAX {
            turns.push(capacity.acquire_page_permit().await.expect("nobody reads yet"));
        }
        let began = Instant::now();
        let (next, ()) = tokio::join!(capacity.acquire_page_permit(), async {
            advance(PAGE_WAIT_MAX / 2).await;
            drop(turns.pop());
        });
        assert!(next.is_some() && began.elapsed() < PAGE_WAIT_MAX, "it follows another");
        let began = Instant::now();
        assert!(capacity.acquire_page_permit().await.is_none());
        assert!(PAGE_WAIT_MAX <= began.elapsed(), "it waited in vain");
    }

    #[tokio::test(start_paused = true)]
    async fn large_read_waits_for_memory_and_disconnects_no_active_reader() {
        let capacity = HttpResourceBudgets::new(None, ClientMemoryPools::new(Some(256 << 20)));
        let table = &capacity.connections;
        let enter = async || table.register([127, 0, 0, 1].into(), table.acquire_permit_evicting_idle().await);
        let readers = [enter().await, enter().await, enter().await];
        readers.iter().for_each(|reader| reader.begin_large_response(15 << 20));
        let read = async |bytes: usize, timeout: Duration| {
            let response = || async { Ok(Response::new(vec![0; bytes].into())) };
            capacity
                .read_within_response_budget(Instant::now() + timeout, response)
                .await
                .map(drop)
                .map_err(|it| it.status)
        };
        assert_eq!(read(128 << 10, SECOND).await, Ok(()));
        assert_eq!(read(1 << 20, SECOND).await, Err(503));
        let (began, reading) = (Instant::now(), async {
            for _ in 0..20 {
                readers.iter().for_each(|reader| reader.record_send_progress());
                sleep(SECOND).await;
            }
            readers[0].end_large_response();
        });
        let waiting = async { (read(1 << 20, 30 * SECOND).await, began.elapsed().as_secs()) };
        assert_eq!(tokio::join!(waiting, reading).0, (Ok(()), 20));
        assert!(readers.iter().all(|reader| reader.wait_for_eviction().now_or_never().is_none()));
    }
}
