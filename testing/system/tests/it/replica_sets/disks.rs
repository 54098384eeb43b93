//! One member's disk is stuck or full.

use super::fixture::{FOUNDERS, Name, ReplicaSet, await_some, await_that};
use super::uploads::Upload;
use crate::cluster_view::has;
use packhorse_test_support::{SlowFlush, Volume, pause, until};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::time::Duration;
use tempfile::TempDir;

/// The default follows the leader's volume, and exceeds all of a follower's [`SmallDisk`].
const SMALL_WATERMARK_FLAG: &str = "--set=data.min_free_bytes=6MiB";

/// A volume of its own for one member's data. The fields are dropped in this order.
struct SmallDisk {
    volume: Volume,
    _dir: TempDir,
}

impl SmallDisk {
    fn mount(set: &ReplicaSet, member: Name) -> SmallDisk {
        SmallDisk::mount_with(set, member, 64 << 20)
    }

    fn mount_with(set: &ReplicaSet, member: Name, bytes: u64) -> SmallDisk {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::mount(dir.path(), bytes);

        let data = volume.path().join("data");
        fs::create_dir(&data).unwrap();
        symlink(data, set.data(member)).unwrap();
        SmallDisk { volume, _dir: dir }
    }

    /// Takes all free space. Unlike [`Volume::leave_free`], this is quick and tolerates other writers.
    fn fill_at_once(&self) {
        let filler = fs::File::create(self.volume.path().join("filler")).unwrap();
        let mut length = 0;
        let mut step = 1 << 20;
        while step >= 4096 {
            match fallocate(&filler, FallocateFlags::empty(), length, step) {
                Ok(()) => length += step,
                Err(_) => step /= 2,
            }
        }
    }
}

/// Returns by how many changes the leader sees a member behind, if it knows.
fn lag_entries(set: &ReplicaSet, leader: Name, name: Name) -> Option<u64> {
    set.member(leader, name)["lag_entries"].as_u64()
}

fn is_disk_full(set: &ReplicaSet, leader: Name) -> bool {
    let status = set.get(leader, "/api/v1/status").unwrap_or_default();
    let mut alarms = status["alarms"].as_array().into_iter().flatten();
    alarms.any(|alarm| alarm["code"] == "disk-full")
}

#[test]
#[ignore = "needs a C compiler"]
fn a_leader_whose_disk_is_stuck_hands_over() {
    let mut set = ReplicaSet::new();
    let slow_flush = SlowFlush::build(&set.home("a")).unwrap();
    let mut command = set.serve("a");
    command.envs([slow_flush.variable()]);
    set.spawn("a", &mut command);
    set.start("b");
    set.start("c");
    set.hand_over_to("a");
    set.send("a", "before");

    // Only a write shows that the disk is stuck. Its outcome is unknown, so it has its own queue.
    slow_flush.set_delay(Duration::from_secs(3600));
    let _unconfirmed = set.begin("a", "send undecided text");

    let successor = await_some("a successor", || {
        let serves = |&name: &Name| set.report(name)["leader"] == name && set.is_ready(name);
        set.others("a").into_iter().find(serves)
    });
    has(&set.log("a"), "disk is stuck");
    set.send(successor, "meanwhile");

    set.kill("a");
    set.start("a");
    set.await_healthy();
    set.assert_orders("a", &["before", "meanwhile"]);
    set.await_identical_copies();
}

#[test]
#[ignore = "needs a C compiler"]
fn the_leader_raises_an_alarm_while_the_disks_of_both_followers_are_stuck() {
    let mut set = ReplicaSet::new();
    let slow_flush = SlowFlush::build(&set.home("a")).unwrap();
    set.start("a");
    for name in ["b", "c"] {
        let mut command = set.serve(name);
        command.envs([slow_flush.variable()]);
        set.spawn(name, &mut command);
    }
    set.hand_over_to("a");

    slow_flush.set_delay(Duration::from_secs(3600));
    let _unconfirmed = set.begin("a", "send undecided text");
    until("the alarm", || set.has_alarm("a", "replica-degraded"));
}

#[test]
#[ignore = "needs root"]
fn a_follower_with_a_full_disk_falls_behind_and_catches_up() {
    let mut set = ReplicaSet::new();
    set.flags.push(SMALL_WATERMARK_FLAG);
    let disk = SmallDisk::mount(&set, "c");
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "before");
    set.await_identical_copies();

    // That is twice the size of the log, and more than any preallocated file holds.
    disk.volume.leave_free(0);
    let blobs = Vec::from_iter((0..16).map(|seed| set.send_blob("a", 512 << 10, seed)));
    set.send("a", "meanwhile");

    until("the report of the lag", || {
        lag_entries(&set, "a", "c").is_some_and(|entries| entries >= blobs.len() as u64)
    });
    assert!(!is_disk_full(&set, "a"));
    until("the alarm", || set.has_alarm("a", "replica-degraded"));
    assert_eq!(set.report("a")["tolerated_failures"], 0);

    disk.volume.remove_filler();
    set.await_identical_copies();
    set.hand_over_to("c");
    set.assert_orders("c", &["before", "meanwhile"]);
    set.assert_blobs("c", &blobs);
}

#[test]
#[ignore = "needs root"]
fn a_follower_that_is_low_on_space_is_named_and_does_not_count() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=data.min_free_bytes=32MiB");
    let disk = SmallDisk::mount(&set, "c");
    set.start_all();
    set.hand_over_to("a");

    disk.volume.leave_free(16 << 20);
    until("the alarm", || set.has_alarm("a", "replica-disk-low"));
    let status = set.done("a", "replica status");
    has(&status, "tolerated failures: 0");
    has(&status, "member c has 1");
    has(&status, "a majority have 32 MiB");
    until("the follower's alarm", || {
        set.has_alarm("b", "replica-disk-low")
    });
    has(&set.done("b", "replica status"), "tolerated failures: 0");
    set.send("a", "served");

    set.kill("b");
    until("the stop of producers", || is_disk_full(&set, "a"));

    disk.volume.remove_filler();
    until("the end of the alarms", || {
        !set.has_alarm("a", "replica-disk-low") && !is_disk_full(&set, "a")
    });
    set.assert_orders("a", &["served"]);
}

#[test]
#[ignore = "needs root"]
fn a_member_that_is_elected_without_space_lets_another_lead() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=data.min_free_bytes=32MiB");
    let disk = SmallDisk::mount(&set, "a");
    set.start_all();
    set.hand_over_to("a");

    // Only a can win the next election, because c misses a message.
    set.kill("c");
    set.send("a", "before");
    set.kill("b");
    set.kill("a");
    disk.volume.leave_free(16 << 20);

    set.start("a");
    set.start("c");
    assert_eq!(set.await_leader(), "c");

    set.start("b");
    until("the start of producers", || !is_disk_full(&set, "c"));
    set.send("c", "after");
    set.assert_orders("c", &["before", "after"]);
}

#[test]
#[ignore = "needs root"]
fn a_follower_that_a_backlog_has_filled_catches_up_once_that_is_consumed() {
    let mut set = ReplicaSet::new();
    set.flags.push(SMALL_WATERMARK_FLAG);
    let disk = SmallDisk::mount(&set, "c");
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "before");
    set.await_identical_copies();

    disk.volume.leave_free(9 << 20);
    let blobs = Vec::from_iter((0..12).map(|seed| set.send_blob("a", 2 << 20, seed)));
    until("the alarm", || set.has_alarm("a", "replica-degraded"));

    set.kill("c");
    set.start("c");
    set.assert_blobs("a", &blobs);
    set.await_healthy();
    set.await_identical_copies();
}

#[test]
#[ignore = "needs root"]
fn a_set_whose_disks_are_nearly_full_serves_after_all_members_are_killed() {
    let mut set = ReplicaSet::new();
    set.flags.push("--set=replication.log_bytes=256MiB");
    let _disks = FOUNDERS.map(|name| SmallDisk::mount_with(&set, name, 400 << 20));
    let leader = set.start_all();

    // No checkpoint is due yet, so a start has to apply all of this again.
    let blobs = Vec::from_iter((0..12).map(|seed| set.send_blob(leader, 2 << 20, seed)));
    set.kill_all();

    let leader = set.start_all();
    set.assert_blobs(leader, &blobs);
}

#[test]
#[ignore = "needs root"]
fn a_full_leader_without_a_better_successor_blocks_producers_and_serves_consumers() {
    let mut set = ReplicaSet::new();
    set.flags.push(SMALL_WATERMARK_FLAG);
    let [disk, follower_disks @ ..] = FOUNDERS.map(|name| SmallDisk::mount(&set, name));
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "one");
    set.send("a", "two");

    for follower_disk in &follower_disks {
        follower_disk.volume.leave_free(4 << 20);
    }
    until("the followers' lack of space", || is_disk_full(&set, "a"));
    let term = set.report("a")["term"].clone();
    disk.volume.leave_free(0);
    set.await_alarm("a", "replica-disk-low", "member a has 0 MiB");

    let mut producer = set.begin("b", "send orders blocked");
    let mut errors = BufReader::new(producer.0.stderr.take().unwrap());
    let mut reason = String::new();
    errors.read_line(&mut reason).unwrap();
    has(&reason, "disk");

    set.assert_orders("b", &["one", "two"]);

    // A leader that is low on space would hand over within this time.
    pause(Duration::from_secs(10));
    assert_eq!(set.await_leader(), "a");
    assert_eq!(set.report("a")["term"], term);
    assert_eq!(producer.0.try_wait().unwrap(), None);

    disk.volume.remove_filler();
    for follower_disk in &follower_disks {
        follower_disk.volume.remove_filler();
    }
    let status = await_some("the confirm", || producer.0.try_wait().unwrap());
    assert!(status.success());

    // The acknowledgements have reached the other copies.
    set.kill("a");
    let successor = set.await_leader();
    set.assert_orders(successor, &["blocked"]);
}

#[test]
#[ignore = "needs root"]
fn a_leader_with_a_full_disk_hands_over_once_to_a_member_with_space() {
    let mut set = ReplicaSet::new();
    set.flags.push(SMALL_WATERMARK_FLAG);
    let disk = SmallDisk::mount(&set, "a");
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "before");

    disk.volume.leave_free(1 << 20);
    let successor = await_some("a successor", || {
        let serves = |&name: &Name| set.report(name)["leader"] == name && set.is_ready(name);
        set.others("a").into_iter().find(serves)
    });
    let term = set.report(successor)["term"].clone();
    set.send(successor, "after");

    pause(Duration::from_secs(2));
    set.assert_orders(successor, &["before", "after"]);
    assert_eq!(set.report(successor)["term"], term);
}

#[test]
#[ignore = "needs root"]
fn a_leader_that_requires_more_space_than_its_followers_have_hands_over() {
    let mut set = ReplicaSet::new();
    let _disks = ["b", "c"].map(|name| SmallDisk::mount(&set, name));
    for name in FOUNDERS {
        set.start(name);
    }

    // The first member founds the set, and its default watermark exceeds the followers' volumes.
    let successor = await_some("a leader with a small disk", || {
        let serves = |&name: &Name| set.report(name)["leader"] == name && set.is_ready(name);
        set.others("a").into_iter().find(serves)
    });
    set.send(successor, "after");
    set.assert_orders("a", &["after"]);
}

#[test]
#[ignore = "needs root"]
fn consumers_drain_a_set_whose_followers_were_filled_during_a_large_message() {
    let mut set = ReplicaSet::new();
    set.flags.push(SMALL_WATERMARK_FLAG);
    let disks = ["b", "c"].map(|name| SmallDisk::mount(&set, name));
    set.start_all();
    set.hand_over_to("a");
    let blobs = Vec::from_iter((0..3).map(|seed| set.send_blob("a", 4 << 20, seed)));

    // The leader commits more of the message before it learns that the space is gone.
    let mut upload = Upload::begin(&set, "a", 16 << 20);
    upload.send(2 << 20);
    await_that("the start of the upload", || {
        Upload::is_stored_by(&set, "c")
    });
    for disk in &disks {
        disk.fill_at_once();
    }
    upload.send(8 << 20);
    await_that("the stop of producers", || is_disk_full(&set, "a"));
    drop(upload);

    set.assert_blobs("a", &blobs);
    await_that("the start of producers", || !is_disk_full(&set, "a"));
    set.send("a", "after");
    set.await_identical_copies();
    set.assert_orders("a", &["after"]);
}

/// Returns a set whose leader "a" has a backlog in `blobs` that does not fit on the disk of "c".
fn overfill_smallest_disk() -> (ReplicaSet, SmallDisk) {
    let mut set = ReplicaSet::new();
    // The leader's log keeps the whole backlog, so nothing else makes "c" skip it.
    set.flags.push("--set=replication.log_bytes=128MiB");
    set.flags.push(SMALL_WATERMARK_FLAG);
    let disk = SmallDisk::mount_with(&set, "c", 32 << 20);
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "kept");

    for seed in 0..8 {
        set.send_blob("a", 4 << 20, seed);
    }
    await_that("a full disk", || disk.volume.free_bytes() < 1 << 20);
    (set, disk)
}

#[test]
#[ignore = "needs root"]
fn the_member_with_the_smallest_disk_catches_up_after_a_purge() {
    let (set, _disk) = overfill_smallest_disk();

    set.done("a", "queue purge blobs --permanent");

    set.await_identical_copies();
    set.hand_over_to("c");
    assert!(!set.has_alarm("c", "replica-cannot-catch-up"));
    set.assert_orders("c", &["kept"]);
}

#[test]
#[ignore = "needs root"]
fn a_member_whose_disk_cannot_hold_the_journal_says_so() {
    let (set, _disk) = overfill_smallest_disk();

    set.await_alarm("c", "replica-cannot-catch-up", "");

    assert!(!set.is_ready("c"));
    assert_eq!(set.report("a")["tolerated_failures"], 0);
}
