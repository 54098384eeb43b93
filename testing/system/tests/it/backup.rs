//! `packhorse backup` of a real broker, and the restore.

use crate::common::{Broker, packhorse, refused, serve};
use crate::journal::{SMALL, damage, journal};
use crate::users::start_with_flags;
use packhorse_test_support::until;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

const REQUEST: &[u8] =
    b"POST /api/v1/backup HTTP/1.0\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";

fn backup(broker: &Broker, to: &Path) -> Command {
    broker.command(&["backup", to.to_str().unwrap()])
}

#[test]
fn a_backup_under_load_restores_what_was_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(
        dir.path(),
        &[
            SMALL[0],
            SMALL[1],
            "--set",
            "data.checkpoint_bytes=256KiB",
            "--shards",
            "2",
        ],
    );
    broker.done(&["queue", "create", "limited", "--max-messages", "77"]);
    broker.done(&["send", "large", "--size", "3MiB"]);
    broker.done_line("tx prepare 1:aa:bb --send a=one --send b=two");

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                for (size, count) in [("20KB", "100"), ("2MiB", "1")] {
                    broker.done(&["send", "flow", "--size", size, "--count", count]);
                    broker.done(&["receive", "flow", "--count", count, "--raw"]);
                }
            }
        });

        let mut results = Vec::new();
        for n in 0..4 {
            broker.run(&["send", "orders", &format!("order {n}")]);
            let target = dir.path().join(format!("{n}/data"));
            results.push(refused(backup(&broker, &target)));
        }

        // The load must end before an assertion can fail, because the scope waits for it.
        is_done.store(true, Ordering::Relaxed);
        assert!(
            results.iter().all(|(code, _)| *code == Some(0)),
            "{results:?}"
        );
    });

    let receive_large = |broker: &Broker| broker.run_line("receive large --count 1 --raw").stdout;
    let large = receive_large(&broker);
    assert_eq!(large.len(), 3 << 20);

    for n in 0..4 {
        let restored = Broker::start(&dir.path().join(n.to_string()), &SMALL);
        assert_eq!(
            restored.done(&["receive", "orders"]),
            (0..=n).map(|n| format!("order {n}\n")).collect::<String>()
        );
        assert!(receive_large(&restored) == large);
        let limited = restored.queue("limited").to_string();
        assert!(limited.contains("\"max_messages\":77"), "{limited}");

        restored.done(&["tx", "commit", "1:aa:bb", "--reason", "test"]);
        assert_eq!(
            ["a", "b"].map(|queue| restored.done(&["receive", queue, "--count", "1"])),
            ["one\n", "two\n"]
        );
    }
}

#[test]
fn a_backup_is_audited_and_has_the_users() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_flags(dir.path(), "--set data.segment_bytes=1MiB");
    let target = dir.path().join("new/data");

    let (_, error) = refused(backup(&broker, &target));
    assert!(error.contains("requires a login"), "{error}");
    assert!(!target.exists());

    let mut command = backup(&broker, &target);
    command.envs([
        ("PACKHORSE_USER", "admin"),
        ("PACKHORSE_PASSWORD", "hunter2"),
    ]);
    assert_eq!(refused(command).0, Some(0));

    let users = |data: &Path| fs::read(data.join("users.toml")).unwrap();
    assert_eq!(users(&target), users(&dir.path().join("data")));
    until("the backup is audited", || {
        let log = fs::read_to_string(dir.path().join("log")).unwrap();
        log.lines()
            .any(|line| line.contains("audit: POST /api/v1/backup") && line.contains("admin"))
    });
}

#[test]
fn a_stalled_backup_blocks_only_other_backups_and_damage_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &SMALL);
    let target = dir.path().join("backup");
    // More than the socket buffers hold.
    broker.done(&["send", "large", "--size", "48MiB"]);
    let (code, said) = refused(backup(&broker, dir.path()));
    assert!(code == Some(1) && said.contains("is not empty"), "{said}");

    let mut stalled = TcpStream::connect(broker.http()).unwrap();
    stalled.write_all(REQUEST).unwrap();
    stalled.read_exact(&mut [0; 1000]).unwrap();
    let (code, said) = refused(backup(&broker, &target));
    assert!(
        code == Some(1) && said.contains("another backup is running") && !target.exists(),
        "{said}"
    );

    broker.done(&["queue", "purge", "large", "--permanent"]);
    broker.done(&["send", "orders", "<order>"]);
    let large_files = || {
        let entries = fs::read_dir(dir.path().join("data/large")).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.is_file()).count()
    };
    assert_eq!(large_files(), 1);
    drop(stalled);
    until("the purged file is deleted", || large_files() == 0);

    damage(&dir.path().join("data"), "<order>", 1, b"O");
    let output = backup(&broker, &target).output().unwrap();
    assert_eq!(output.status.code(), Some(65), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(
        printed.contains(r#"lost: queue "orders", sequence 1"#),
        "{printed}"
    );
}

/// Runs a backup from a server that sends `body`. Returns the command and the open connection.
fn backup_from_mock(target: &Path, body: &str) -> (std::process::Child, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = packhorse();
    command
        .arg("backup")
        .arg(target)
        .args(["--url", &listener.local_addr().unwrap().to_string()]);
    let child = command.stderr(Stdio::piped()).spawn().unwrap();

    let answer = |status: &str, body: &str| {
        let (mut socket, _) = listener.accept().unwrap();
        // The request ends with an empty line.
        for line in BufReader::new(&socket).lines() {
            if line.unwrap().is_empty() {
                break;
            }
        }
        write!(
            socket,
            "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}"
        )
        .unwrap();
        socket
    };

    // The command first asks whether the broker is in a cluster.
    answer("404 Not Found", "");
    (child, answer("200 OK", body))
}

#[test]
fn an_unfinished_backup_is_removed_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("data");
    let part = "packhorse-backup-1 9\nfile journal/00000001.seg\ndata 3\nabc";
    for (body, error) in [
        (part.into(), "was interrupted"),
        (format!("{part}error the disk failed\n"), "the disk failed"),
        (format!("{part}file ../outside\n"), "not a backup"),
        (
            format!("packhorse-backup-1 {}\n", u64::MAX),
            "the target disk is full",
        ),
    ] {
        let (child, socket) = backup_from_mock(&target, &body);
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(
            output.status.code() == Some(1)
                && String::from_utf8_lossy(&output.stderr).contains(error),
            "{output:?}"
        );
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }

    let (mut child, _socket) = backup_from_mock(&target, part);
    until("the copy has begun", || {
        target.join("journal/00000001.seg").exists()
    });
    child.kill().unwrap();
    child.wait().unwrap();

    let (code, said) = refused(serve(dir.path(), &[]));
    assert!(
        code == Some(65) && said.contains("unfinished backup"),
        "{said}"
    );

    let salvage = journal(dir.path(), "salvage data --to new");
    assert!(salvage.stderr.contains("unfinished backup"), "{salvage:?}");
    assert!(!dir.path().join("new").exists());
}

fn bridge_state(broker: &Broker, name: &str) -> serde_json::Value {
    crate::common::get(&broker.url(), &format!("/api/v1/bridges/{name}"))["state"].take()
}

#[test]
fn a_restored_backup_runs_no_bridge_until_it_is_started() {
    let [source_dir, original_dir, drill_dir] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let source = Broker::start(source_dir.path(), &SMALL);
    let original = Broker::start(original_dir.path(), &SMALL);
    let peer = source.amqp();
    original.done_line(&format!(
        "bridge add in --peer {peer} --include q --direction pull --protocol amqp"
    ));
    original.done(&["backup", drill_dir.path().join("data").to_str().unwrap()]);
    original.kill();
    source.done(&["send", "q", "x"]);

    let drill = Broker::start(drill_dir.path(), &SMALL);
    assert_eq!(bridge_state(&drill, "in"), "disabled");
    let status = drill.done(&["status"]);
    assert!(status.contains("packhorse bridge start in"), "{status}");
    drill.kill();

    // The second start also has a bridge in its configuration.
    let file = drill_dir.path().join("packhorse.toml");
    fs::write(
        &file,
        format!("[[bridge]]\nname = 'out'\npeer = '{peer}'\ninclude = 'r'\n"),
    )
    .unwrap();
    let flags = [SMALL[0], SMALL[1], "--config", file.to_str().unwrap()];
    let drill = Broker::start(drill_dir.path(), &flags);
    assert_eq!(
        ["in", "out"].map(|name| bridge_state(&drill, name)),
        ["disabled"; 2]
    );
    assert_eq!(source.queue("q")["depth"], 1);

    drill.done(&["bridge", "start", "in"]);
    assert_eq!(
        drill.done(&["receive", "q", "--count", "1", "--timeout", "2min"]),
        "x\n"
    );
    drill.kill();

    let drill = Broker::start(drill_dir.path(), &flags);
    until("the started bridge is up again", || {
        bridge_state(&drill, "in") == "up"
    });
    assert_eq!(bridge_state(&drill, "out"), "disabled");
}

fn start(dir: &Path, node: &str, seed: Option<&Broker>, more: &[&str]) -> Broker {
    let seed = seed.map(Broker::amqp);
    let name = if seed.is_some() { "b" } else { "a" };
    let mut flags = vec![
        "--node",
        name,
        "--cluster",
        "shop",
        "--set",
        "cluster.secret=a secret of the cluster",
    ];
    if let Some(seed) = &seed {
        flags.extend(["--join", seed]);
    }
    flags.extend(SMALL);
    flags.extend(more);

    fs::create_dir_all(dir.join(node)).unwrap();
    Broker::start(&dir.join(node), &flags)
}

fn readiness(broker: &Broker) -> String {
    crate::common::get(&broker.url(), "/readyz")["code"]
        .as_str()
        .unwrap_or("ready")
        .into()
}

fn joined(dir: &Path, node: &str, seed: Option<&Broker>, more: &[&str]) -> Broker {
    let broker = start(dir, node, seed, more);
    until("the node has joined", || readiness(&broker) == "ready");
    broker
}

/// A restored node has no vote, so the other one of two has no majority.
fn rejoin(survivor: &Broker, restored: &Broker) {
    until("the node has joined", || {
        survivor.run(&["cluster", "bootstrap"]);
        readiness(restored) == "ready"
    });
}

#[test]
fn a_restored_node_rejoins_by_itself_only_at_its_own_address() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let a = joined(dir, "a", None, &[]);
    let b = joined(dir, "b", Some(&a), &[]);
    let address = b.amqp();
    b.done(&[
        "backup",
        dir.join("drill/data").to_str().unwrap(),
        "--node",
        "b",
    ]);
    b.kill();

    for _ in 0..2 {
        let drill = start(dir, "drill", Some(&a), &[]);
        assert_eq!(readiness(&drill), "restored");
        assert!(drill.done(&["status"]).contains("cluster.rejoin"));
    }
    rejoin(&a, &start(dir, "drill", Some(&a), &["--listen", &address]));
}

#[test]
fn an_operator_can_let_a_restored_node_rejoin_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let a = joined(dir, "a", None, &[]);
    let b = joined(dir, "b", Some(&a), &[]);
    b.done(&[
        "backup",
        dir.join("moved/data").to_str().unwrap(),
        "--node",
        "b",
    ]);
    b.kill();

    let status = start(dir, "moved", Some(&a), &[]).done(&["status"]);
    let setting = status
        .split([' ', '`'])
        .find(|word| word.starts_with("cluster.rejoin="))
        .expect(&status);
    rejoin(&a, &start(dir, "moved", Some(&a), &["--set", setting]));
}
