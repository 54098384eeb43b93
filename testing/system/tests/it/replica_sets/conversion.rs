//! A single broker becomes a set, and a set becomes a single broker: dissolved, recovered or restored.

use super::fixture::{ADMIN_PASSWORD_FLAG, ReplicaSet, await_that, stop};
use crate::cluster_view::has;
use crate::common::{packhorse, refused, serve};
use crate::users::online;
use packhorse_test_support::{BrokerProcess, HANG_TIMEOUT, Log, SlowFlush, until};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

#[test]
fn a_single_broker_converts_in_place_and_back() {
    let mut set = ReplicaSet::new();
    let single = set.start_single("b", &[ADMIN_PASSWORD_FLAG]);
    online(
        &single,
        "admin",
        "user add ann --password-stdin --allow orders=all",
    )
    .unwrap();
    online(&single, "ann", "send orders single").unwrap();
    stop(single);

    set.user = Some("admin");
    set.start_all();
    let sent = set.run_as("c", "ann", "send orders replicated");
    assert!(sent.status.success(), "{sent:?}");

    set.kill("b");
    let log = Log::File(set.dir().join("refusal"));
    let mut without_replicas = BrokerProcess::spawn(&mut serve(&set.home("b"), &[]), log).unwrap();
    let refusal = without_replicas.wait_ready(HANG_TIMEOUT).unwrap_err();
    has(&refusal, "start it with --replicas");
    assert_eq!(without_replicas.exit_status().unwrap().code(), Some(65));

    set.start("b");
    let leader = set.await_healthy();
    set.done(leader, "replica dissolve --force");
    assert_eq!(set.await_exit(leader), Some(0));
    assert!(!set.data(leader).join("replica").exists());

    let single = set.start_single(leader, &[]);
    assert!(!single.run(&["receive", "orders"]).status.success());
    let received = online(&single, "ann", "receive orders").unwrap();
    assert_eq!(received, "single\nreplicated\n");
}

/// Returns a set with the message "kept", whose successor "a" has crashed before it stored the decision.
fn crash_successor() -> ReplicaSet {
    let mut set = ReplicaSet::new();
    let slow_flush = SlowFlush::build(&set.home("a")).unwrap();
    let mut command = set.serve("a");
    command.envs([slow_flush.variable()]);
    set.spawn("a", &mut command);
    set.start("b");
    set.start("c");
    set.hand_over_to("a");
    set.send("a", "kept");

    // The followers then know the decision long before the successor has stored it.
    slow_flush.set_delay(Duration::from_millis(700));
    set.done("a", "replica dissolve --force");
    until("the decision", || set.has_alarm("b", "replica-dissolved"));
    set.kill("a");
    set
}

fn assert_successor_finishes(set: &mut ReplicaSet) {
    set.start("a");
    assert_eq!(set.await_exit("a"), Some(0));
    assert_eq!(set.await_exit("b"), Some(65));
    assert_eq!(set.await_exit("c"), Some(65));

    let single = set.start_single("a", &[]);
    assert_eq!(single.done(&["receive", "orders"]), "kept\n");
}

#[test]
#[ignore = "needs a C compiler"]
fn a_successor_that_crashes_during_the_dissolution_finishes_it_at_its_next_start() {
    let mut set = crash_successor();

    assert_successor_finishes(&mut set);
}

#[test]
#[ignore = "needs a C compiler"]
fn a_successor_that_loses_its_disk_during_the_dissolution_copies_the_journal_and_finishes() {
    let mut set = crash_successor();
    fs::remove_dir_all(set.data("a")).unwrap();

    assert_successor_finishes(&mut set);
}

#[test]
fn a_successor_that_is_started_as_a_member_again_is_told_to_serve_its_journal() {
    let mut set = ReplicaSet::new();
    let successor = set.start_all();
    let followers = set.others(successor);
    set.done(successor, "replica dissolve --force");
    assert_eq!(set.await_exit(successor), Some(0));
    for &name in &followers {
        assert_eq!(set.await_exit(name), Some(65));
    }

    // A service manager restarts all members with their old flags.
    set.start(followers[0]);
    until("the alarm", || {
        set.has_alarm(followers[0], "replica-dissolved")
    });
    set.start(successor);

    assert_eq!(set.await_exit(successor), Some(65));
    has(&set.log(successor), "serve it without --replicas");
    assert_eq!(set.await_exit(followers[0]), Some(65));
}

#[test]
fn a_recovered_survivor_founds_a_new_set() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let survivor = set.others(leader)[0];
    let lost = set.others(survivor);
    let blob = set.send_blob(leader, 3 << 20, 1);
    set.send(leader, "before");
    set.await_identical_copies();

    set.kill_all();
    for name in lost {
        fs::remove_dir_all(set.data(name)).unwrap();
    }

    let data = set.data(survivor);
    let recover = |flags: &[&str]| {
        let mut command = packhorse();
        command.args(["replica", "recover", "--data"]);
        command.arg(&data).args(flags);
        refused(command)
    };
    let (code, error) = recover(&[]);
    assert_eq!(code, Some(1), "{error}");
    assert!(data.join("replica").exists());
    let (code, error) = recover(&["--force"]);
    assert_eq!(code, Some(0), "{error}");
    assert!(!data.join("replica").exists());

    set.start_all();
    let newcomer = set.others(survivor)[0];
    set.hand_over_to(newcomer);
    set.send(newcomer, "after");
    set.assert_orders(newcomer, &["before", "after"]);
    set.assert_blobs(newcomer, &[blob]);
}

#[test]
fn a_survivor_with_a_damaged_log_entry_that_it_has_applied_is_recovered() {
    const BODIES: [&str; 3] = ["first", "<saddle>", "last"];

    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let survivor = set.others(leader)[0];
    for body in BODIES {
        set.send(leader, body);
    }
    set.await_identical_copies();
    await_that("a checkpoint of all changes", || {
        let applied = set.member(leader, leader)["applied"].as_u64();
        applied.is_some() && set.checkpointed_index(survivor) == applied
    });

    set.kill_all();
    set.damage(survivor, "log.", b"<saddle>");
    set.done(
        survivor,
        &format!("replica recover --data {survivor}/data --force"),
    );

    let single = set.start_single(survivor, &[]);
    let received = single.done(&["receive", "orders"]);
    assert_eq!(Vec::from_iter(received.lines()), BODIES);
}

/// Returns `path` and all that is below it.
fn list_tree(path: &Path) -> Vec<PathBuf> {
    let mut paths = vec![path.to_owned()];
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            paths.extend(list_tree(&entry.unwrap().path()));
        }
    }
    paths
}

#[test]
#[ignore = "needs root"]
fn a_recovery_by_root_keeps_the_owner_of_the_directory() {
    const USER: u32 = 4711;
    const GROUP: u32 = 4712;

    let mut set = ReplicaSet::new();
    set.flags.push(ADMIN_PASSWORD_FLAG);
    set.user = Some("admin");
    set.start_all();
    set.send_blob("a", 2 << 20, 1);
    set.await_identical_copies();
    set.kill_all();

    // A copy of the directory may lack the lock file, which the dry run then creates.
    let data = set.data("a");
    fs::remove_file(data.join("LOCK")).unwrap();
    for path in list_tree(&data) {
        chown(path, Some(USER), Some(GROUP)).unwrap();
    }

    for (flag, code) in [("", 1), (" --force", 0)] {
        let line = format!("replica recover --data a/data{flag}");
        let output = set.run("a", &line);
        assert_eq!(output.status.code(), Some(code), "{output:?}");

        for path in list_tree(&data) {
            let metadata = path.metadata().unwrap();
            let owner = (metadata.uid(), metadata.gid());
            assert_eq!(owner, (USER, GROUP), "{} after {line}", path.display());
        }
    }
}

#[test]
fn a_backup_through_a_follower_restores_as_a_single_broker() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    let blob = set.send_blob(follower, 3 << 20, 1);
    set.send(follower, "one");
    set.send(follower, "two");

    set.done(follower, "backup restored/data");
    set.send(follower, "later");
    set.assert_orders(follower, &["one", "two", "later"]);
    set.kill_all();

    let restored = set.start_single("restored", &[]);
    assert_eq!(restored.done(&["receive", "orders"]), "one\ntwo\n");
    let received = restored.run(&["receive", "blobs", "--raw", "--count", "1"]);
    assert!(received.stdout == blob, "the large body differs");
}

/// The archive has three members that were killed after a hand-over.
#[test]
fn a_set_of_format_1_opens_whole() {
    let mut set = ReplicaSet::new();
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/replica-set-format-1.tar.gz"
    );
    let mut tar = Command::new("tar");
    tar.args(["-xzf", archive]).current_dir(set.dir());
    assert!(tar.status().unwrap().success());

    set.user = Some("admin");
    set.start_all();
    set.assert_orders("a", &["one", "two", "three"]);

    set.user = None;
    assert!(!set.run("a", "send orders anonymous").status.success());
}
