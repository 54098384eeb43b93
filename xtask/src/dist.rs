//! `cargo xtask dist`: builds the tarball and the Debian package, and verifies each way of installing.

mod installed;
mod package;
mod pgo;
mod sandbox;
mod verify;

use crate::command;
use crate::workspace::{self, Metadata};
use package::Packages;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask dist [--pgo] [--verify] [--profile NAME]

Writes a tarball and a Debian package to target/packages.

  --pgo            use profile-guided optimization, which builds twice; needs `rustup component add llvm-tools`, or
                   LLVM_PROFDATA set to the llvm-profdata of the compiler's LLVM version
  --verify         install outside the checkout from both, from a path and from a git URL (the last commit), then send,
                   kill -9 and receive; also package the client library and use it from a new crate
  --profile NAME   build with this cargo profile instead of `dist`

Verification changes nothing on this machine: the Debian package goes into a private mount namespace, which needs root.
";

/// Runs the task.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut arguments = arguments.to_vec();
    let uses_pgo = command::take_flag(&mut arguments, "--pgo");
    let verifies = command::take_flag(&mut arguments, "--verify");
    let profile = command::take(&mut arguments, "--profile")?.unwrap_or_else(|| "dist".to_owned());
    if let Some(unknown) = arguments.first() {
        return Err(format!("unknown argument `{unknown}`\n\n{USAGE}"));
    }
    let root = workspace::root();
    let target = Metadata::read(&root)?.target;

    let binary = if uses_pgo {
        pgo::build(&root, &target.join("pgo"), &profile).map_err(|error| error.to_string())?
    } else {
        let build = ["build", "--locked", "--package", "packhorse"];
        command::watch(
            command::cargo(&root)
                .args(build)
                .args(["--profile", &profile]),
        )?;
        binary_in(&target, &profile)
    };

    let packages = Packages::build(&root, &binary, &target.join("packages"))
        .map_err(|error| error.to_string())?;
    println!("{}", packages.tarball.display());
    match &packages.debian {
        Some(path) => println!("{}", path.display()),
        None => println!("SKIPPED: the Debian package needs dpkg-dev"),
    }
    if !verifies {
        return Ok(());
    }

    let mut report = verify::Report::default();
    report.packages(&packages);
    report.sources(&root, &target, &profile);
    let outcome = report.finish();
    println!(
        "{}{} passed, {} failed, {} skipped",
        outcome.text, outcome.passed, outcome.failed, outcome.skipped
    );
    if outcome.failed == 0 {
        Ok(())
    } else {
        Err("verification failed".to_owned())
    }
}

/// Returns where cargo puts the broker of a profile.
fn binary_in(target: &Path, profile: &str) -> PathBuf {
    let folder = if profile == "dev" { "debug" } else { profile };
    target.join(folder).join("packhorse")
}

/// Packages a binary that is already built, and verifies those packages.
pub(crate) fn check_packages(root: &Path, binary: &Path) -> io::Result<crate::steps::Outcome> {
    let out = tempfile::tempdir()?;
    let mut report = verify::Report::default();
    report.packages(&Packages::build(root, binary, out.path())?);
    Ok(report.finish())
}

/// Runs a program and returns its standard output. A failure includes the command line and both outputs.
fn output(command: &mut Command) -> io::Result<String> {
    let result = command
        .output()
        .map_err(|error| io::Error::other(format!("cannot start {command:?}: {error}")))?;
    let [stdout, stderr] =
        [&result.stdout, &result.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure(
        result.status.success(),
        format!("{command:?} ended with {}\n{stdout}{stderr}", result.status),
    )?;
    Ok(stdout.into_owned())
}

fn ensure(condition: bool, otherwise: impl Into<String>) -> io::Result<()> {
    if condition {
        Ok(())
    } else {
        Err(io::Error::other(otherwise.into()))
    }
}
