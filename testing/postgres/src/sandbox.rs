//! What a server needs to run privately: a directory, a user and a port.

use packhorse_test_support::{ReservedPort, Wait, read_log};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The servers refuse to run as root, so they then run with this user and group id.
const NOBODY: u32 = 65_534;

pub(crate) struct Sandbox {
    dir: TempDir,
    owner: Option<u32>,
    port: ReservedPort,
}

impl Sandbox {
    pub(crate) fn new(parent: &Path) -> Sandbox {
        let dir = tempfile::Builder::new()
            .prefix("packhorse-pg")
            .tempdir_in(parent)
            .unwrap();
        let owner = rustix::process::geteuid().is_root().then_some(NOBODY);
        chown(&dir, owner, owner).unwrap();
        Sandbox {
            dir,
            owner,
            port: ReservedPort::any(),
        }
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.address().port()
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&path, self.owner, self.owner).unwrap();
        path
    }

    /// Gives a directory and its contents to the server's user.
    pub(crate) fn take_ownership(&self, path: &Path) {
        chown(path, self.owner, self.owner).unwrap();

        if path.is_dir() {
            for entry in fs::read_dir(path).unwrap() {
                self.take_ownership(&entry.unwrap().path());
            }
        }
    }

    pub(crate) fn log(&self) -> String {
        read_log(&self.path().join("log"))
    }

    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env_clear();
        if let Some(id) = self.owner {
            command.uid(id).gid(id);
        }
        command
    }

    pub(crate) fn until(&self, what: &str, condition: impl FnMut() -> bool) {
        let wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);
        assert!(
            wait.until(condition),
            "timed out waiting for: {what}\n{}",
            self.log()
        );
    }
}

/// Returns the directory of a program. A missing one skips the test, except in CI.
pub fn find(program: &str) -> Option<PathBuf> {
    // Debian keeps the server's programs out of `PATH`.
    let mut dirs = Vec::new();
    if let Ok(versions) = fs::read_dir("/usr/lib/postgresql") {
        dirs.extend(versions.flatten().map(|version| version.path().join("bin")));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    dirs.extend(std::env::split_paths(&path));
    dirs.push("/usr/sbin".into());

    let found = dirs.into_iter().find(|dir| dir.join(program).exists());
    if found.is_none() {
        assert!(
            !std::env::var("CI").is_ok_and(|value| value == "true"),
            "{program} is not installed"
        );
        println!("SKIPPED: {program} is not installed");
    }
    found
}

/// Returns the value of `LD_PRELOAD` with which a process's clock can be set, or `None` if faketime is not installed.
pub fn libfaketime() -> Option<String> {
    const ATTEMPTS: usize = 20;
    let mut command = Command::new(find("faketime")?.join("faketime"));
    command.args(["-m", "now", "printenv", "LD_PRELOAD"]);

    // `faketime` fails if a killed process with the same id has left its semaphore behind.
    for _ in 0..ATTEMPTS {
        let output = command.output().unwrap();
        if output.status.success() {
            return Some(String::from_utf8(output.stdout).unwrap().trim().into());
        }
    }
    panic!("faketime has failed {ATTEMPTS} times; remove its files from /dev/shm");
}
