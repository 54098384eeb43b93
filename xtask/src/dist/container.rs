//! Runs the image with Podman, with its default command and configuration.

use super::image::Image;
use super::installed::MESSAGE;
use super::{ensure, output};
use crate::command::is_installed;
use std::io;
use std::path::Path;
use std::process::Command;

const NAME: &str = "broker";
const PASSWORD: &str = "only for this check";

pub(super) fn can_run() -> bool {
    is_installed("podman") && is_installed("runc")
}

/// Checks that a message survives kill -9 in the image's volume. `dir` takes Podman's storage.
pub(super) fn survives_kill(image: &Image, dir: &Path) -> io::Result<()> {
    let container = Container { dir };
    output(container.podman(&["load", "--input"]).arg(&image.archive))?;

    container.start(&image.name)?;
    container.client(&["send", "orders", MESSAGE])?;
    output(&mut container.podman(&["kill", "--signal", "KILL", NAME]))?;
    output(&mut container.podman(&["rm", "--force", NAME]))?;

    container.start(&image.name)?;
    let received = container.client(&["receive", "orders"])?;
    ensure(
        received.trim_end() == MESSAGE,
        format!("expected {MESSAGE:?} after the restart, got {received:?}"),
    )?;

    output(&mut container.podman(&["stop", "--time", "30", NAME]))?;
    let code = output(&mut container.podman(&["wait", NAME]))?;
    ensure(
        code.trim() == "0",
        format!("the shutdown ended with exit code {code}"),
    )
}

/// The one container of a private Podman storage. It is removed when this value is dropped.
struct Container<'a> {
    dir: &'a Path,
}

impl Container<'_> {
    fn podman(&self, arguments: &[&str]) -> Command {
        let mut podman = Command::new("podman");
        for (flag, folder) in [
            ("--root", "storage"),
            ("--runroot", "run"),
            ("--tmpdir", "tmp"),
        ] {
            podman.arg(flag).arg(self.dir.join(folder));
        }

        // These choices work without systemd, and with either version of cgroups.
        podman
            .args(["--storage-driver", "vfs", "--runtime", "runc"])
            .args(["--cgroup-manager", "cgroupfs", "--events-backend", "none"])
            .args(arguments);
        podman
    }

    /// Starts the broker with the restrictions of `packaging/compose.yaml`, and waits until it is ready.
    fn start(&self, image: &str) -> io::Result<()> {
        let password = format!("PACKHORSE_AUTH__ADMIN_PASSWORD={PASSWORD}");
        let mut run = self.podman(&["run", "--detach", "--name", NAME, "--network", "none"]);
        run.args(["--read-only", "--cap-drop", "ALL"])
            .args(["--security-opt", "no-new-privileges"])
            // Podman's default limits can exceed those that this process may set.
            .args([
                "--ulimit",
                "nofile=4096:4096",
                "--ulimit",
                "nproc=4096:4096",
            ])
            .args(["--volume", "data:/var/lib/packhorse", "--env", &password])
            .arg(image);
        output(&mut run)?;

        let mut probe = self.podman(&["exec", NAME, "curl", "--fail", "--noproxy", "*"]);
        probe
            .args(["--retry", "60", "--retry-delay", "1", "--retry-all-errors"])
            .arg("http://127.0.0.1:8672/readyz");
        output(&mut probe).map(drop)
    }

    /// Runs the command line in the container, as the administrator.
    fn client(&self, arguments: &[&str]) -> io::Result<String> {
        let password = format!("PACKHORSE_PASSWORD={PASSWORD}");
        let mut exec = self.podman(&["exec", "--env", "PACKHORSE_USER=admin", "--env", &password]);
        output(exec.args([NAME, "packhorse"]).args(arguments))
    }
}

impl Drop for Container<'_> {
    fn drop(&mut self) {
        let _ = output(&mut self.podman(&["rm", "--force", "--ignore", NAME]));
    }
}
