//! What the commands say about a backup.

use std::path::Path;

use steadfast_backup::format::BackupSummary;
use steadfast_backup::reader::CheckedBackup;
use steadfast_cli::output::backup::{BackupDescription, CopiedStore, SettingsCounts};

pub(crate) fn describe(backup: &CheckedBackup, file: Option<&Path>) -> BackupDescription {
    let BackupSummary { header, shards, file_bytes, .. } = &backup.summary;
    let map = backup.meta.cluster_map();
    BackupDescription {
        file: file.map(Path::to_owned),
        file_bytes: *file_bytes,
        cluster: header.cluster.to_string(),
        release: header.release.max(map.recorded_release()).to_string(),
        taken_at_ms: header.taken_at.0,
        shards: shards.len() - 1,
        keys: shards.iter().fold(0, |sum, shard| shard.keys.saturating_add(sum)),
        memory_bytes: shards.iter().fold(0, |sum, shard| shard.bytes.saturating_add(sum)),
        settings: (!backup.summary.is_of_later_release()).then(|| SettingsCounts {
            users: map.users().users.len(),
            namespaces: map.namespaces().list().len(),
            libraries: map.libraries().by_name.len(),
        }),
        has_unfinished_restore: map.has_unfinished_restore(),
        copy_of: map.followed().map(|it| CopiedStore { source: it.source.clone(), as_of_ms: it.as_of.map(|at| at.0) }),
    }
}
