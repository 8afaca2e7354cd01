//! Compresses a view of a shard off the runtime, one block ahead of its reader.

use bytes::Bytes;
use steadfast_backup::format::{compress_changes, drain_and_compress};
use steadfast_raft::replica::marks::ShardChanges;
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::disk::DiskIoThreadMode;
use steadfast_sys::job::{Job, JobEvent};

/// What a backup has of a shard.
#[derive(Debug)]
pub(crate) enum ShardPages {
    Whole(ShardStateMachine),
    /// The changes since an earlier mark.
    Changes(ShardChanges),
    Unchanged,
}

/// Turns the state of a shard into the compressed pages of a backup.
#[derive(Debug)]
pub(crate) struct ShardCompressor {
    /// The shard's state, until the first page is read, so that shards that wait take no thread.
    unread: Option<(ShardPages, DiskIoThreadMode)>,
    job: Option<Job<Bytes, (), ()>>,
}

impl ShardCompressor {
    pub(crate) fn new(pages: ShardPages, mode: DiskIoThreadMode) -> Self {
        Self { unread: Some((pages, mode)), job: None }
    }

    /// Returns the next page. An empty page is the end. `None`: the end was returned before.
    pub(crate) async fn next_page(&mut self) -> Option<Bytes> {
        if let Some((pages, mode)) = self.unread.take() {
            self.job = Some(Job::start(mode, move |caller| match pages {
                ShardPages::Whole(state) => _ = drain_and_compress(state, |it| caller.ask(it).ok_or(())),
                ShardPages::Changes(changes) => {
                    compress_changes(|emit| changes.for_each_call(emit), |it| _ = caller.ask(it))
                }
                ShardPages::Unchanged => {}
            }));
        }
        let job = self.job.as_mut()?;
        let page = match job.next_event().await? {
            JobEvent::Asked(page) => page,
            JobEvent::Done(()) => Bytes::new(),
        };
        job.answer(());
        Some(page)
    }
}
