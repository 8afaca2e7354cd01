//! The signals that a process catches while it runs a job.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that would end this process, and that it passes on instead.
pub(super) struct StopSignals(Vec<(Signal, unix::Signal)>);

impl StopSignals {
    pub(super) fn listen() -> Self {
        let signals = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];
        let signals = signals.into_iter().filter(|signal| *signal != Signal::HUP || !crate::sys::is_hangup_ignored());
        Self(signals.map(|signal| (signal, listen_for(signal))).collect())
    }

    pub(super) fn add(&mut self, signal: Signal) {
        self.0.push((signal, listen_for(signal)));
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let came = self.0.iter_mut().find_map(|(signal, it)| it.poll_recv(context).is_ready().then_some(*signal));
            came.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

pub(super) fn listen_for(signal: Signal) -> unix::Signal {
    unix::signal(SignalKind::from_raw(signal.as_raw())).expect("the signal can be caught")
}

/// Returns what shells report of a process that a signal has ended.
pub(super) fn exit_code_for_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
