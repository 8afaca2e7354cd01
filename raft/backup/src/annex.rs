//! What a backup has of the cluster map beyond the format of release 0.4.
//!
//! The annex is one checkpoint for each later release, in the backup's copy of shard 0, which has no others. So the
//! commands of earlier releases still restore and stream the file, without it.

use steadfast_codec::types::ClusterId;
use steadfast_codec::{Decode, DecodeError, Encode, layout};
use steadfast_state::entry::namespace::NamespaceTable;
use steadfast_state::machine::ShardStateMachine;

const CHECKPOINT: u16 = 1;
const NAMESPACES_CHECKPOINT: u16 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupAnnex {
    /// `notify-keyspace-events`, if it was ever set.
    pub notify_letters: Option<String>,
    pub recovered_from: Option<ClusterId>,
}

layout!(struct BackupAnnex { notify_letters, recovered_from });

/// Returns the namespaces of a backup's shard 0.
pub fn namespaces_of(meta: &ShardStateMachine) -> Result<NamespaceTable, DecodeError> {
    let names = meta.keyspace().checkpoint(NAMESPACES_CHECKPOINT).map(|it| Vec::<String>::from_bytes(it.bytes()));
    let names = names.transpose()?.unwrap_or_default();
    Ok(NamespaceTable::clone(meta.cluster_map().namespaces())
        .in_all_databases(|name| names.iter().any(|it| it == name)))
}

impl BackupAnnex {
    /// Returns a shard's state with the annex of its cluster map, if that needs one.
    pub fn attach_to(mut state: ShardStateMachine) -> ShardStateMachine {
        let map = state.cluster_map();
        let notify_letters = Some(map.notify_flags()).filter(|it| 0 < it.version).map(|it| it.letters.clone());
        let annex = Self { notify_letters, recovered_from: map.recovered_from() };
        let everywhere = map.namespaces().list().iter().filter(|it| it.covers_all_databases);
        // A data shard has the namespaces too, but its checkpoints are those of the tools.
        let names = Vec::from_iter(everywhere.filter(|_| !map.shards().is_empty()).map(|it| it.name.clone()));
        if !names.is_empty() {
            state.replace_checkpoint(NAMESPACES_CHECKPOINT, &names.to_bytes());
        }
        if annex != Self::default() {
            state.replace_checkpoint(CHECKPOINT, &annex.to_bytes());
        }
        state
    }

    pub(crate) fn read_from(meta: &ShardStateMachine) -> Result<Self, DecodeError> {
        meta.keyspace().checkpoint(CHECKPOINT).map_or_else(|| Ok(Self::default()), |it| Self::from_bytes(it.bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are in users' backups.
    #[test]
    fn bytes_of_an_annex_are_stable() {
        let annex = BackupAnnex { notify_letters: Some("xE".to_owned()), recovered_from: Some(ClusterId(7)) };
        assert_eq!(annex.to_bytes(), [&b"\x01\x00\x02xE\x01"[..], &7_u128.to_be_bytes()].concat());
    }
}
