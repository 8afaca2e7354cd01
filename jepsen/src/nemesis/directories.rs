//! Faults that corrupt or replace a stopped node's data directory.
//!
//! *Corruption* (`bit-flip`, `truncate`) hits at most one node per run, because a node that refuses
//! to start is not replaced and two would exceed the fault tolerance. The node may continue, repair
//! itself or refuse, which is recorded; the checkers verify that it serves nothing wrong.
//!
//! *Directories that must be rejected* (`old-directory`, `damaged-log`): a correct node exits. One
//! that keeps running is left alone, so that the consequences show in the history.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use steadfast_cli::client::Client;
use tokio::time::Instant;

use crate::env::disk::{How, Part, damage};
use crate::env::system::run_blocking;
use crate::env::{EnvError, Link};
use crate::nemesis::testbed::{POLL_INTERVAL, Testbed};
use crate::nemesis::{Fault, Shape, Target};

/// How long a damaged node may take to serve again or to end.
const DECIDE_MAX: Duration = Duration::from_secs(15);
/// The messages of a node that refuses its data directory (docs/troubleshooting.md).
const REFUSALS: [&str; 2] = ["is damaged", "and was durable up to"];
const LINES_MAX: usize = 4;

impl Testbed {
    /// Kills a node and corrupts its disk. `None`: the node corrupted earlier refuses to start.
    pub(super) async fn corrupt(
        &mut self,
        fault: Fault,
        how: How,
    ) -> Result<Option<(u32, Value)>, EnvError> {
        let asked = if let Target::Node(id) = fault.target { id } else { 1 };
        let id = *self.corrupted.get_or_insert(asked);
        if !self.node(id).server.is_running() {
            return Ok(None);
        }
        let part = fault.part.unwrap_or(Part::Middle);
        let endpoint = self.node(id).endpoint();
        if part == Part::Snapshot
            && let Some(client) = self.client(Some(endpoint))
        {
            // Whether there is one is seen below.
            drop(client.snapshot(1).await);
        }
        self.node(id).kill();
        let data = self.node(id).place.data.clone();
        let mut random = StdRng::seed_from_u64(self.attempts);
        let done = run_blocking(move || damage(&data, part, how, &mut random)).await;
        let done =
            done.map_err(|error| EnvError::Other(format!("n{id} cannot be damaged: {error}")))?;
        let bytes = done.as_ref().map_or(0, |done| done.bytes);
        let evidence = json!({ "nodes": [id], "damage": done, "bytes": bytes, "bit": 0 < bytes });
        Ok(Some((id, evidence)))
    }

    /// Starts a damaged node, and notes what it does.
    pub(super) async fn restart_corrupted(&mut self, id: u32) -> Result<Value, EnvError> {
        self.start(id)?;
        let endpoint = self.node(id).endpoint();
        let client = self.client(Some(endpoint));
        let deadline = Instant::now() + DECIDE_MAX;
        let then = loop {
            if self.node(id).reap() {
                break "ended";
            }
            if let Some(client) = &client
                && serves(client).await
            {
                break "went on";
            }
            if deadline < Instant::now() {
                break "runs, and does not serve";
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let said = complaints(&self.node(id).server.output());
        let refusal = said.iter().find(|line| is_refusal(line)).cloned();
        let then = match refusal.filter(|_| then == "ended") {
            Some(line) => {
                self.node(id).refuse(line);
                "refused as it must"
            }
            None => then,
        };
        Ok(json!({ "nodes": [id], "then": then, "said": said }))
    }

    /// Reaps nodes that exited by themselves. A corrupted node may be rejected by its peers only
    /// after starting, and is right to exit then.
    pub(super) fn reap(&mut self) {
        let corrupted = self.corrupted;
        for node in &mut self.env.nodes {
            if node.reap() && corrupted == Some(node.place.id) {
                let log = node.server.whole_log();
                let refusal = log.lines().rfind(|line| is_refusal(line));
                refusal.into_iter().for_each(|line| node.refuse(line.to_owned()));
            }
        }
    }
}

/// Returns whether a log line says that a node refuses its data.
fn is_refusal(line: &str) -> bool {
    REFUSALS.iter().any(|words| line.contains(words))
}

/// Returns the first warnings and errors of a log.
fn complaints(log: &str) -> Vec<String> {
    let is_one = |line: &&str| line.contains("WARN") || line.contains("ERROR") || is_refusal(line);
    log.lines().filter(is_one).take(LINES_MAX).map(str::to_owned).collect()
}

async fn serves(client: &Client) -> bool {
    let Some(endpoint) = client.endpoints().first() else { return false };
    let view = tokio::time::timeout(Duration::from_secs(1), client.view(endpoint)).await;
    view.is_ok_and(|view| view.is_ok_and(|view| view.unready.is_none() && view.cluster.is_some()))
}

/// How long a node may take to refuse its data.
const REFUSE_MAX: Duration = Duration::from_secs(10);
/// What a log is written in.
const BLOCK_BYTES: usize = 4096;

/// A node that was started on something that it must refuse.
#[derive(Debug)]
pub(super) struct Staged {
    node: u32,
    /// Whether it refused.
    ended: bool,
    /// Its directory as it was before.
    before: PathBuf,
    /// What cuts it off.
    links: Vec<Link>,
}

impl Testbed {
    /// Copies every node's directory, for [`Testbed::restore_old_directory`].
    pub(crate) fn keep_directories(&self) -> Result<(), EnvError> {
        for node in &self.env.nodes {
            copy(&node.place.data, &node.place.data.with_extension("founded"))
                .map_err(|error| failed(node.place.id, &error))?;
        }
        Ok(())
    }

    /// Starts a node on its directory from bootstrap time. Its peers remember later state and must
    /// reject it.
    pub(super) async fn restore_old_directory(
        &mut self,
        id: u32,
    ) -> Result<(Staged, Value), EnvError> {
        self.node(id).kill();
        let data = self.node(id).place.data.clone();
        let (founded, before) = (data.with_extension("founded"), data.with_extension("before"));
        let put = fs::rename(&data, &before).and_then(|()| copy(&founded, &data));
        put.map_err(|error| failed(id, &error))?;
        self.stage(id, before, Vec::new()).await
    }

    /// Corrupts the middle of a node's log and starts it isolated, so it must detect that by
    /// itself.
    pub(super) async fn damage_log(&mut self, id: u32) -> Result<(Staged, Value), EnvError> {
        self.node(id).kill();
        let data = self.node(id).place.data.clone();
        let before = data.with_extension("before");
        let put = copy(&data, &before).and_then(|()| invert_middle(&data.join("log")));
        put.map_err(|error| failed(id, &error))?;
        let cut = self.links(&[id], Shape::Apart);
        self.env.cut(&cut).await?;
        self.stage(id, before, cut).await
    }

    async fn stage(
        &mut self,
        id: u32,
        before: PathBuf,
        links: Vec<Link>,
    ) -> Result<(Staged, Value), EnvError> {
        self.start(id)?;
        let deadline = Instant::now() + REFUSE_MAX;
        while !self.node(id).reap() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let ended = self.node(id).server.is_down();
        // It was meant to.
        let how = if ended { self.node(id).ended.pop() } else { None };
        let evidence = json!({ "nodes": [id], "ended": how, "bit": ended });
        Ok((Staged { node: id, ended, before, links }, evidence))
    }

    /// Restores the real directory of a node that refused the staged one, and starts it.
    pub(super) async fn unstage(&mut self, staged: Staged) -> Result<Value, EnvError> {
        let Staged { node: id, ended, before, links } = staged;
        self.env.heal(&links).await?;
        let node = self.node(id);
        if ended {
            let data = node.place.data.clone();
            let put = fs::remove_dir_all(&data).and_then(|()| fs::rename(&before, &data));
            put.map_err(|error| failed(id, &error))?;
            self.start(id)?;
        } else {
            fs::remove_dir_all(&before).map_err(|error| failed(id, &error))?;
        }
        Ok(json!({ "nodes": [id] }))
    }
}

fn failed(id: u32, error: &io::Error) -> EnvError {
    EnvError::Other(format!("the directory of n{id}: {error}"))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy(&from, &to)?;
        } else {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}

/// Turns the bits of the block in the middle of what was written to the largest log file.
fn invert_middle(log: &Path) -> io::Result<()> {
    let mut written = Vec::new();
    for entry in fs::read_dir(log)? {
        let path = entry?.path();
        let bytes = fs::read(&path)?;
        let blocks = bytes.chunks(BLOCK_BYTES);
        let count = blocks.take_while(|block| block.iter().any(|&byte| byte != 0)).count();
        written.push((count, path));
    }
    let Some((count, path)) = written.into_iter().max() else {
        return Err(io::Error::other("it has no log"));
    };
    let file = File::options().read(true).write(true).open(path)?;
    let (mut block, at) = (vec![0; BLOCK_BYTES], (count / 2 * BLOCK_BYTES) as u64);
    file.read_exact_at(&mut block, at)?;
    block.iter_mut().for_each(|byte| *byte = !*byte);
    file.write_all_at(&block, at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_to_start_is_distinguished_from_a_failure() {
        let log = "2026 INFO it starts\n2026 WARN a snapshot is read again\nError: the log in /d is damaged: x\n";
        let said = complaints(log);
        assert_eq!(said.len(), 2, "{said:?}");
        assert_eq!(said.iter().map(|line| is_refusal(line)).collect::<Vec<_>>(), [false, true]);
        assert!(!is_refusal("thread 'main' panicked at src/main.rs"));
    }
}
