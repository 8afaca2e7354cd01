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
//!
//!   addresses, records, change, request, users, libraries, namespaces: as in entries
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, BytesMut};

use super::{Meta, NodePhase, NodeRecord, OperationRecord};
use crate::command::access::Users;
use crate::command::codec::membership::{
    get_change, get_request, get_text_option, put_change, put_request, put_text_option,
};
use crate::command::codec::meta::{
    get_addresses, get_nodes, get_records, get_release, put_addresses, put_records, put_release,
};
use crate::command::codec::{DecodeError, fields};
use crate::command::eviction::Policy;
use crate::command::library::Libraries;
use crate::command::namespace::Namespaces;
use crate::types::{ClusterId, Epoch, LogTime, NodeId, OperationId, ShardId};

const JOINING: u8 = 0;
const ACTIVE: u8 = 1;
const DRAINING: u8 = 2;
const LEAVING: u8 = 3;

impl Meta {
    /// Appends the map, for a stream of this version.
    pub(in crate::state) fn put(&self, out: &mut BytesMut, content: u8) {
        out.put_u64(self.version.0);
        out.put_u128(self.cluster.0);
        fields::put_length16(out, self.nodes.len());
        for (node, NodeRecord { addresses, counter, .. }) in &self.nodes {
            out.put_u32(node.0);
            out.put_u32(*counter);
            put_addresses(out, addresses);
        }
        put_records(out, self.shards.values());
        out.put_u32(self.last_node.0);
        out.put_u8(self.paused.into());
        for NodeRecord { phase, zone, .. } in self.nodes.values() {
            put_phase(out, *phase);
            fields::put_text(out, zone);
        }
        fields::put_length16(out, self.changes.len());
        for (shard, change) in &self.changes {
            out.put_u32(shard.0);
            put_change(out, change);
        }
        fields::put_length16(out, self.operations.len());
        for (id, operation) in &self.operations {
            out.put_u64(id.0);
            put_operation(out, operation);
        }
        if 4 <= content {
            put_release(out, self.release);
        }
        if 5 <= content {
            out.put_u8(self.eviction as u8);
        }
        if 6 <= content {
            self.users.put(out);
            self.libraries.put(out);
            self.namespaces.put(out);
        }
    }

    /// Takes off what [`Meta::put`] appended in a stream of this version, which is 2 at least.
    pub(in crate::state) fn get(input: &mut &[u8], content: u8) -> Result<Self, DecodeError> {
        let version = Epoch(input.try_get_u64()?);
        let cluster = ClusterId(input.try_get_u128()?);
        let nodes = get_nodes(input, |input| {
            let counter = input.try_get_u32()?;
            let (addresses, zone) = (get_addresses(input)?, String::new());
            Ok(NodeRecord { addresses, zone, counter, phase: NodePhase::Active })
        })?;
        let shards = get_records(input)?.into_iter().map(|it| (it.group.shard, it)).collect();
        let nodes: BTreeMap<_, _> = nodes.into_iter().collect();
        let last_node = nodes.keys().copied().max().unwrap_or_default();
        let mut meta = Self { version, cluster, nodes, last_node, shards, ..Self::default() };
        if 3 <= content {
            meta.get_membership(input)?;
        }
        if 4 <= content {
            meta.release = get_release(input)?;
        }
        if 5 <= content {
            meta.eviction = Policy::from_tag(input.try_get_u8()?)?;
        }
        if 6 <= content {
            meta.users = Users::get(input)?.into();
            meta.libraries = Libraries::get(input)?.into();
            meta.namespaces = Namespaces::get(input)?.into();
        }
        Ok(meta)
    }

    fn get_membership(&mut self, input: &mut &[u8]) -> Result<(), DecodeError> {
        self.last_node = NodeId(input.try_get_u32()?);
        self.paused = fields::get_bool(input)?;
        for record in self.nodes.values_mut() {
            record.phase = get_phase(input)?;
            record.zone = fields::get_text(input)?;
        }
        for _ in 0..input.try_get_u16()? {
            self.changes.insert(ShardId(input.try_get_u32()?), get_change(input)?);
        }
        for _ in 0..input.try_get_u16()? {
            self.operations.insert(OperationId(input.try_get_u64()?), get_operation(input)?);
        }
        Ok(())
    }
}

fn put_phase(out: &mut BytesMut, phase: NodePhase) {
    let (tag, heir) = match phase {
        NodePhase::Joining => (JOINING, None),
        NodePhase::Active => (ACTIVE, None),
        NodePhase::Draining => (DRAINING, None),
        NodePhase::Leaving { heir } => (LEAVING, heir),
    };
    out.put_u8(tag);
    put_node(out, heir);
}

fn get_phase(input: &mut &[u8]) -> Result<NodePhase, DecodeError> {
    let (tag, heir) = (input.try_get_u8()?, get_node(input)?);
    Ok(match tag {
        JOINING => NodePhase::Joining,
        ACTIVE => NodePhase::Active,
        DRAINING => NodePhase::Draining,
        LEAVING => NodePhase::Leaving { heir },
        tag => return Err(DecodeError::UnknownTag { what: "phase of a node", tag }),
    })
}

fn put_operation(out: &mut BytesMut, operation: &OperationRecord) {
    let OperationRecord { request, node, by, begun, ended, changes_made } = operation;
    put_node(out, *node);
    fields::put_text(out, by);
    out.put_u64(begun.0);
    out.put_u32(*changes_made);
    out.put_u8(ended.is_some().into());
    if let Some((at, failed)) = ended {
        out.put_u64(at.0);
        put_text_option(out, failed.as_deref());
    }
    put_request(out, request);
}

fn get_operation(input: &mut &[u8]) -> Result<OperationRecord, DecodeError> {
    let (node, by) = (get_node(input)?, fields::get_text(input)?);
    let (begun, changes_made) = (LogTime(input.try_get_u64()?), input.try_get_u32()?);
    let ended = if fields::get_bool(input)? {
        Some((LogTime(input.try_get_u64()?), get_text_option(input)?))
    } else {
        None
    };
    Ok(OperationRecord { request: get_request(input)?, node, by, begun, ended, changes_made })
}

fn put_node(out: &mut BytesMut, node: Option<NodeId>) {
    out.put_u32(node.map_or(0, |node| node.0));
}

fn get_node(input: &mut &[u8]) -> Result<Option<NodeId>, DecodeError> {
    Ok(Some(NodeId(input.try_get_u32()?)).filter(|node| *node != NodeId(0)))
}
