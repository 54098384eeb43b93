//! `packhorse journal` and the scrub, on real data directories.

use crate::common::{Broker, get, get_text, packhorse, refused, serve, succeed};
use crate::users::start_with_flags;
use packhorse_test_support::{binary, until};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub(crate) const SMALL: [&str; 2] = ["--set", "data.segment_bytes=1MiB"];

/// How `packhorse journal` has ended.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs `packhorse journal` in a directory.
pub(crate) fn journal(dir: &Path, line: &str) -> Outcome {
    let output = packhorse()
        .current_dir(dir)
        .arg("journal")
        .args(line.split(' '))
        .output()
        .unwrap();

    Outcome {
        code: output.status.code().unwrap(),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Returns the content of each file in a directory and below it.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            all.insert(path, bytes);
        }
    }
    all
}

/// Overwrites the stored bytes at `offset` from `text`.
pub(crate) fn damage(data: &Path, text: &str, offset: i64, with: &[u8]) {
    let find = |bytes: &[u8]| {
        bytes
            .windows(text.len())
            .position(|window| window == text.as_bytes())
    };
    let (path, at) = files(&data.join("journal"))
        .into_iter()
        .find_map(|(path, bytes)| Some((path, find(&bytes)?)))
        .unwrap();

    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(with, (at as i64 + offset) as u64)
        .unwrap();
}

#[test]
fn a_damaged_body_is_named_and_everything_else_is_salvaged() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let data = dir.join("data");
    let broker = Broker::start(dir, &SMALL);
    let queue = "bills\u{202e}";
    for body in ["first", "<second>", "third"] {
        let duplicate_id = format!("_AMQ_DUPL_ID={}", &body[1..4]);
        broker.done(&["send", queue, body, "--property", &duplicate_id]);
    }
    broker.done(&["tx", "prepare", "1:aa:bb", "--send", "later=prepared"]);

    for verb in ["verify data", "dump data", "salvage data --to new/data"] {
        let refusal = journal(dir, verb);
        assert_eq!(refusal.code, 66, "{refusal:?}");
        assert!(refusal.stderr.contains("in use"), "{refusal:?}");
        assert!(!dir.join("new").exists());
    }

    broker.kill();
    assert_eq!(
        journal(dir, "verify data").stdout,
        "no damage: 4 messages in 2 queues, 1 in-doubt branch\n"
    );

    damage(&data, "<second>", 1, b"S");
    let before = files(&data);
    let verify = journal(dir, "verify data");
    assert_eq!(verify.code, 65, "{verify:?}");
    assert!(
        verify
            .stdout
            .contains(r#"lost: queue "bills\u{202e}", sequence 2"#),
        "{verify:?}"
    );
    assert!(
        verify
            .stderr
            .contains("packhorse journal salvage data --to"),
        "{verify:?}"
    );

    let dump = journal(dir, "dump data --json");
    let lines: Vec<Value> = dump
        .stdout
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
    let states = Vec::from_iter(lines.iter().map(|line| line["state"].as_str().unwrap()));
    assert_eq!(dump.code, 65, "{dump:?}");
    assert_eq!(states, ["stored", "damaged", "stored", "prepared"]);
    assert_eq!(lines[3]["xid"], "1:aa:bb");
    assert!(
        lines[2]["message"]["body"].to_string().contains("third"),
        "{dump:?}"
    );
    assert!(!journal(dir, "dump data").stdout.contains('\u{202e}'));

    let table = journal(dir, "dump data --queue later").stdout;
    let cells = Vec::from_iter(table.split_whitespace());
    assert_eq!(cells[6..9], ["later", "-", "prepared"]);
    assert_eq!(table.lines().count(), 2);

    for mistake in [
        "dump data --queue none",
        "salvage data --to data/new",
        "salvage data --to .",
    ] {
        assert_eq!(journal(dir, mistake).code, 1, "{mistake}");
    }
    let refusal = journal(dir, "verify .");
    assert_eq!(refusal.code, 65, "{refusal:?}");
    assert!(
        refusal.stderr.contains("name the data directory"),
        "{refusal:?}"
    );

    let salvage = journal(dir, "salvage data --to new/data --json");
    let report: Value = salvage.stdout.parse().unwrap();
    let lost = json!([{ "queue": queue, "xid": null, "first": 2, "last": 2, "count": 1 }]);
    assert_eq!(salvage.code, 65, "{salvage:?}");
    assert_eq!(report["lost"], lost);
    assert!(files(&data) == before, "the source was changed");

    let broker = Broker::start(&dir.join("new"), &SMALL);
    broker.done(&[
        "send",
        queue,
        "a duplicate",
        "--property",
        "_AMQ_DUPL_ID=irs",
    ]);
    broker.done(&["tx", "commit", "1:aa:bb", "--reason", "test"]);
    assert_eq!(broker.done(&["receive", queue]), "first\nthird\n");
    assert_eq!(
        broker.done(&["receive", "later", "--count", "1"]),
        "prepared\n"
    );
}

#[test]
fn a_store_with_a_gap_is_refused_and_its_salvage_keeps_the_users_and_a_subscriptions_messages() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let data = dir.join("data");
    let login = |broker: &Broker, line: &str| {
        let mut command = broker.command(&line.split(' ').collect::<Vec<_>>());
        command.env("PACKHORSE_USER", "admin");
        command.env("PACKHORSE_PASSWORD", "hunter2");
        succeed(&mut command)
    };

    let broker = start_with_flags(
        dir,
        "--set data.segment_bytes=1MiB --set data.checkpoint_interval_ms=1h",
    );
    for line in [
        "send orders before",
        "receive topic://prices --subscription mine",
        "send topic://prices news",
        "send orders after",
    ] {
        login(&broker, line);
    }
    broker.kill();

    damage(&data, "mine", 0, b"xxxx");
    let (code, said) = refused(serve(dir, &[]));
    assert!(
        code == Some(65)
            && said.contains("packhorse journal verify")
            && said.contains("packhorse journal salvage"),
        "{said}"
    );

    let Outcome { code, stdout, .. } = journal(dir, "salvage data --to new/data");
    assert_eq!(code, 65, "{stdout}");
    assert!(stdout.contains("missing: block"), "{stdout}");
    assert!(stdout.contains("delivered again"), "{stdout}");
    let substitute = stdout
        .split('"')
        .find(|word| word.starts_with("salvaged."))
        .expect(&stdout);

    let broker = Broker::start(&dir.join("new"), &SMALL);
    assert!(
        !broker.run(&["queue", "list"]).status.success(),
        "the broker needs a login"
    );
    assert_eq!(
        login(&broker, "receive orders --count 2"),
        "before\nafter\n"
    );
    assert_eq!(
        login(&broker, &format!("receive {substitute} --count 1")),
        "news\n"
    );
}

#[test]
fn the_scrub_reports_a_damaged_message_until_it_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new("/bin/sh");
    let flags = [
        SMALL[0],
        SMALL[1],
        "--set",
        "data.scrub_interval_ms=100",
        "--ready-file",
        "ready.json",
    ];
    command
        .args(["-c", r#"exec "$@" 2>>log"#, "sh"])
        .arg(binary())
        .args(serve(dir.path(), &flags).get_args());
    let broker = Broker::spawn(
        command.current_dir(&dir).env_clear(),
        &dir.path().join("ready.json"),
    );
    let url = broker.url();

    for body in ["first", "<second>"] {
        broker.done(&["send", "orders", body]);
    }
    let status = || get(&url, "/api/v1/status");
    until("the scrub has read something", || {
        status()["scrub"]["read_bytes"] != 0
    });
    assert_eq!(status()["alarms"], json!([]));

    damage(&dir.path().join("data"), "<second>", 1, b"S");
    until("the alarm is raised", || {
        status()["alarms"][0]["code"] == "disk-damage"
    });
    let passes = status()["scrub"]["passes"].as_u64().unwrap();
    until("another pass has ended", || {
        status()["scrub"]["passes"].as_u64() > Some(passes + 1)
    });
    assert!(get_text(&url, "/metrics").contains("\npackhorse_scrub_damaged_messages 1\n"));

    broker.done(&["message", "delete", "orders", "2", "--permanent"]);
    until("the alarm has ended", || status()["alarms"] == json!([]));
    broker.signal(Signal::TERM);
    assert_eq!(broker.wait(), Some(0));

    let log = fs::read_to_string(dir.path().join("log")).unwrap();
    assert_eq!(
        log.matches(r#"queue "orders", sequence 2;"#).count(),
        1,
        "{log}"
    );

    let broker = Broker::start(
        dir.path(),
        &[SMALL[0], SMALL[1], "--set", "data.scrub_bytes_per_second=0"],
    );
    assert_eq!(get(&broker.url(), "/api/v1/status")["scrub"], Value::Null);
}
