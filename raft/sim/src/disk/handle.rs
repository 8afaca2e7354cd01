//! Open files of a simulated disk.

use std::sync::Arc;
use std::{fmt, io};

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use steadfast_sys::disk::DiskFile;

use super::{SimDiskState, injected_sync_error, tree};

pub(super) struct SimFile {
    machine: Arc<Mutex<SimDiskState>>,
    file: tree::SimFileRef,
    process: u64,
    locked: bool,
}

impl SimFile {
    pub(super) fn new(machine: Arc<Mutex<SimDiskState>>, file: tree::SimFileRef, process: u64, locked: bool) -> Self {
        Self { machine, file, process, locked }
    }

    /// Locks the disk's state, if the simulated process that opened this file is still alive.
    fn lock_disk_state(&self) -> io::Result<MutexGuard<'_, SimDiskState>> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        if machine.process != self.process {
            return Err(io::Error::other("the simulated process that opened this file has died"));
        }
        Ok(machine)
    }

    fn sync(&self) -> io::Result<()> {
        let mut machine = self.lock_disk_state()?;
        let fails = machine.count_sync_and_check_if_fails()?;
        let mut content = self.file.lock();
        if fails {
            content.clear_dirty_without_persisting();
            return Err(injected_sync_error());
        }
        content.sync();
        Ok(())
    }
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFile").field("process", &self.process).finish_non_exhaustive()
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let _machine = self.machine.lock();
        let mut content = self.file.lock();
        if self.locked && content.lock_holder == Some(self.process) {
            content.lock_holder = None;
        }
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut machine = self.lock_disk_state()?;
        machine.counts.reads += 1;
        Ok(self.file.lock().read_at(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut machine = self.lock_disk_state()?;
        let len_bytes = self.file.lock().len_bytes();
        let growth = (offset + bytes.len() as u64).saturating_sub(len_bytes);
        if !bytes.is_empty() && 0 < growth && machine.free_bytes() < growth {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut content = self.file.lock();
        if let Err(error) = machine.check_injected_write_faults() {
            let written = machine.rng.random_range(0..=bytes.len());
            content.write_at(&bytes[..written], offset);
            return Err(error);
        }
        machine.counts.writes += 1;
        machine.counts.bytes += bytes.len() as u64;
        content.write_at(bytes, offset);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }

    fn len_bytes(&self) -> io::Result<u64> {
        let _machine = self.lock_disk_state()?;
        Ok(self.file.lock().len_bytes())
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let has = self.len_bytes()?;
        let more = usize::try_from(bytes.saturating_sub(has)).expect("a simulated disk is small");
        self.write_at(&vec![0; more], has)
    }
}
