//! A queue of bytes on disk, between the thread that reads a master's stream and the one that decodes it.
//!
//! A master drops a replica that reads too slowly. So the stream is read as it comes, however far behind the replay is.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

/// The bytes are kept in files of about this size, each of which goes once it has been read.
const SEGMENT_BYTES: u64 = if cfg!(test) { 100 } else { 32 << 20 };

#[derive(Debug, Default)]
pub(super) struct Spool {
    state: Mutex<SpoolState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SpoolState {
    /// Files without names, each with its length.
    segments: VecDeque<(Arc<File>, u64)>,
    /// How much of the first has been read.
    read_bytes: u64,
    is_closed: bool,
}

impl Spool {
    /// Appends bytes. Only one thread may.
    pub(super) fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let last = self.state.lock().segments.back().filter(|(_, len)| *len < SEGMENT_BYTES).cloned();
        let (file, len) = last.map_or_else(|| tempfile::tempfile().map(|file| (Arc::new(file), 0)), Ok)?;
        file.write_all_at(bytes, len)?;
        let mut state = self.state.lock();
        state.segments.pop_back_if(|(last, _)| Arc::ptr_eq(last, &file));
        state.segments.push_back((file, len + bytes.len() as u64));
        self.changed.notify_one();
        Ok(())
    }

    /// Ends the queue behind what it has.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    pub(super) fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.segments.iter().map(|(_, len)| len).sum::<u64>() == state.read_bytes
    }
}

/// Waits for bytes. Only one thread may read.
impl Read for &Spool {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        loop {
            match state.segments.front().cloned() {
                Some((file, len)) if state.read_bytes < len => {
                    let (start, count) = (
                        state.read_bytes,
                        buffer.len().min(usize::try_from(len - state.read_bytes).unwrap_or(usize::MAX)),
                    );
                    state.read_bytes += count as u64;
                    drop(state);
                    return file.read_exact_at(&mut buffer[..count], start).map(|()| count);
                }
                Some(_) if 1 < state.segments.len() => {
                    state.segments.pop_front();
                    state.read_bytes = 0;
                }
                Some(_) | None if state.is_closed => return Ok(0),
                Some(_) | None => self.changed.wait(&mut state),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_as_they_went_in_and_read_files_go() {
        let (spool, bytes) = (Spool::default(), Vec::from_iter((0..=u8::MAX).cycle().take(5_000)));
        let mut read = Vec::new();
        std::thread::scope(|threads| {
            threads.spawn(|| {
                bytes.chunks(37).for_each(|chunk| spool.append(chunk).unwrap());
                spool.close();
            });
            (&spool).read_to_end(&mut read).unwrap();
        });
        assert_eq!(read, bytes);
        assert!(spool.is_drained());
        assert_eq!(spool.state.lock().segments.len(), 1);
    }
}
