//! Creates a server's data directory. `initdb` takes a second of CPU time, so tests copy its result.

use crate::Postgres;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Names a directory that the tests of one run share. Without it, each server runs `initdb`.
const TEMPLATE_VARIABLE: &str = "PACKHORSE_POSTGRES_TEMPLATE";

const INITDB_OPTIONS: [&str; 5] = [
    "--username=postgres",
    "--auth-local=trust",
    "--auth-host=scram-sha-256",
    "--encoding=UTF8",
    "--no-sync",
];

pub(crate) fn initialize(server: &Postgres) {
    let data = server.dir().join("data");
    let template = env::var_os(TEMPLATE_VARIABLE).map(PathBuf::from);

    if let Some(template) = &template
        && template.exists()
    {
        copy(template, &data);
        server.sandbox.take_ownership(&data);
        return;
    }

    server.run("initdb", &INITDB_OPTIONS);
    if let Some(template) = &template {
        save(&data, template);
    }
}

/// The template appears in one step, so that no other test copies half of it.
fn save(data: &Path, template: &Path) {
    let scratch = tempfile::tempdir_in(template.parent().unwrap()).unwrap();
    let complete = scratch.path().join("data");
    copy(data, &complete);

    // The rename fails if another test was first.
    if let Err(error) = fs::rename(complete, template) {
        assert!(template.exists(), "{}: {error}", template.display());
    }
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp")
        .args(["--recursive", "--sparse=never"])
        .args([from, to])
        .status()
        .unwrap();
    assert!(status.success(), "cannot copy {}", from.display());
}
