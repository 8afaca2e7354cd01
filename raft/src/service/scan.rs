//! Paged listing: all shards are scanned in parallel, and merged as far as every one has looked.
//!
//! ```text
//!   s1: a d g . . upto g      |
//!   s2: b c e f m   (all)     |   page: a b c d e f g, next after g: s1 was not asked beyond
//! ```
//!
//! Each shard is first asked for its likely share of the page, so a page reads about as many keys
//! as it returns. A page is linearizable per shard, or as stale as it says. It is no snapshot
//! across shards.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_state::permissions::{Denied, Permission};
use tokio::time::Instant;

use crate::node::api::{Consistency, Guarantee, Page, RequestError, ResponseHeader, ShardResponse};
use crate::replica::read::scan::{Listed, Scan, ScanPage};
use crate::routing::read::ScanRequest;
use crate::service::Node;

impl Node {
    /// Lists at most [`limits::PAGE_KEYS_MAX`] keys and about `bytes_max`. A stale page is no older
    /// than `seen`, the previous page's source. A user's listing covers only the prefixes that it
    /// may read, so that no cursor reveals other keys.
    pub async fn list(
        &self,
        scan: Scan,
        consistency: Consistency,
        seen: &[ResponseHeader],
        deadline: Instant,
    ) -> Result<Page, RequestError> {
        let permission = if scan.values { Permission::DUMP } else { Permission::SCAN };
        let mut prefixes = self.permitted_prefixes(&permission, &scan.prefix)?;
        let last = prefixes.pop().expect("without a prefix the list is refused");
        prefixes.retain(|prefix| scan.from <= prefix || scan.from.starts_with(prefix));
        for prefix in prefixes {
            let part = Scan { prefix, ..scan.clone() };
            let mut page = self.page(part, consistency, seen, deadline).await?;
            page.upto = page.upto.or_else(|| page.keys.last().map(|listed| listed.key.clone()));
            if page.upto.is_some() {
                return Ok(page);
            }
        }
        self.page(Scan { prefix: last, ..scan }, consistency, seen, deadline).await
    }

    /// Returns the parts of `prefix` that the caller may list: at least one, ascending and disjoint.
    pub(crate) fn permitted_prefixes(
        &self,
        permission: &Permission,
        prefix: &[u8],
    ) -> Result<Vec<Bytes>, Denied> {
        let granted = self.permit(|rights| {
            let parts = rights.within(permission, prefix)?;
            Ok(parts.into_iter().map(Bytes::copy_from_slice).collect())
        })?;
        Ok(granted.unwrap_or_else(|| vec![Bytes::copy_from_slice(prefix)]))
    }

    /// Lists keys of one shard. It does not check permissions.
    pub(crate) async fn scan_shard(
        &self,
        shard: ShardId,
        scan: Scan,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ShardResponse<ScanPage>, RequestError> {
        let request = ScanRequest { shard, scan, consistency };
        Box::pin(self.inner.router.serve(&request, self.route, deadline)).await
    }

    async fn page(
        &self,
        scan: Scan,
        consistency: Consistency,
        seen: &[ResponseHeader],
        deadline: Instant,
    ) -> Result<Page, RequestError> {
        let shards = self.asked_shards().map_err(RequestError::NotApplied)?;
        let keys_max = usize::try_from(scan.keys_max).unwrap_or(usize::MAX);
        let page_bytes = usize::try_from(scan.bytes_max).unwrap_or(usize::MAX);
        let share = page_bytes.min(limits::PAGE_BYTES_MAX) / shards.len().max(1);
        let share = share.clamp(1, limits::SCAN_PAGE_BYTES_MAX);
        let scan = Scan { bytes_max: u32::try_from(share).expect("a few MiB"), ..scan };
        let ask = |shard, keys_max| {
            let consistency = not_before(consistency, seen.iter().find(|it| it.shard == shard));
            self.scan_shard(shard, Scan { keys_max, ..scan.clone() }, consistency, deadline)
        };
        let likely = likely_share(scan.keys_max, shards.len());
        let first = try_join_all(shards.into_iter().map(|shard| ask(shard, likely))).await?;
        // Keys with one hash tag are all in one shard.
        let last = nth_key(&first, keys_max);
        let (short, mut scanned): (Vec<_>, Vec<_>) = first.into_iter().partition(|it| {
            let ends_early = |upto| last.as_ref().is_none_or(|last| upto < last);
            likely < scan.keys_max
                && it.body.keys.len() == likely as usize
                && it.body.upto.as_ref().is_some_and(ends_early)
        });
        let again = short.into_iter().map(|it| ask(it.header.shard, scan.keys_max));
        scanned.extend(try_join_all(again).await?);
        scanned.sort_by_key(|it| it.header.shard);
        Ok(merge(scanned, keys_max))
    }
}

/// Returns how many keys of a page a shard rarely exceeds: the mean and four standard deviations.
fn likely_share(keys_max: u32, shards: usize) -> u32 {
    let mean = keys_max.div_ceil(u32::try_from(shards.max(1)).unwrap_or(u32::MAX));
    keys_max.min(mean + 4 * mean.isqrt())
}

/// Returns the `n`th least key, counting from 1, if there are so many.
fn nth_key(scanned: &[ShardResponse<ScanPage>], n: usize) -> Option<Bytes> {
    let mut keys: Vec<_> = scanned.iter().flat_map(|it| &it.body.keys).collect();
    let index = n.checked_sub(1).filter(|index| *index < keys.len())?;
    Some(keys.select_nth_unstable_by(index, |one, other| one.key.cmp(&other.key)).1.key.clone())
}

/// Makes a stale read at least as new as an earlier one.
fn not_before(consistency: Consistency, seen: Option<&ResponseHeader>) -> Consistency {
    match consistency {
        Consistency::Stale { max_staleness, min_applied } => {
            let min_applied = min_applied.max(seen.map(|header| header.applied));
            Consistency::Stale { max_staleness, min_applied }
        }
        Consistency::Linearizable | Consistency::Lease => consistency,
    }
}

/// Merges what the shards said, as far as all of them have looked.
fn merge(scanned: Vec<ShardResponse<ScanPage>>, keys_max: usize) -> Page {
    let horizon = scanned.iter().filter_map(|it| it.body.upto.clone()).min();
    let (mut headers, mut all, mut staleness) = (Vec::new(), BTreeMap::new(), None);
    for it in scanned {
        headers.push(it.header);
        if let Guarantee::Stale { staleness: one } = it.guarantee {
            staleness = staleness.max(Some(one));
        }
        all.extend(it.body.keys.into_iter().map(|listed| (listed.key.clone(), listed)));
    }
    let mut keys: Vec<Listed> = all
        .into_values()
        .filter(|listed| horizon.as_ref().is_none_or(|horizon| listed.key <= *horizon))
        .collect();
    let mut upto = horizon;
    if keys_max < keys.len() {
        keys.truncate(keys_max);
        upto = keys.last().map(|listed| listed.key.clone());
    }
    Page { keys, upto, headers, staleness }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::{Epoch, LogTime, NodeId, Revision, Term};
    use steadfast_state::values::collection::Kind;

    use super::*;

    fn scanned(keys: &[&'static str], upto: Option<&'static str>) -> ShardResponse<ScanPage> {
        let listed = |key: &&'static str| Listed {
            key: Bytes::from_static(key.as_bytes()),
            kind: Kind::String,
            content: None,
            revision: Revision(1),
            expires_in: None,
        };
        let header = ResponseHeader {
            shard: ShardId(1),
            node: NodeId(1),
            leader: None,
            term: Term::default(),
            applied: Revision(1),
            log_time: LogTime(1),
            map_epoch: Epoch(1),
        };
        let page = ScanPage {
            keys: keys.iter().map(listed).collect(),
            upto: upto.map(|key| Bytes::from_static(key.as_bytes())),
            applied: Revision(1),
            log_time: LogTime(1),
            epoch: Epoch(1),
        };
        ShardResponse::new(header, Guarantee::Linearizable, page)
    }

    #[track_caller]
    fn check(
        scanned: Vec<ShardResponse<ScanPage>>,
        keys_max: usize,
        expected: &[&str],
        upto: Option<&str>,
    ) {
        let page = merge(scanned, keys_max);
        let keys: Vec<_> = page.keys.iter().map(|listed| &listed.key[..]).collect();
        assert_eq!(keys, expected.iter().map(|key| key.as_bytes()).collect::<Vec<_>>());
        assert_eq!(page.upto.as_deref(), upto.map(str::as_bytes));
    }

    #[test]
    fn a_page_ends_where_the_first_shard_stopped_looking() {
        let shards = || vec![scanned(&["a", "d", "g"], Some("g")), scanned(&["b", "f", "m"], None)];
        check(shards(), 9, &["a", "b", "d", "f", "g"], Some("g"));
        check(shards(), 2, &["a", "b"], Some("b"));
        check(vec![scanned(&["b"], None), scanned(&["a"], None)], 9, &["a", "b"], None);
        // A shard whose keys have all expired still says how far it has looked.
        check(vec![scanned(&[], Some("c")), scanned(&["b", "d"], None)], 9, &["b"], Some("c"));
        check(vec![scanned(&["a"], Some("a")), scanned(&["b"], Some("b"))], 9, &["a"], Some("a"));
        check(vec![], 9, &[], None);
    }
}
