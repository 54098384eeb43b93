//! Checks with Artemis's resource adapter and its current client. Their Java side is in
//! `clients/java/artemis`.

use super::{Outcome, Result, Rig};
use crate::broker::{Broker, Source};
use crate::install;
use std::path::Path;
use std::process::Command;

const CONFIGURATION: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/clients/java/artemis/broker.xml"
);

fn run(rig: &Rig<'_>, broker: &Broker, check: &str) -> Outcome {
    let java = install::artemis(rig.cache)?;
    super::run_java(java, broker, &[check]).map(Some)
}

pub(super) fn beans(rig: &Rig<'_>) -> Outcome {
    let broker = rig.broker(&[("PACKHORSE_BROKER__SHARDS", "2".into())])?;
    run(rig, &broker, "beans")
}

/// Runs applications on the import of a `broker.xml`.
pub(super) fn addresses(rig: &Rig<'_>) -> Outcome {
    let (Source::Binary(binary) | Source::Cluster(binary, _)) = &rig.source else {
        return Ok(None);
    };
    let dir = tempfile::tempdir()?;
    import(binary, dir.path())?;

    let path = |name: &str| dir.path().join(name).display().to_string();
    let broker = rig.broker(&[
        ("PACKHORSE_CONFIG", path("packhorse.toml")),
        ("PACKHORSE_BROKER__SHARDS", "2".into()),
    ])?;
    broker.operate(&["definitions", "import", &path("definitions.toml")])?;
    run(rig, &broker, "addresses")
}

/// Translates the configuration into `dir`. Fails if any of it is left out.
fn import(binary: &Path, dir: &Path) -> Result<()> {
    let output = Command::new(binary)
        .args(["import", CONFIGURATION, "--out"])
        .arg(dir)
        .output()?;

    if !String::from_utf8_lossy(&output.stdout).contains("not translated: 0") {
        return Err(format!("the import is incomplete: {output:?}").into());
    }
    Ok(())
}
