//! A private mount namespace in which a package can be installed without changing the machine.

use super::installed::Process;
use std::io;
use std::process::Command;
use tempfile::TempDir;

/// Overlays the system directories, hides the machine's service manager, and waits for the end of input.
const SETUP: &str = r#"
mount -t tmpfs tmpfs "$0"
for dir in etc usr var; do
  mkdir -m 755 "$0/$dir" "$0/$dir.work"
  mount -t overlay overlay -o "lowerdir=/$dir,upperdir=$0/$dir,workdir=$0/$dir.work" "/$dir"
done
mount -t tmpfs tmpfs /run
echo ready
exec cat
"#;

/// The namespace and everything written in it last as long as this value.
pub(super) struct Sandbox {
    holder: Process,
    _layers: TempDir,
}

impl Sandbox {
    /// Returns `None` if this user may not create the namespace or its mounts.
    pub(super) fn new() -> io::Result<Option<Sandbox>> {
        let layers = tempfile::tempdir()?;
        let mut unshare = Command::new("unshare");
        unshare
            .args(["--mount", "--propagation", "private", "sh", "-ec", SETUP])
            .arg(layers.path());
        let (holder, line) = Process::start(&mut unshare)?;
        Ok((line == "ready\n").then_some(Sandbox {
            holder,
            _layers: layers,
        }))
    }

    /// Returns a command that runs a program, with arguments, in the namespace.
    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--mount", "--target", &self.holder.id().to_string(), "--"])
            .args(words);
        command
    }
}
