//! The map's part of a content stream.
//!
//! ```text
//!   version u64 | cluster u128 | nodes u16 | (node u32 | counter u32 | addresses) ... | records
//!   since version 3 of the stream:
//!   last node u32 | paused u8
//!   | standings, one for each node   phase u8 | heir u32, 0: none | zone text
//!   | changes u16                    shard u32 | change
//!   | operations u16                 id u64 | node u32, 0: none | by text | begun u64 | changes u32
//!                                    | 0, or 1 | ended u64 | 0, or 1 | why text | request
//!   in version 4:
//!   release major u16 | minor u16
//!   in version 5:
//!   policy of eviction u8
//!   in version 6:
//!   users | libraries | namespaces
//!   in version 9:
//!   option replicas u16 | option last backup u64 | option (restored backup u64 | is complete u8)
//!   in version 10:
//!   option (epoch u64 | master of Sentinel u32)
//!   | option time of the scheduled flush u64 | number of the restore cordon u64 | option its holder u64
//!   | option (followed source text | option as of u64)
//!   | has auto shards u8 | last shard u32
//!   | reshards u16                   operation u64 | phase u8 | since u64 | parents u16 | record ... | children, likewise
//!   in version 11:
//!   option node groups | notify-keyspace-events: version u64 | letters text
//!   | jobs u16                       id u64 | kind u8 | place text | option keep u64 | is archived u8
//!                                    | protects until u64 | runs u16 | u64 ... | pauses u16 | u64 ...
//!   | option recovered from u128 | slots that the scheduled flush has emptied
//!   in version 12, whose namespaces may cover all databases:
//!   the cordon refuses reads u8 | stops u16      node u32 | boot u64 | reserved at u64
//!
//!   addresses, records, change, request, users, libraries, namespaces, node groups, slots: as in entries
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use steadfast_codec::{
    ByteSink, ByteSource, CollectMap, CustomFieldCodec, Decode, DecodeError, Encode, NODE_OR_ZERO, layout,
};

use super::reshards::Reshard;
use super::{ClusterMap, MembershipOperationRecord, NodePhase, NodeRecord};
use crate::entry::codec::{SHARD_RECORDS, sorted_node_list_codec};

const JOINING: u8 = 0;
const ACTIVE: u8 = 1;
const DRAINING: u8 = 2;
const LEAVING: u8 = 3;

/// The versions of a snapshot's content in which a node sends its map to a peer: the first that can hold it.
const MESSAGE_VERSIONS: [u8; 2] = [11, 12];

impl ClusterMap {
    /// Encodes the map for a peer.
    pub fn to_message(&self) -> Bytes {
        let mut out = BytesMut::new();
        let version = MESSAGE_VERSIONS[usize::from(self.needs_version_12())];
        version.put(&mut out);
        self.put(&mut out, version);
        out.freeze()
    }

    /// Decodes what [`ClusterMap::to_message`] returned.
    pub fn from_message(mut input: &[u8]) -> Result<Self, DecodeError> {
        let found = input.read()?;
        if !MESSAGE_VERSIONS.contains(&found) {
            return Err(DecodeError::UnknownVersion { what: "a cluster map", found, known: MESSAGE_VERSIONS[1] });
        }
        let map = Self::get(&mut input, found)?;
        input.expect_end().map(|()| map)
    }

    /// Appends the cluster map, for a snapshot of the version `content`.
    pub(crate) fn put(&self, out: &mut BytesMut, content: u8) {
        (self.version, self.cluster).put(out);
        out.put_list16(self.nodes.iter().map(|(node, it)| (node, it.counter, &it.addresses)));
        out.put_list16(self.shards.values());
        (self.last_node, self.paused).put(out);
        self.nodes.values().for_each(|it| (it.phase, &it.zone).put(out));
        (&self.changes, &self.operations).put(out);
        if 4 <= content {
            self.release.put(out);
        }
        if 5 <= content {
            self.eviction.put(out);
        }
        if 6 <= content {
            // Earlier releases read backups, and know no shares for pinned keys, and no namespaces in all databases.
            let earlier = (content < 11).then(|| self.namespaces.without_pinned_shares().in_all_databases(|_| false));
            (&self.users, &self.libraries, earlier.as_ref().unwrap_or(&*self.namespaces)).put(out);
        }
        if 9 <= content {
            (self.replica_count, self.last_backup_at, self.restore).put(out);
        }
        if 10 <= content {
            self.sentinel_master.put(out);
            self.scheduled_flush.put(out);
            (self.restore_cordon, &self.followed).put(out);
            (self.has_auto_shards, self.last_shard).put(out);
            out.put_list16(self.reshards.values());
        }
        if 11 <= content {
            (&self.node_groups, &self.notify_flags).put(out);
            (&self.jobs, self.recovered_from, &self.flushed_slots).put(out);
        }
        if 12 <= content {
            (self.cordon_refuses_reads, &self.stops).put(out);
        }
    }

    pub(crate) fn needs_version_9(&self) -> bool {
        (self.replica_count, self.last_backup_at, self.restore) != (None, None, None)
    }

    pub(crate) fn needs_version_11(&self) -> bool {
        self.node_groups.is_some()
            || 0 < self.notify_flags.version
            || !self.jobs.by_id().is_empty()
            || self.recovered_from.is_some()
            || self.namespaces.has_pinned_shares()
            || !self.flushed_slots.is_empty()
    }

    pub(crate) fn needs_version_12(&self) -> bool {
        self.cordon_refuses_reads
            || !self.stops.is_empty()
            || self.namespaces.list().iter().any(|it| it.covers_all_databases)
    }

    /// Decodes what [`ClusterMap::put`] appended in a snapshot of the version `content`, which is at least 2.
    pub(crate) fn get(input: &mut &[u8], content: u8) -> Result<Self, DecodeError> {
        let (version, cluster) = input.read()?;
        let nodes = sorted_node_list_codec().get(input)?.into_iter().map(|(node, (counter, addresses))| {
            (node, NodeRecord { addresses, zone: String::new(), counter, phase: NodePhase::Active })
        });
        let nodes: BTreeMap<_, _> = nodes.collect_map();
        let shards = SHARD_RECORDS.get(input)?.into_iter().map(|it| (it.group.shard, it)).collect_map();
        let last_node = nodes.keys().copied().max().unwrap_or_default();
        let mut meta = Self { version, cluster, nodes, last_node, shards, ..Self::default() };
        if 3 <= content {
            (meta.last_node, meta.paused) = input.read()?;
            for record in meta.nodes.values_mut() {
                (record.phase, record.zone) = input.read()?;
            }
            (meta.changes, meta.operations) = input.read()?;
        }
        if 4 <= content {
            meta.release = input.read()?;
        }
        if 5 <= content {
            meta.eviction = input.read()?;
        }
        if 6 <= content {
            (meta.users, meta.libraries, meta.namespaces) = input.read()?;
        }
        if 9 <= content {
            (meta.replica_count, meta.last_backup_at, meta.restore) = input.read()?;
        }
        if 10 <= content {
            meta.sentinel_master = input.read()?;
            meta.scheduled_flush = input.read()?;
            (meta.restore_cordon, meta.followed) = input.read()?;
            let reshards: Vec<Reshard>;
            (meta.has_auto_shards, meta.last_shard, reshards) = input.read()?;
            meta.reshards = Arc::new(reshards.into_iter().map(|it| (it.operation, it)).collect_map());
        }
        if 11 <= content {
            (meta.node_groups, meta.notify_flags) = input.read()?;
            (meta.jobs, meta.recovered_from, meta.flushed_slots) = input.read()?;
        }
        if 12 <= content {
            (meta.cordon_refuses_reads, meta.stops) = input.read()?;
        }
        Ok(meta)
    }
}

layout!(struct MembershipOperationRecord { node: NODE_OR_ZERO, requested_by, started_at, changes_made, ended, request });

layout!(struct Reshard { operation, phase, since, parents, children });

impl Encode for NodePhase {
    fn put(&self, out: &mut impl ByteSink) {
        let (tag, replacement) = match *self {
            Self::Joining => (JOINING, None),
            Self::Active => (ACTIVE, None),
            Self::Draining => (DRAINING, None),
            Self::Leaving { replacement } => (LEAVING, replacement),
        };
        tag.put(out);
        NODE_OR_ZERO.put(&replacement, out);
    }
}

impl Decode for NodePhase {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (tag, replacement) = (input.read()?, NODE_OR_ZERO.get(input)?);
        Ok(match tag {
            JOINING => Self::Joining,
            ACTIVE => Self::Active,
            DRAINING => Self::Draining,
            LEAVING => Self::Leaving { replacement },
            tag => return Err(DecodeError::UnknownTag { what: "phase of a node", tag }),
        })
    }
}
