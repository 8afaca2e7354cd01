//! The dev cluster's data directory: persistent or temporary.
//!
//! A child process creates the temporary directory, prints its path, and removes it when its
//! standard input closes, which happens however dev exits. It removes only what it created.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use steadfast_cli::client::curl::quoted;

use super::{Access, Flags, program_name};

/// The file in a persistent directory that describes its cluster.
const SHAPE_FILE: &str = "dev.toml";

/// The dev cluster's topology, fixed at bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Shape {
    pub(super) nodes: u16,
    pub(super) shards: u32,
    pub(super) base_port: u16,
}

/// A directory for the data of all nodes.
#[derive(Debug)]
pub(super) enum Place {
    /// A persistent directory.
    Kept(PathBuf),
    /// A temporary directory.
    Scratch(Scratch),
}

/// Why a directory cannot be used as it was asked for. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaceError {
    /// It holds another cluster.
    #[error(
        "{} holds a cluster with --{flag} {is}, not --{flag} {asked}; nothing was started. This \
         cannot be changed: omit the flag, or use another --data",
        path.display()
    )]
    Differs {
        /// Which directory.
        path: PathBuf,
        /// What differs.
        flag: &'static str,
        /// What it is.
        is: u32,
        /// What it should be.
        asked: u32,
    },
    /// It holds something else.
    #[error(
        "{} is neither empty nor a `steadfast dev` directory; nothing was started or changed. \
         Choose another with --data",
        path.display()
    )]
    Foreign {
        /// Which directory.
        path: PathBuf,
    },
}

impl Place {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Scratch(scratch) => &scratch.path,
        }
    }

    pub(super) fn is_kept(&self) -> bool {
        matches!(self, Self::Kept(_))
    }

    /// Returns the command that restarts this cluster.
    pub(super) fn again(&self, access: &Access) -> String {
        let word = |path: &Path| quoted(&path.display().to_string());
        let token =
            access.token_file.as_deref().map(|file| format!(" --token-file {}", word(file)));
        let token = token.unwrap_or_default();
        let tls = if access.certificates.is_some() { " --tls" } else { "" };
        format!("{} dev --data {}{tls}{token}", program_name(), word(self.path()))
    }
}

/// Makes or opens the directory, and returns the shape of the cluster in it.
pub(super) fn prepare(flags: &Flags, program: &Path) -> anyhow::Result<(Place, Shape)> {
    let asked = Shape {
        nodes: flags.nodes.unwrap_or(3),
        shards: flags.shards.unwrap_or(6),
        base_port: flags.base_port.unwrap_or(7300),
    };
    let Some(path) = &flags.data else {
        return Ok((Place::Scratch(Scratch::new(program)?), asked));
    };
    let unusable = || format!("the directory {} cannot be used; choose another", path.display());
    fs::create_dir_all(path).with_context(unusable)?;
    let path = path.canonicalize().with_context(unusable)?;
    let shape = match fs::read_to_string(path.join(SHAPE_FILE)) {
        Ok(text) => {
            let there: Shape = toml::from_str(&text).with_context(unusable)?;
            check_same(&path, flags, there)?;
            there
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if fs::read_dir(&path).with_context(unusable)?.next().is_some() {
                return Err(PlaceError::Foreign { path }.into());
            }
            let text = toml::to_string(&asked).context("three numbers become TOML")?;
            // Write and rename: a truncated file would later look corrupt.
            let fresh = path.join("dev.toml.new");
            fs::write(&fresh, text).with_context(unusable)?;
            fs::rename(&fresh, path.join(SHAPE_FILE)).with_context(unusable)?;
            asked
        }
        Err(error) => return Err(error).with_context(unusable),
    };
    Ok((Place::Kept(path), shape))
}

/// Rejects flags that contradict the cluster that is there.
fn check_same(path: &Path, flags: &Flags, there: Shape) -> Result<(), PlaceError> {
    let pairs = [
        ("nodes", flags.nodes.map(u32::from), u32::from(there.nodes)),
        ("shards", flags.shards, there.shards),
        ("base-port", flags.base_port.map(u32::from), u32::from(there.base_port)),
    ];
    for (flag, asked, is) in pairs {
        if let Some(asked) = asked.filter(|&asked| asked != is) {
            return Err(PlaceError::Differs { path: path.to_owned(), flag, is, asked });
        }
    }
    Ok(())
}

/// Removal attempts and the pause between them: just-killed nodes may still finish a write.
const ATTEMPTS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);

/// A temporary directory. Dropping it removes it.
#[derive(Debug)]
pub(super) struct Scratch {
    pub(super) path: PathBuf,
    holder: Child,
}

impl Scratch {
    /// Starts the process that makes it.
    pub(super) fn new(program: &Path) -> anyhow::Result<Self> {
        let mut holder = Command::new(program)
            .arg("dev-scratch")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot start a child process")?;
        let mut line = Vec::new();
        let stdout = holder.stdout.take().expect("it is piped");
        BufReader::new(stdout).read_until(b'\n', &mut line)?;
        if line.pop() != Some(b'\n') {
            holder.wait()?;
            bail!(
                "cannot create a temporary directory; nothing was started. Choose a directory with \
                 --data"
            );
        }
        Ok(Self { path: PathBuf::from(OsString::from_vec(line)), holder })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        if let Err(error) = self.holder.wait() {
            tracing::warn!(%error, "the cleanup process for the temporary directory has exited");
        }
    }
}

/// Makes a temporary directory, waits until standard input closes, and removes the directory.
pub(crate) fn serve() -> anyhow::Result<()> {
    let name = format!("steadfast-dev-{:016x}", getrandom::u64().context("no randomness")?);
    let path = std::env::temp_dir().join(name);
    DirBuilder::new()
        .mode(0o700)
        .create(&path)
        .with_context(|| format!("cannot create {}", path.display()))?;
    let mut said = io::stdout().lock();
    let told = said.write_all(path.as_os_str().as_bytes()).and_then(|()| said.write_all(b"\n"));
    if told.and_then(|()| said.flush()).is_ok() {
        // Nothing is ever sent, so any result means that the parent is gone.
        drop(io::stdin().lock().read_to_end(&mut Vec::new()));
    }
    remove(&path)
}

#[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
fn remove(path: &Path) -> anyhow::Result<()> {
    let mut attempt = 1;
    loop {
        match fs::remove_dir_all(path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if attempt == ATTEMPTS => {
                let shown = path.display();
                return Err(error).with_context(|| format!("{shown} is left behind; remove it"));
            }
            Err(_) => std::thread::sleep(PAUSE),
        }
        attempt += 1;
    }
}
