//! Compares the public API of the publishable crates with the latest release.

use super::{Context, Outcome};
use crate::{command, tools};
use std::process::Command;

/// The commit of the latest release.
const RELEASE: &str = "4aa4a4e2";

/// Installs `cargo-semver-checks` below the target directory, and fails on anything but an addition.
pub(super) fn check(context: &mut Context) -> Result<Outcome, String> {
    let program = tools::SEMVER_CHECKS.install(&context.metadata.target)?;

    let mut outcome = Outcome::default();
    for package in context
        .metadata
        .members()
        .filter(|package| package.is_publishable)
    {
        let mut check = Command::new(&program);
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
