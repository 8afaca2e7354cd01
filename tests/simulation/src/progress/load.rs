//! Clients that stay with one node and repeat one command, and the longest that each has waited.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_sys::runtime::{self, AbortOnDrop};
use tokio::time::{Instant, sleep};

use crate::clients::{ClientProfile, Clients, SentRequest};
use crate::script::split_words;
use crate::tools::site::words_of;

#[derive(Debug)]
pub(super) struct RepeatingClient {
    pub(super) machine: usize,
    pub(super) command: String,
    /// The time between a reply and the next request, in which the client waits for nothing.
    pub(super) pause: Duration,
    record: Arc<Mutex<ClientRecord>>,
    _task: AbortOnDrop<()>,
}

#[derive(Clone, Debug)]
pub(super) struct ClientRecord {
    succeeded_at: Instant,
    longest_wait: Duration,
    pub(super) successes: i64,
    /// Requests that got an error, or no reply.
    pub(super) failures: i64,
    pub(super) last_failure: String,
}

impl RepeatingClient {
    /// `protocol` has the words that follow `connect` in a script.
    pub(super) fn start(
        clients: &Arc<Clients>,
        machine: usize,
        protocol: &str,
        command: String,
        pause: Duration,
    ) -> Self {
        let (succeeded_at, longest_wait) = (Instant::now(), Duration::ZERO);
        let record =
            ClientRecord { succeeded_at, longest_wait, successes: 0, failures: 0, last_failure: String::new() };
        let (record, profile) = (Arc::new(Mutex::new(record)), ClientProfile::new("load", &split_words(protocol)));
        let request = SentRequest { text: String::new(), words: words_of(&command) };
        let (clients, shared) = (Arc::clone(clients), Arc::clone(&record));
        let task = runtime::spawn(Box::pin(async move {
            let mut open = None;
            loop {
                if open.is_none() {
                    open = clients.connect(&profile, machine).await;
                }
                if let Some(connection) = &mut open {
                    let replies = clients.exchange(connection, vec![request.clone()], false).await;
                    let failure = match replies.as_deref() {
                        Some([reply]) => reply.is_error().then(|| reply.to_string()),
                        _ => open.take().map(|_| "the connection was closed".to_owned()),
                    };
                    shared.lock().note(failure);
                }
                sleep(pause).await;
            }
        }));
        Self { machine, command, pause, record, _task: AbortOnDrop(task) }
    }

    pub(super) fn record(&self) -> ClientRecord {
        self.record.lock().clone()
    }

    /// Returns the longest time without a success since the last call.
    pub(super) fn take_longest_wait(&self) -> Duration {
        let record = &mut *self.record.lock();
        let waiting = std::mem::replace(&mut record.succeeded_at, Instant::now()).elapsed();
        waiting.max(std::mem::take(&mut record.longest_wait))
    }
}

impl ClientRecord {
    fn note(&mut self, failure: Option<String>) {
        if let Some(failure) = failure {
            (self.failures, self.last_failure) = (self.failures + 1, failure);
        } else {
            let waited = std::mem::replace(&mut self.succeeded_at, Instant::now()).elapsed();
            (self.successes, self.longest_wait) = (self.successes + 1, self.longest_wait.max(waited));
        }
    }
}
