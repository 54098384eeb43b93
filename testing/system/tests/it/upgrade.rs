//! Data directories that this and earlier releases have written. `fixtures/node-data.sh` makes them.

use crate::common::Broker;
use std::path::Path;
use std::process::Command;

const ALONE: [&str; 4] = ["--node", "a", "--shards", "2"];
const IN_CLUSTER: [&str; 4] = [
    "--cluster",
    "shop",
    "--set",
    "cluster.secret=a secret of the cluster",
];

/// The journal formats of the fixtures. Version 0.2.0 wrote the first.
const FORMATS: [u32; 6] = [7, 8, 9, 10, 11, 12];
/// From this format on, the fixture's catalog has a paused queue.
const FIRST_WITH_PAUSE: u32 = 12;

fn unpack(format: u32) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = format!(
        "{}/tests/fixtures/node-format-{format}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let status = Command::new("tar")
        .args(["-xzf", &archive])
        .current_dir(dir.path())
        .status();
    assert!(status.unwrap().success());
    dir
}

fn admin(broker: &Broker, line: &str) -> String {
    let mut command = broker.command(&Vec::from_iter(line.split(' ')));
    command
        .env("PACKHORSE_USER", "admin")
        .env("PACKHORSE_PASSWORD", "secret");

    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn check_definitions(broker: &Broker, dir: &Path) {
    let exported = std::fs::read_to_string(dir.join("definitions.toml")).unwrap();
    assert_eq!(admin(broker, "definitions export"), exported);
    assert!(!admin(broker, "user list").contains("bob"));

    let tokens = admin(broker, "token list ann");
    assert!(
        tokens.contains("kept") && !tokens.contains("stolen"),
        "{tokens}"
    );

    let rights = admin(broker, "permission list ann");
    assert!(
        rights.contains("send") && rights.contains("browse") && !rights.contains("receive"),
        "{rights}"
    );
}

/// Checks the first start, which converts the catalog, and that later changes last.
fn check_opens_whole(format: u32, dir: &Path, flags: &[&str]) {
    let broker = Broker::start(dir, flags);
    check_definitions(&broker, dir);
    broker.kill();

    let broker = Broker::start(dir, flags);
    check_definitions(&broker, dir);
    if format >= FIRST_WITH_PAUSE {
        let shown = admin(&broker, "queue show audit --json");
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["paused"], true, "{shown}");
        admin(&broker, "queue resume audit");
    }
    admin(&broker, "send orders second");
    admin(&broker, "forward delete copies");
    admin(&broker, "user remove ann");
    broker.kill();

    let broker = Broker::start(dir, flags);
    assert!(!admin(&broker, "definitions export").contains("copies"));
    assert!(!admin(&broker, "user list").contains("ann"));
    for queue in ["orders", "audit"] {
        assert_eq!(
            admin(&broker, &format!("receive {queue} --count 2")),
            "first\nsecond\n"
        );
    }

    let list: serde_json::Value =
        serde_json::from_str(&admin(&broker, "subscription list --json")).unwrap();
    assert_eq!(list["subscriptions"][0]["messages"], 1, "{list}");
}

#[test]
fn a_node_opens_the_data_of_every_release() {
    for format in FORMATS {
        let dir = unpack(format);
        // Without the file, the users can only come from the catalog.
        std::fs::remove_file(dir.path().join("data/users.toml")).unwrap();
        check_opens_whole(format, dir.path(), &[ALONE, IN_CLUSTER].concat());
    }
}

#[test]
fn a_single_broker_opens_the_data_of_every_release() {
    for format in FORMATS {
        check_opens_whole(format, unpack(format).path(), &ALONE);
    }
}
