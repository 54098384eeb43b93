//! Lays out the files of a release and packs them.

use super::release::Release;
use super::{ensure, output, sbom, without_settings};
use crate::command::is_installed;
use crate::workspace;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// The configuration file, relative to the root of either package.
pub(super) const CONFIG: &str = "etc/packhorse/packhorse.toml";
/// The systemd unit, relative to the installation prefix.
pub(super) const UNIT: &str = "lib/systemd/system/packhorse.service";

/// The parts of the manual that are outside `docs`.
const TOP_PAGES: [&str; 5] = [
    "README.md",
    "CHANGELOG.md",
    "GLOSSARY.md",
    "SECURITY.md",
    "LICENSE",
];

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/packhorse"),
    ("zsh", "share/zsh/vendor-completions/_packhorse"),
    ("fish", "share/fish/vendor_completions.d/packhorse.fish"),
];

/// The packages of one binary.
pub(super) struct Packages {
    pub(super) tarball: PathBuf,
    /// `None` for another architecture, or if Debian's tools are not installed.
    pub(super) debian: Option<PathBuf>,
}

impl Packages {
    /// Writes the packages and their bill of materials.
    pub(super) fn build(release: &Release<'_>) -> io::Result<Packages> {
        let name = release.name();
        let work = tempfile::tempdir()?;
        let prefix = work.path().join(&name);
        lay_out(release, &prefix)?;

        fs::create_dir_all(release.out)?;
        let tarball = release.artifact("tar.gz");
        output(
            Command::new("tar")
                .args(["--owner=0", "--group=0", "-czf"])
                .arg(&tarball)
                .arg(&name)
                .current_dir(&work),
        )?;

        let debian = if release.platform.is_host() && is_installed("dpkg-shlibdeps") {
            Some(debian(release, work.path(), &prefix)?)
        } else {
            None
        };

        sbom::write(release, &release.artifact("cdx.json"), Vec::new())?;
        Ok(Packages { tarball, debian })
    }
}

fn lay_out(release: &Release<'_>, prefix: &Path) -> io::Result<()> {
    let root = release.root;
    release.install_binary(prefix)?;

    for (shell, path) in COMPLETIONS {
        let completions = output(release.command().args(["completions", shell]))?;
        write(&prefix.join(path), completions)?;
    }

    let man = prefix.join("share/man/man1");
    let mut manpages = release.command();
    without_settings(&mut manpages);
    output(manpages.arg("manpages").arg(&man))?;
    output(Command::new("gzip").arg("-9nr").arg(&man))?;

    write_configuration(release, prefix)?;
    let unit = fs::read(root.join("packaging/packhorse.service"))?;
    write(&prefix.join(UNIT), unit)?;

    copy_manual(root, prefix)?;
    normalize_modes(prefix)
}

/// Writes the configuration template, with the data directory of an installed broker.
fn write_configuration(release: &Release<'_>, prefix: &Path) -> io::Result<()> {
    let template = output(release.command().args(["config", "template"]))?;
    let config = template.replace(
        r#"#data.dir = "./packhorse-data""#,
        r#"data.dir = "/var/lib/packhorse""#,
    );
    ensure(
        config != template,
        "the configuration template has no line for data.dir",
    )?;

    write(&prefix.join(CONFIG), config)
}

/// Copies only what git knows, because running the examples leaves their dependencies below `docs`.
fn copy_manual(root: &Path, prefix: &Path) -> io::Result<()> {
    let doc = prefix.join("share/doc/packhorse");

    for file in workspace::files(root).map_err(io::Error::other)? {
        if file.starts_with("docs/") || TOP_PAGES.contains(&file.as_str()) {
            write(&doc.join(&file), fs::read(root.join(&file))?)?;
        }
    }
    Ok(())
}

/// Moves the files of `prefix` into a Debian package.
fn debian(release: &Release<'_>, work: &Path, prefix: &Path) -> io::Result<PathBuf> {
    let version = release.version();
    let sources = release.root.join("packaging/debian");
    let tree = work.join("debian/packhorse");

    write(&tree.join("DEBIAN/conffiles"), format!("/{CONFIG}\n"))?;
    fs::rename(prefix.join("etc"), tree.join("etc"))?;
    fs::rename(prefix, tree.join("usr"))?;
    fs::copy(
        sources.join("copyright"),
        tree.join("usr/share/doc/packhorse/copyright"),
    )?;

    for script in ["postinst", "prerm", "postrm"] {
        fs::copy(
            sources.join(format!("{script}.sh")),
            tree.join("DEBIAN").join(script),
        )?;
    }

    // dpkg-shlibdeps expects the control file of a source package, but needs nothing from it.
    write(&work.join("debian/control"), "")?;
    let libraries = output(
        Command::new("dpkg-shlibdeps")
            .arg("-O")
            .arg(tree.join("usr/bin/packhorse"))
            .current_dir(work),
    )?;
    let libraries = libraries.trim().trim_start_matches("shlibs:Depends=");
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?
        .trim()
        .to_owned();

    let usage = output(Command::new("du").arg("-sk").arg(&tree))?;
    let kib = usage.split_whitespace().next().unwrap_or("0");
    let email = std::env::var("DEBEMAIL").unwrap_or_else(|_| "root@localhost".to_owned());
    let control = format!(
        "{}Version: {version}\nArchitecture: {architecture}\nMaintainer: Packhorse maintainers <{email}>\n\
         Installed-Size: {kib}\nDepends: {libraries}, passwd\n",
        fs::read_to_string(sources.join("control"))?
    );
    write(&tree.join("DEBIAN/control"), control)?;

    normalize_modes(&tree)?;
    let package = release
        .out
        .join(format!("packhorse_{version}_{architecture}.deb"));
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
            .arg(&tree)
            .arg(&package),
    )?;
    Ok(package)
}

/// Makes file modes independent of the builder's umask.
fn normalize_modes(tree: &Path) -> io::Result<()> {
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(tree)).map(drop)
}

/// Writes a file, creating its directory.
pub(super) fn write(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, contents)
}
