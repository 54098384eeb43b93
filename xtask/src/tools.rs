//! Installs cargo's third-party subcommands below the target directory.

use crate::command;
use std::path::{Path, PathBuf};
use std::process::Command;

/// One version of a program from crates.io.
pub(crate) struct Tool {
    name: &'static str,
    version: &'static str,
    /// conda-forge has a build, which saves compiling it.
    is_prebuilt: bool,
}

pub(crate) const NEXTEST: Tool = Tool {
    name: "cargo-nextest",
    version: "0.9.132",
    is_prebuilt: true,
};

pub(crate) const MUTANTS: Tool = Tool {
    name: "cargo-mutants",
    version: "27.1.0",
    is_prebuilt: false,
};

impl Tool {
    /// Installs the program if it is missing, and returns its path.
    pub(crate) fn install(&self, target: &Path) -> Result<PathBuf, String> {
        let Tool { name, version, .. } = self;
        let tools = target.join("tools");
        let prefix = tools.join(format!("{name}-{version}"));
        let program = prefix.join("bin").join(name);
        if program.exists() {
            return Ok(program);
        }

        let mut installer;
        if self.is_prebuilt && command::is_installed("micromamba") {
            installer = Command::new("micromamba");
            installer
                .args(["create", "--yes", "--quiet", "--override-channels"])
                .arg(format!("{name}={version}"))
                .args(["--channel", "conda-forge", "--prefix"]);
        } else {
            // Optimizing the tool would take longer than it runs.
            installer = command::cargo(&tools);
            installer
                .args(["install", name, "--version", version])
                .args(["--locked", "--debug", "--root"])
                .env("CARGO_PROFILE_DEV_DEBUG", "false");
        }

        command::run(installer.arg(prefix), &tools, name)?.succeeded()?;
        Ok(program)
    }
}
