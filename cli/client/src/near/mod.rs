//! A near cache: hot keys in the application's own memory, with a bound on their staleness.
//!
//! ```text
//!   get --> store --miss--> a linearizable read
//!            ^  ^
//!            |  '-- own_writes   the client's writes, as each ends
//!            '----- poll         GET /v1/changes: what has changed, up to a position that a quorum has just confirmed
//! ```
//!
//! A poll's response covers all that was acknowledged before the poll was sent, however long either travelled. So the
//! bound is measured from then, on this machine's clock alone. [`store`] has the invariants.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::task::coop::consume_budget;
use tokio::time::timeout;

use self::clock::Moment;
pub use self::store::NearCacheStats;
use self::store::{FetchRole, NearEntry, NearStore, RegisteredFetch};
use super::cache::{Caching, ComputeError};
use super::kv::{Condition, Consistency, Deleted, Stored};
use super::{Client, ClientError};
use crate::api::READ_TIMEOUT_DEFAULT;
use crate::api::ttl::Ttl;

mod clock;
pub(super) mod own_writes;
mod poll;
mod store;

/// The limits of a near cache. Start from [`NearCacheOptions::new`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NearCacheOptions {
    /// A read reflects every write that was acknowledged at least this long before it began.
    pub staleness_max: Duration,
    /// The memory for keys, values and their overhead.
    pub bytes_max: u64,
    /// Only keys with this prefix are cached. The user must be allowed to read and watch all of them.
    pub prefix: Vec<u8>,
}

impl NearCacheOptions {
    /// Returns options with this staleness bound, for all keys, in 64 MiB.
    pub fn new(staleness_max: Duration) -> Self {
        Self { staleness_max, bytes_max: 64 << 20, prefix: Vec::new() }
    }
}

/// Serves reads from local memory while the cluster keeps confirming it, and from the cluster otherwise. Reads reflect
/// the earlier writes of the cache's client and of that client's clones. Cheap to clone; clones share the entries.
#[derive(Clone, Debug)]
pub struct NearCache(Arc<NearCacheInner>);

#[derive(Debug)]
struct NearCacheInner {
    client: Client,
    prefix: Vec<u8>,
    store: Arc<NearStore>,
    /// The missing keys that a caller is computing. Each channel closes when its computation ends.
    computations: Mutex<HashMap<Vec<u8>, watch::Receiver<()>>>,
    poller: JoinHandle<()>,
}

/// A caller's computation of a missing key. Dropping it wakes the callers that wait for the key.
struct RegisteredComputation<'a> {
    cache: &'a NearCache,
    key: &'a [u8],
    _done: watch::Sender<()>,
}

impl Drop for NearCacheInner {
    fn drop(&mut self) {
        self.poller.abort();
    }
}

impl Drop for RegisteredComputation<'_> {
    fn drop(&mut self) {
        self.cache.0.computations.lock().remove(self.key);
    }
}

impl Client {
    /// Returns an empty near cache for this client's database. It must be called in a tokio runtime.
    pub fn near_cache(&self, options: NearCacheOptions) -> NearCache {
        let NearCacheOptions { staleness_max, bytes_max, prefix } = options;
        let store = Arc::new(NearStore::new(bytes_max, staleness_max));
        self.near_caches.register(&store);
        #[expect(clippy::disallowed_methods, reason = "a client runs in its user's runtime")]
        let poller =
            tokio::spawn(poll::poll_while_read(self.clone(), Arc::clone(&store), prefix.clone(), staleness_max));
        NearCache(NearCacheInner { client: self.clone(), prefix, store, computations: Mutex::default(), poller }.into())
    }
}

impl NearCache {
    /// Returns the value of `key`, or `None` if there is no such key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ClientError> {
        Ok(self.read(key).await?.value)
    }

    /// Like [`Client::get_or_compute`], but looks in local memory first. Callers that miss the same key wait for the
    /// first of them.
    pub async fn get_or_compute<E, F: Future<Output = Result<Bytes, E>>>(
        &self,
        key: &[u8],
        caching: &Caching,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, ComputeError<E>> {
        let mut entry = self.read(key).await.map_err(ComputeError::Client)?;
        let mut _computation = None;
        if entry.value.is_none() {
            match self.begin_computation(key) {
                Ok(registered) => _computation = Some(registered),
                Err(mut done) => {
                    // If it fails or takes too long, the cluster's lease chooses who is next.
                    let _done_or_late = timeout(caching.lease, done.changed()).await;
                    entry = self.read(key).await.map_err(ComputeError::Client)?;
                }
            }
        }
        let is_fresh = entry.outlives(Moment::now(), caching.stale_while_revalidate.max(caching.stale_if_error));
        match entry.value.filter(|_| is_fresh) {
            Some(value) => Ok(value),
            None => Box::pin(self.0.client.get_or_compute(key, caching, compute)).await,
        }
    }

    /// The same as [`Client::put`].
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        ttl: impl Into<Ttl>,
        condition: &Condition,
    ) -> Result<Stored, ClientError> {
        self.0.client.put(key, value, ttl, condition).await
    }

    /// The same as [`Client::delete`].
    pub async fn delete(&self, key: &[u8], condition: &Condition) -> Result<Deleted, ClientError> {
        self.0.client.delete(key, condition).await
    }

    /// Returns the cache's client, for other writes and for linearizable reads.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the cache's statistics.
    pub fn stats(&self) -> NearCacheStats {
        self.0.store.stats()
    }

    /// Serves cached entries however long ago the cluster confirmed them, to show that the fault-testing harness
    /// notices.
    #[cfg(feature = "mutants")]
    pub fn ignore_confirmations(&self) {
        self.0.store.ignores_confirmations.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    async fn read(&self, key: &[u8]) -> Result<NearEntry, ClientError> {
        if !key.starts_with(&self.0.prefix) {
            return Box::pin(self.fetch(key, None)).await;
        }
        // A loop of hits must not starve the poller.
        consume_budget().await;
        self.0.store.note_read();
        match self.0.store.look_up(key, Moment::now()) {
            Some(entry) => Ok(entry),
            None => Box::pin(self.fetch_or_follow(key)).await,
        }
    }

    /// Fetches `key`, or waits for another read's fetch of it. That fetch may be too old, so its result is used only if
    /// it passes the checks of a cache hit.
    async fn fetch_or_follow(&self, key: &[u8]) -> Result<NearEntry, ClientError> {
        let store = &self.0.store;
        let mut role = store.begin_fetch(key);
        if !store.is_confirmed(Moment::now()) {
            store.poll_wanted.notify_one();
        } else if let FetchRole::Follow(done) = &mut role {
            // Its caller may have stopped polling it.
            let _done_or_late = timeout(READ_TIMEOUT_DEFAULT, done.changed()).await;
            if let Some(entry) = store.look_up(key, Moment::now()) {
                return Ok(entry);
            }
            role = store.begin_fetch(key);
        }
        match role {
            FetchRole::Lead(registered) => self.fetch(key, Some(registered)).await,
            FetchRole::Follow(_) => self.fetch(key, None).await,
        }
    }

    async fn fetch(&self, key: &[u8], registered: Option<RegisteredFetch<'_>>) -> Result<NearEntry, ClientError> {
        self.0.store.count_miss();
        let sent = Moment::now();
        let found = self.0.client.get(key, Consistency::Linearizable).await?.found;
        let expiry = found.as_ref().and_then(|found| Some((sent, found.expires_in()?)));
        if let Some(mut registered) = registered {
            // The response's buffer may be twice as large as the value.
            let value = found.as_ref().map(|found| Bytes::copy_from_slice(&found.value));
            registered.result = Some(NearEntry { value, expiry });
        }
        Ok(NearEntry { value: found.map(|found| found.value), expiry })
    }

    /// Registers the caller as computing `key`. Fails with a channel to wait on, if another caller computes the key.
    fn begin_computation<'a>(&'a self, key: &'a [u8]) -> Result<RegisteredComputation<'a>, watch::Receiver<()>> {
        let mut computations = self.0.computations.lock();
        if let Some(done) = computations.get(key) {
            return Err(done.clone());
        }
        let (_done, registration) = watch::channel(());
        computations.insert(key.to_vec(), registration);
        Ok(RegisteredComputation { cache: self, key, _done })
    }
}
