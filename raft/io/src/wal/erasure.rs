//! Removes old entries from the log's files, where they would otherwise stay until a file is reused.
//!
//! ```text
//!   erase the spare files --> retire the segments in use --> their groups snapshot --> erase those segments' files
//! ```
//!
//! A group keeps the entries above its older snapshot. Once it has let go of a deletion's entry, no snapshot has the
//! value either.

use std::io;
use std::sync::atomic::Ordering;

use super::tail::{Erasure, WalSegmentAppender};

impl WalSegmentAppender {
    /// Takes the next step of an erasure, if one is requested and the step is possible.
    pub(super) fn advance_erasure(&mut self) -> io::Result<()> {
        let gauges = &self.gauges;
        match self.erasure {
            None => {
                let request = gauges.erasures_requested.load(Ordering::SeqCst);
                // Ending a segment early must not take the room that writes need.
                if gauges.erasures_served.load(Ordering::SeqCst) < request
                    && !gauges.is_low_on_space.load(Ordering::Relaxed)
                    && 2 * self.config.segment_bytes <= gauges.disk_room_bytes.load(Ordering::Relaxed)
                {
                    self.erasure = Some(Erasure { request, has_retired_segments: false });
                    self.segments.begin_erasing()?;
                }
            }
            // Writes would wait while the next segment is filled with zeros.
            Some(erasure) if !erasure.has_retired_segments => {
                if 0 < self.segments.ready_count() {
                    self.retired_through = Some(self.segment);
                    self.erasure = Some(Erasure { has_retired_segments: true, ..erasure });
                }
            }
            Some(erasure) => {
                if self.retired_through.is_none() && self.segments.try_end_erasing()? {
                    gauges.erasures_served.store(erasure.request, Ordering::SeqCst);
                    self.erasure = None;
                }
            }
        }
        Ok(())
    }
}
