//! Compresses a view of a shard off the runtime, one block ahead of its reader.

use bytes::Bytes;
use steadfast_state::machine::ShardStateMachine;

use super::compress;
use crate::sys::disk::DiskIoThreadMode;
use crate::sys::job::{Job, JobEvent};

#[derive(Debug)]
pub(crate) struct ShardContentCursor {
    /// Until its first page is read, so that shards that wait take no thread.
    unread: Option<(ShardStateMachine, DiskIoThreadMode)>,
    job: Option<Job<Bytes, (), ()>>,
    /// The last page, in case its response is lost.
    page: Bytes,
    page_number: u64,
}

impl ShardContentCursor {
    pub(crate) fn new(state: ShardStateMachine, mode: DiskIoThreadMode) -> Self {
        Self { unread: Some((state, mode)), job: None, page: Bytes::new(), page_number: 0 }
    }

    /// Returns the next page, counting from 1, or the last one again. An empty one is the end. `None`: it is neither.
    pub(crate) async fn read(&mut self, page_number: u64) -> Option<Bytes> {
        if page_number == self.page_number + 1 {
            if let Some((state, mode)) = self.unread.take() {
                self.job = Some(Job::start(mode, move |caller| _ = compress(&state).try_for_each(|it| caller.ask(it))));
            }
            let job = self.job.as_mut()?;
            self.page = match job.next_event().await? {
                JobEvent::Asked(page) => page,
                JobEvent::Done(()) => Bytes::new(),
            };
            job.answer(());
            self.page_number = page_number;
        }
        (page_number == self.page_number).then(|| self.page.clone())
    }
}
