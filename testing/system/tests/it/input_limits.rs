//! The limits on what commands read whole.

use crate::manual::words;
use crate::rig::Rig;
use packhorse_test_support::binary;
use std::fs::File;

/// Runs a command with 3 GiB of address space, so that a missing limit cannot exhaust the machine. Returns its error.
fn refusal(rig: &Rig, line: &str, input: &str) -> String {
    let mut command = std::process::Command::new("/bin/sh");
    command
        .args([
            "-c",
            r#"ulimit -v 3145728; ulimit -f 1048576; exec "$@""#,
            "sh",
            binary().to_str().unwrap(),
        ])
        .args(words(line));
    command
        .env_clear()
        .env("PACKHORSE_URL", rig.broker.http())
        .env("PACKHORSE_AMQP", rig.broker.amqp());

    let output = command
        .current_dir(&rig.dir)
        .stdin(File::open(input).unwrap())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_file_above_the_limit_is_refused_by_its_length() {
    let rig = Rig::start();
    File::create(rig.dir.path().join("huge"))
        .unwrap()
        .set_len(5 << 30)
        .unwrap();

    for line in [
        "import huge",
        "definitions import huge",
        "send q --file huge",
        "message retry q 1 --body-file huge",
    ] {
        let error = refusal(&rig, line, "/dev/null");
        assert!(
            error.contains("must have at most") && error.contains("got 5368709120"),
            "{line}: {error}"
        );
    }
}

#[test]
fn an_endless_stream_is_refused_at_the_limit() {
    let rig = Rig::start();
    for (line, limit) in [
        ("import /dev/zero", "32 MiB"),
        ("import -", "32 MiB"),
        ("definitions import -", "32 MiB"),
        ("send q -", "256 MiB"),
        ("request q --file /dev/zero", "256 MiB"),
        ("queue import q -", "96 MiB"),
    ] {
        let error = refusal(&rig, line, "/dev/zero");
        assert!(
            error.contains("must have at most") && error.contains(limit),
            "{line}: {error}"
        );
    }
}
