//! Installs outside the checkout in each supported way, and checks that a message survives kill -9.

use super::image::Image;
use super::installed::Installed;
use super::package::{CONFIG, Packages, UNIT, write};
use super::platform::Platform;
use super::release::{CHECKSUMS, Release};
use super::sandbox::Sandbox;
use super::{container, ensure, output};
use crate::command::{cargo, is_installed};
use crate::steps::Outcome;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// The client library and the crates of this workspace that it may depend on.
const CLIENT_CRATES: [&str; 5] = [
    "packhorse-client",
    "packhorse-client-core",
    "packhorse-amqp10",
    "packhorse-sasl",
    "packhorse-tls",
];

/// The results of the checks so far.
#[derive(Default)]
pub(super) struct Report(Outcome);

impl Report {
    pub(super) fn packages(&mut self, release: &Release<'_>, packages: &Packages) {
        self.check("checksums and the bill of materials", |_| {
            checksums(release)?;
            bill_of_materials(release)
        });
        self.check("tarball: send, kill -9, receive", |dir| {
            tarball(release.platform, &packages.tarball, dir)
        });
        if !release.platform.is_host() {
            return;
        }

        let (Some(package), Ok(Some(sandbox))) = (&packages.debian, Sandbox::new()) else {
            return self.skip("installing the Debian package needs dpkg-dev, root and overlayfs");
        };
        if Path::new("/var/lib/packhorse").exists() {
            return self
                .skip("a first installation cannot be tested where /var/lib/packhorse exists");
        }

        self.check("Debian package: send, kill -9, upgrade, receive", |_| {
            debian(&sandbox, package)
        });
        if is_installed("systemd-analyze") {
            self.check("Debian package: the unit is valid and hardened", |_| {
                unit(&sandbox)
            });
        } else {
            self.skip("checking the unit needs systemd-analyze");
        }

        self.check("Debian package: a purge keeps the data", |_| {
            purge(&sandbox)
        });
    }

    pub(super) fn image(&mut self, image: Option<&Image>) {
        match image {
            Some(image) if container::can_run() => {
                self.check("image: send, kill -9, receive in a new container", |dir| {
                    container::survives_kill(image, dir)
                });
            }
            _ => self.skip("running the image needs the image, podman and runc"),
        }
    }

    /// The builds from a path share `target`. That from git has its own directory, because cargo
    /// would take the checkout's crates in `target` for those of the commit, and compile nothing.
    pub(super) fn sources(&mut self, root: &Path, target: &Path, profile: &str) {
        let path = format!("{}/apps/packhorse", root.display());
        let url = format!("file://{}", root.display());
        let install = |dir: &Path, source: &[&str], target: &Path| {
            let mut install = cargo(dir);
            install
                .args(["install", "--locked", "--root", ".", "--profile", profile])
                .args(source);
            output(install.arg("--target-dir").arg(target))?;
            survives_kill(&Platform::Host, dir)
        };

        self.check("cargo install --path: send, kill -9, receive", |dir| {
            install(dir, &["--path", &path], target)
        });
        self.check("cargo install --git: send, kill -9, receive", |dir| {
            install(dir, &["--git", &url, "packhorse"], &dir.join("target"))
        });

        self.check(
            "client: a new crate runs the README's example, without a broker crate",
            |dir| {
                install(dir, &["--path", &path], target)?;
                use_client(root, &url, dir)
            },
        );
    }

    pub(super) fn finish(self) -> Outcome {
        self.0
    }

    /// Runs a check in a new, empty directory.
    fn check(&mut self, name: &str, check: impl FnOnce(&Path) -> io::Result<()>) {
        match tempfile::tempdir().and_then(|dir| check(dir.path())) {
            Ok(()) => {
                println!("   ok      {name}");
                self.0.passed += 1;
            }
            Err(error) => {
                println!("   FAILED  {name}");
                self.0.failed += 1;
                self.0.failures.push(name.to_owned());
                self.0.text += &format!("{name}: {error}\n");
            }
        }
    }

    fn skip(&mut self, reason: &str) {
        println!("   SKIPPED: {reason}");
        self.0.skipped += 1;
    }
}

/// Returns a command for the program under `prefix`, which is also where its default data directory goes.
fn program_in(platform: &Platform, prefix: &Path) -> Command {
    let mut command = platform.command(&prefix.join("bin/packhorse"));
    command.current_dir(prefix);
    command
}

fn survives_kill(platform: &Platform, prefix: &Path) -> io::Result<()> {
    let installed = Installed {
        program: &|| program_in(platform, prefix),
        serve: &["serve"],
    };
    installed.send_and_kill()?;
    installed.restart_and_receive()
}

fn checksums(release: &Release<'_>) -> io::Result<()> {
    let mut check = Command::new("sha256sum");
    check.args(["--check", CHECKSUMS]).current_dir(release.out);
    let checked = output(&mut check)?;

    let tarball = format!("{}.tar.gz: OK", release.name());
    ensure(checked.contains(&tarball), "the tarball has no checksum")
}

/// The bill must list what the broker links, and nothing that only tests use.
fn bill_of_materials(release: &Release<'_>) -> io::Result<()> {
    let bill = fs::read_to_string(release.artifact("cdx.json"))?;
    ensure(bill.contains("pkg:cargo/rustls@"), "rustls is missing")?;
    ensure(!bill.contains("pkg:cargo/proptest@"), "proptest is listed")
}

fn tarball(platform: &Platform, archive: &Path, dir: &Path) -> io::Result<()> {
    output(
        Command::new("tar")
            .args(["--strip-components=1", "-xzf"])
            .arg(archive)
            .current_dir(dir),
    )?;

    for page in [
        "packhorse.1.gz",
        "packhorse-serve.1.gz",
        "packhorse-queue-list.1.gz",
    ] {
        ensure(
            dir.join("share/man/man1").join(page).exists(),
            format!("the man page {page} is missing"),
        )?;
    }
    survives_kill(platform, dir)
}

/// Runs the unit's command line under the unit's account.
fn debian(sandbox: &Sandbox, package: &Path) -> io::Result<()> {
    let install = || output(sandbox.command(&["dpkg", "--install"]).arg(package));
    install()?;

    let unit = output(&mut sandbox.command(&["cat", &format!("/usr/{UNIT}")]))?;
    let field = |key: &str| {
        unit.lines()
            .find_map(|line| line.strip_prefix(key))
            .unwrap_or_default()
    };
    let user = field("User=");
    let group = field("Group=");
    let exec_start: Vec<&str> = field("ExecStart=").split(' ').collect();

    let program = || {
        sandbox.command(&[
            "setpriv",
            "--reuid",
            user,
            "--regid",
            group,
            "--init-groups",
            exec_start[0],
        ])
    };

    let installed = Installed {
        program: &program,
        serve: &exec_start[1..],
    };

    installed.send_and_kill()?;
    install()?;
    installed.restart_and_receive()
}

fn unit(sandbox: &Sandbox) -> io::Result<()> {
    let unit = format!("/usr/{UNIT}");
    output(&mut sandbox.command(&["systemd-analyze", "verify", "--man=no", &unit]))?;
    // The exposure score runs from 0 to 100. A unit without hardening scores above 90.
    output(&mut sandbox.command(&[
        "systemd-analyze",
        "security",
        "--offline=yes",
        "--threshold=20",
        &unit,
    ]))
    .map(drop)
}

fn purge(sandbox: &Sandbox) -> io::Result<()> {
    output(&mut sandbox.command(&["dpkg", "--purge", "packhorse"]))?;
    output(&mut sandbox.command(&["test", "!", "-e", &format!("/{CONFIG}")]))?;
    output(&mut sandbox.command(&["test", "-d", "/var/lib/packhorse/journal"])).map(drop)
}

/// Builds the first example of the client's README as a new crate, and runs it against the broker installed in `dir`.
fn use_client(root: &Path, url: &str, dir: &Path) -> io::Result<()> {
    let readme = fs::read_to_string(root.join("clients/rust/README.md"))?;
    let example = readme
        .split("```")
        .find_map(|block| block.strip_prefix("rust")?.split_once('\n'));
    let (_, example) =
        example.ok_or_else(|| io::Error::other("the client's README has no Rust example"))?;
    write(&dir.join("src/main.rs"), example)?;
    output(cargo(dir).args(["init", "--name", "example", "--vcs", "none"]))?;
    output(cargo(dir).args(["add", "--git", url, "packhorse-client"]))?;
    output(cargo(dir).args(["add", "tokio", "--features", "macros,rt-multi-thread"]))?;

    let tree = output(cargo(dir).args(["tree", "--prefix", "none"]))?;
    for name in tree
        .lines()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| name.starts_with("packhorse"))
    {
        ensure(
            CLIENT_CRATES.contains(&name),
            format!("the client depends on {name}"),
        )?;
    }

    let (_broker, address) = Installed {
        program: &|| program_in(&Platform::Host, dir),
        serve: &["serve"],
    }
    .start()?;
    let printed = output(cargo(dir).args(["run", "--", &format!("amqp://{address}")]))?;
    ensure(!printed.trim().is_empty(), "the example printed no message")
}
