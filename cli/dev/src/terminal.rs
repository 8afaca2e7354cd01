//! Prints to the terminal, and reads single key presses from it.
//!
//! Only line buffering and echo are turned off: Ctrl-C still signals and output is unaffected.
//! Reads never block (VMIN = VTIME = 0), so the terminal need not be set non-blocking, which would
//! affect other processes that share it.

use std::io::{self, IsTerminal, Stdin, Write};

use rustix::io::Errno;
use rustix::process::getpgrp;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::io::unix::AsyncFd;

/// Prints a line, ignoring a closed output.
pub(super) fn print_line(text: &str) {
    let mut stdout = io::stdout().lock();
    drop(writeln!(stdout, "{text}").and_then(|()| stdout.flush()));
}

pub(super) fn program_name() -> String {
    std::env::args().next().unwrap_or_else(|| "steadfast".to_owned())
}

/// A terminal whose keys are read one by one. Dropping it restores its mode.
#[derive(Debug)]
pub(super) struct RawTerminal {
    stdin: AsyncFd<Stdin>,
    saved_mode: Termios,
}

impl RawTerminal {
    /// Takes the terminal at standard input. `None`: there is none, or it is not ours.
    pub(super) fn open() -> Option<Self> {
        let stdin = io::stdin();
        // In the background, as after `dev &`, the terminal belongs to the shell. A terminal that
        // is not a controlling one has no background.
        let ours = tcgetpgrp(&stdin).is_ok_and(|group| group == getpgrp());
        let uncontrolled = tcgetpgrp(&stdin).is_err();
        if !stdin.is_terminal() || !(ours || uncontrolled) {
            return None;
        }
        let saved_mode = tcgetattr(&stdin).ok()?;
        let mut mode = saved_mode.clone();
        mode.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        mode.special_codes[SpecialCodeIndex::VMIN] = 0;
        mode.special_codes[SpecialCodeIndex::VTIME] = 0;
        #[expect(deprecated, reason = "its successor is unsafe and asks that the descriptor never changes: it is 0")]
        let keys = Self { stdin: AsyncFd::new(stdin).ok()?, saved_mode };
        tcsetattr(keys.stdin.get_ref(), OptionalActions::Now, &mode).ok()?;
        Some(keys)
    }

    pub(super) async fn next_key(&mut self) -> Option<u8> {
        loop {
            let mut ready = self.stdin.readable().await.ok()?;
            let mut byte = [0];
            match rustix::io::read(ready.get_inner(), &mut byte) {
                Ok(0) => ready.clear_ready(),
                Ok(_) => return Some(byte[0]),
                Err(Errno::INTR) => {}
                Err(_) => return None,
            }
        }
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        if let Err(error) = tcsetattr(self.stdin.get_ref(), OptionalActions::Now, &self.saved_mode) {
            tracing::warn!(%error, "cannot restore the terminal mode; run `stty sane`");
        }
    }
}
