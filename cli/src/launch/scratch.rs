//! A temporary directory that is removed however its owner exits.
//!
//! A child process, the holder, creates it, prints its path, and removes it when its standard input
//! closes. The holder removes only what it created.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Removal is retried: servers that were just killed may still finish a write.
const REMOVE_ATTEMPTS: u32 = 50;
const REMOVE_INTERVAL: Duration = Duration::from_millis(100);

/// A temporary directory. Dropping it removes it.
#[derive(Debug)]
pub struct ScratchDir {
    path: PathBuf,
    cleanup_process: Child,
}

impl ScratchDir {
    /// Creates a directory through `holder`, a cleanup process that calls [`Self::create_then_delete_on_eof`].
    pub fn create_via_cleanup_process(holder: &mut Command) -> io::Result<Self> {
        let holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut scratch = Self { path: PathBuf::new(), cleanup_process: holder.spawn()? };
        let stdout = scratch.cleanup_process.stdout.take().expect("it is piped");
        let mut line = Vec::new();
        BufReader::new(stdout).read_until(b'\n', &mut line)?;
        if line.pop() != Some(b'\n') {
            return Err(io::Error::other("the process that creates it has failed"));
        }
        scratch.path = OsString::from_vec(line).into();
        Ok(scratch)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a directory in `parent`, prints its path, and deletes it when standard input closes.
    pub fn create_then_delete_on_eof(parent: &Path, prefix: &str) -> io::Result<()> {
        let name = format!("{prefix}-{:016x}", RandomState::new().hash_one(()));
        let path = std::path::absolute(parent)?.join(name);
        let failed = |what: &str| io::Error::other(format!("{} {what}", path.display()));
        let created = DirBuilder::new().mode(0o700).create(&path);
        created.map_err(|error| failed(&format!("cannot be created: {error}")))?;
        let (mut stdout, line) = (io::stdout(), [path.as_os_str().as_bytes(), b"\n"].concat());
        if stdout.write_all(&line).and_then(|()| stdout.flush()).is_ok() {
            // Nothing is ever sent, so any result means that the owner is gone.
            drop(io::stdin().read_to_end(&mut Vec::new()));
        }
        remove_dir_with_retries(&path).map_err(|error| failed(&format!("is left behind; remove it: {error}")))
    }
}

#[expect(clippy::disallowed_methods, reason = "the holder has nothing else to do")]
fn remove_dir_with_retries(path: &Path) -> io::Result<()> {
    for _ in 1..REMOVE_ATTEMPTS {
        if fs::remove_dir_all(path).is_ok() || !path.exists() {
            return Ok(());
        }
        std::thread::sleep(REMOVE_INTERVAL);
    }
    fs::remove_dir_all(path)
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Waiting closes its standard input.
        if let Err(error) = self.cleanup_process.wait() {
            tracing::warn!(%error, "cannot wait for the removal of the temporary directory");
        }
    }
}
