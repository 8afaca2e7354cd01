//! Blocking work that needs answers from a runtime as it goes, such as a script that calls other nodes.

use std::sync::{Arc, mpsc};

use tokio::sync::Notify;

use super::disk::DiskIoThreadMode;
use crate::runtime::spawn_blocking;

/// The runtime's handle on blocking work that asks it questions. Dropping the handle makes those questions fail.
#[derive(Debug)]
pub struct Job<Question, Answer, Output> {
    mode: DiskIoThreadMode,
    events: mpsc::Receiver<JobEvent<Question, Output>>,
    has_event: Arc<Notify>,
    answers: mpsc::SyncSender<Answer>,
}

/// The handle through which a job's blocking work asks the runtime questions.
#[derive(Debug)]
pub struct JobCaller<Question, Answer, Output> {
    events: EventSender<Question, Output>,
    answers: mpsc::Receiver<Answer>,
}

#[derive(Debug)]
pub enum JobEvent<Question, Output> {
    /// The job's work waits for [`Job::answer`].
    Asked(Question),
    Done(Output),
}

/// Sends a job's events. Wakes the runtime when it sends, and when it is dropped, as in a panic.
#[derive(Debug)]
struct EventSender<Question, Output>(Option<mpsc::SyncSender<JobEvent<Question, Output>>>, Arc<Notify>);

impl<Question: Send + 'static, Answer: Send + 'static, Output: Send + 'static> Job<Question, Answer, Output> {
    pub fn start(
        mode: DiskIoThreadMode,
        work: impl FnOnce(JobCaller<Question, Answer, Output>) -> Output + Send + 'static,
    ) -> Self {
        let ((event_sender, events), (answers, answer_receiver)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
        let has_event = Arc::new(Notify::new());
        let sender = || EventSender(Some(event_sender.clone()), Arc::clone(&has_event));
        let (caller, done) = (JobCaller { events: sender(), answers: answer_receiver }, sender());
        drop(event_sender);
        let run = move || done.send(JobEvent::Done(work(caller)));
        match mode {
            DiskIoThreadMode::Blocking => drop(spawn_blocking(run)),
            DiskIoThreadMode::Runtime => drop(std::thread::spawn(run)),
        }
        Self { mode, events, has_event, answers }
    }

    /// Waits for the job's next question, or its output. `None`: the job's work has panicked.
    pub async fn next_event(&mut self) -> Option<JobEvent<Question, Output>> {
        // A simulation stands still while the work runs, so it stays deterministic.
        if self.mode == DiskIoThreadMode::Runtime {
            return self.events.recv().ok();
        }
        loop {
            match self.events.try_recv() {
                Err(mpsc::TryRecvError::Empty) => self.has_event.notified().await,
                event => return event.ok(),
            }
        }
    }

    pub fn answer(&mut self, answer: Answer) {
        // If the work is gone, the next event says so.
        drop(self.answers.try_send(answer));
    }
}

impl<Question, Answer, Output> JobCaller<Question, Answer, Output> {
    /// Asks the runtime `question`, and blocks until it answers. `None`: nobody waits for the job any more.
    pub fn ask(&self, question: Question) -> Option<Answer> {
        self.events.send(JobEvent::Asked(question))?;
        self.answers.recv().ok()
    }
}

impl<Question, Output> EventSender<Question, Output> {
    fn send(&self, event: JobEvent<Question, Output>) -> Option<()> {
        self.0.as_ref()?.send(event).ok()?;
        self.1.notify_one();
        Some(())
    }
}

impl<Question, Output> Drop for EventSender<Question, Output> {
    fn drop(&mut self) {
        self.0 = None;
        self.1.notify_one();
    }
}
