//! Client ids, which no two connections to a cluster share.
//!
//! ```text
//!   node 12 bits | start of that node 10 bits | port 1 bit | connection 30 bits
//! ```
//!
//! That is 53 bits, which a JavaScript number holds exactly. Each part wraps around, so an id returns after 1,024
//! restarts or a billion connections, but never while it is in use. Node 0 is a node outside any cluster.

use steadfast_codec::types::{BootNumber, NodeId};

const NODE_BITS: u32 = 12;
const BOOT_BITS: u32 = 10;
const NUMBER_BITS: u32 = 30;
const NODE_SHIFT: u32 = BOOT_BITS + 1 + NUMBER_BITS;
const _: () = assert!(NODE_BITS + NODE_SHIFT == f64::MANTISSA_DIGITS);

/// The highest number of a connection to a port.
pub(super) const NUMBER_MAX: u64 = (1 << NUMBER_BITS) - 1;

/// The ids of one port of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientIdRange(u64);

impl ClientIdRange {
    pub(super) fn new(node: NodeId, boot: BootNumber, is_cluster_port: bool) -> Self {
        let port = (boot.0 % (1 << BOOT_BITS)) << 1 | u64::from(is_cluster_port);
        Self(node_part(node) << NODE_SHIFT | port << NUMBER_BITS)
    }

    pub(super) fn id(self, number: u64) -> u64 {
        self.0 | number
    }

    /// Returns the number of an id's connection, if the id is in this range.
    pub(super) fn number(self, id: u64) -> Option<u64> {
        (id & !NUMBER_MAX == self.0).then_some(id & NUMBER_MAX)
    }
}

pub(super) fn is_id_of_node(id: u64, node: NodeId) -> bool {
    id >> NODE_SHIFT == node_part(node)
}

fn node_part(node: NodeId) -> u64 {
    u64::from(node.0).checked_sub(1).map_or(0, |index| index % ((1 << NODE_BITS) - 1) + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_differ_by_node_start_and_port_and_fit_a_double() {
        let mut ids = BTreeSet::new();
        for node in [0, 1, 2, 4_095, u32::MAX - 1].map(NodeId) {
            for (boot, is_cluster_port) in [(1, false), (1, true), (2, false), (u64::MAX, true)] {
                let range = ClientIdRange::new(node, BootNumber(boot), is_cluster_port);
                assert!(ids.iter().all(|id| range.number(*id).is_none()));
                for number in [1, NUMBER_MAX] {
                    let id = range.id(number);
                    assert!(ids.insert(id) && id < 1 << 53 && is_id_of_node(id, node));
                    assert_eq!(range.number(id), Some(number));
                }
            }
        }
    }
}
