//! Checks with Artemis's resource adapter and its current client. Their Java side is in
//! `clients/java/artemis`.

use super::{Jvm, Outcome, Result, Rig, until};
use crate::broker::{Broker, Source};
use crate::cluster::await_formation;
use crate::install;
use packhorse_test_support::ReservedPort;
use std::fs;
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

/// Kills and restarts each node whenever the Java program creates the file `restart`.
pub(super) fn beans_across_restarts(rig: &Rig<'_>) -> Outcome {
    let port = ReservedPort::any();
    let mut broker = rig.broker(&[
        ("PACKHORSE_BROKER__SHARDS", "2".into()),
        ("PACKHORSE_OPENWIRE__LISTEN", port.address().to_string()),
    ])?;

    let mut java = install::artemis(rig.cache)?;
    let address = broker.listener("openwire")?.to_string();
    java.environment.push(("OPENWIRE".into(), address));
    let mut jvm = Jvm::start(&java, &["restarts"])?;

    let request = jvm.dir.path().join("restart");
    until("the beans to finish", || {
        if request.exists() {
            restart_each_node(&mut broker)?;
            fs::remove_file(&request)?;
        }
        Ok(jvm.process.try_wait()?.is_some())
    })?;

    match jvm.finish() {
        Ok(output) => Ok(Some(output)),
        Err(error) => Err(format!("{error}\n{}", broker.log_tail()).into()),
    }
}

fn restart_each_node(broker: &mut Broker) -> Result<()> {
    let node_count = broker.nodes().len();
    for _ in 0..node_count {
        broker.kill_and_restart()?;
        if node_count > 1 {
            await_formation(broker.nodes())?;
        }
    }
    Ok(())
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
