//! Wake-ups that cross threads, in batches. tokio makes a system call for each task that another thread wakes, and a
//! round of replies wakes one task per client.

use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::current::is_pool_thread;

/// The tasks of one thread that other threads have woken. Only the first of a batch interrupts the thread.
#[derive(Debug)]
pub(super) struct Mailbox {
    thread: usize,
    woken: Mutex<Vec<Waker>>,
    filled: Notify,
}

struct MailboxWaker {
    task: Waker,
    mailbox: Arc<Mailbox>,
}

impl Mailbox {
    pub(super) fn new(thread: usize) -> Arc<Self> {
        Arc::new(Self { thread, woken: Mutex::default(), filled: Notify::new() })
    }

    /// Returns a waker for a task of the mailbox's thread, which other threads wake through the mailbox.
    pub(super) fn wrap(self: &Arc<Self>, task: &Waker) -> Waker {
        Arc::new(MailboxWaker { task: task.clone(), mailbox: Arc::clone(self) }).into()
    }

    /// Passes the wake-ups on, for ever. It must run on the mailbox's thread.
    pub(super) async fn deliver(self: Arc<Self>) {
        let mut batch = Vec::new();
        loop {
            self.filled.notified().await;
            std::mem::swap(&mut batch, &mut self.woken.lock());
            batch.drain(..).for_each(Waker::wake);
        }
    }
}

impl Wake for MailboxWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if is_pool_thread(self.mailbox.thread) {
            return self.task.wake_by_ref();
        }
        let mut woken = self.mailbox.woken.lock();
        woken.push(self.task.clone());
        let is_first = woken.len() == 1;
        drop(woken);
        if is_first {
            self.mailbox.filled.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;
    use std::task::Context;

    use super::*;

    #[derive(Default)]
    struct CountedWakes(AtomicUsize);

    impl Wake for CountedWakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[test]
    fn many_tasks_that_another_thread_wakes_interrupt_theirs_once() {
        let (mailbox, thread, tasks) =
            (Mailbox::new(1), Arc::<CountedWakes>::default(), Arc::<CountedWakes>::default());
        let (mut delivering, interrupt) = (pin!(Arc::clone(&mailbox).deliver()), Waker::from(Arc::clone(&thread)));
        for round in 0..3 {
            assert!(delivering.as_mut().poll(&mut Context::from_waker(&interrupt)).is_pending());
            assert_eq!((thread.0.load(SeqCst), tasks.0.load(SeqCst)), (round, 64 * round));
            (0..64).for_each(|_| mailbox.wrap(&Arc::clone(&tasks).into()).wake());
        }
    }
}
