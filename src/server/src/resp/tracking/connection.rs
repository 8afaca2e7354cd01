//! A connection's side of tracking: its options, and what it tells the table around each command.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::hash::{DefaultHasher, Hasher};
use std::mem::take;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::RequestError;
use steadfast_service::Node;
use steadfast_service::events::watch::tail::InvalidationFeed;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;
use tokio::io::AsyncWrite;
use tokio::time::sleep;

use super::inbox::KEY_OVERHEAD_BYTES;
use super::own_writes::{may_prove_change, surely_changed_keys};
use super::redirect::Redirect;
use super::table::TrackerId;
use super::visibility::check_prefixes;
use crate::resp::clients::RedisClientInfo;
use crate::resp::port::RedisPortState;
use crate::resp::reply::{ReplyBuffer, RespVersion, request_error_reply};
use crate::resp::transaction::MultiState;

/// Most bytes of a connection's `CLIENT TRACKING` prefixes, with their overhead.
const PREFIXES_BYTES_MAX: usize = 32 << 10;
/// How long invalidations wait for a command's reply, before they are sent ahead of it.
const REPLY_WAIT_MAX: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::resp) enum TrackingMode {
    #[default]
    EveryRead,
    OptIn,
    OptOut,
    Broadcast,
}

#[derive(Debug, Default)]
pub(in crate::resp) struct TrackingOptions {
    pub(in crate::resp) mode: TrackingMode,
    pub(in crate::resp) is_noloop: bool,
    pub(in crate::resp) redirect: Option<Redirect>,
    /// There is at least one prefix in `BCAST` mode.
    pub(in crate::resp) prefixes: Vec<Bytes>,
}

#[derive(Debug, Default)]
pub(in crate::resp) struct ConnectionTracking {
    pub(in crate::resp) on: Option<Box<ActiveTracking>>,
    /// Whether the running transaction switches tracking on, which happens only after its reads.
    has_untracked_reads: bool,
}

#[derive(Debug)]
pub(crate) struct ActiveTracking {
    port: Arc<RedisPortState>,
    client: Arc<RedisClientInfo>,
    id: TrackerId,
    tail: Arc<InvalidationFeed>,
    /// The node handle that acts for the client's user, and reports what scripts read to the tracking table.
    pub(in crate::resp) node: Node,
    pub(in crate::resp) mode: TrackingMode,
    pub(in crate::resp) is_noloop: bool,
    pub(in crate::resp) caching: CachingException,
    /// The slots whose invalidations the next replies wait for, above all those that the client has written to. `None`
    /// stands for all.
    written: BTreeSet<Option<Slot>>,
    /// The hashes of the keys that the client has written since its last replies.
    written_keys: BTreeSet<u64>,
}

/// Whether `CLIENT CACHING` reverses the mode's default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum CachingException {
    No,
    ForNextCommand,
    /// The exception ends with the transaction that is running, even if the transaction repeats `CLIENT CACHING`.
    UntilExecEnds,
}

impl ConnectionTracking {
    /// Switches tracking on, or changes its options.
    pub(in crate::resp) async fn switch_on(
        &mut self,
        port: &Arc<RedisPortState>,
        client: &Arc<RedisClientInfo>,
        node: &Node,
        TrackingOptions { mode, is_noloop, redirect, prefixes }: TrackingOptions,
    ) -> Result<(), Failure> {
        node.authorize(|rights| check_prefixes(rights, &prefixes))?;
        check_prefixes_are_apart(&self.on.as_ref().map(|on| on.prefixes()).unwrap_or_default(), &prefixes)?;
        let on = match &mut self.on {
            Some(on) => on,
            off => {
                let added = port.tracking.add_tracker(client, node);
                let (id, tail) = added.map_err(|why| request_error_reply(&RequestError::NotApplied(why)))?;
                let node = port.tracking.listen_to_scripts(id, node);
                let port = Arc::clone(port);
                let client = Arc::clone(client);
                let (caching, written) = (CachingException::No, BTreeSet::new());
                let on = off.insert(Box::new(ActiveTracking {
                    port,
                    client,
                    id,
                    tail,
                    node,
                    mode,
                    is_noloop,
                    caching,
                    written,
                    written_keys: BTreeSet::new(),
                }));
                // Only so that earlier writes cause no invalidations: a shard out of reach invalidates everything.
                on.tail.catch_up(&|_| true).await;
                on
            }
        };
        (on.mode, on.is_noloop) = (mode, is_noloop);
        client.lock_details().tracking_redirect = Some(redirect.as_ref().map_or(0, |receiver| receiver.id));
        let mut table = port.tracking.lock();
        prefixes.into_iter().for_each(|prefix| table.add_prefix(on.id, prefix));
        let tracker = table.tracker(on.id);
        (tracker.redirect, tracker.is_noloop) = (redirect, is_noloop);
        if take(&mut self.has_untracked_reads) {
            tracker.has_untracked_reads = true;
            on.caching = CachingException::UntilExecEnds;
        }
        Ok(())
    }

    /// Makes tracking act for the user of `node`, after a login.
    pub(in crate::resp) fn set_user(&mut self, node: &Node) {
        if let Some(on) = &mut self.on {
            on.node = on.port.tracking.listen_to_scripts(on.id, node);
            on.port.tracking.lock().set_user(on.id, node);
        }
    }

    /// Registers what the calls of one command will read and write.
    pub(in crate::resp) fn before_calls<'a>(&mut self, calls: impl IntoIterator<Item = &'a RedisCall>) {
        if let Some(on) = &mut self.on {
            let is_exception = on.caching == CachingException::ForNextCommand;
            on.caching = CachingException::No;
            on.register(calls, on.tracks_reads(is_exception));
        }
    }

    /// Registers what a command that the connection runs or queues will read and write.
    pub(in crate::resp) fn before_command(&mut self, args: &[Bytes], transaction: &MultiState) {
        let is = |name: &str| args[0].eq_ignore_ascii_case(name.as_bytes());
        let executed = transaction.queued().filter(|_| is("EXEC"));
        let defers = |name: &str| {
            let mut deferred = executed.iter().flat_map(|(_, deferred)| deferred.iter());
            deferred.any(|(_, args)| args.iter().take(2).any(|arg| arg.eq_ignore_ascii_case(name.as_bytes())))
        };
        self.has_untracked_reads = defers("TRACKING") && executed.is_some_and(|(calls, _)| !calls.is_empty());
        let Some(on) = &mut self.on else { return };
        if is("FLUSHALL") || is("FLUSHDB") || is("SWAPDB") || is("EXEC") && transaction.changes_all_keys() {
            on.written.insert(None);
        }
        if let Some((calls, _)) = executed {
            // `CLIENT CACHING` in a transaction runs too late to choose among its reads.
            on.register(calls, defers("CACHING") || on.tracks_reads(on.caching == CachingException::ForNextCommand));
            on.caching = CachingException::UntilExecEnds;
        } else if on.caching == CachingException::UntilExecEnds
            || is("DISCARD")
            || !(is("CLIENT") || is("MULTI") || transaction.is_open())
        {
            on.caching = CachingException::No;
        }
    }

    /// To be called once no invalidation can overtake the replies to the connection's reads.
    pub(in crate::resp) fn after_replies(&self) {
        if let Some(on) = &self.on {
            on.port.tracking.lock().end_reads(on.id);
        }
    }

    /// Returns the connection's client, if it may get invalidations between replies.
    pub(in crate::resp) fn receiver(&self, protocol: RespVersion) -> Option<Arc<RedisClientInfo>> {
        self.on.as_ref().filter(|_| protocol == RespVersion::Resp3).map(|on| Arc::clone(&on.client))
    }
}

/// Sends invalidations while `step` is slow: a client may go on using its cache while it waits for a reply.
pub(in crate::resp) async fn push_while<T>(
    receiver: Option<Arc<RedisClientInfo>>,
    step: Pin<&mut impl Future<Output = T>>,
    replies: &mut ReplyBuffer,
    stream: &mut (impl AsyncWrite + Unpin),
) -> T {
    let Some(receiver) = receiver else { return step.await };
    tokio::select! {
        biased;
        done = step => done,
        never = Box::pin(push_invalidations(&receiver, replies, stream)) => match never {},
    }
}

async fn push_invalidations(
    receiver: &RedisClientInfo,
    replies: &mut ReplyBuffer,
    stream: &mut (impl AsyncWrite + Unpin),
) -> Infallible {
    loop {
        receiver.invalidations.filled().await;
        sleep(REPLY_WAIT_MAX).await;
        receiver.invalidations.write(replies, RespVersion::Resp3, false);
        while !replies.is_empty() {
            if replies.write_some(stream).await.is_err() {
                // Sending the reply meets the error again.
                pending::<()>().await;
            }
        }
    }
}

impl ActiveTracking {
    pub(in crate::resp) fn prefixes(&self) -> Vec<Bytes> {
        self.port.tracking.lock().tracker(self.id).prefixes.clone()
    }

    /// Returns the id of the client that invalidations are redirected to, and whether they no longer reach that client.
    pub(in crate::resp) fn redirect(&self) -> Option<(u64, bool)> {
        let mut table = self.port.tracking.lock();
        table.tracker(self.id).redirect.as_ref().map(|it| (it.id, it.is_broken()))
    }

    fn tracks_reads(&self, is_exception: bool) -> bool {
        match self.mode {
            TrackingMode::EveryRead | TrackingMode::Broadcast => true,
            TrackingMode::OptIn => is_exception,
            TrackingMode::OptOut => !is_exception,
        }
    }

    /// Whether the calls of one command will track a key whose invalidation by an earlier write is still to come. If so,
    /// [`Self::after_writes`] waits for it.
    pub(super) fn expect_invalidations<'a>(&mut self, calls: impl IntoIterator<Item = &'a RedisCall>) -> bool {
        if !self.tracks_reads(self.caching == CachingException::ForNextCommand) {
            return false;
        }
        let mut is_expected = false;
        for key in calls.into_iter().filter(|call| !call.changes_data()).flat_map(RedisCall::keys) {
            if self.written_keys.contains(&hash_key(key)) || self.tail.is_behind_on_key(key) {
                self.written.insert(Some(Slot::for_key_bytes(key)));
                is_expected = true;
            }
        }
        is_expected
    }

    /// Does the same for the earlier writes of all keys.
    pub(super) fn expect_all_invalidations(&mut self) -> bool {
        if self.tail.is_behind() {
            self.written.insert(None);
        }
        !self.written.is_empty()
    }

    fn register<'a>(&mut self, calls: impl IntoIterator<Item = &'a RedisCall>, tracks_reads: bool) {
        let mut table = self.port.tracking.lock();
        for call in calls {
            let script = call.as_script().filter(|script| script.operation.is_none());
            if script.is_some_and(|script| !script.is_read_only) {
                for key in call.keys() {
                    if self.is_noloop || !table.may_have_cached(self.id, key) {
                        table.begin_write(self.id, key);
                    }
                }
            }
            if tracks_reads && !call.is_write() {
                call.keys().for_each(|key| table.begin_read(self.id, key));
            }
            if script.is_some() {
                table.begin_script(self.id, call, tracks_reads);
            }
            if call.is_write() && !script.is_some_and(|script| script.is_read_only) {
                // A script may write keys that it does not name.
                self.written.extend(call.as_script().map(|_| None));
                self.written.extend(call.keys().map(|key| Some(Slot::for_key_bytes(key))));
                self.written_keys.extend(call.keys().map(hash_key));
            }
            if self.is_noloop && may_prove_change(call) {
                call.keys().for_each(|key| table.begin_write(self.id, key));
            }
        }
    }

    /// Notes the events that these calls have surely caused.
    pub(in crate::resp) fn count_own_writes(&self, calls: &[RedisCall], replies: &[RedisReply]) {
        if self.is_noloop && calls.len() == replies.len() {
            let mut table = self.port.tracking.lock();
            let changed = calls.iter().zip(replies).flat_map(|(call, reply)| surely_changed_keys(call, reply));
            changed.for_each(|key| table.count_own_event(self.id, key));
        }
    }

    /// Waits for the invalidations that the client's writes cause, before the replies to the writes are sent.
    pub(in crate::resp) async fn after_writes(&mut self) {
        let written = take(&mut self.written);
        self.written_keys.clear();
        if written.is_empty() {
            return;
        }
        let has_any_of =
            |slots: &RangeInclusive<Slot>| written.range(Some(*slots.start())..=Some(*slots.end())).next().is_some();
        let has_caught_up =
            self.tail.catch_up(&|shard| written.contains(&None) || shard.slots.iter().any(has_any_of)).await;
        let mut table = self.port.tracking.lock();
        if !has_caught_up {
            table.invalidate_after_gap();
        }
        table.end_writes(self.id);
    }
}

impl Drop for ActiveTracking {
    fn drop(&mut self) {
        self.client.lock_details().tracking_redirect = None;
        self.port.tracking.lock().remove_tracker(self.id);
    }
}

fn hash_key(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// Checks that no key would match two prefixes, as Redis does, and that they are not too many.
fn check_prefixes_are_apart(known: &[Bytes], added: &[Bytes]) -> Result<(), Failure> {
    let all: BTreeSet<_> = known.iter().chain(added).collect();
    if PREFIXES_BYTES_MAX < all.iter().map(|prefix| prefix.len() + KEY_OVERHEAD_BYTES).sum() {
        return Err(format!(
            "a connection's prefixes may have {PREFIXES_BYTES_MAX} bytes, counting {KEY_OVERHEAD_BYTES} more for each; \
             nothing was changed, so use fewer"
        )
        .into());
    }
    // In order, a prefix is directly followed by one that extends it, if there is any.
    let Some((short, long)) = all.iter().zip(all.iter().skip(1)).find(|(short, long)| long.starts_with(short)) else {
        return Ok(());
    };
    let is_long_first = added.iter().find(|it| [*short, *long].contains(it) && !known.contains(it)) == Some(*long);
    let (new, other) = if is_long_first { (long, short) } else { (short, long) };
    let which = if known.contains(other) { "an existing" } else { "another provided" };
    let (new, other) = (new.escape_ascii(), other.escape_ascii());
    Err(format!(
        "Prefix '{new}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
    )
    .into())
}
