//! Builds the OCI image with buildah, from the last stage of the Dockerfile.
//!
//! Its base comes from Debian's packages, so no container registry is needed.

use super::package::write;
use super::release::Release;
use super::{output, sbom};
use crate::command::is_installed;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};
use tempfile::TempDir;

/// The Debian release. It must be that of the Dockerfile.
const SUITE: &str = "bookworm";
const BASE: &str = "localhost/packhorse-base";

/// What `debootstrap` leaves that the broker does not need, or that describes the build machine.
const UNWANTED_FOLDERS: [&str; 5] = [
    "var/cache/apt",
    "var/lib/apt/lists",
    "usr/share/info",
    "usr/share/locale",
    "usr/share/man/man1",
];
const UNWANTED_FILES: [&str; 3] = ["etc/hostname", "etc/resolv.conf", "var/log/bootstrap.log"];

/// An image in an OCI archive.
pub(super) struct Image {
    pub(super) archive: PathBuf,
    /// The name that it has once it is loaded.
    pub(super) name: String,
}

/// Returns whether this user has the tools and the rights to build an image.
pub(super) fn can_build() -> bool {
    let is_root = output(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0");
    is_root && is_installed("buildah") && is_installed("debootstrap")
}

/// Writes the image and its bill of materials.
pub(super) fn build(release: &Release<'_>) -> io::Result<Image> {
    let builder = Builder {
        work: tempfile::tempdir()?,
    };
    let image = Image {
        archive: release.artifact("oci.tar"),
        name: format!("localhost/packhorse:{}", release.version()),
    };

    builder.build_base()?;
    builder.build_broker(release, &image.name)?;

    let destination = format!("oci-archive:{}:{}", image.archive.display(), image.name);
    builder.run(&["push", "--quiet", &image.name, &destination])?;

    let packages = builder.list_packages(&image.name)?;
    sbom::write(release, &release.artifact("oci.cdx.json"), packages)?;
    Ok(image)
}

/// buildah with a storage of its own, which is deleted with this value.
struct Builder {
    work: TempDir,
}

impl Builder {
    fn command(&self) -> Command {
        let mut buildah = Command::new("buildah");
        buildah.current_dir(&self.work);
        buildah.arg("--root").arg(self.work.path().join("storage"));
        buildah.arg("--runroot").arg(self.work.path().join("run"));
        buildah.args(["--storage-driver", "vfs"]);
        buildah
    }

    fn run(&self, arguments: &[&str]) -> io::Result<String> {
        let printed = output(self.command().args(arguments))?;
        Ok(printed.trim().to_owned())
    }

    fn build_base(&self) -> io::Result<()> {
        let base = self.work.path().join("base");
        output(
            Command::new("debootstrap")
                .args(["--variant=minbase", SUITE])
                .arg(&base),
        )?;
        prepare_base(&base)?;

        let container = self.run(&["from", "scratch"])?;
        self.run(&["add", "--quiet", &container, "base", "/"])?;
        self.run(&["commit", "--quiet", &container, BASE]).map(drop)
    }

    /// A directory with the finished binary replaces the Dockerfile's stage `build`.
    fn build_broker(&self, release: &Release<'_>, name: &str) -> io::Result<()> {
        let stage = self.work.path().join("stage");
        release.install_binary(&stage.join("out"))?;

        let version = format!("org.opencontainers.image.version={}", release.version());
        let mut build = self.command();
        build
            .args(["build", "--isolation", "chroot", "--pull-never", "--squash"])
            .args(["--build-arg", &format!("BASE={BASE}")])
            .args(["--build-context", &format!("build={}", stage.display())])
            .args(["--label", &version, "--tag", name])
            .arg(release.root);
        output(&mut build).map(drop)
    }

    /// Describes the Debian packages in an image, for its bill of materials.
    fn list_packages(&self, image: &str) -> io::Result<Vec<Value>> {
        let container = self.run(&["from", "--pull-never", image])?;
        let files = self.run(&["mount", &container])?;
        let list = output(
            Command::new("dpkg-query")
                .arg(format!("--admindir={files}/var/lib/dpkg"))
                .args(["--show", "--showformat=${Package} ${Version}\n"]),
        )?;

        let packages = list.lines().filter_map(|line| line.split_once(' '));
        Ok(packages
            .map(|(name, version)| sbom::debian_package(name, version, SUITE))
            .collect())
    }
}

/// Trims a new Debian system, and adds the source of security updates, which the Dockerfile installs.
fn prepare_base(base: &Path) -> io::Result<()> {
    for folder in UNWANTED_FOLDERS {
        let folder = base.join(folder);
        fs::remove_dir_all(&folder)?;
        fs::create_dir(&folder)?;
    }
    for file in UNWANTED_FILES {
        fs::write(base.join(file), "")?;
    }

    // The one line is `deb MIRROR SUITE main`, and the security archive lies beside that mirror.
    let sources = fs::read_to_string(base.join("etc/apt/sources.list"))?;
    let Some(mirror) = sources.split(' ').nth(1) else {
        return Err(io::Error::other("the base's sources.list names no mirror"));
    };
    write(
        &base.join("etc/apt/sources.list.d/security.list"),
        format!("deb {mirror}-security {SUITE}-security main\n"),
    )
}
