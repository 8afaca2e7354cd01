//! Delays packets in user space, because many kernels lack netem.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// `_IOW('T', 202, int)`, although it takes a `struct ifreq`.
const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
/// `IFF_TAP | IFF_NO_PI`: Ethernet frames, with nothing before them.
const TAP_FLAGS: u16 = 0x0002 | 0x1000;
/// The size of a `struct ifreq`, and that of the name with which it begins.
const REQUEST_BYTES: usize = 40;
const NAME_BYTES: usize = 16;
/// More than the largest frame of a link with the default MTU.
const FRAME_BYTES_MAX: usize = 2048;
/// How many frames may be on their way. The kernel queues or drops further ones.
pub(super) const FRAMES_MAX: usize = 16_384;

/// A network device that receives, after a delay, every frame that was sent to it. It vanishes when this is dropped.
#[derive(Debug)]
pub(super) struct DelayDevice {
    _echo: JoinSet<io::Result<()>>,
}

impl DelayDevice {
    pub(super) fn create(name: &str, delay: Duration) -> io::Result<Self> {
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let tap = File::options().read(true).write(true).custom_flags(flags).open("/dev/net/tun")?;
        let mut request = [0; REQUEST_BYTES];
        request[..name.len()].copy_from_slice(name.as_bytes());
        request[NAME_BYTES..][..2].copy_from_slice(&TAP_FLAGS.to_ne_bytes());
        #[expect(unsafe_code, reason = "a system call that takes a structure by its address")]
        // SAFETY: the call reads and writes one `struct ifreq`, which fits in `request`, and keeps no pointer.
        unsafe {
            ioctl(&tap, Updater::<TUNSETIFF, [u8; REQUEST_BYTES]>::new(&mut request))?;
        }
        #[expect(unsafe_code, reason = "the runtime has no safe way to wait for a device")]
        // SAFETY: the file owns its descriptor, and nothing closes or replaces that while the `AsyncFd` owns the file.
        let tap = unsafe { AsyncFd::register(tap) }?;
        let mut echo = JoinSet::new();
        echo.spawn(echo_frames(tap, delay));
        Ok(Self { _echo: echo })
    }
}

async fn echo_frames(tap: AsyncFd<File>, delay: Duration) -> io::Result<()> {
    let mut frames: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = [0; FRAME_BYTES_MAX];
    loop {
        while let Some((_, frame)) = frames.pop_front_if(|(due, _)| *due <= Instant::now()) {
            // A frame that the kernel refuses is lost, as on any link.
            drop(tap.get_ref().write(&frame));
        }
        let next = frames.front().map(|(due, _)| *due);
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            read = tap.async_io(Interest::READABLE, |mut tap| tap.read(&mut buffer)), if frames.len() < FRAMES_MAX => {
                let frame = &buffer[..read?];
                // The bridge has given broadcasts to all its other ports already.
                let is_unicast = frame.first().is_some_and(|byte| byte & 1 == 0);
                if is_unicast {
                    frames.push_back((Instant::now() + delay, frame.to_vec()));
                }
            }
        }
    }
}
