//! The cursors of listings and exports, which clients take as opaque.
//!
//! ```text
//!   version 1 u8 | cluster u128 | the last key covered, of database 0
//!   version 2 u8 | cluster u128 | database u8 | option hash u64 | the least key not covered
//! ```
//!
//! A URL cannot hold a long key. Its cursor has the start of the key and a hash, by which the key is found again. If it
//! is gone, the keys with the same start are repeated, and none is skipped.

use bytes::{Bytes, BytesMut};
use steadfast_client::api::key::{from_key64, to_key64};
use steadfast_client::api::problem::Problem;
use steadfast_codec::types::{ClusterId, Database};
use steadfast_codec::{ByteSink, ByteSource, Encode, limits};
use steadfast_raft::node::api::{ReadConsistency, RequestError, ScanRequest};
use steadfast_service::Node;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::problem::ErrorCode;

/// The first cursor format. It is written where it suffices, because nodes of earlier releases read it.
const VERSION_FIRST: u8 = 1;
const VERSION: u8 = 2;
/// Most bytes that a cursor holds of the key at which its listing resumes.
const FROM_BYTES_MAX: usize = limits::KEY_BYTES_MAX + 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyListCursor {
    pub(super) db: Database,
    /// The least key that the listing has not covered, or the start of that key.
    pub(super) from: Bytes,
    /// The hash of the whole key, if `from` is only its start.
    hash: Option<u64>,
}

/// Returns the least key after `last`.
pub(super) fn key_after(last: &[u8]) -> Bytes {
    [last, &[0]].concat().into()
}

impl KeyListCursor {
    pub(super) fn new(db: Database, from: &Bytes) -> Self {
        let hash = (FROM_BYTES_MAX < from.len()).then(|| xxh3_64(from));
        Self { db, from: from.slice(..from.len().min(FROM_BYTES_MAX)), hash }
    }

    pub(super) fn to_text(&self, cluster: ClusterId) -> String {
        let mut out = BytesMut::new();
        match (self.db, self.hash, &self.from[..]) {
            (Database::ZERO, None, [last @ .., 0]) => {
                (VERSION_FIRST, cluster).put(&mut out);
                out.put_raw(last);
            }
            (db, hash, from) => {
                (VERSION, cluster, db.number(), hash).put(&mut out);
                out.put_raw(from);
            }
        }
        to_key64(&out)
    }

    /// Reads what [`KeyListCursor::to_text`] wrote for this cluster and, if one is given, this database.
    pub(super) fn parse(text: &str, cluster: ClusterId, db: Option<Database>) -> Result<Self, Box<Problem>> {
        let why = match Self::decode(text) {
            None => "it is not a cursor of this version",
            Some((other, _)) if other != cluster => "it is a cursor of another cluster",
            Some((_, cursor)) if db.is_some_and(|db| db != cursor.db) => "it is a cursor of another database",
            Some((_, cursor)) => return Ok(cursor),
        };
        Err(ErrorCode::BadCursor.with_detail(why))
    }

    fn decode(text: &str) -> Option<(ClusterId, Self)> {
        let mut rest = Bytes::from(from_key64(text.as_bytes())?);
        let (version, cluster): (u8, _) = rest.read().ok()?;
        let cursor = match version {
            VERSION_FIRST => Self { from: key_after(&rest), ..Self::default() },
            VERSION => {
                let (db, hash) = rest.read().ok()?;
                Self { db: Database::new(db)?, from: rest, hash }
            }
            _ => return None,
        };
        (cursor.from.len() <= FROM_BYTES_MAX).then_some((cluster, cursor))
    }

    /// Returns the key from which to go on.
    pub(super) async fn resolve(
        self,
        node: &Node,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<Bytes, RequestError> {
        let Some(hash) = self.hash else { return Ok(self.from) };
        let mut from = Some(Bytes::new());
        while let Some(next) = from {
            let scan = ScanRequest {
                db: self.db,
                from: next,
                prefix: self.from.clone(),
                keys_max: u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number"),
                bytes_max: u32::try_from(limits::SCAN_PAGE_BYTES_MAX).expect("a few MiB"),
                with_values: false,
                skips_ephemeral: false,
            };
            let page = node.keys().list_keys(scan, consistency, &[], deadline).await?;
            let mut positions = page.keys.iter().map(|listed| key_after(&listed.key));
            if let Some(found) = positions.find(|position| xxh3_64(position) == hash) {
                return Ok(found);
            }
            from = page.covered_up_to.map(|last| key_after(&last));
        }
        Ok(self.from)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn list_cursors_are_short_and_round_trip_or_are_refused() {
        let (mut random, cluster) = (StdRng::seed_from_u64(1), ClusterId(7));
        assert_eq!(KeyListCursor::new(Database::ZERO, &key_after(b"k")).to_text(cluster), "AQAAAAAAAAAAAAAAAAAAAAdr");
        for len in [0, 1, 1_024, 1_025, 1_026, 70_000].into_iter().cycle().take(120) {
            let db = Database::new(random.random_range(0..2)).unwrap();
            let cursor = KeyListCursor::new(db, &vec![random.random_range(0..2); len].into());
            let text = cursor.to_text(cluster);
            assert!(text.len() < 1_500);
            assert_eq!(KeyListCursor::parse(&text, cluster, Some(db)), Ok(cursor));
            assert!(KeyListCursor::parse(&text, cluster, Database::new(2)).is_err());
            let mut damaged = from_key64(text.as_bytes()).unwrap();
            damaged.truncate(random.random_range(1..40));
            let at = random.random_range(0..damaged.len());
            damaged[at] = random.random();
            if let Ok(read) = KeyListCursor::parse(&to_key64(&damaged), cluster, None) {
                assert_eq!(KeyListCursor::parse(&read.to_text(cluster), cluster, None), Ok(read));
            }
        }
    }
}
