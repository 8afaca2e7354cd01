//! Streams a [backup](steadfast_backup::format) of a consistent cut, from views at the shards' leaders.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use steadfast_backup::checkpoint::is_whole_copy;
use steadfast_backup::format::{BackupBlock, BackupEncoder, BackupHeader, FORMAT_RELEASE, FileMark};
use steadfast_codec::types::{LogTime, ShardId};
use steadfast_raft::node::api::{InflightLimitKind, RequestError, RequestRefusal};
use steadfast_raft::replica::workspaces::HoldGrant;
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_raft::routing::cross_shard::cut::BackupCutRequest;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::keyspace::checkpoints::MAIN_CHECKPOINT;
use tokio::time::{Instant, sleep};

use super::AdminHandle;
use crate::keys::views::{BackupView, PagedReadError};

/// How often a backup's copies of the shards that it is not reading yet are kept alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The bytes of a backup file, produced on demand from copies of all shards as of one instant.
#[derive(Debug)]
pub struct BackupStream {
    encoder: BackupEncoder,
    /// Blocks to emit before the next page of a shard's content.
    due: VecDeque<BackupBlock>,
    /// The views of the shards that are not fully read yet. The first is being read.
    views: VecDeque<BackupView>,
    kept_alive_at: Instant,
    is_increment: bool,
}

/// What a backup is taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    Plain,
    /// The next file of a change stream, whose last stored mark is `previous`. It is an increment unless it `is_whole`.
    Marked {
        previous: Option<u64>,
        is_whole: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("the cluster has only a part of what a restore or a replicator is copying into it, which is no backup")]
    PartialCopy,
    #[error("the shards did not all pause their writes in time for a backup, because commits are slow or large")]
    ShardsBusy,
    #[error(transparent)]
    Request(#[from] RequestError),
}

const SHARDS_BUSY: RequestError =
    RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Commits });

impl<'a> AdminHandle<'a> {
    /// Fixes the instant of a backup. The caller must be an administrator.
    pub fn begin_backup(self, kind: BackupKind, deadline: Instant) -> BoxFuture<'a, Result<BackupStream, BackupError>> {
        Box::pin(async move {
            self.node.wait_for_supported_release(deadline).await?;
            let (request, base) = match kind {
                BackupKind::Plain => (BackupCutRequest::Backup, None),
                BackupKind::Marked { previous, is_whole } => {
                    let base = previous.filter(|_| !is_whole);
                    (BackupCutRequest::Mark { previous, is_incremental: base.is_some() }, base)
                }
            };
            let memory_limits = self.configured_memory_limits().await;
            loop {
                self.wait_for_whole_copy(deadline).await?;
                let cut = match self.inner.router.cut_all_shards(request, deadline).await {
                    Err(error) if error == SHARDS_BUSY => return Err(BackupError::ShardsBusy),
                    cut => cut?,
                };
                let mark = (kind != BackupKind::Plain).then(|| FileMark { id: cut[0].1.token, base });
                let header = BackupHeader {
                    cluster: self.node.cluster_id().unwrap_or_default(),
                    release: FORMAT_RELEASE,
                    taken_at: cut.iter().map(|(_, grant)| grant.time).max().unwrap_or_default(),
                    shards: u32::try_from(cut.len()).expect("their number is bounded"),
                };
                let open = |(shard, grant): (ShardId, HoldGrant)| async move {
                    match mark {
                        Some(mark) => {
                            self.node.keys().open_mark_view(shard, grant.position.term.leader.node(), mark).await
                        }
                        None => self.node.keys().open_shard_view(shard, grant).await,
                    }
                };
                match try_join_all(cut.into_iter().map(open)).await {
                    Ok(views) => {
                        let first = views.first().map(|view| BackupBlock::Shard(view.summary));
                        let due = std::iter::once(BackupBlock::Header(header))
                            .chain([BackupBlock::MemoryLimits(memory_limits.clone())])
                            .chain(mark.map(BackupBlock::Mark))
                            .chain(first)
                            .collect();
                        let (encoder, kept_alive_at) = (BackupEncoder::default(), Instant::now());
                        return Ok(BackupStream {
                            encoder,
                            due,
                            views: views.into(),
                            kept_alive_at,
                            is_increment: base.is_some(),
                        });
                    }
                    Err(error) => tracing::info!(%error, "a leader has lost its part of a backup, which begins again"),
                }
            }
        })
    }

    /// Waits until a standby is between two marks. The shards check again at the backup's instant.
    async fn wait_for_whole_copy(self, deadline: Instant) -> Result<(), BackupError> {
        // The caller should hear the reason rather than of a timeout.
        let gives_up_at = deadline - (deadline - Instant::now()) / 4;
        loop {
            let cordon =
                self.node.settings().routing_table_linearizable(deadline).await?.cluster_map().restore_cordon();
            if !cordon.is_up()
                || cordon.is_following() && is_whole_copy(&self.checkpoint(MAIN_CHECKPOINT, deadline).await?)
            {
                return Ok(());
            }
            if cordon.is_restoring() || gives_up_at <= Instant::now() {
                return Err(BackupError::PartialCopy);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the process is so far below its memory limit that it can take `bytes` more.
    pub fn has_room_for(self, bytes: u64) -> bool {
        MemoryHeadroom(self.inner.ctx.io.memory)
            .unless_overcommitted(self.node.memory_bytes_max())
            .has_room_or_asks(bytes)
    }

    /// Returns the instant of the data in a copy that was taken at `taken_at`. A standby's is that of its last mark.
    pub(super) fn time_of_data(self, taken_at: LogTime) -> LogTime {
        let followed = self.inner.ctx.with_cluster_map(|map| map.followed().map(|it| it.as_of.unwrap_or_default()));
        // A time in the future would hide all later backups.
        followed.unwrap_or(taken_at).min(taken_at).min(LogTime(self.node.wall_ms()))
    }

    /// Records that a backup is safely stored, which only the client that took it knows.
    pub fn record_backup(self, taken_at: LogTime, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let command = MetaCommand::BackupStored(self.time_of_data(taken_at));
            self.inner.router.change_map(command, deadline).await.map(drop)
        })
    }
}

impl BackupStream {
    /// Returns the next bytes of the backup file. `None`: the file is complete.
    pub fn next_chunk(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, PagedReadError>> {
        Box::pin(async move {
            if KEEP_ALIVE_INTERVAL < self.kept_alive_at.elapsed() {
                try_join_all(self.views.iter().skip(1).map(BackupView::keep_alive)).await?;
                self.kept_alive_at = Instant::now();
            }
            let block = match (self.due.pop_front(), self.views.front_mut()) {
                (Some(block), _) => block,
                (None, None) => return Ok(None),
                (None, Some(view)) => match view.next_page().await? {
                    Some(page) if self.is_increment && view.summary.shard != ShardId::META => {
                        BackupBlock::Changes(page)
                    }
                    Some(page) => BackupBlock::Content(page),
                    None => {
                        self.views.pop_front();
                        self.views.front().map_or(BackupBlock::End, |view| BackupBlock::Shard(view.summary))
                    }
                },
            };
            Ok(Some(self.encoder.encode(&block)))
        })
    }
}
