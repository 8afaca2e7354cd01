//! The releases, and their programs: from the folder that [`FOLDER_ENV`] names, or else built from their commits.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use steadfast_codec::types::ReleaseVersion;

/// Names a folder with each release's program, as `COMMIT-anything`, or packed as `COMMIT-anything.xz`.
const FOLDER_ENV: &str = "STEADFAST_TEST_RELEASED";

/// A released commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PastRelease {
    pub(super) version: &'static str,
    commit: &'static str,
}

pub(super) const V0_1: PastRelease = PastRelease { version: "0.1.0", commit: "45b3849" };
pub(super) const V0_2: PastRelease = PastRelease { version: "0.2.0", commit: "d2ea9de" };
pub(super) const V0_3: PastRelease = PastRelease { version: "0.3.0", commit: "9d04e47" };
pub(super) const V0_4: PastRelease = PastRelease { version: "0.4.0", commit: "c132a9d" };
pub(super) const V0_5: PastRelease = PastRelease { version: "0.5.0", commit: "f72ae50" };
pub(super) const V0_6: PastRelease = PastRelease { version: "0.6.0", commit: "f677632" };

/// The only release that runs beside this build.
pub(super) const PREVIOUS: PastRelease = V0_6;

#[test]
fn mixed_clusters_are_tested_with_the_previous_release() {
    assert_eq!(ReleaseVersion::parse(PREVIOUS.version), Some(ReleaseVersion::PREVIOUS));
}

impl PastRelease {
    /// Returns whether it has more than strings over HTTP: the Redis port, users and namespaces.
    pub(super) fn has_redis(self) -> bool {
        self != V0_1
    }

    /// Returns whether it has what came with 0.3: databases, sessions, backups, the memcached port and more.
    pub(super) fn has_sessions(self) -> bool {
        ![V0_1, V0_2].contains(&self)
    }

    /// Returns the path of its program, which is unpacked or built the first time.
    pub(super) fn binary_path(self) -> PathBuf {
        let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("released");
        fs::create_dir_all(&cache).expect("a directory in target");
        let lock = File::create(cache.join("lock")).expect("a file in target");
        lock.lock().expect("files can be locked");
        let program = cache.join(format!("steadfast-{}", self.version));
        if !program.exists() {
            let partial = cache.join("partial");
            match std::env::var_os(FOLDER_ENV) {
                Some(folder) => self.unpack_binary(Path::new(&folder), &partial),
                None => self.build_binary(&cache, &partial),
            }
            fs::rename(partial, &program).expect("it was just written");
        }
        program
    }

    fn unpack_binary(self, folder: &Path, to: &Path) {
        let files = fs::read_dir(folder);
        let files = files.unwrap_or_else(|error| panic!("{FOLDER_ENV}={folder:?}: {error}"));
        let mut names = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
        let name = names.find(|name| name.starts_with(self.commit) && !name.contains(".tar"));
        let name = name.unwrap_or_else(|| panic!("{folder:?} has no program of {self:?}"));
        // Written by a child: a program cannot run while a fork of this process has it open for writing.
        let copy = if name.ends_with(".xz") { "xz -dc" } else { "cat" };
        let script = format!("{copy} \"$0\" >\"$1\"");
        run_checked(Command::new("sh").args(["-c", &script]).arg(folder.join(name)).arg(to));
        fs::set_permissions(to, Permissions::from_mode(0o755)).expect("it was just written");
    }

    fn build_binary(self, cache: &Path, to: &Path) {
        let source = tempfile::tempdir().expect("a temporary directory");
        let packed = source.path().join("source.tar");
        let mut git = Command::new("git");
        git.current_dir(env!("CARGO_MANIFEST_DIR"));
        run_checked(git.args(["archive", self.commit, "--output"]).arg(&packed));
        // With fresh times, or cargo would take the files for those of the release that it built last.
        run_checked(Command::new("tar").args(["--touch", "-xf"]).arg(&packed).current_dir(&source));
        let target = cache.join("target");
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--locked", "--bin", "steadfast", "--target-dir"]).arg(&target);
        run_checked(cargo.current_dir(&source));
        run_checked(Command::new("cp").arg(target.join("debug/steadfast")).arg(to));
    }
}

#[track_caller]
pub(super) fn run_checked(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{said}", output.status);
}
