//! `cargo xtask dist`: builds the artifacts of a release, and verifies each way of installing.

mod container;
mod image;
mod installed;
mod package;
mod pgo;
mod platform;
mod release;
mod sandbox;
mod sbom;
mod verify;

use crate::command;
use crate::workspace::{self, Metadata};
use image::Image;
use package::Packages;
use platform::Platform;
use release::{CHECKSUMS, Release};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask dist [--pgo] [--verify] [--verify-artifacts] [--profile NAME] [--target TRIPLE]

Writes a tarball, a Debian package and an OCI image to target/packages, with bills of materials and checksums.
The package needs dpkg-dev. The image needs root, buildah and debootstrap.

  --pgo                use profile-guided optimization, which builds twice; needs `rustup component add llvm-tools`, or
                       LLVM_PROFDATA set to the llvm-profdata of the compiler's LLVM version
  --verify-artifacts   install each artifact outside the checkout, then send, kill -9 and receive; the image needs podman
                       and runc
  --verify             also do that after `cargo install` from a path and from a git URL (the last commit), and use
                       the client library from a new crate
  --profile NAME       build with this cargo profile instead of `dist`
  --target TRIPLE      cross-build only the tarball. For aarch64-unknown-linux-gnu, run `rustup target add` with that
                       name, and install gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user

Verification changes nothing on this machine: the Debian package goes into a private mount namespace, which needs root.
";

struct Options {
    uses_pgo: bool,
    verifies_artifacts: bool,
    verifies_sources: bool,
    profile: String,
    platform: Platform,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Options, String> {
        let mut arguments = arguments.to_vec();
        let uses_pgo = command::take_flag(&mut arguments, "--pgo");
        let verifies_all = command::take_flag(&mut arguments, "--verify");
        let verifies_artifacts = command::take_flag(&mut arguments, "--verify-artifacts");
        let profile = command::take(&mut arguments, "--profile")?;
        let platform = match command::take(&mut arguments, "--target")? {
            Some(triple) => Platform::of_target(&triple)?,
            None => Platform::Host,
        };

        if let Some(unknown) = arguments.first() {
            return Err(format!("unknown argument `{unknown}`\n\n{USAGE}"));
        }
        if uses_pgo && !platform.is_host() {
            return Err("--pgo cannot be combined with another --target".to_owned());
        }

        Ok(Options {
            uses_pgo,
            verifies_artifacts: verifies_artifacts || verifies_all,
            verifies_sources: verifies_all && platform.is_host(),
            profile: profile.unwrap_or_else(|| "dist".to_owned()),
            platform,
        })
    }
}

/// Runs the task.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let options = Options::parse(arguments)?;
    let root = workspace::root();
    let metadata = Metadata::read(&root)?;

    let binary = build_binary(&options, &root, &metadata.target)?;
    let release = Release {
        root: &root,
        metadata: &metadata,
        platform: &options.platform,
        binary: &binary,
        out: &metadata.target.join("packages"),
    };
    let artifacts = Artifacts::write(&release).map_err(|error| error.to_string())?;

    if options.verifies_artifacts {
        verify(&options, &release, &artifacts)?;
    }
    Ok(())
}

fn build_binary(options: &Options, root: &Path, target: &Path) -> Result<PathBuf, String> {
    let profile = &options.profile;
    if options.uses_pgo {
        return pgo::build(root, &target.join("pgo"), profile).map_err(|error| error.to_string());
    }

    let mut build = command::cargo(root);
    build
        .args(["build", "--locked", "--package", "packhorse"])
        .args(["--profile", profile]);
    options.platform.configure(&mut build);
    command::watch(&mut build)?;

    let target = match options.platform.triple() {
        Some(triple) => target.join(triple),
        None => target.to_owned(),
    };
    Ok(binary_in(&target, profile))
}

struct Artifacts {
    packages: Packages,
    image: Option<Image>,
}

impl Artifacts {
    /// Writes all that the platform and the installed tools allow, and prints the paths.
    fn write(release: &Release<'_>) -> io::Result<Artifacts> {
        let is_host = release.platform.is_host();

        let packages = Packages::build(release)?;
        if is_host && packages.debian.is_none() {
            println!("SKIPPED: the Debian package needs dpkg-dev");
        }

        let mut image = None;
        if is_host && image::can_build() {
            image = Some(image::build(release)?);
        } else if is_host {
            println!("SKIPPED: the image needs root, buildah and debootstrap");
        }

        for name in release.write_checksums()? {
            println!("{}", release.out.join(name).display());
        }
        println!("{}", release.out.join(CHECKSUMS).display());
        Ok(Artifacts { packages, image })
    }
}

fn verify(options: &Options, release: &Release<'_>, artifacts: &Artifacts) -> Result<(), String> {
    let mut report = verify::Report::default();
    report.packages(release, &artifacts.packages);
    if release.platform.is_host() {
        report.image(artifacts.image.as_ref());
    }
    if options.verifies_sources {
        report.sources(release.root, &release.metadata.target, &options.profile);
    }

    let outcome = report.finish();
    println!(
        "{}{} passed, {} failed, {} skipped",
        outcome.text, outcome.passed, outcome.failed, outcome.skipped
    );
    if outcome.failed > 0 {
        return Err("verification failed".to_owned());
    }
    if outcome.skipped > 0 && command::is_ci() {
        return Err("a check was skipped, which is a failure in CI".to_owned());
    }
    Ok(())
}

/// Returns where cargo puts the broker of a profile.
fn binary_in(target: &Path, profile: &str) -> PathBuf {
    let folder = if profile == "dev" { "debug" } else { profile };
    target.join(folder).join("packhorse")
}

/// Packages a binary that is already built, and verifies those packages. The image is left out.
pub(crate) fn check_packages(
    root: &Path,
    metadata: &Metadata,
    binary: &Path,
) -> io::Result<crate::steps::Outcome> {
    let out = tempfile::tempdir()?;
    let release = Release {
        root,
        metadata,
        platform: &Platform::Host,
        binary,
        out: out.path(),
    };
    let packages = Packages::build(&release)?;
    release.write_checksums()?;

    let mut report = verify::Report::default();
    report.packages(&release, &packages);
    Ok(report.finish())
}

/// Keeps the caller's `PACKHORSE_` variables from a command, because they could point at real data.
fn without_settings(command: &mut Command) {
    let path = std::env::var_os("PATH").map(|path| ("PATH", path));
    command.env_clear().envs(path);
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
