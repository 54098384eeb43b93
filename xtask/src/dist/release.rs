//! What is released, and the names and checksums of its files.

use super::output;
use super::platform::Platform;
use crate::workspace::Metadata;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

pub(super) const CHECKSUMS: &str = "SHA256SUMS";

/// One build of the broker, and where its artifacts go.
pub(super) struct Release<'a> {
    /// The repository.
    pub(super) root: &'a Path,
    pub(super) metadata: &'a Metadata,
    pub(super) platform: &'a Platform,
    pub(super) binary: &'a Path,
    pub(super) out: &'a Path,
}

impl Release<'_> {
    /// Returns the broker's version, which differs from that of the libraries.
    pub(super) fn version(&self) -> &str {
        let mut members = self.metadata.members();
        let broker = members.find(|package| package.name == "packhorse");
        &broker.expect("the workspace has the broker").version
    }

    /// Returns the beginning of the artifacts' names.
    pub(super) fn name(&self) -> String {
        format!("packhorse-{}-{}", self.version(), self.platform.label())
    }

    pub(super) fn artifact(&self, extension: &str) -> PathBuf {
        self.out.join(format!("{}.{extension}", self.name()))
    }

    pub(super) fn command(&self) -> Command {
        self.platform.command(self.binary)
    }

    /// Copies the binary to `bin` below `prefix`, without its symbols.
    pub(super) fn install_binary(&self, prefix: &Path) -> io::Result<()> {
        let bin = prefix.join("bin");
        fs::create_dir_all(&bin)?;

        let mut strip = Command::new(self.platform.tool("strip"));
        output(strip.arg("-o").arg(bin.join("packhorse")).arg(self.binary)).map(drop)
    }

    /// Writes the checksums of this version's artifacts, including those of other platforms. Returns
    /// the names of those files.
    pub(super) fn write_checksums(&self) -> io::Result<Vec<String>> {
        let version = self.version();
        let prefixes = [
            format!("packhorse-{version}-"),
            format!("packhorse_{version}_"),
        ];

        let mut names = Vec::new();
        for entry in fs::read_dir(self.out)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                names.push(name);
            }
        }
        names.sort();

        let sums = output(Command::new("sha256sum").args(&names).current_dir(self.out))?;
        fs::write(self.out.join(CHECKSUMS), sums)?;
        Ok(names)
    }
}
