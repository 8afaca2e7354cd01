//! The dev cluster's data directory: persistent or temporary.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use steadfast_cli::launch::ScratchDir;
use steadfast_client::api::cluster::ShardCount;
use steadfast_client::curl::quoted;

use super::flags::DevFlags;
use super::node::DevCredentials;
use super::terminal::program_name;

/// The file in a persistent directory that describes its cluster.
const TOPOLOGY_FILE: &str = "dev.toml";

/// The dev cluster's topology, fixed at bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DevTopology {
    pub(super) nodes: u16,
    pub(super) shards: ShardCount,
    pub(super) base_port: u16,
}

/// A directory for the data of all nodes.
#[derive(Debug)]
pub(super) enum DevDirectory {
    Persistent(PathBuf),
    Temporary(ScratchDir),
}

#[derive(Debug, thiserror::Error)]
pub enum DevDirectoryError {
    #[error(
        "{} holds a cluster with --{flag} {is}, not --{flag} {asked}; nothing was started. The \
         flag applies only to a new cluster: omit it, or use another --data",
        path.display()
    )]
    Mismatch { path: PathBuf, flag: &'static str, is: String, asked: String },
    #[error(
        "{} is neither empty nor a `steadfast dev` directory; nothing was started or changed. \
         Choose another with --data",
        path.display()
    )]
    Foreign { path: PathBuf },
}

impl DevDirectory {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Persistent(path) => path,
            Self::Temporary(scratch) => scratch.path(),
        }
    }

    pub(super) fn is_persistent(&self) -> bool {
        matches!(self, Self::Persistent(_))
    }

    pub(super) fn restart_command(&self, access: &DevCredentials) -> String {
        let word = |path: &Path| quoted(&path.display().to_string());
        let token = access.token_file.as_deref().map(|file| format!(" --token-file {}", word(file)));
        let token = token.unwrap_or_default();
        let tls = if access.certificates.is_some() { " --tls" } else { "" };
        format!("{} dev --data {}{tls}{token}", program_name(), word(self.path()))
    }
}

/// Creates or opens the dev cluster's data directory, and returns its cluster's topology.
pub(super) fn prepare_directory(flags: &DevFlags, program: &Path) -> anyhow::Result<(DevDirectory, DevTopology)> {
    let asked = DevTopology {
        nodes: flags.nodes.unwrap_or(3),
        shards: flags.shards.unwrap_or_default(),
        base_port: flags.base_port.unwrap_or(7300),
    };
    let Some(path) = &flags.data else {
        let scratch = ScratchDir::create_via_cleanup_process(Command::new(program).arg("dev-scratch"))
            .context("cannot create a temporary directory; nothing was started. Choose a directory with --data")?;
        return Ok((DevDirectory::Temporary(scratch), asked));
    };
    let unusable = || format!("the directory {} cannot be used; choose another", path.display());
    fs::create_dir_all(path).with_context(unusable)?;
    let path = path.canonicalize().with_context(unusable)?;
    let shape = match fs::read_to_string(path.join(TOPOLOGY_FILE)) {
        Ok(text) => {
            let there: DevTopology = toml::from_str(&text).with_context(unusable)?;
            check_flags_match(&path, flags, there)?;
            there
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if fs::read_dir(&path).with_context(unusable)?.next().is_some() {
                return Err(DevDirectoryError::Foreign { path }.into());
            }
            let text = toml::to_string(&asked).context("the topology becomes TOML")?;
            // Write and rename: a truncated file would later look corrupt.
            let fresh = path.join("dev.toml.new");
            fs::write(&fresh, text).with_context(unusable)?;
            fs::rename(&fresh, path.join(TOPOLOGY_FILE)).with_context(unusable)?;
            asked
        }
        Err(error) => return Err(error).with_context(unusable),
    };
    Ok((DevDirectory::Persistent(path), shape))
}

/// Rejects flags that contradict the cluster in the directory `path`.
fn check_flags_match(path: &Path, flags: &DevFlags, there: DevTopology) -> Result<(), DevDirectoryError> {
    let pairs = [
        ("nodes", flags.nodes.map(|it| it.to_string()), there.nodes.to_string()),
        ("shards", flags.shards.map(|it| it.to_string()), there.shards.to_string()),
        ("base-port", flags.base_port.map(|it| it.to_string()), there.base_port.to_string()),
    ];
    for (flag, asked, is) in pairs {
        if let Some(asked) = asked.filter(|asked| *asked != is) {
            return Err(DevDirectoryError::Mismatch { path: path.to_owned(), flag, is, asked });
        }
    }
    Ok(())
}

/// Holds a temporary directory until standard input closes.
pub fn hold_temp_dir_until_stdin_eof() -> anyhow::Result<()> {
    Ok(ScratchDir::create_then_delete_on_eof(&std::env::temp_dir(), "steadfast-dev")?)
}
