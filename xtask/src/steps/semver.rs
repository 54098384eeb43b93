//! Compares the public API of the publishable crates with the latest release.

use super::{Context, Outcome};
use crate::command;
use std::process::Command;

/// The commit of the latest release.
const RELEASE: &str = "6516785";
/// A version that reads the rustdoc output of this workspace's toolchain.
const TOOL_VERSION: &str = "0.51.0";

/// Installs `cargo-semver-checks` below the target directory, and fails on anything but an addition.
pub(super) fn check(context: &mut Context) -> Result<Outcome, String> {
    let tools = context.metadata.target.join("tools");
    let mut install = command::cargo(&context.root);
    // Optimizing the tool would take longer than it runs.
    install.args([
        "install",
        "cargo-semver-checks",
        "--locked",
        "--debug",
        "--version",
        TOOL_VERSION,
        "--root",
    ]);
    command::run(
        install.arg(&tools).env("CARGO_PROFILE_DEV_DEBUG", "false"),
        &context.logs,
        "semver-install",
    )?
    .succeeded()?;

    let mut outcome = Outcome::default();
    for package in context
        .metadata
        .members()
        .filter(|package| package.is_publishable)
    {
        let mut check = Command::new(tools.join("bin/cargo-semver-checks"));
        check.args([
            "semver-checks",
            "--baseline-rev",
            RELEASE,
            "--release-type",
            "minor",
            "--package",
            &package.name,
        ]);
        let finished = command::run(
            check.current_dir(&context.root),
            &context.logs,
            &format!("semver-{}", package.name),
        )?;
        let summary = finished
            .output
            .lines()
            .find(|line| line.contains(" checks: "))
            .unwrap_or_default();
        println!("   {}: {}", package.name, summary.trim());
        if finished.ok {
            outcome.passed += 1;
        } else {
            outcome.failed += 1;
            outcome.text += &finished.output;
        }
    }
    Ok(outcome)
}
