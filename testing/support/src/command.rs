//! Finds the broker's binary, and builds its arguments and environment.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the absolute path at which the binary under test is expected: `PACKHORSE_BIN`, or else
/// `packhorse` in the build directory of the running executable.
pub fn binary_path() -> PathBuf {
    if let Some(path) = std::env::var_os("PACKHORSE_BIN") {
        // A test may run the binary in another working directory.
        return std::path::absolute(path).expect("PACKHORSE_BIN is a path");
    }

    let mut directory = std::env::current_exe().expect("a process knows its executable");
    directory.pop();

    // Cargo puts tests and examples one level below the programs.
    if directory.ends_with("deps") || directory.ends_with("examples") {
        directory.pop();
    }
    directory.join("packhorse")
}

/// Like [`binary_path`], but panics if the binary is missing.
pub fn binary() -> PathBuf {
    let path = binary_path();
    assert!(
        path.exists(),
        "{}: not there; run `cargo build -p packhorse` first",
        path.display()
    );
    path
}

/// Returns a command without standard input that inherits no broker settings. Those of the person
/// who runs the tests could point at real data.
pub fn clean_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PACKHORSE_") {
            command.env_remove(name);
        }
    }

    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    command
}

/// Returns `packhorse serve` with `flags`. Unless these say otherwise, the broker uses `<dir>/data`
/// and lets the system choose its loopback ports, so that no other process can take them first.
pub fn serve(dir: &Path, flags: &[&str]) -> Command {
    serve_with(&binary(), dir, flags)
}

/// Like [`serve`], with another binary.
pub fn serve_with(binary: &Path, dir: &Path, flags: &[&str]) -> Command {
    let mut command = clean_command(binary);
    command.arg("serve");

    for (flag, default) in [
        ("--data", dir.join("data")),
        ("--listen", "127.0.0.1:0".into()),
        ("--http", "127.0.0.1:0".into()),
    ] {
        if !flags.contains(&flag) {
            command.arg(flag).arg(default);
        }
    }

    command.args(flags);
    command
}
