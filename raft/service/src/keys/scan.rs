//! Paged listing: all shards are scanned in parallel, and merged as far as every one has looked.
//!
//! ```text
//!   s1: a d g . . upto g      |
//!   s2: b c e f m   (all)     |   page: a b c d e f g, next after g: s1 was not asked beyond
//! ```
//!
//! Each shard is first asked for its likely share of the page, so a page reads about as many keys
//! as it returns. A page is linearizable per shard, or as stale as it says. It is no snapshot
//! across shards, but it skips no [sequential key](super::sequences).

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use steadfast_codec::limits;
use steadfast_codec::types::{Database, ShardId};
use steadfast_raft::node::api::{
    FreshnessGuarantee, KeyListPage, ReadConsistency, RequestError, ResponseHeader, ShardResponse,
};
use steadfast_raft::replica::read::scan::{ListedKey, ScanRequest, ShardScanPage};
use steadfast_raft::routing::read::ShardKeyScanRequest;
use steadfast_state::entry::access::UserRights;
use steadfast_state::permissions::{AccessDenied, CommandPermission};
use tokio::time::Instant;

use super::KeysHandle;
use super::sequences::ListedSequentialKeys;
use crate::misplaced::retry_misplaced;

impl<'a> KeysHandle<'a> {
    /// Lists at most [`limits::PAGE_KEYS_MAX`] keys and about `scan.bytes_max` bytes. A stale page is no older than
    /// `seen`, the previous page's headers. A user's listing covers only the prefixes that the user may read, so that
    /// no cursor reveals other keys.
    pub fn list_keys(
        self,
        scan: ScanRequest,
        consistency: ReadConsistency,
        seen: &'a [ResponseHeader],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<KeyListPage, RequestError>> {
        Box::pin(async move {
            let mut prefixes = self.permitted_prefixes(&CommandPermission::SCAN, scan.db, &scan.prefix)?;
            if scan.with_values {
                let readable = self.node.authorize(|rights| listable_with_values(rights, scan.db, &scan.prefix))?;
                prefixes = readable.unwrap_or(prefixes);
            }
            let last = prefixes.pop().expect("without a prefix the list is refused");
            prefixes.retain(|prefix| scan.from <= prefix || scan.from.starts_with(prefix));
            for prefix in prefixes {
                let part = ScanRequest { prefix, ..scan.clone() };
                let mut page = self.fetch_page(part, consistency, seen, deadline).await?;
                page.covered_up_to = page.covered_up_to.or_else(|| page.keys.last().map(|listed| listed.key.clone()));
                if page.covered_up_to.is_some() {
                    return Ok(page);
                }
            }
            self.fetch_page(ScanRequest { prefix: last, ..scan }, consistency, seen, deadline).await
        })
    }

    /// Whether the caller may read what all keys with `prefix` hold, in `db` or else in all databases.
    pub fn may_read_all(self, db: Option<Database>, prefix: &[u8]) -> bool {
        let Ok(Some(rights)) = self.node.caller_rights_if_restricted() else { return true };
        let mut dbs = Database::all().filter(|it| db.is_none_or(|db| db == *it));
        dbs.all(|db| listable_with_values(&rights, db, prefix).is_ok_and(|parts| parts == [prefix]))
    }

    /// Returns the next database after `db` in which the caller may read what keys with `prefix` hold.
    pub fn next_readable_db(self, db: Database, prefix: &[u8]) -> Option<Database> {
        // A revoked login is refused by the read that follows.
        let rights = self.node.caller_rights_if_restricted().ok().flatten();
        let mut later = Database::all().filter(|next| db < *next);
        later.find(|next| rights.as_ref().is_none_or(|it| listable_with_values(it, *next, prefix).is_ok()))
    }

    /// Returns the parts of `prefix` that the caller may list: at least one, ascending and disjoint.
    pub(crate) fn permitted_prefixes(
        self,
        permission: &CommandPermission,
        db: Database,
        prefix: &[u8],
    ) -> Result<Vec<Bytes>, AccessDenied> {
        let granted = self.node.authorize(|rights| {
            let rights = rights.in_db(db);
            let parts = rights.permitted_subprefixes(permission, prefix)?;
            Ok(parts.into_iter().map(Bytes::copy_from_slice).collect())
        })?;
        Ok(granted.unwrap_or_else(|| vec![Bytes::copy_from_slice(prefix)]))
    }

    /// Lists keys of one shard. Permissions are not checked.
    pub(crate) async fn scan_shard(
        self,
        shard: ShardId,
        scan: ScanRequest,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<ShardScanPage>, RequestError> {
        let request = ShardKeyScanRequest { shard, scan, consistency };
        self.inner.router.send(&request, self.node.forwarding, deadline).await
    }

    /// Returns a page that ends before any sequential key, one that the cluster has numbered, that the listing would
    /// otherwise skip.
    async fn fetch_page(
        self,
        scan: ScanRequest,
        consistency: ReadConsistency,
        seen: &[ResponseHeader],
        deadline: Instant,
    ) -> Result<KeyListPage, RequestError> {
        loop {
            let mut page = self.fetch_merged_page(scan.clone(), consistency, seen, deadline).await?;
            if page.headers.len() == 1 || matches!(consistency, ReadConsistency::Stale { .. }) {
                return Ok(page);
            }
            let passed = || page.keys.iter().map(|listed| &listed.key).chain(&page.covered_up_to);
            let Some(sequences) = ListedSequentialKeys::among(passed().map(|key| &key[..])) else { return Ok(page) };
            let keys_max = u32::try_from(page.keys.len().max(1)).expect("a page is short");
            let second_look = ScanRequest { keys_max, with_values: false, ..scan.clone() };
            let again = self.fetch_merged_page(second_look, consistency, seen, deadline).await?;
            let end = match again.keys.iter().find(|listed| sequences.has_skipped(&listed.key)) {
                Some(skipped) => match page.keys.iter().rfind(|listed| listed.key < skipped.key) {
                    Some(before) => Some(before.key.clone()),
                    // The next attempt has that key.
                    None => continue,
                },
                None => again.covered_up_to.filter(|end| passed().any(|key| end < key)),
            };
            if let Some(end) = end {
                page.keys.retain(|listed| listed.key <= end);
                page.covered_up_to = Some(end);
            }
            return Ok(page);
        }
    }

    async fn fetch_merged_page(
        self,
        scan: ScanRequest,
        consistency: ReadConsistency,
        seen: &[ResponseHeader],
        deadline: Instant,
    ) -> Result<KeyListPage, RequestError> {
        let fetch = || async {
            let shards = self.inner.replicas.all_data_shard_ids_in_cluster().map_err(RequestError::NotApplied)?;
            self.fetch_page_of(shards, scan.clone(), (consistency, seen), deadline).await
        };
        retry_misplaced!(self.node, fetch().await)
    }

    pub(super) async fn fetch_page_of(
        self,
        shards: Vec<ShardId>,
        scan: ScanRequest,
        (consistency, seen): (ReadConsistency, &[ResponseHeader]),
        deadline: Instant,
    ) -> Result<KeyListPage, RequestError> {
        let keys_max = usize::try_from(scan.keys_max).unwrap_or(usize::MAX);
        let page_bytes = usize::try_from(scan.bytes_max).unwrap_or(usize::MAX);
        let share = page_bytes.min(limits::PAGE_BYTES_MAX) / shards.len().max(1);
        let share = share.clamp(1, limits::SCAN_PAGE_BYTES_MAX);
        let scan = ScanRequest { bytes_max: u32::try_from(share).expect("a few MiB"), ..scan };
        let ask = |shard, keys_max| {
            let consistency = at_least_as_new_as(consistency, seen.iter().find(|it| it.shard == shard));
            self.scan_shard(shard, ScanRequest { keys_max, ..scan.clone() }, consistency, deadline)
        };
        let likely = keys_per_shard_estimate(scan.keys_max, shards.len());
        let first = try_join_all(shards.into_iter().map(|shard| ask(shard, likely))).await?;
        // Keys with one hash tag are all in one shard.
        let last = nth_smallest_key(&first, keys_max);
        let (short, mut scanned): (Vec<_>, Vec<_>) = first.into_iter().partition(|it| {
            let ends_early = |upto| last.as_ref().is_none_or(|last| upto < last);
            likely < scan.keys_max
                && it.body.keys.len() == likely as usize
                && it.body.covered_up_to.as_ref().is_some_and(ends_early)
        });
        let again = short.into_iter().map(|it| ask(it.header.shard, scan.keys_max));
        scanned.extend(try_join_all(again).await?);
        scanned.sort_by_key(|it| it.header.shard);
        Ok(merge_shard_pages(scanned, keys_max))
    }
}

/// Returns the parts of `prefix` in which a user may both learn names and read values: at least one, ascending and disjoint.
fn listable_with_values(rights: &UserRights, db: Database, prefix: &[u8]) -> Result<Vec<Bytes>, AccessDenied> {
    let rights = rights.in_db(db);
    rights.check_access(&CommandPermission::SCAN, [])?;
    let readable = rights.permitted_subprefixes(&CommandPermission::DUMP, prefix)?;
    let parts = readable.into_iter().filter_map(|it| rights.permitted_subprefixes(&CommandPermission::SCAN, it).ok());
    let parts = Vec::from_iter(parts.flatten().map(Bytes::copy_from_slice));
    if parts.is_empty() { Err(AccessDenied::Key(CommandPermission::SCAN.name)) } else { Ok(parts) }
}

/// Returns how many of a page's keys one shard rarely has more than: the mean plus four standard deviations.
fn keys_per_shard_estimate(keys_max: u32, shards: usize) -> u32 {
    let mean = keys_max.div_ceil(u32::try_from(shards.max(1)).unwrap_or(u32::MAX));
    keys_max.min(mean + 4 * mean.isqrt())
}

/// Returns the `n`th least key, counting from 1, if there are so many.
fn nth_smallest_key(scanned: &[ShardResponse<ShardScanPage>], n: usize) -> Option<Bytes> {
    let mut keys: Vec<_> = scanned.iter().flat_map(|it| &it.body.keys).collect();
    let index = n.checked_sub(1).filter(|index| *index < keys.len())?;
    Some(keys.select_nth_unstable_by(index, |one, other| one.key.cmp(&other.key)).1.key.clone())
}

/// Returns a consistency by which a stale read is at least as new as the earlier read `seen`.
fn at_least_as_new_as(consistency: ReadConsistency, seen: Option<&ResponseHeader>) -> ReadConsistency {
    match consistency {
        ReadConsistency::Stale { max_staleness, min_applied } => {
            let min_applied = min_applied.max(seen.map(|header| header.applied));
            ReadConsistency::Stale { max_staleness, min_applied }
        }
        ReadConsistency::Linearizable | ReadConsistency::Lease => consistency,
    }
}

/// Merges the shards' pages, as far as all of them have scanned.
fn merge_shard_pages(scanned: Vec<ShardResponse<ShardScanPage>>, keys_max: usize) -> KeyListPage {
    let horizon = scanned.iter().filter_map(|it| it.body.covered_up_to.clone()).min();
    let mut headers = Vec::new();
    let mut all = BTreeMap::new();
    let mut staleness = None;
    for it in scanned {
        headers.push(it.header);
        if let FreshnessGuarantee::Stale { staleness: one } = it.guarantee {
            staleness = staleness.max(Some(one));
        }
        all.extend(it.body.keys.into_iter().map(|listed| (listed.key.clone(), listed)));
    }
    let mut keys: Vec<ListedKey> =
        all.into_values().filter(|listed| horizon.as_ref().is_none_or(|horizon| listed.key <= *horizon)).collect();
    let mut covered_up_to = horizon;
    if keys_max < keys.len() {
        keys.truncate(keys_max);
        covered_up_to = keys.last().map(|listed| listed.key.clone());
    }
    KeyListPage { keys, covered_up_to, headers, staleness }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::{LeaderTerm, LogTime, NodeId, Revision, SlotMapEpoch};
    use steadfast_state::values::collection::ValueType;

    use super::*;

    fn scan_response(keys: &[&'static str], upto: Option<&'static str>) -> ShardResponse<ShardScanPage> {
        let listed = |key: &&'static str| ListedKey {
            key: Bytes::from_static(key.as_bytes()),
            kind: ValueType::String,
            content: None,
            revision: Revision(1),
            expires_in: None,
        };
        let header = ResponseHeader {
            shard: ShardId(1),
            node: NodeId(1),
            leader: None,
            term: LeaderTerm::default(),
            applied: Revision(1),
            log_time: LogTime(1),
            map_epoch: SlotMapEpoch(1),
            hits: Default::default(),
        };
        let page = ShardScanPage {
            keys: keys.iter().map(listed).collect(),
            covered_up_to: upto.map(|key| Bytes::from_static(key.as_bytes())),
            applied: Revision(1),
            log_time: LogTime(1),
            epoch: SlotMapEpoch(1),
        };
        ShardResponse::new(header, FreshnessGuarantee::Linearizable, page)
    }

    #[track_caller]
    fn assert_merged_page(
        scanned: Vec<ShardResponse<ShardScanPage>>,
        keys_max: usize,
        expected: &[&str],
        upto: Option<&str>,
    ) {
        let page = merge_shard_pages(scanned, keys_max);
        let keys: Vec<_> = page.keys.iter().map(|listed| &listed.key[..]).collect();
        assert_eq!(keys, expected.iter().map(|key| key.as_bytes()).collect::<Vec<_>>());
        assert_eq!(page.covered_up_to.as_deref(), upto.map(str::as_bytes));
    }

    #[test]
    fn merged_page_ends_at_the_lowest_key_that_all_shards_covered() {
        let shards = || vec![scan_response(&["a", "d", "g"], Some("g")), scan_response(&["b", "f", "m"], None)];
        assert_merged_page(shards(), 9, &["a", "b", "d", "f", "g"], Some("g"));
        assert_merged_page(shards(), 2, &["a", "b"], Some("b"));
        assert_merged_page(vec![scan_response(&["b"], None), scan_response(&["a"], None)], 9, &["a", "b"], None);
        // A shard whose keys have all expired still says how far it has looked.
        assert_merged_page(vec![scan_response(&[], Some("c")), scan_response(&["b", "d"], None)], 9, &["b"], Some("c"));
        assert_merged_page(
            vec![scan_response(&["a"], Some("a")), scan_response(&["b"], Some("b"))],
            9,
            &["a"],
            Some("a"),
        );
        assert_merged_page(vec![], 9, &[], None);
    }
}
