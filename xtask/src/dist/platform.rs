//! The platform that a release is built for, and the tools that build and run its programs here.

use crate::command::is_installed;
use std::env::consts::{ARCH, OS};
use std::path::Path;
use std::process::Command;

/// This machine's platform, or Linux on another architecture.
pub(super) enum Platform {
    Host,
    /// Uses Debian's cross compiler, and `qemu-user` to run programs.
    Cross {
        architecture: String,
    },
}

impl Platform {
    /// Reads a target triple, and checks that its tools are installed.
    pub(super) fn of_target(triple: &str) -> Result<Platform, String> {
        let Some(architecture) = triple.strip_suffix("-unknown-linux-gnu") else {
            return Err(format!(
                "--target must be like aarch64-unknown-linux-gnu, got `{triple}`"
            ));
        };
        if architecture == ARCH && OS == "linux" {
            return Ok(Platform::Host);
        }

        let platform = Platform::Cross {
            architecture: architecture.to_owned(),
        };
        for program in [platform.tool("gcc"), format!("qemu-{architecture}")] {
            if !is_installed(&program) {
                return Err(format!(
                    "--target {triple} needs `{program}`; see `cargo xtask dist --help`"
                ));
            }
        }
        Ok(platform)
    }

    pub(super) fn is_host(&self) -> bool {
        matches!(self, Platform::Host)
    }

    /// Returns the platform's part of a file name, such as `x86_64-linux`.
    pub(super) fn label(&self) -> String {
        match self {
            Platform::Host => format!("{ARCH}-{OS}"),
            Platform::Cross { architecture } => format!("{architecture}-linux"),
        }
    }

    /// Returns cargo's `--target`, unless that is the default.
    pub(super) fn triple(&self) -> Option<String> {
        match self {
            Platform::Host => None,
            Platform::Cross { architecture } => Some(format!("{architecture}-unknown-linux-gnu")),
        }
    }

    /// Makes a cargo command work for this platform.
    pub(super) fn configure(&self, cargo: &mut Command) {
        if let Some(triple) = self.triple() {
            let linker = format!("target.{triple}.linker='{}'", self.tool("gcc"));
            cargo.args(["--target", &triple, "--config", &linker]);
        }
    }

    /// Returns the name of a GNU tool, such as `strip`, for this platform.
    pub(super) fn tool(&self, name: &str) -> String {
        match self {
            Platform::Host => name.to_owned(),
            Platform::Cross { architecture } => format!("{architecture}-linux-gnu-{name}"),
        }
    }

    /// Returns a command that runs a program of this platform.
    pub(super) fn command(&self, program: &Path) -> Command {
        match self {
            Platform::Host => Command::new(program),
            Platform::Cross { architecture } => {
                let libraries = format!("/usr/{architecture}-linux-gnu");
                let mut emulator = Command::new(format!("qemu-{architecture}"));
                emulator.args(["-L", &libraries]).arg(program);
                emulator
            }
        }
    }
}
