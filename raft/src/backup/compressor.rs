//! Compresses a view of a shard off the runtime, one block ahead of its reader.

use bytes::Bytes;
use steadfast_state::machine::ShardStateMachine;

use super::compress;
use crate::sys::disk::DiskIoThreadMode;
use crate::sys::job::{Job, JobEvent};

/// Turns the state of a shard into the compressed pages of a backup.
#[derive(Debug)]
pub(crate) struct ShardCompressor {
    /// The shard's state, until the first page is read, so that shards that wait take no thread.
    unread: Option<(ShardStateMachine, DiskIoThreadMode)>,
    job: Option<Job<Bytes, (), ()>>,
}

impl ShardCompressor {
    pub(crate) fn new(state: ShardStateMachine, mode: DiskIoThreadMode) -> Self {
        Self { unread: Some((state, mode)), job: None }
    }

    /// Returns the next page. An empty page is the end. `None`: the end was returned before.
    pub(crate) async fn next_page(&mut self) -> Option<Bytes> {
        if let Some((state, mode)) = self.unread.take() {
            self.job = Some(Job::start(mode, move |caller| _ = compress(&state).try_for_each(|it| caller.ask(it))));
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
