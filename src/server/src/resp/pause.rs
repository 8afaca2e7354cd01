//! `CLIENT PAUSE`: a port holds back its clients' writes, or all their commands, for a while.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_service::Node;
use steadfast_state::commands::args::parse_integer;
use steadfast_state::entry::session::SessionId;
use steadfast_state::failure::Failure;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

#[derive(Debug, Default)]
pub(super) struct ClientPause {
    /// False while no pause can be in force, so that commands need not look at `current`.
    is_possible: AtomicBool,
    current: Mutex<Option<Pause>>,
    changed: Notify,
    /// Each client that is held has a clone.
    held_clients: Arc<()>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Instant,
    holds_reads: bool,
}

impl ClientPause {
    /// Takes the arguments of `CLIENT PAUSE`, or none for `CLIENT UNPAUSE`. A pause never weakens an earlier one.
    pub(super) fn change(&self, args: &[Bytes]) -> Result<(), Failure> {
        let asked = args.split_first().map(|(timeout, mode)| parse_pause(timeout, mode)).transpose()?;
        let mut current = self.current.lock();
        let earlier = current.filter(|it| Instant::now() < it.until);
        *current = asked.map(|asked| match earlier {
            Some(it) => Pause { until: it.until.max(asked.until), holds_reads: it.holds_reads || asked.holds_reads },
            None => asked,
        });
        self.is_possible.store(current.is_some(), Relaxed);
        self.changed.notify_waiters();
        Ok(())
    }

    pub(super) fn is_possible(&self) -> bool {
        self.is_possible.load(Relaxed)
    }

    /// Counts a client as held while the result lives.
    pub(super) fn count_held_client(&self) -> Arc<()> {
        Arc::clone(&self.held_clients)
    }

    pub(super) fn held_client_count(&self) -> usize {
        Arc::strong_count(&self.held_clients) - 1
    }

    /// Returns until when a command must wait, if it must.
    pub(super) fn holds_until(&self, is_write: bool) -> Option<Instant> {
        let mut current = self.current.lock();
        current.take_if(|it| it.until <= Instant::now());
        self.is_possible.store(current.is_some(), Relaxed);
        current.filter(|it| is_write || it.holds_reads).map(|it| it.until)
    }

    pub(super) async fn wait_for_end(&self, is_write: bool) {
        loop {
            let changed = self.changed.notified();
            let Some(until) = self.holds_until(is_write) else { return };
            let _changed_or_ended = timeout_at(until, changed).await;
        }
    }
}

fn parse_pause(timeout: &[u8], mode: &[Bytes]) -> Result<Pause, Failure> {
    let holds_reads = match mode {
        [mode] if mode.eq_ignore_ascii_case(b"WRITE") => false,
        [mode] if !mode.eq_ignore_ascii_case(b"ALL") => return Err("CLIENT PAUSE mode must be WRITE or ALL".into()),
        _ => true,
    };
    let ms = parse_integer(timeout).ok_or("timeout is not an integer or out of range")?;
    let ms = u64::try_from(ms).or(Err("timeout is negative"))?;
    Ok(Pause { until: Instant::now() + Duration::from_millis(ms.min(limits::TTL_MS_MAX)), holds_reads })
}

/// The sessions that a connection keeps alive. While a pause holds one of its commands, it can send no keep-alive, so
/// the node does that for it.
#[derive(Debug, Default)]
pub(super) struct KeptSessions(Vec<SessionId>);

impl KeptSessions {
    const COUNT_MAX: usize = 64;

    pub(super) fn note(&mut self, id: SessionId) {
        self.0.retain(|other| *other != id);
        self.0.insert(0, id);
        self.0.truncate(Self::COUNT_MAX);
    }

    pub(super) async fn keep_alive(&self, node: &Node, deadline: Instant) {
        let kept = join_all(self.0.iter().map(|id| node.sessions().keep_alive(*id, deadline))).await;
        for error in kept.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "a session of a paused client was not kept alive");
        }
    }
}
