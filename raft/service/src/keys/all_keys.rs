//! Requests about all keys of a database or prefix: deleting or swapping them, counting them and picking one.

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use rand::RngExt as _;
use rand::seq::IndexedRandom;
use steadfast_codec::types::{Database, ShardId};
use steadfast_codec::{Encode, Feature, SlotSet, limits};
use steadfast_raft::node::api::{ForwardingMode, InflightLimitKind, ReadConsistency, RequestError, RequestRefusal};
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::read::paged::PagedQuery;
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_raft::routing::sessions::check_not_refused;
use steadfast_raft::routing::write::ShardWriteRequest;
use steadfast_state::commands;
use steadfast_state::commands::key::delete::DELPREFIX;
use steadfast_state::commands::key::exists::{DBSIZE, RANDOMKEY};
use steadfast_state::commands::key::rename::{NO_ROOM_FOR_SWAP, SWAPDB};
use steadfast_state::commands::paged::ReplyFragment;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::permissions::{AccessDenied, CommandPermission, RequiredAccess};
use steadfast_sys::runtime;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::KeysHandle;
use super::views::{PagedReadError, PagedShardQuery};
use crate::Node;
use crate::misplaced::retry_misplaced;
use crate::node_groups::CoveredShard;

/// How often a key is drawn from a shard that has the slots of several groups, before its first fitting key is taken.
const DRAWS_MAX: usize = 16;

/// Why a deletion by prefix failed, and whether some keys may be gone nevertheless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeletePrefixError {
    /// No step of the deletion was applied.
    #[error("{0}")]
    NotApplied(RequestError),
    /// A step of the deletion was applied, or may have been, whatever the error says about the last step (decision 3).
    #[error("{0}")]
    Interrupted(RequestError),
}

/// The keys that a deletion is for.
#[derive(Clone, Debug)]
pub struct PrefixDeletion {
    /// `None`: all databases.
    pub db: Option<Database>,
    pub prefix: Bytes,
    /// Whether all but memcached's items are spared.
    only_items: bool,
}

impl PrefixDeletion {
    pub fn new(db: Option<Database>, prefix: Bytes) -> Self {
        Self { db, prefix, only_items: false }
    }

    /// Returns what memcached's `flush_all` deletes. Until the cluster is upgraded, that is all of database 0.
    pub fn of_items(node: &Node) -> Self {
        Self { only_items: node.cluster_has(Feature::MemcachedItems), ..Self::new(Some(Database::ZERO), Bytes::new()) }
    }

    fn databases(&self) -> impl Iterator<Item = Database> {
        Database::all().filter(|it| self.db.is_none_or(|db| db == *it))
    }

    /// Returns the calls that delete the keys: those of `slots`, or all that their shard has.
    pub(super) fn calls(&self, slots: Option<&SlotSet>) -> Vec<RedisCall> {
        let mut args = vec![self.prefix.clone(), limits::DELETED_WITH_EVENTS_MAX.to_string().into()];
        args.extend(slots.map_or_else(|| vec!["ALL".into()], |slots| vec!["SLOTS".into(), slots.to_bytes()]));
        args.extend(self.only_items.then(|| "ITEMS".into()));
        self.databases().map(|db| RedisCall::of(&DELPREFIX, db, args.clone())).collect()
    }
}

/// Where a call about all keys runs.
#[derive(Clone, Debug)]
enum Destination {
    Shard(CoveredShard),
    /// On every shard, at one instant.
    AllShards,
}

impl<'a> KeysHandle<'a> {
    /// Waits until the shards that a flush or a swap needs can serve, or fails as a read of one of them does.
    pub fn wait_for_covered_shards(self, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { retry_misplaced!(self.node, self.probe_covered_shards(deadline).await) })
    }

    async fn probe_covered_shards(self, deadline: Instant) -> Result<(), RequestError> {
        let slots = self.node.covered_slots();
        let covered = self.node.shards_covering(&slots).map_err(RequestError::NotApplied)?;
        let mut shards: Vec<_> = covered.iter().map(|it| it.shard).collect();
        if matches!(self.destinations_for(&slots).as_deref(), Ok([Destination::AllShards])) {
            shards.push(ShardId::META);
        }
        try_join_all(shards.iter().map(|shard| self.inner.router.probe_shard(*shard, deadline))).await.map(drop)
    }

    /// Deletes keys, and returns their number. That is one commit, except for a client that sees only some shards, or
    /// reaches only their leaders.
    pub fn delete_prefix(
        self,
        deletion: PrefixDeletion,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<u64, DeletePrefixError>> {
        Box::pin(async move {
            let refuse = |refusal| DeletePrefixError::NotApplied(RequestError::NotApplied(refusal));
            self.node.wait_for_supported_release(deadline).await.map_err(DeletePrefixError::NotApplied)?;
            let delete = || async {
                let destinations = self.destinations_for(&self.node.covered_slots()).map_err(refuse)?;
                self.delete_prefix_in(destinations, &deletion, deadline).await
            };
            retry_misplaced!(self.node, delete().await, after = DeletePrefixError::NotApplied(_))
        })
    }

    async fn delete_prefix_in(
        self,
        mut destinations: Vec<Destination>,
        deletion: &PrefixDeletion,
        deadline: Instant,
    ) -> Result<u64, DeletePrefixError> {
        let mut sum = 0;
        // A step that deletes no key may still revoke miss leases.
        let mut has_applied = false;
        while !destinations.is_empty() {
            let step = async |at: Destination| (self.delete_prefix_step(&at, deletion, deadline).await, at);
            let (mut failed, mut misplaced) = (None, Vec::new());
            for (step, destination) in join_all(std::mem::take(&mut destinations).into_iter().map(step)).await {
                match (step, destination) {
                    (Ok(deleted), _) => {
                        has_applied = true;
                        sum += deleted;
                    }
                    (Err(RequestError::NotApplied(_)), Destination::Shard(part)) if self.is_placed_anew(&part) => {
                        misplaced.extend_from_slice(part.slots.ranges());
                    }
                    (Err(error), _) => {
                        has_applied |= matches!(error, RequestError::Unknown(_));
                        failed.get_or_insert(error);
                    }
                }
            }
            let heirs = self.node.shards_covering(&misplaced.into_iter().collect()).expect("there is a map by now");
            destinations.extend(heirs.into_iter().map(Destination::Shard));
            match failed {
                Some(error) if has_applied => return Err(DeletePrefixError::Interrupted(error)),
                Some(error) => return Err(DeletePrefixError::NotApplied(error)),
                None => {}
            }
        }
        Ok(sum)
    }

    /// Whether a deletion goes on in the shards that now have the slots of one that was split or merged. Otherwise it must
    /// be placed again as a whole, to stay atomic.
    fn is_placed_anew(self, part: &CoveredShard) -> bool {
        !self.node.sees_all_keys() && self.inner.ctx.with_cluster_map(|map| !map.shards().contains_key(&part.shard))
    }

    /// Checks that the caller may `DEL` every key with `prefix`. The empty prefix is `FLUSHALL`,
    /// which roles allow separately from `DEL`: the protocol checks that command.
    pub fn authorize_delete_prefix(self, db: Database, prefix: &[u8]) -> Result<(), AccessDenied> {
        if prefix.is_empty() {
            return self.authorize_all_keys(db, &DELPREFIX);
        }
        self.node.authorize(|rights| rights.in_db(db).check_access(&CommandPermission::DEL, [prefix])).map(drop)
    }

    /// Checks that the caller has the rights that `operation` needs on all keys.
    fn authorize_all_keys(self, db: Database, operation: &commands::CommandSpec) -> Result<(), AccessDenied> {
        let need = if operation.is_write() { RequiredAccess::Write } else { RequiredAccess::Read };
        let denied = AccessDenied::Key(operation.name);
        self.node.authorize(|rights| if rights.in_db(db).has_prefix_for(need, b"") { Ok(()) } else { Err(denied) })?;
        Ok(())
    }

    async fn delete_prefix_step(
        self,
        destination: &Destination,
        deletion: &PrefixDeletion,
        deadline: Instant,
    ) -> Result<u64, RequestError> {
        deletion.databases().try_for_each(|db| self.authorize_delete_prefix(db, &deletion.prefix))?;
        let calls = match destination {
            Destination::Shard(CoveredShard { slots, is_whole: false, .. }) => deletion.calls(Some(slots)),
            Destination::Shard(_) | Destination::AllShards => deletion.calls(None),
        };
        let mut sum = 0;
        for output in self.delete_once(destination, calls, deadline).await? {
            let RedisReply::List(list) = &output else { unreachable!("it answers with a list") };
            for of_shard in list.chunks(2) {
                let [RedisReply::Integer(deleted), RedisReply::Integer(_has_more)] = *of_shard else {
                    unreachable!("each shard answers with two numbers")
                };
                sum += u64::try_from(deleted).unwrap_or(0);
            }
        }
        Ok(sum)
    }

    /// Gives each of two databases the keys of the other, at one instant.
    pub fn swap_databases(
        self,
        dbs: [Database; 2],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<RedisReply, RequestError>> {
        Box::pin(async move {
            dbs.iter().try_for_each(|db| self.authorize_all_keys(*db, &SWAPDB))?;
            let call = RedisCall::of(&SWAPDB, Database::ZERO, dbs.iter().map(|db| db.to_string().into()).collect());
            self.node.wait_for_supported_release(deadline).await?;
            let bytes_in = |shard: &Shard| shard.read_applied_state().state.keyspace().bytes_of(dbs);
            if !MemoryHeadroom(self.inner.ctx.io.memory)
                .has_room_or_asks(self.node.local_data_shards().iter().map(bytes_in).sum())
            {
                let why = NO_ROOM_FOR_SWAP.to_owned();
                return Err(RequestError::NotApplied(RequestRefusal::TooLarge { why }));
            }
            let swap = || async {
                let mut shards = self.node.shards_covering(&SlotSet::all()).map_err(RequestError::NotApplied)?;
                let only_shard = shards.pop().filter(|_| shards.is_empty());
                let destination = only_shard.map_or(Destination::AllShards, Destination::Shard);
                Ok(self.run_at(&destination, vec![call.clone()], deadline).await?.swap_remove(0))
            };
            retry_misplaced!(self.node, swap().await, after = RequestError::NotApplied(_))
        })
    }

    /// Counts the keys of a database.
    pub fn count_keys(self, db: Database, deadline: Instant) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(async move {
            self.node.wait_for_supported_release(deadline).await?;
            self.authorize_all_keys(db, &DBSIZE)?;
            let count_all = || async {
                let destinations =
                    self.destinations_for(&self.node.counted_slots()).map_err(RequestError::NotApplied)?;
                try_join_all(destinations.iter().map(|destination| self.count_at(destination, db, deadline))).await
            };
            let counts = retry_misplaced!(self.node, count_all().await)?;
            let count = |output: &RedisReply| {
                let RedisReply::Integer(count) = output else { unreachable!("it answers with a number") };
                u64::try_from(*count).unwrap_or(0)
            };
            Ok(counts.iter().flatten().map(count).sum())
        })
    }

    async fn count_at(
        self,
        at: &Destination,
        db: Database,
        deadline: Instant,
    ) -> Result<Vec<RedisReply>, RequestError> {
        let Destination::Shard(CoveredShard { shard, slots, is_whole: false }) = at.clone() else {
            return self.run_at(at, vec![RedisCall::of(&DBSIZE, db, Vec::new())], deadline).await;
        };
        let (query, started) = (PagedShardQuery { shard, query: PagedQuery::Count { db, slots } }, Instant::now());
        let read = async {
            self.open_reply_view(query, ReadConsistency::Linearizable, &[], deadline).await?.body.next_fragment().await
        };
        let refusal = match Box::pin(read).await {
            Ok(ReplyFragment::Whole(count)) => return Ok(vec![count]),
            Ok(_) => unreachable!("it answers with a number"),
            Err(PagedReadError::Overloaded) => RequestRefusal::Overloaded { bound: InflightLimitKind::Reads },
            Err(_unavailable) => RequestRefusal::NoLeader { shard, waited_ms: elapsed_ms(started) },
        };
        Err(RequestError::NotApplied(refusal))
    }

    pub fn random_key(self, db: Database, deadline: Instant) -> BoxFuture<'a, Result<Option<Bytes>, RequestError>> {
        Box::pin(async move {
            self.node.wait_for_supported_release(deadline).await?;
            self.authorize_all_keys(db, &RANDOMKEY)?;
            // Enough draws list all names.
            self.node.authorize(|rights| rights.in_db(db).check_access(&CommandPermission::SCAN, [&b""[..]]))?;
            retry_misplaced!(self.node, self.draw_key(db, deadline).await)
        })
    }

    async fn draw_key(self, db: Database, deadline: Instant) -> Result<Option<Bytes>, RequestError> {
        let mut shards = self.node.shards_covering(&self.node.covered_slots()).map_err(RequestError::NotApplied)?;
        // Splits leave shards of unequal sizes.
        let draw =
            |all: &[CoveredShard]| all.choose_weighted(&mut runtime::task_rng(), |it| it.slots.count()).ok().cloned();
        while let Some(drawn) = draw(&shards) {
            shards.retain(|other| other.shard != drawn.shard);
            if let Some(key) = self.draw_key_in(drawn, db, deadline).await? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    async fn draw_key_in(
        self,
        part: CoveredShard,
        db: Database,
        deadline: Instant,
    ) -> Result<Option<Bytes>, RequestError> {
        let (slots, destination) = (part.slots.clone(), Destination::Shard(part));
        for _ in 0..DRAWS_MAX {
            let args = vec![runtime::task_rng().random::<i64>().to_string().into()];
            let drawn = self.run_at(&destination, vec![RedisCall::of(&RANDOMKEY, db, args)], deadline).await?.pop();
            let Some(RedisReply::Bytes(key)) = drawn else { return Ok(None) };
            if slots.has_key(&key) {
                return Ok(Some(key));
            }
        }
        let mut walk = self.walk_prefixes(db, vec![Bytes::new()], slots)?;
        while walk.position().is_some() {
            if let Some(listed) = walk.next_keys(limits::PAGE_KEYS_MAX).await?.pop() {
                return Ok(Some(listed.key));
            }
            // A page from a replica here is read without a pause.
            tokio::task::yield_now().await;
        }
        Ok(None)
    }

    /// Returns where calls about all keys in `slots` go: to all shards at once if that may be, and else to each.
    fn destinations_for(self, slots: &SlotSet) -> Result<Vec<Destination>, RequestRefusal> {
        let shards = self.node.shards_covering(slots)?;
        if 1 < shards.len() && slots.is_all() && self.node.commands().may_use_all_shards() {
            return Ok(vec![Destination::AllShards]);
        }
        Ok(shards.into_iter().map(Destination::Shard).collect())
    }

    /// Runs keyless calls atomically. Permissions are not checked.
    async fn run_at(
        self,
        destination: &Destination,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<Vec<RedisReply>, RequestError> {
        self.send_to(destination, WriteRequest::batch(Vec::new(), calls, self.new_batch_context()), deadline).await
    }

    /// Runs the calls of a deletion, under the handle's idempotency key if it has one.
    async fn delete_once(
        self,
        destination: &Destination,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<Vec<RedisReply>, RequestError> {
        let has_key = self.node.modifiers.as_ref().is_some_and(|it| it.idempotency_key.is_some());
        if !has_key {
            return self.run_at(destination, calls, deadline).await;
        }
        // Programs send one key with all requests of a job, so each prefix gets a record of its own.
        let item = xxh3_64(&(calls[0].db.number(), &calls[0].args[0]).to_bytes()) >> 32 | 1 << 31;
        let node = self.node.for_batch_item(usize::try_from(item).expect("it has 32 bits"));
        let mut request = WriteRequest::batch(Vec::new(), calls, self.new_batch_context());
        node.add_modifiers(&mut request)?;
        self.send_to(destination, request, deadline).await
    }

    async fn send_to(
        self,
        destination: &Destination,
        request: WriteRequest,
        deadline: Instant,
    ) -> Result<Vec<RedisReply>, RequestError> {
        let response = match destination {
            Destination::AllShards => Box::pin(self.write_across_shards(&request, deadline)).await?,
            &Destination::Shard(CoveredShard { shard, .. }) => {
                self.inner.router.send(&ShardWriteRequest { shard, request }, ForwardingMode::Proxy, deadline).await?
            }
        };
        check_not_refused(&response.body)?;
        Ok(response.body.into_call_replies().expect("it has no conditions"))
    }
}
