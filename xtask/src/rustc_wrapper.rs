//! Lints the workspace while it is compiled, and compiles most test executables without optimization.
//!
//! A separate run of clippy would analyze all code again. Most test code runs once, so optimizing it costs more time than
//! it saves, but cargo profiles cannot distinguish the targets of a package. The test steps therefore make cargo call the
//! compiler through a copy of this program.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs, io};

/// The file names under which this program acts as the wrapper. Cargo keeps separate artifacts for each.
const PLAIN: &str = "rustc-wrapper";
const LINTING: &str = "clippy-wrapper";

/// Packages and test targets that stay optimized, because their test code (models, generic suites) dominates the run time.
const OPTIMIZED: [&str; 5] = [
    "packhorse-amqp10",
    "packhorse-queue",
    "packhorse-store",
    "packhorse-disk",
    "broker",
];

/// Makes `cargo` use the wrapper for the members of the workspace.
pub(crate) fn enable(cargo: &mut Command, target: &Path) -> Result<(), String> {
    cargo.env("RUSTC_WORKSPACE_WRAPPER", path(target)?);
    Ok(())
}

fn path(target: &Path) -> Result<&'static Path, String> {
    // Copied once, before a build of the workspace replaces the running executable.
    static WRAPPER: OnceLock<io::Result<PathBuf>> = OnceLock::new();
    let wrapper = WRAPPER
        .get_or_init(|| install(&target.join("xtask")))
        .as_deref();
    wrapper.map_err(|error| {
        format!(
            "cannot install the compiler wrapper under {}: {error}",
            target.display()
        )
    })
}

/// Returns whether clippy is installed. Without it, rustup still has a program of this name, which fails.
pub(crate) fn can_lint() -> bool {
    Command::new("clippy-driver")
        .arg("--version")
        .output()
        .is_ok_and(|output| output.status.success())
}

fn install(folder: &Path) -> io::Result<PathBuf> {
    let name = if can_lint() { LINTING } else { PLAIN };
    // Another run may be executing the previous copy, so it is replaced and not overwritten.
    let copy = folder.join(format!("{name}.{}", std::process::id()));
    let wrapper = folder.join(name);
    fs::create_dir_all(folder)?;
    fs::copy(env::current_exe()?, &copy)?;
    fs::rename(copy, &wrapper)?;
    Ok(wrapper)
}

/// Returns whether cargo started this process as the wrapper.
pub(crate) fn is_current_process() -> bool {
    is_named(PLAIN) || is_named(LINTING)
}

fn is_named(name: &str) -> bool {
    env::args_os()
        .next()
        .is_some_and(|program| Path::new(&program).ends_with(name))
}

/// Replaces this process with the compiler. Returns only on failure.
pub(crate) fn run(rustc: &str, arguments: &[String]) -> Result<(), String> {
    let is_test = arguments.iter().any(|argument| argument == "--test");
    let names = ["CARGO_PKG_NAME", "CARGO_CRATE_NAME"].map(env::var);
    let optimized = !is_test
        || names
            .iter()
            .flatten()
            .any(|name| OPTIMIZED.contains(&name.as_str()));

    let is_linting = is_named(LINTING);
    let program = if is_linting { "clippy-driver" } else { rustc };
    let mut compiler = Command::new(program);
    if is_linting {
        // A lint fails the step `clippy`, and must not keep the tests from running.
        compiler.args([rustc, "--cap-lints=warn"]);
    }
    compiler.args(arguments);
    if !optimized {
        compiler.arg("-Copt-level=0");
    }

    let error = compiler.exec();
    Err(format!("cannot start {program}: {error}"))
}
