//! Redis's keyspace notifications. While they are on, each node watches all shards and publishes their events to its
//! own subscribers, so no message is relayed and a change of leader loses none.
//!
//! ```text
//!   CONFIG SET --> cluster map --> setting == version u64 | flags as text ==> each other node, which confirms it
//!   watch of each shard --> Redis's names of the event --> subscribers here
//! ```
//!
//! # Invariants
//!
//! 1. Connected nodes agree on the setting: the highest version wins. Until the cluster map can record it, nodes send it
//!    to each other every second.
//! 2. A node confirms the setting once its watches are open, so the next write is notified.
//! 3. A shard without a leader delays only its own notifications.
//! 4. A subscription gets no notification of a write that this node had applied or acknowledged before, unless that
//!    write spans shards. See [`horizons`].

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use steadfast_codec::types::{Revision, ShardId};
use steadfast_codec::{ByteSink, ByteSource, CollectMap, Decode, DecodeError, Encode, limits};
use steadfast_io::transport::call::{PeerCall, RawBody};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::node::api::{RequestError, ResponseHeader};
use steadfast_raft::replica::history::WatchEventCursor;
use steadfast_state::commands::glob::literal_prefix;
use steadfast_state::entry::meta::{MetaCommand, RecordedNotifyFlags};
use steadfast_state::keyspace::event::{DB_SUFFIX, KEYEVENT_PREFIX, KEYSPACE_PREFIX, KeyEvent};
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::runtime::watch;
use tokio::time::{Instant, sleep, timeout};

use self::horizons::NotifyHorizons;
use super::{PubSubBroker, SubscriptionKind};
use crate::events::EventsHandle;
use crate::events::watch::{PrefixWatch, WatchItem};
use crate::{Node, NodeInner};

mod horizons;
mod names;

pub(crate) const NOTIFY_FLAGS: PeerCall<NotifySetting, ()> =
    PeerCall::new(PeerRequestKind::NotifyFlags).timeout(limits::NOTIFY_SETTING_TIMEOUT);

/// A node's `notify-keyspace-events` setting, and whether the watches that publish those events are open.
#[derive(Debug, Default)]
pub(super) struct KeyspaceNotifications {
    setting: watch::LatestValueSender<NotifySetting>,
    is_watching: watch::LatestValueSender<bool>,
    horizons: NotifyHorizons,
}

/// A value of `notify-keyspace-events` as nodes exchange it. The highest version wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NotifySetting {
    /// At least the wall clock's milliseconds at which the setting was made. 0: the flags were never set.
    pub(crate) version: u64,
    pub(crate) flags: NotifyFlags,
}

impl Encode for NotifySetting {
    fn put(&self, out: &mut impl ByteSink) {
        (self.version, RawBody(self.flags.to_string().into())).put(out);
    }
}

impl Decode for NotifySetting {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (version, RawBody(text)) = input.read()?;
        let flags = NotifyFlags::parse(&text).map_err(|error| DecodeError::Invalid(error.to_string()))?;
        Ok(Self { version, flags })
    }
}

impl KeyspaceNotifications {
    fn setting(&self) -> NotifySetting {
        *self.setting.borrow()
    }

    async fn wait_for_setting(&self, holds: impl FnMut(&NotifySetting) -> bool) {
        self.setting.subscribe().wait_for(holds).await.expect("the sender is borrowed");
    }

    /// Waits until notifications are off, and clears `is_watching` before they can be switched on again.
    async fn wait_until_disabled(&self) {
        loop {
            self.wait_for_setting(|setting| !setting.flags.is_enabled()).await;
            let setting = self.setting.borrow();
            if !setting.flags.is_enabled() {
                self.is_watching.send_replace(false);
                return;
            }
        }
    }

    /// Adopts a setting unless this node has a newer one, and waits until the setting is in effect.
    async fn adopt_setting(&self, setting: NotifySetting) {
        self.setting.send_modify(|current| *current = setting.max(*current));
        let is_on = self.setting().flags.is_enabled();
        let mut is_watching = self.is_watching.subscribe();
        let in_effect = is_watching.wait_for(|is_watching| *is_watching == is_on);
        if timeout(limits::NOTIFY_SETTING_TIMEOUT, in_effect).await.is_err() {
            tracing::debug!("notify-keyspace-events is not in effect yet");
        }
    }
}

impl<'a> EventsHandle<'a> {
    pub fn notify_flags(self) -> NotifyFlags {
        self.inner.channels.notifications.setting().flags
    }

    /// Has the subscriptions that are made from now on skip the notifications of earlier writes.
    pub fn skip_earlier_notifications(self) {
        let PubSubBroker { replicas, registry, notifications, .. } = &self.inner.channels;
        let applied_here = |shard: ShardId| {
            let progress = replicas.get(shard).map(|replica| replica.watch_progress());
            progress.as_ref().map_or(Revision(0), |it| it.borrow().applied)
        };
        notifications.horizons.set(applied_here, || registry.subscriptions_made());
    }

    /// Sets `notify-keyspace-events` for the cluster. A node that cannot be reached gets the setting later.
    pub fn set_notify_flags(self, flags: NotifyFlags, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let notifications = &self.inner.channels.notifications;
            let mut setting = NotifySetting { version: self.node.wall_ms(), flags };
            loop {
                let latest = notifications.setting().max(self.inner.recorded_notify_setting());
                setting.version = setting.version.max(latest.version.saturating_add(1));
                // Another node's setting may have come first, with a later time.
                if self.record(setting, deadline).await? {
                    break;
                }
            }
            join(notifications.adopt_setting(setting), self.inner.channels.broadcast_notify_flags(setting)).await;
            Ok(())
        })
    }

    /// Returns whether the cluster map has taken the setting.
    async fn record(
        self,
        NotifySetting { version, flags }: NotifySetting,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        let command = MetaCommand::SetNotifyFlags(RecordedNotifyFlags { version, letters: flags.to_string() });
        self.node.settings().commit_meta_command_and_wait(command, deadline).await
    }
}

impl NodeInner {
    fn recorded_notify_setting(&self) -> NotifySetting {
        self.ctx.with_cluster_map(NotifySetting::recorded_in)
    }
}

impl NotifySetting {
    pub(crate) fn recorded_in(map: &ClusterMap) -> Self {
        let RecordedNotifyFlags { version, letters } = map.notify_flags();
        Self { version: *version, flags: NotifyFlags::parse(letters.as_bytes()).expect("a node has printed them") }
    }
}

/// Keeps this node's `notify-keyspace-events` and that of the cluster map alike, until the node stops.
pub(crate) async fn run_setting_upkeep(inner: Arc<NodeInner>) {
    let (node, notifications) = (Node::new(Arc::clone(&inner)), &inner.channels.notifications);
    let mut tables = inner.ctx.watch_routing_table();
    loop {
        let (own, recorded) = (notifications.setting(), inner.recorded_notify_setting());
        if own < recorded {
            notifications.adopt_setting(recorded).await;
        } else if own.version == recorded.version {
            tokio::select! {
                biased;
                () = notifications.wait_for_setting(|it| *it != own) => {}
                () = tables.wait_for(|it| own.version < it.cluster_map().notify_flags().version).map(drop) => {}
            }
        } else {
            // This node's map lags.
            sleep(limits::EXCHANGE_INTERVAL).await;
            if inner.recorded_notify_setting().version < own.version
                && let Err(error) = node.events().record(own, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await
            {
                tracing::debug!(%error, "notify-keyspace-events will be recorded later");
            }
        }
    }
}

/// Publishes keyspace notifications, until the node stops.
pub(super) async fn run_keyspace_notifier(channels: &PubSubBroker) {
    let notifications = &channels.notifications;
    loop {
        notifications.wait_for_setting(|setting| setting.flags.is_enabled()).await;
        tokio::select! {
            biased;
            () = notifications.wait_until_disabled() => {}
            () = channels.publish_events_of_all_shards() => {}
        }
        notifications.is_watching.send_replace(false);
    }
}

impl PubSubBroker {
    async fn broadcast_notify_flags(&self, setting: NotifySetting) {
        let responses = join_all(self.ctx.transport().call_all(NOTIFY_FLAGS, &setting)).await;
        for error in responses.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "notify-keyspace-events will be sent again");
        }
    }

    /// Notes a write that this node is about to acknowledge. If another node leads, the replica here may lack it.
    pub(crate) fn note_write(&self, header: &ResponseHeader) {
        if header.node != self.ctx.node_id() {
            self.notifications.horizons.note_acknowledged(header.shard, header.applied);
        }
    }

    pub(crate) async fn handle_notify_flags(&self, setting: NotifySetting) {
        self.notifications.adopt_setting(setting).await;
    }

    /// Publishes the notifications of all shards. Returns only if the cluster's map does not say which to follow.
    async fn publish_events_of_all_shards(&self) {
        let Ok(shards) = self.replicas.all_data_shard_ids_in_cluster() else {
            return sleep(limits::WATCH_RETRY_INTERVAL).await;
        };
        let watches = join_all(shards.iter().map(|shard| self.watch_shard(*shard, None))).await;
        let opened: BTreeMap<_, _> = shards.iter().copied().zip(watches).collect_map();
        let opened = Mutex::new(opened);
        self.notifications.is_watching.send_replace(true);
        let publish = |shard, start| self.publish_shard_events(shard, start, opened.lock().remove(&shard).flatten());
        self.feed.follow_all(shards, publish).await;
    }

    async fn watch_shard(&self, shard: ShardId, start: Option<WatchEventCursor>) -> Option<PrefixWatch> {
        let opened = self.feed.watch_shard(shard, start, Instant::now() + limits::READ_TIMEOUT_DEFAULT).await;
        opened.inspect_err(|error| tracing::debug!(%error, "notifications cannot begin yet")).ok()
    }

    /// Publishes a shard's events up to its seal: from `start`, or else from now on.
    async fn publish_shard_events(
        &self,
        shard: ShardId,
        start: Option<WatchEventCursor>,
        mut watch: Option<PrefixWatch>,
    ) {
        let horizons = self.notifications.horizons.keep(shard);
        let mut warned: Option<Instant> = None;
        while !watch.as_ref().is_some_and(PrefixWatch::has_ended) {
            let Some(open) = &mut watch else {
                if start.is_none() {
                    sleep(limits::WATCH_RETRY_INTERVAL).await;
                }
                watch = self.watch_shard(shard, start).await;
                continue;
            };
            match open.next_item().await {
                Ok(Some(WatchItem::Event(_, event))) => {
                    self.publish_keyspace_event(&event, horizons.audience(&event, self.registry.subscriptions_made()));
                }
                Ok(Some(WatchItem::Gap(_))) => {
                    // The protocol has no message for a gap.
                    self.registry.drop_subscribers_as_of(Instant::now(), may_match_notifications);
                    if warned.is_none_or(|at| limits::NOTIFY_WARNING_INTERVAL < at.elapsed()) {
                        tracing::warn!(%shard, "this node fell behind, so it disconnects its subscribers of keyspace notifications");
                        warned = Some(Instant::now());
                    }
                }
                Ok(None) => {}
                // The watch keeps its position, and catches up when the shard is back.
                Err(_stalled) => sleep(limits::WATCH_RETRY_INTERVAL).await,
            }
        }
    }

    /// Publishes an event's notifications to the first `audience` of the subscriptions that this node has made.
    fn publish_keyspace_event(&self, event: &KeyEvent, audience: u64) {
        let registry = &self.registry;
        if registry.distinct_channel_count(SubscriptionKind::Channel)
            + registry.distinct_channel_count(SubscriptionKind::Pattern)
            == 0
        {
            return;
        }
        let (flags, key) = (self.notifications.setting().flags, event.key.as_bytes());
        let db = event.key.db().to_string();
        let channel = |prefix, name: &[u8]| [prefix, db.as_bytes(), DB_SUFFIX, name].concat();
        // Clients of Redis Cluster subscribe at every master.
        let is_in_group = self.ctx.with_cluster_map(|map| {
            map.node_groups().is_none_or(|it| it.of_node(self.ctx.node_id()).is_some_and(|own| own.slots.has_key(key)))
        });
        let deliver = |channel: &[u8], payload: &[u8]| {
            self.deliver_to_some(SubscriptionKind::Channel, channel, payload, |it| {
                it.number < audience && (is_in_group || !it.backlog.is_of_cluster_client)
            })
        };
        for (_, name) in names::notifications_for(event).filter(|(class, _)| flags.has_flag(*class)) {
            if flags.has_flag(b'K') {
                deliver(&channel(KEYSPACE_PREFIX, key), name.as_bytes());
            }
            if flags.has_flag(b'E') {
                deliver(&channel(KEYEVENT_PREFIX, name.as_bytes()), key);
            }
        }
    }
}

/// Whether a channel's name or a pattern may match a channel of keyspace notifications.
fn may_match_notifications(name: &[u8]) -> bool {
    let literal = literal_prefix(name);
    let is_pattern = literal.len() < name.len();
    [KEYSPACE_PREFIX, KEYEVENT_PREFIX].iter().any(|it| literal.starts_with(it) || is_pattern && it.starts_with(literal))
}

/// The letter of each bit of `NotifyFlags`, in the order in which Redis prints them.
const FLAG_LETTERS: &[u8] = b"g$lshzxetdnKE";
/// The bits that `A` stands for in `notify-keyspace-events`: all classes of events but `n`.
const ALL_CLASSES: u16 = (1 << 10) - 1;

/// The letters of `notify-keyspace-events`, which say which changes of keys are published. By default none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NotifyFlags(u16);

/// A letter of `notify-keyspace-events` that is unknown, or `m`: reads are not in the change feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the event class '{}' is not supported; use letters of 'Ag$lshzxetdnKE'", .0.escape_ascii())]
pub struct UnknownNotifyFlag(u8);

impl NotifyFlags {
    pub fn parse(letters: &[u8]) -> Result<Self, UnknownNotifyFlag> {
        let add = |Self(flags), letter: &u8| Ok(Self(flags | flag_bits(*letter).ok_or(UnknownNotifyFlag(*letter))?));
        letters.iter().try_fold(Self::default(), add)
    }

    fn has_flag(self, letter: u8) -> bool {
        flag_bits(letter).is_some_and(|bits| self.0 & bits == bits)
    }

    /// Whether any notification is published, which takes a kind of channel (`K` or `E`) and a class of events.
    fn is_enabled(self) -> bool {
        (self.has_flag(b'K') || self.has_flag(b'E')) && (self.0 & ALL_CLASSES != 0 || self.has_flag(b'n'))
    }
}

fn flag_bits(letter: u8) -> Option<u16> {
    match letter {
        b'A' => Some(ALL_CLASSES),
        _ => FLAG_LETTERS.iter().position(|it| *it == letter).map(|at| 1 << at),
    }
}

impl fmt::Display for NotifyFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = if self.has_flag(b'A') { b"AnKE" } else { FLAG_LETTERS };
        letters.iter().filter(|it| self.has_flag(**it)).try_for_each(|it| f.write_char(char::from(*it)))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;

    use super::*;

    #[test]
    fn notification_settings_round_trip_or_are_refused() {
        let setting = NotifySetting { version: 2, flags: NotifyFlags::parse(b"Ex").unwrap() };
        assert_eq!(setting.to_bytes(), b"\0\0\0\0\0\0\0\x02xE"[..]);
        let mut random = StdRng::seed_from_u64(1);
        for length in (0..20).cycle().take(2_000) {
            let letter = |_| *b"AKEg$lshzxetdnm\xff".choose(&mut random).unwrap();
            if let Ok(setting) = NotifySetting::from_bytes((0..length).map(letter).collect::<bytes::Bytes>()) {
                assert_eq!(NotifySetting::from_bytes(setting.to_bytes()), Ok(setting));
            }
        }
    }
}
