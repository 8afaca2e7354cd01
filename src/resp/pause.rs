//! `CLIENT PAUSE`: a port holds back its clients' writes, or all their commands, for a while.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::args::parse_integer;
use steadfast_state::failure::Failure;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::command::is_keyword;

#[derive(Debug, Default)]
pub(super) struct ClientPause {
    /// False while no pause can be in force, so that commands need not look at `current`.
    is_possible: AtomicBool,
    current: watch::Sender<Option<Pause>>,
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
        self.current.send_modify(|current| {
            let earlier = current.filter(|it| Instant::now() < it.until);
            *current = asked.map(|asked| match earlier {
                Some(it) => {
                    Pause { until: it.until.max(asked.until), holds_reads: it.holds_reads || asked.holds_reads }
                }
                None => asked,
            });
            self.is_possible.store(current.is_some(), Relaxed);
        });
        Ok(())
    }

    pub(super) fn is_possible(&self) -> bool {
        self.is_possible.load(Relaxed)
    }

    /// Returns until when a command must wait, if it must.
    pub(super) fn holds_until(&self, is_write: bool) -> Option<Instant> {
        let pause = (*self.current.borrow())?;
        if pause.until <= Instant::now() {
            self.current.send_if_modified(|current| {
                current.take_if(|it| it.until <= Instant::now());
                self.is_possible.store(current.is_some(), Relaxed);
                false
            });
            return None;
        }
        (is_write || pause.holds_reads).then_some(pause.until)
    }

    pub(super) async fn wait_for_end(&self, is_write: bool) {
        let mut changes = self.current.subscribe();
        while let Some(until) = self.holds_until(is_write) {
            let _changed_or_ended = timeout_at(until, changes.changed()).await;
        }
    }
}

fn parse_pause(timeout: &[u8], mode: &[Bytes]) -> Result<Pause, Failure> {
    let holds_reads = match mode {
        [mode] if is_keyword(mode, "WRITE") => false,
        [mode] if !is_keyword(mode, "ALL") => return Err("CLIENT PAUSE mode must be WRITE or ALL".into()),
        _ => true,
    };
    let ms = parse_integer(timeout).ok_or("timeout is not an integer or out of range")?;
    let ms = u64::try_from(ms).or(Err("timeout is negative"))?;
    Ok(Pause { until: Instant::now() + Duration::from_millis(ms.min(limits::TTL_MS_MAX)), holds_reads })
}

/// Whether the command of this name is an operation that may write.
pub(super) fn is_write_operation(name: &[u8]) -> bool {
    CommandSpec::by_name(name).is_some_and(|(_, operation)| operation.is_write() && !operation.name.ends_with("_RO"))
}
