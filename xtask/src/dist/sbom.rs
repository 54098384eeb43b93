//! Writes a software bill of materials in the format CycloneDX 1.5.

use super::output;
use super::release::Release;
use crate::command::cargo;
use crate::workspace::Package;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

#[derive(Deserialize)]
struct LockFile {
    package: Vec<LockedPackage>,
}

#[derive(Deserialize)]
struct LockedPackage {
    name: String,
    version: String,
    /// The workspace's own crates have none.
    checksum: Option<String>,
}

/// Writes the bill of an artifact that contains the broker and `others`.
pub(super) fn write(release: &Release<'_>, path: &Path, others: Vec<Value>) -> io::Result<()> {
    let mut components = linked_crates(release)?;
    components.extend(others);

    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {
                "type": "application",
                "name": "packhorse",
                "version": release.version(),
                "licenses": [{ "expression": env!("CARGO_PKG_LICENSE") }],
            },
        },
        "components": components,
    });
    fs::write(path, format!("{document:#}\n"))
}

/// Describes a package of the Debian release `suite`.
pub(super) fn debian_package(name: &str, version: &str, suite: &str) -> Value {
    json!({
        "type": "library",
        "name": name,
        "version": version,
        "purl": format!("pkg:deb/debian/{}@{}?distro={suite}", escape(name), escape(version)),
    })
}

/// Escapes the characters of names and versions that a package URL reserves.
fn escape(text: &str) -> String {
    text.replace('+', "%2B").replace(':', "%3A")
}

/// Describes the crates of other authors that are linked into the broker.
///
/// `cargo metadata` would list more, because it applies the features that tests enable.
fn linked_crates(release: &Release<'_>) -> io::Result<Vec<Value>> {
    let mut tree = cargo(release.root);
    tree.args(["tree", "--locked", "--package", "packhorse"])
        .args(["--edges", "normal,no-proc-macro", "--prefix", "none"]);
    release.platform.configure(&mut tree);
    let tree = output(&mut tree)?;
    let linked = BTreeSet::from_iter(tree.lines().filter_map(name_and_version));

    let lock = fs::read_to_string(release.root.join("Cargo.lock"))?;
    let lock: LockFile = toml::from_str(&lock).map_err(io::Error::other)?;

    let mut components = Vec::new();
    for package in &release.metadata.packages {
        if !package.member && linked.contains(&(&package.name, &package.version)) {
            components.push(describe_crate(package, &lock));
        }
    }
    Ok(components)
}

/// Reads a line of `cargo tree`, such as `bytes v1.10.0 (*)`.
fn name_and_version(line: &str) -> Option<(&str, &str)> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let version = words.next()?.strip_prefix('v')?;
    Some((name, version))
}

fn describe_crate(package: &Package, lock: &LockFile) -> Value {
    let Package { name, version, .. } = package;
    let mut component = json!({
        "type": "library",
        "name": name,
        "version": version,
        "purl": format!("pkg:cargo/{name}@{}", escape(version)),
    });

    if let Some(license) = &package.license {
        // Old manifests separate alternatives with a slash.
        let expression = license.replace('/', " OR ");
        component["licenses"] = json!([{ "expression": expression }]);
    }

    let mut locked = lock.package.iter();
    let locked = locked.find(|locked| locked.name == *name && locked.version == *version);
    if let Some(checksum) = locked.and_then(|locked| locked.checksum.as_ref()) {
        component["hashes"] = json!([{ "alg": "SHA-256", "content": checksum }]);
    }
    component
}
