//! A lagging, wiped, rolled-back, damaged or new member gets a complete copy.

use super::fixture::{Name, ReplicaSet, SPARE, await_that, isolated, read_tree, write_tree};
use crate::cluster_view::has;
use packhorse_test_support::{Signal, pause, until};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// Sends the message `last`, which only the votes of both present followers can confirm.
#[track_caller]
fn send_last_without_the_leader(set: &mut ReplicaSet) {
    let leader = set.await_healthy();
    set.kill(leader);
    let successor = set.await_leader();
    set.send(successor, "last");
}

fn read_manifests(set: &ReplicaSet, member: Name) -> [Option<Vec<u8>>; 2] {
    let dir = set.data(member).join("replica");
    ["manifest.0", "manifest.1"].map(|name| fs::read(dir.join(name)).ok())
}

#[test]
fn a_member_that_is_copying_reports_the_others_as_healthy() {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");

    // At the rate below, the copy takes at least 24 s.
    for _ in 0..4 {
        set.overrun_log("a");
    }

    set.kill("c");
    fs::remove_dir_all(set.data("c")).unwrap();
    set.flags
        .push("--set=replication.copy_bytes_per_second=1MiB");
    set.start("c");

    until("the roles as the copying member sees them", || {
        let report = set.report("c");
        let members = &report["members"];
        let roles = [0, 1, 2].map(|index| &members[index]["role"]);
        let has_applied_nothing = members[2]["applied"].is_null();

        roles == ["leader", "follower", "catching-up"] && has_applied_nothing
    });
}

#[test]
fn a_follower_that_has_missed_more_than_the_log_catches_up_by_copying() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let lagging = set.others(leader)[0];
    set.send(leader, "before");
    set.kill(lagging);
    let earlier_log = set.log(lagging);

    // That is three times the size of the log.
    let blobs = Vec::from_iter((0..24).map(|seed| set.send_blob(leader, 512 << 10, seed)));
    set.send(leader, "meanwhile");

    set.start(lagging);
    set.await_identical_copies();
    let log = set.log(lagging);
    assert!(log[earlier_log.len()..].contains("catching up: copying"));

    set.hand_over_to(lagging);
    set.assert_orders(lagging, &["before", "meanwhile"]);
    set.assert_blobs(lagging, &blobs);
}

#[test]
fn a_wiped_member_returns_as_a_voter() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let wiped = set.others(leader)[0];
    set.send(leader, "before");

    set.kill(wiped);
    fs::remove_dir_all(set.data(wiped)).unwrap();
    set.start(wiped);
    set.await_healthy();
    set.send(wiped, "after");
    set.await_identical_copies();

    send_last_without_the_leader(&mut set);
    set.assert_orders(wiped, &["before", "after", "last"]);
}

#[test]
fn a_member_with_an_older_directory_returns_as_a_voter() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let rolled_back = set.others(leader)[0];
    let data = set.data(rolled_back);
    set.send(leader, "before");

    set.kill(rolled_back);
    let older_files = read_tree(&data);
    set.start(rolled_back);
    set.await_healthy();
    set.send(rolled_back, "forgotten");
    set.await_identical_copies();

    set.kill(rolled_back);
    write_tree(&data, &older_files);

    set.start(rolled_back);
    set.await_identical_copies();
    set.await_healthy();
    set.send(rolled_back, "after");

    send_last_without_the_leader(&mut set);
    set.assert_orders(rolled_back, &["before", "forgotten", "after", "last"]);
}

#[test]
fn a_damaged_body_on_a_follower_is_repaired() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=data.scrub_interval_ms=200");
    let leader = set.start_all();
    let damaged = set.others(leader)[0];
    for body in ["first", "<saddle>", "last"] {
        set.send(leader, body);
    }
    set.await_identical_copies();

    set.damage(damaged, "file.", b"<saddle>");
    until("the repair, and the comparison after it", || {
        let log = set.log(damaged);
        let repair = log.split_once("is repaired from another member");
        repair.is_some_and(|(_, later)| later.contains("copy agrees with the others"))
    });
    set.await_identical_copies();

    set.hand_over_to(damaged);
    set.assert_orders(damaged, &["first", "<saddle>", "last"]);
}

#[test]
fn a_write_that_a_crash_has_interrupted_is_not_reported_as_damage() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=data.scrub_interval_ms=1000");

    // Only an entry after the last checkpoint can be unfinished.
    let mut attempt = 0;
    let body = loop {
        attempt += 1;
        set.start_all();
        let before = read_manifests(&set, "a");
        let body = format!("interrupted-{attempt}");
        set.send("a", &body);
        set.await_identical_copies();
        set.kill_all();

        if read_manifests(&set, "a") == before {
            break body;
        }
    };
    set.damage("a", "file.", body.as_bytes());

    // Without a majority, the member applies nothing while its first checks are due.
    set.start("a");
    until("the start", || set.has_alarm("a", "replica-no-majority"));
    pause(Duration::from_secs(2));
    assert!(!set.has_alarm("a", "replica-damage"));

    set.start("b");
    set.start("c");
    set.hand_over_to("a");
    has(&set.done("a", "receive orders"), &body);
    assert!(!set.log("a").contains("damaged"));
}

#[test]
fn damage_on_the_leader_does_not_spread_through_a_wiped_member() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let wiped = set.others(leader)[0];
    for body in ["first", "<saddle>", "last"] {
        set.send(leader, body);
    }
    set.overrun_log(leader);
    set.await_identical_copies();

    set.damage(leader, "file.", b"<saddle>");
    set.kill(wiped);
    fs::remove_dir_all(set.data(wiped)).unwrap();
    set.start(wiped);
    set.await_healthy();
    set.await_identical_copies();

    // A member that suspects its copy would pass the leadership on.
    until("the end of the alarm", || {
        !set.has_alarm(wiped, "replica-damage")
    });
    set.hand_over_to(wiped);
    set.assert_orders(wiped, &["first", "<saddle>", "last"]);
}

#[test]
fn two_damaged_survivors_repair_each_other_and_deliver_in_order() {
    const BODIES: [&str; 4] = ["first", "<saddle>", "<bridle>", "last"];

    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let survivors = set.others(leader);
    for body in BODIES {
        set.send(leader, body);
    }
    set.await_identical_copies();

    set.damage(survivors[0], "file.", b"<saddle>");
    set.damage(survivors[1], "file.", b"<bridle>");
    set.kill(leader);

    let has_healed = |member| set.log(member).contains("copy agrees with the others");
    until("both repairs", || survivors.iter().copied().all(has_healed));
    let successor = set.await_leader();
    set.assert_orders(successor, &BODIES);
}

#[test]
fn a_member_with_a_damaged_seal_returns() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let damaged = set.others(leader)[0];
    set.send(leader, "before");

    set.kill(damaged);
    fs::write(set.data(damaged).join("STORE"), [0; 36]).unwrap();
    set.start(damaged);

    send_last_without_the_leader(&mut set);
    set.assert_orders(damaged, &["before", "last"]);
}

#[test]
fn a_member_whose_journal_header_and_checksums_are_overwritten_heals_and_leads() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let damaged = set.others(leader)[0];
    set.send(leader, "before");
    set.await_identical_copies();

    set.signal(damaged, Signal::TERM);
    set.await_exit(damaged);
    for name in ["file.0", "checksums.0"] {
        let path = set.data(damaged).join("replica").join(name);
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&b"\x01garbage".repeat(4), 0).unwrap();
    }
    set.start(damaged);

    until("the damaged member to lead", || {
        let leader = set.await_healthy();
        set.run(leader, &format!("replica hand-over --to {damaged}"));
        set.await_leader() == damaged
    });
    set.assert_orders(damaged, &["before"]);
}

#[test]
fn a_fourth_member_replaces_another() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let followers = set.others(leader);
    let kept = followers[0];
    let removed = followers[1];
    set.send(leader, "three");

    let address = set.ports[SPARE].replication.address();
    set.done(kept, &format!("replica add {SPARE}={address}"));
    set.listed.insert(SPARE, address);
    set.start(SPARE);
    set.await_healthy();
    set.send(SPARE, "four");

    set.done(kept, &format!("replica remove {removed}"));
    set.kill(removed);
    set.await_healthy();
    set.send(SPARE, "replaced");
    set.await_identical_copies();

    send_last_without_the_leader(&mut set);
    set.assert_orders(SPARE, &["three", "four", "replaced", "last"]);
}

#[test]
fn a_member_that_was_removed_while_it_was_down_says_so() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let removed = set.others(leader)[0];
    set.kill(removed);

    let address = set.ports[SPARE].replication.address();
    set.done(leader, &format!("replica add {SPARE}={address}"));
    set.listed.insert(SPARE, address);
    set.start(SPARE);
    let remove = format!("replica remove {removed}");
    until("the removal", || set.run(leader, &remove).status.success());

    set.start(removed);
    until("the alarm", || set.has_alarm(removed, "replica-removed"));
    assert!(!set.is_ready(removed));
    assert!(!set.takes_clients(removed));
}

#[test]
fn a_page_that_no_member_has_does_not_keep_a_wiped_one_from_catching_up() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let followers = set.others(leader);
    for body in ["first", "<saddle>", "last"] {
        set.send(leader, body);
    }
    set.overrun_log(leader);
    set.await_identical_copies();

    set.damage(leader, "file.", b"<saddle>");
    set.damage(followers[0], "file.", b"<saddle>");
    set.kill(followers[1]);
    fs::remove_dir_all(set.data(followers[1])).unwrap();
    set.start(followers[1]);

    set.await_healthy();
    assert!(set.has_alarm(followers[1], "replica-damage"));
}

#[test]
#[ignore = "needs root and ip"]
fn a_rolled_back_member_catches_up_after_two_starts_without_a_network() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let rolled_back = set.others(leader)[0];
    set.send(leader, "before");
    set.await_identical_copies();

    set.pause(rolled_back);
    let older_files = read_tree(&set.data(rolled_back));
    set.resume(rolled_back);
    set.send(leader, "forgotten");
    set.await_identical_copies();
    set.kill(rolled_back);
    write_tree(&set.data(rolled_back), &older_files);

    // Each start takes the member's log further than the others have seen it.
    for _ in 0..2 {
        let count_starts = |set: &ReplicaSet| set.log(rolled_back).matches("standby http=").count();
        let earlier_starts = count_starts(&set);
        set.spawn(rolled_back, &mut isolated(&set.serve(rolled_back)));
        await_that("the start", || count_starts(&set) > earlier_starts);
        set.terminate(rolled_back);
    }

    set.start(rolled_back);
    set.await_identical_copies();
    send_last_without_the_leader(&mut set);
    set.assert_orders(rolled_back, &["before", "forgotten", "last"]);
}
