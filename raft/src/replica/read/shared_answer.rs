//! Request coalescing: one answer serves many identical requests.
//!
//! The responder takes the waiting requests first, and only then computes the answer; later
//! requests wait for the next one. So an answer is never older than its request.

use steadfast_codec::limits;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

/// The request side.
#[derive(Clone, Debug)]
pub struct SharedQuestions<T> {
    queue: mpsc::Sender<oneshot::Sender<T>>,
}

/// The response side.
#[derive(Debug)]
pub struct SharedAnswers<T> {
    queue: mpsc::Receiver<oneshot::Sender<T>>,
}

/// Requests that share one answer.
#[derive(Debug)]
pub struct Waiting<T>(Vec<oneshot::Sender<T>>);

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The queue is full.
    Overloaded,
    /// The responder is gone.
    Closed,
}

/// Returns the two ends. At most [`limits::READS_WAITING_MAX`] wait.
pub fn gather<T>() -> (SharedQuestions<T>, SharedAnswers<T>) {
    let (sender, queue) = mpsc::channel(limits::READS_WAITING_MAX);
    (SharedQuestions { queue: sender }, SharedAnswers { queue })
}

/// A pending request.
#[derive(Debug)]
pub struct Asked<T>(oneshot::Receiver<T>);

impl<T> SharedQuestions<T> {
    /// Asks.
    pub fn ask(&self) -> Result<Asked<T>, Unanswered> {
        let (waiter, answer) = oneshot::channel();
        match self.queue.try_send(waiter) {
            Ok(()) => Ok(Asked(answer)),
            Err(TrySendError::Full(_)) => Err(Unanswered::Overloaded),
            Err(TrySendError::Closed(_)) => Err(Unanswered::Closed),
        }
    }
}

impl<T> Asked<T> {
    /// Waits for an answer that is found after the question was asked.
    pub async fn answer(self) -> Result<T, Unanswered> {
        self.0.await.map_err(|_closed| Unanswered::Closed)
    }
}

impl<T: Clone> SharedAnswers<T> {
    /// Waits for a request, then takes all that are queued. `None`: closed.
    pub async fn next(&mut self) -> Option<Waiting<T>> {
        let mut waiters = Vec::new();
        match self.queue.recv_many(&mut waiters, limits::READS_WAITING_MAX).await {
            0 => None,
            _ => Some(Waiting::new(waiters)),
        }
    }

    /// Takes all queued requests, if any.
    pub fn take(&mut self) -> Option<Waiting<T>> {
        let mut waiters = Vec::new();
        while let Ok(waiter) = self.queue.try_recv() {
            waiters.push(waiter);
        }
        Some(Waiting::new(waiters)).filter(|waiting| !waiting.0.is_empty())
    }

    /// Whether none is queued.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Closes the queue.
    pub fn close(&mut self) {
        self.queue.close();
        while self.queue.try_recv().is_ok() {}
    }
}

impl<T: Clone> Waiting<T> {
    /// Skips cancelled requests.
    fn new(mut waiters: Vec<oneshot::Sender<T>>) -> Self {
        waiters.retain(|waiter| !waiter.is_closed());
        Self(waiters)
    }

    /// Returns how many wait.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Answers all of them.
    pub fn answer(self, answer: &T) {
        for waiter in self.0 {
            // It may have given up.
            waiter.send(answer.clone()).ok();
        }
    }
}
