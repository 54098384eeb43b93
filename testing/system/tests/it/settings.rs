//! Settings as people write them, and agreement between `config check` and `serve`.

use crate::common::{Broker, packhorse, refused, succeed};
use packhorse_runtime::SETTINGS;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

/// A command that runs in `dir`, with `dir/home` as the home directory.
fn command(dir: &Path, args: &[&str]) -> Command {
    let mut command = packhorse();
    command
        .current_dir(dir)
        .env("HOME", dir.join("home"))
        .args(args);
    command
}

fn shown(command: &mut Command, name: &str) -> Value {
    let document: Value = succeed(command).parse().unwrap();
    let settings = document["settings"].as_array().unwrap();
    let setting = settings.iter().find(|setting| setting["name"] == name);
    setting.unwrap()["value"].clone()
}

fn check(dir: &Path, file: impl AsRef<[u8]>) -> (Option<i32>, String) {
    fs::write(dir.join("p.toml"), file).unwrap();
    refused(command(dir, &["config", "check", "p.toml"]))
}

/// Starts a broker from a file that passes `config check`.
fn start(dir: &Path, file: &str) -> Broker {
    let (code, errors) = check(dir, file);
    assert_eq!(code, Some(0), "{errors}");

    let mut serve = command(dir, &["serve", "--config", "p.toml"]);
    serve.args(["--ready-file", "ready.json", "--http", ":0"]);
    if !file.contains("amqp.listen") {
        serve.args(["--listen", "localhost:0", "--log-level", "WARN"]);
    }
    Broker::spawn(&mut serve, &dir.join("ready.json"))
}

#[test]
fn flags_environment_and_file_accept_the_same_spellings() {
    let dir = tempfile::tempdir().unwrap();
    let show = || command(dir.path(), &["config", "show", "--json"]);
    for (name, text, expected) in [
        ("limits.max_message_bytes", "10MB", json!(10_000_000)),
        ("limits.memory_bytes", "1 GiB", json!(1 << 30)),
        ("limits.idle_timeout_ms", "30s", json!(30_000)),
        ("limits.sasl_timeout_ms", "'1m 30s'", json!(90_000)),
        ("limits.max_links", "10_000", json!(10_000)),
        ("log.level", "INFO", json!("info")),
        ("log.level", "Warning", json!("warn")),
        ("queues.auto_create", "False", json!(false)),
        ("queues.auto_create", "off", json!(false)),
        ("amqp.listen", "localhost:0", json!(["localhost:0"])),
        ("amqp.listen", ":0, [::1]:0", json!([":0", "[::1]:0"])),
        ("http.listen", r#"["127.0.0.1:0"]"#, json!("127.0.0.1:0")),
    ] {
        fs::write(dir.path().join("p.toml"), format!("{name} = {text:?}")).unwrap();
        let variable = format!("PACKHORSE_{}", name.to_uppercase().replace('.', "__"));

        assert_eq!(
            shown(show().args(["--set", &format!("{name}={text}")]), name),
            expected
        );
        assert_eq!(shown(show().env(variable, text), name), expected);
        assert_eq!(shown(show().args(["--config", "p.toml"]), name), expected);
    }
}

#[test]
fn files_saved_on_windows_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let text = "\u{feff}[broker]\r\nname = \"grüße\"\r\n";
    let utf16 =
        |encode: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(encode).collect::<Vec<u8>>();
    for bytes in [
        text.into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        fs::write(dir.path().join("p.toml"), bytes).unwrap();
        let mut show = command(
            dir.path(),
            &["config", "show", "--json", "--config", "p.toml"],
        );
        assert_eq!(shown(&mut show, "broker.name"), "grüße");
    }
}

#[test]
fn check_refuses_what_cannot_start_and_says_why() {
    let dir = tempfile::tempdir().unwrap();
    for (file, expected) in [
        ("data.segment_bytes = 1", "must be 1048576 to 4294963200"),
        (
            "data.segment_bytes = '4GiB'",
            "must be 1048576 to 4294963200",
        ),
        (
            "data.segment_bytes = 10MB",
            "write data.segment_bytes = \"10MB\"",
        ),
        ("broker.shards\u{a0}= 1", "invisible character U+00A0"),
        (
            &format!("broker.name = '{}'", "n".repeat(256)),
            "must be at most 255 bytes, got 256",
        ),
        ("broker.shards = 70000", "must be 1 to 64"),
        (
            "limits.idle_timeout_ms = '10MB'",
            "must be a duration from 0 to 86400000 ms",
        ),
        (
            "broker.shards = 8\ntransactions.max_memory_bytes = '1MiB'",
            "must be 8388608 to",
        ),
        ("http.listen = 5672", "must differ from amqp.listen"),
        ("data.dir = 'p.toml'", "must be a writable directory"),
        ("data.dir = 'p.toml/data'", "must be a writable directory"),
        ("data.dir = \"a\\u0000b\"", "must be a writable directory"),
        (
            "ready.file = 'missing/ready.json'",
            "must be a writable directory",
        ),
        ("ready.file = '.'", "must be a regular file"),
        ("ready.file = 'packhorse-data'", "must be a regular file"),
        (
            "ready.file = 'packhorse-data/STORE'",
            "must not be one of the store's files",
        ),
    ] {
        let (code, errors) = check(dir.path(), file);
        assert!(
            code == Some(64) && errors.contains(expected),
            "{file}: {code:?} {errors}"
        );
    }

    assert_eq!(
        check(dir.path(), "ready.file = 'packhorse-data/ready.json'").0,
        Some(0)
    );
    assert_eq!(
        fs::read_dir(&dir).unwrap().count(),
        1,
        "the check creates nothing"
    );
}

#[test]
fn unusual_values_that_pass_the_check_start() {
    let dir = tempfile::tempdir().unwrap();
    let name = "n".repeat(255);
    let file = format!(
        "data.segment_bytes = 10000000\namqp.listen = '[::ffff:127.0.0.1]:0'\nbroker.name = '{name}'"
    );
    let broker = start(dir.path(), &file);
    broker.done(&["send", "q", "hello"]);
    assert_eq!(broker.done(&["receive", "q", "--count", "1"]), "hello\n");
}

/// Returns a configuration with each numeric setting at one end of its range. `at_maximum` says
/// which end, for the first setting and the second, and repeats for the others.
fn extreme_configuration(at_maximum: [bool; 2]) -> String {
    let ranges = SETTINGS
        .iter()
        .filter_map(|setting| Some((setting.name, setting.kind.range()?)));

    let mut file = String::new();
    for (index, (name, (min, max))) in ranges.enumerate() {
        let at_maximum = at_maximum[index % 2];
        let value = match name {
            // The largest segment would write gigabytes.
            "data.segment_bytes" => min + u64::from(at_maximum),
            // Enough for the largest number of shards.
            "transactions.max_memory_bytes" if !at_maximum => 64 * min,
            // A watermark above the free space would refuse the new queue.
            "data.min_free_bytes" => min + u64::from(at_maximum),
            _ if at_maximum => max,
            _ => min,
        };
        file += &format!("{name} = {value}\n");
    }
    file
}

#[test]
fn every_number_starts_at_both_ends_of_its_range() {
    // All minimums, all maximums, and both alternations.
    for at_maximum in [[false, false], [true, true], [false, true], [true, false]] {
        let dir = tempfile::tempdir().unwrap();
        let broker = start(dir.path(), &extreme_configuration(at_maximum));
        broker.done(&["queue", "create", "q"]);
        broker.signal(Signal::TERM);
        assert_eq!(broker.wait(), Some(0));
    }
}

#[test]
fn a_near_miss_of_a_variable_is_refused_with_the_right_name() {
    let dir = tempfile::tempdir().unwrap();
    let name = |setting: &str, separator| {
        format!(
            "PACKHORSE_{}",
            setting.to_uppercase().replace('.', separator)
        )
    };

    // Each typo, with the right name.
    let mut typos = Vec::new();
    for setting in SETTINGS.iter() {
        typos.push((name(setting.name, "_"), name(setting.name, "__")));
    }
    for typo in [
        "PACKHORSE_DATA",
        "PACKHORSE_DATADIR",
        "packhorse_data__dir",
        "PACKHORS_DATA__DIR",
        "PACKHORSE__DATA_DIR",
    ] {
        typos.push((typo.into(), name("data.dir", "__")));
    }

    // An error line has space for only so many.
    for typos in typos.chunks(10) {
        let start = crate::common::serve(dir.path(), &[]);
        let show = command(dir.path(), &["config", "show"]);
        for mut command in [show, start] {
            command.envs(typos.iter().map(|(typo, _)| (typo, "1")));
            let (code, errors) = refused(command);
            assert_eq!(code, Some(64), "{errors}");

            for (typo, right) in typos {
                let expected = format!("{typo}: no setting has this name; did you mean {right}?");
                assert!(errors.contains(&expected), "{typo}: {errors}");
            }
        }
    }
    assert!(!dir.path().join("data").exists());
}

#[test]
fn the_variables_of_kubernetes_and_of_our_own_tools_pass() {
    let dir = tempfile::tempdir().unwrap();

    let mut show = command(dir.path(), &["config", "show"]);
    for service in [
        "",
        "_AMQP",
        "_HTTP",
        "_DATA",
        "_CLUSTER",
        "_HEADLESS",
        "_A__B",
    ] {
        for (suffix, value) in [
            ("SERVICE_HOST", "127.0.0.1"),
            ("SERVICE_PORT", "5672"),
            ("SERVICE_PORT_AMQP", "5672"),
            ("PORT", "tcp://127.0.0.1:5672"),
            ("PORT_5672_TCP", "tcp://127.0.0.1:5672"),
            ("PORT_5672_TCP_PORT", "5672"),
            ("PORT_53_UDP_ADDR", "127.0.0.1"),
        ] {
            show.env(format!("PACKHORSE{service}_{suffix}"), value);
        }
    }
    for name in [
        "URL", "AMQP", "USER", "PASSWORD", "TOKEN", "CA_FILE", "CERT", "KEY",
    ] {
        show.env(format!("PACKHORSE_{name}"), "1");
    }
    assert_eq!(refused(show), (Some(0), String::new()));

    let of_tests = "BIN RELEASED_BIN CRASH_CASE CRASH_ONLY CRASH_SEED FULL_SIZE RECORD \
        POSTGRES_TEMPLATE SIM_SEEDS SMALL_DISK STUCK_MS THOROUGH WORLD_KIND WRITE_FIXTURE";
    let mut show = command(dir.path(), &["config", "show"]);
    for name in of_tests.split(' ') {
        show.env(format!("PACKHORSE_{name}"), "1");
    }
    let (code, errors) = refused(show);
    assert_eq!(code, Some(0), "{errors}");
}

#[test]
fn a_tilde_is_the_home_directory_unless_a_store_is_at_the_literal_path() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("home");
    let literal = dir.path().join("~");
    let file = "[data]\ndir = '~/ph'\nsegment_bytes = '1MiB'";
    start(dir.path(), file).done(&["send", "q", "kept"]);
    assert!(home.join("ph/STORE").exists() && !literal.exists());

    fs::rename(&home, &literal).unwrap();
    let (_, warning) = check(dir.path(), file);
    assert!(
        warning.contains("taken literally as ./~/ph: a store already exists there"),
        "{warning}"
    );
    assert_eq!(start(dir.path(), file).facts["messages"], 1);
    assert!(!home.exists());
}

#[test]
fn max_queues_refuses_only_new_queues() {
    let dir = tempfile::tempdir().unwrap();
    let file = |limit| {
        format!("limits.max_queues = {limit}\nbroker.shards = 2\ndata.segment_bytes = '1MiB'")
    };
    let broker = start(dir.path(), &file(2));
    broker.done(&["send", "a", "x"]);
    broker.done(&["queue", "create", "b"]);

    for args in [["send", "c", "x"], ["queue", "create", "c"]] {
        let output = broker.run(&args);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("limits.max_queues is 2"),
            "{output:?}"
        );
    }
    assert!(broker.done(&["status", "--json"]).contains("queue-limit"));

    broker.done(&["queue", "delete", "b"]);
    broker.done(&["send", "c", "x"]);
    broker.kill();

    let broker = start(dir.path(), &file(1));
    for queue in ["a", "c"] {
        assert_eq!(broker.done(&["receive", queue, "--count", "1"]), "x\n");
    }
}

#[test]
fn a_misplaced_database_url_is_refused_without_its_password() {
    let dir = tempfile::tempdir().unwrap();
    let url = "postgres://u:hunter2@127.0.0.1:1/d";
    for (args, advice) in [
        (
            &["serve", "--listen", ":0", "--http", ":0", "--data", url][..],
            "--store",
        ),
        (
            &["config", "show", "--data", "host=h password=hunter2"],
            "--store",
        ),
        (
            &["user", "add", "ann", "--no-password", "--data", url],
            "--store",
        ),
        (
            &[
                "config",
                "show",
                "--store",
                "postgres://u@127.0.0.1:1/d&password=hunter2",
            ],
            "misplaced",
        ),
        (
            &["config", "show", "--store", url, "--node", ""],
            "must not be empty",
        ),
    ] {
        let output = command(dir.path(), args).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(64) && printed.contains(advice),
            "{args:?}: {printed}"
        );
        assert!(!printed.contains("hunter2"), "{printed}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

    let (code, warning) = refused(command(
        dir.path(),
        &["config", "show", "--store", url, "--data", "old"],
    ));
    assert!(
        code == Some(0) && warning.contains("--data old is ignored"),
        "{warning}"
    );
}
