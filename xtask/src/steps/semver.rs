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
    for package in context.metadata.members() {
        if !package.is_publishable {
            continue;
        }

        let mut check = Command::new(&program);
        check
            .args(["semver-checks", "--baseline-rev", RELEASE])
            .args(["--release-type", "minor", "--package", &package.name])
            .current_dir(&context.root);
        let log = format!("semver-{}", package.name);
        let finished = command::run(&mut check, &context.logs, &log)?;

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
