//! What a backup has of the cluster map beyond the format of release 0.4.
//!
//! The annex is a checkpoint in the backup's copy of shard 0, which has no others. So the commands of 0.4 and 0.5 still
//! restore and stream the file, without it.

use steadfast_codec::types::ClusterId;
use steadfast_codec::{Decode, DecodeError, Encode, layout};
use steadfast_state::machine::ShardStateMachine;

const CHECKPOINT: u16 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupAnnex {
    /// `notify-keyspace-events`, if it was ever set.
    pub notify_letters: Option<String>,
    pub recovered_from: Option<ClusterId>,
}

layout!(struct BackupAnnex { notify_letters, recovered_from });

impl BackupAnnex {
    /// Returns a shard's state with the annex of its cluster map, if that needs one.
    pub fn attach_to(mut state: ShardStateMachine) -> ShardStateMachine {
        let map = state.cluster_map();
        let notify_letters = Some(map.notify_flags()).filter(|it| 0 < it.version).map(|it| it.letters.clone());
        let annex = Self { notify_letters, recovered_from: map.recovered_from() };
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
