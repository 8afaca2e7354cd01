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
use steadfast_client::Client;
use tokio::time::Instant;

use crate::env::disk::{CorruptionMethod, CorruptionTarget, corrupt_data_dir};
use crate::env::system::run_blocking;
use crate::env::{DirectedLink, TestEnvironmentError};
use crate::nemesis::testbed::{NemesisTestbed, POLL_INTERVAL};
use crate::nemesis::{FaultSpec, FaultTarget, PartitionShape};

/// How long a damaged node may take to serve again or to end.
const CORRUPTED_START_TIMEOUT: Duration = Duration::from_secs(15);
/// The messages of a node that refuses its data directory.
const REFUSAL_MESSAGES: [&str; 2] = ["is damaged", "and was durable up to"];
const LOG_LINES_MAX: usize = 4;

impl NemesisTestbed {
    /// Kills a node and corrupts its disk. `None`: the node corrupted earlier refuses to start.
    pub(super) async fn kill_node_and_corrupt_data(
        &mut self,
        fault: FaultSpec,
        how: CorruptionMethod,
    ) -> Result<Option<(u32, Value)>, TestEnvironmentError> {
        let asked = if let FaultTarget::Node(id) = fault.target { id } else { 1 };
        let id = *self.corrupted.get_or_insert(asked);
        if !self.node(id).server.is_running() {
            return Ok(None);
        }
        let part = fault.part.unwrap_or(CorruptionTarget::Middle);
        let endpoint = self.node(id).http_endpoint();
        if part == CorruptionTarget::Snapshot
            && let Some(client) = self.client(Some(endpoint))
        {
            // Whether there is one is seen below.
            drop(client.snapshot(1).await);
        }
        self.node(id).kill_and_wait();
        let data = self.node(id).config.data.clone();
        let mut random = StdRng::seed_from_u64(self.fault_count);
        let done = run_blocking(move || corrupt_data_dir(&data, part, how, &mut random)).await;
        let done = done.map_err(|error| TestEnvironmentError::Other(format!("n{id} cannot be damaged: {error}")))?;
        let bytes = done.as_ref().map_or(0, |done| done.bytes);
        let evidence = json!({ "nodes": [id], "damage": done, "bytes": bytes, "bit": 0 < bytes });
        Ok(Some((id, evidence)))
    }

    /// Starts a damaged node, and notes what it does.
    pub(super) async fn restart_corrupted(&mut self, id: u32) -> Result<Value, TestEnvironmentError> {
        self.start_node(id)?;
        let endpoint = self.node(id).http_endpoint();
        let client = self.client(Some(endpoint));
        let deadline = Instant::now() + CORRUPTED_START_TIMEOUT;
        let then = loop {
            if self.node(id).reap_if_exited() {
                break "ended";
            }
            if let Some(client) = &client
                && is_serving(client).await
            {
                break "went on";
            }
            if deadline < Instant::now() {
                break "runs, and does not serve";
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let said = first_warnings_and_errors(&self.node(id).server.output_since_start());
        let refusal = said.iter().find(|line| is_damaged_data_log_line(line)).cloned();
        let then = match refusal.filter(|_| then == "ended") {
            Some(line) => {
                self.node(id).mark_refused_to_start(line);
                "refused as it must"
            }
            None => then,
        };
        Ok(json!({ "nodes": [id], "then": then, "said": said }))
    }

    /// Reaps nodes that exited by themselves. A corrupted node may be rejected by its peers only
    /// after starting, and is right to exit then.
    pub(super) fn reap_exited_nodes(&mut self) {
        let corrupted = self.corrupted;
        for node in &mut self.env.nodes {
            if node.reap_if_exited() && corrupted == Some(node.config.id) {
                let log = node.server.whole_log();
                let refusal = log.lines().rfind(|line| is_damaged_data_log_line(line));
                refusal.into_iter().for_each(|line| node.mark_refused_to_start(line.to_owned()));
            }
        }
    }
}

fn is_damaged_data_log_line(line: &str) -> bool {
    REFUSAL_MESSAGES.iter().any(|words| line.contains(words))
}

fn first_warnings_and_errors(log: &str) -> Vec<String> {
    let is_one = |line: &&str| line.contains("WARN") || line.contains("ERROR") || is_damaged_data_log_line(line);
    log.lines().filter(is_one).take(LOG_LINES_MAX).map(str::to_owned).collect()
}

async fn is_serving(client: &Client) -> bool {
    let Some(endpoint) = client.endpoints().first() else { return false };
    let view = tokio::time::timeout(Duration::from_secs(1), client.view(endpoint)).await;
    view.is_ok_and(|view| view.is_ok_and(|view| view.unready.is_none() && view.cluster.is_some()))
}

/// How long a node may take to refuse its data.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The log's block size.
const BLOCK_BYTES: usize = 4096;

/// A node that was started on a data directory that it must refuse.
#[derive(Debug)]
pub(super) struct BadDataDirectoryFault {
    node: u32,
    refused: bool,
    original_directory: PathBuf,
    cut_links: Vec<DirectedLink>,
}

impl NemesisTestbed {
    /// Copies every node's directory, for [`NemesisTestbed::restart_on_stale_data_dir`]. Each node is paused meanwhile,
    /// since a running one renames and removes files.
    pub(crate) async fn back_up_directories(&mut self) -> Result<(), TestEnvironmentError> {
        for node in &mut self.env.nodes {
            node.pause().await;
            let copied = copy_dir_recursive(&node.config.data, &node.config.data.with_extension("founded"));
            node.server.resume();
            copied.map_err(|error| directory_error(node.config.id, &error))?;
        }
        Ok(())
    }

    /// Starts a node on its directory from bootstrap time. Its peers remember later state and must
    /// reject it.
    pub(super) async fn restart_on_stale_data_dir(
        &mut self,
        id: u32,
    ) -> Result<(BadDataDirectoryFault, Value), TestEnvironmentError> {
        self.node(id).kill_and_wait();
        let data = self.node(id).config.data.clone();
        let (founded, before) = (data.with_extension("founded"), data.with_extension("before"));
        let put = fs::rename(&data, &before).and_then(|()| copy_dir_recursive(&founded, &data));
        put.map_err(|error| directory_error(id, &error))?;
        self.start_node_expecting_refusal(id, before, Vec::new()).await
    }

    /// Corrupts the middle of a node's log and starts it isolated, so it must detect that by
    /// itself.
    pub(super) async fn restart_isolated_with_bad_log(
        &mut self,
        id: u32,
    ) -> Result<(BadDataDirectoryFault, Value), TestEnvironmentError> {
        self.node(id).kill_and_wait();
        let data = self.node(id).config.data.clone();
        let before = data.with_extension("before");
        let put = copy_dir_recursive(&data, &before).and_then(|()| invert_middle_log_block(&data.join("log")));
        put.map_err(|error| directory_error(id, &error))?;
        let cut = self.partition_links(&[id], PartitionShape::Apart);
        self.env.cut_links(&cut).await?;
        self.start_node_expecting_refusal(id, before, cut).await
    }

    async fn start_node_expecting_refusal(
        &mut self,
        id: u32,
        original_directory: PathBuf,
        cut_links: Vec<DirectedLink>,
    ) -> Result<(BadDataDirectoryFault, Value), TestEnvironmentError> {
        self.start_node(id)?;
        let deadline = Instant::now() + REFUSAL_TIMEOUT;
        while !self.node(id).reap_if_exited() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let refused = self.node(id).server.is_down();
        // It was meant to.
        let how = if refused { self.node(id).unexpected_exits.pop() } else { None };
        let evidence = json!({ "nodes": [id], "ended": how, "bit": refused });
        Ok((BadDataDirectoryFault { node: id, refused, original_directory, cut_links }, evidence))
    }

    /// Restores the real data directory of a node that refused a bad one, and starts the node.
    pub(super) async fn restore_real_directory(
        &mut self,
        staged: BadDataDirectoryFault,
    ) -> Result<Value, TestEnvironmentError> {
        let BadDataDirectoryFault { node: id, refused, original_directory, cut_links } = staged;
        self.env.restore_links_count_dropped(&cut_links).await?;
        let node = self.node(id);
        if refused {
            let data = node.config.data.clone();
            let put = fs::remove_dir_all(&data).and_then(|()| fs::rename(&original_directory, &data));
            put.map_err(|error| directory_error(id, &error))?;
            self.start_node(id)?;
        } else {
            fs::remove_dir_all(&original_directory).map_err(|error| directory_error(id, &error))?;
        }
        Ok(json!({ "nodes": [id] }))
    }
}

fn directory_error(id: u32, error: &io::Error) -> TestEnvironmentError {
    TestEnvironmentError::Other(format!("the directory of n{id}: {error}"))
}

fn copy_dir_recursive(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_dir_recursive(&from, &to)?;
        } else {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}

/// Inverts the bits of the block in the middle of what was written to the largest log file.
fn invert_middle_log_block(log: &Path) -> io::Result<()> {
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
    fn nemesis_tells_a_nodes_refusal_to_start_from_a_crash() {
        let log = "2026 INFO it starts\n2026 WARN a snapshot is read again\nError: the log in /d is damaged: x\n";
        let said = first_warnings_and_errors(log);
        assert_eq!(said.len(), 2, "{said:?}");
        assert_eq!(said.iter().map(|line| is_damaged_data_log_line(line)).collect::<Vec<_>>(), [false, true]);
        assert!(!is_damaged_data_log_line("thread 'main' panicked at src/main.rs"));
    }
}
