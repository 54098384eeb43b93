//! Purges, deletions and restores need no space for bodies. Everything that a store writes is on one
//! ext4 volume, including PostgreSQL's write-ahead log.

use super::{exits, run};
use crate::cluster_view::has;
use crate::common::{Broker, packhorse, serve};
use packhorse_postgres::Postgres;
use packhorse_test_support::{Log, Volume, read_log, until};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;

/// Keeps the write-ahead log at one size, with a margin for checkpoints that come late.
const FIXED_LOG: [&str; 3] = [
    "min_wal_size=96MB",
    "max_wal_size=96MB",
    "checkpoint_completion_target=0.1",
];

#[derive(Clone, Copy)]
enum Store {
    Journal,
    /// With lines for `postgresql.conf`.
    Postgres(&'static [&'static str]),
}

const DEFAULT_POSTGRES: Store = Store::Postgres(&[]);

/// A broker whose store is on a volume of its own. The fields are dropped in this order.
struct Site {
    broker: Broker,
    server: Option<Postgres>,
    volume: Volume,
    dir: TempDir,
}

impl Site {
    fn start(store: Store, volume_mib: u64) -> Site {
        Site::start_with(store, volume_mib, &[])
    }

    fn start_with(store: Store, volume_mib: u64, flags: &[&str]) -> Site {
        // PostgreSQL's user must be able to enter the directory.
        let dir = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o755))
            .tempdir_in("/tmp")
            .unwrap();
        let volume = Volume::mount(dir.path(), volume_mib * MIB);

        let mut server = None;
        let mut command = serve(volume.path(), &[]);
        if let Store::Postgres(settings) = store {
            let started = Postgres::start_in(volume.path(), settings).expect("needs PostgreSQL");
            command = packhorse();
            command
                .args(["serve", "--node", "a", "--store", &started.url()])
                .args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"])
                .args(["--set", "store.lease_ms=10min"])
                .env("PGCONNECT_TIMEOUT", "60");
            server = Some(started);
        }

        let ready_file = dir.path().join("ready.json");
        command
            .args(flags)
            .args(["--shards", "2", "--ready-file"])
            .arg(&ready_file);
        let log = Log::File(dir.path().join("log"));
        Site {
            broker: Broker::spawn_logging(&mut command, &ready_file, log),
            server,
            volume,
            dir,
        }
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        run(&self.broker, line)
    }

    fn log(&self) -> String {
        read_log(&self.dir.path().join("log"))
    }

    fn leave_free(&self, bytes: u64) {
        // A new database has sparse files until its first checkpoint.
        if let Some(server) = &self.server {
            server.query("CHECKPOINT");
        }
        self.volume.leave_free(bytes);
    }

    /// Returns how much the store has written so far, in a unit that is finer than its files.
    fn written_bytes(&self) -> u64 {
        let Some(server) = &self.server else {
            return self.volume.used_bytes();
        };

        // The reserve follows the size of the tables with a delay.
        let sql = "SELECT pg_current_wal_insert_lsn() - '0/0' + pg_database_size('packhorse')
            - coalesce(pg_relation_size(to_regclass('packhorse.reserve')), 0)";
        server.query(sql)[0].parse().unwrap()
    }

    /// Runs `work`, which may write at most `limit` bytes, and must not fill the disk.
    #[track_caller]
    fn assert_writes_at_most(&self, limit: u64, work: impl FnOnce()) {
        // After a checkpoint, the first change to a page writes all of it to the log.
        if let Some(server) = &self.server {
            server.query("CHECKPOINT");
        }

        let before = self.written_bytes();
        work();
        has(&self.run("send other text"), "confirmed");

        let written = self.written_bytes().saturating_sub(before);
        println!("{written} bytes written, of at most {limit}");
        assert!(written <= limit, "{written} bytes, limit {limit}");
        assert!(!self.log().contains("is full"), "{}", self.log());
    }

    #[track_caller]
    fn restore(&self, queue: &str, count: u64) {
        let printed = self.run(&format!("queue restore {queue}"));
        has(&printed, &format!("{count} messages restored"));
        assert_eq!(self.broker.queue(queue)["depth"], count);
    }

    /// Checks that the bodies of a queue have survived.
    #[track_caller]
    fn receive(&self, queue: &str, count: u64, size: u64) {
        let count_text = count.to_string();
        let words = ["receive", queue, "--raw", "--count", &count_text];
        let output = self
            .broker
            .run(&[&words[..], &["--timeout", "2min"]].concat());
        assert_eq!(output.stdout.len() as u64, count * size);
    }
}

/// Returns what the references to so many messages may take, with a margin for the broker's own rows.
fn allowance(messages: u64) -> u64 {
    messages * 200 + 2 * MIB
}

/// Purges and restores a backlog, and then deletes and restores its queue.
fn remove_and_restore(site: &Site, count: u64, size: u64) {
    site.assert_writes_at_most(2 * allowance(count), || {
        site.run("queue purge q");
        site.restore("q", count);
        site.run("queue delete q --force");
        site.restore("q", count);
    });

    site.volume.remove_filler();
    site.receive("q", count, size);
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn a_backlog_is_removed_and_restored_without_space_for_its_bodies_on_postgres() {
    const COUNT: u64 = 5000;
    let site = Site::start(DEFAULT_POSTGRES, 200);
    site.run(&format!("send q --count {COUNT} --size 1500"));

    // That is one more file of the write-ahead log, and the reserve.
    site.leave_free(24 * MIB);
    remove_and_restore(&site, COUNT, 1500);
}

/// The subscriptions share one copy of the bodies, and there is no space for another.
fn delete_a_topic_and_restore_each_subscription(site: &Site, count: u64, free_mib: u64) {
    const SIZE: u64 = 100_000;
    let queues = Vec::from_iter((0..8).map(|number| format!("prices::s{number}")));
    for number in 0..queues.len() {
        site.run(&format!("subscription create s{number} --topic prices"));
    }
    site.run(&format!(
        "send topic://prices --count {count} --size {SIZE}"
    ));

    site.leave_free(free_mib * MIB);
    site.assert_writes_at_most(count * SIZE, || {
        site.run("topic delete prices --force");
        for queue in &queues {
            site.restore(queue, count);
        }
    });

    for queue in &queues {
        site.receive(queue, count, SIZE);
    }
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn subscriptions_that_share_bodies_all_return_on_postgres() {
    let site = Site::start(DEFAULT_POSTGRES, 200);
    delete_a_topic_and_restore_each_subscription(&site, 40, 24);
}

#[test]
#[ignore = "needs root"]
fn subscriptions_that_share_bodies_all_return() {
    let site = Site::start(Store::Journal, 200);
    delete_a_topic_and_restore_each_subscription(&site, 100, 80);
}

/// Fills 73 % of the volume with two backlogs that share their files, and purges and restores one.
fn restore_one_of_two_interleaved_backlogs(site: &Site) {
    const SIZE: u64 = 100_000;
    const BURST: u64 = 20;
    let capacity = site.volume.used_bytes() + site.volume.free_bytes();

    let mut count = 0;
    while site.volume.used_bytes() < capacity * 73 / 100 {
        for queue in ["kept", "purged"] {
            site.run(&format!("send {queue} --count {BURST} --size {SIZE}"));
        }
        count += BURST;
    }

    site.assert_writes_at_most(count * SIZE / 2, || {
        site.run("queue purge purged");
        site.restore("purged", count);
    });
    for queue in ["kept", "purged"] {
        site.receive(queue, count, SIZE);
    }
}

#[test]
#[ignore = "needs root"]
fn one_of_two_interleaved_backlogs_is_restored() {
    restore_one_of_two_interleaved_backlogs(&Site::start(Store::Journal, 128));
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn one_of_two_interleaved_backlogs_is_restored_on_postgres() {
    restore_one_of_two_interleaved_backlogs(&Site::start(DEFAULT_POSTGRES, 160));
}

/// Returns a site with the queue `bench`, which retains its messages.
fn start_retaining(volume_mib: u64, flags: &[&str]) -> Site {
    let site = Site::start_with(Store::Postgres(&FIXED_LOG), volume_mib, flags);
    site.run("queue create bench --retain 24h");

    // PostgreSQL stops if it cannot create a file for its log, so it gets enough to recycle.
    let server = site.server.as_ref().unwrap();
    for _ in 0..4 {
        server.query("SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()");
    }
    server.query("CHECKPOINT");
    site
}

/// Passes `rounds` times 2 MB through a queue with retention, on a volume with `free_mib` for it.
fn outgrow_the_volume(free_mib: u64, rounds: u64, flags: &[&str]) -> Site {
    let site = start_retaining(200 + free_mib, flags);
    site.run("send waiting untouched");
    site.volume.leave_free(free_mib * MIB);

    for _ in 0..rounds {
        site.run("bench --count=250 --size=7900 --window=20 --quiet");
    }

    // This alarm would mean that an attempt to make room has failed.
    let log = site.log();
    has(&log, "removed early");
    assert!(!log.contains("acknowledgements are paused"), "{log}");
    assert!(site.broker.queue("bench")["retained"].as_u64() > Some(0));
    has(&site.run("receive waiting --count 1"), "untouched");
    site
}

/// Checks that no write has found the disk full, and that more than `retained_mib` are still
/// retained. Returns the free bytes.
fn assert_headroom(site: &Site, retained_mib: u64) -> u64 {
    let server_log = site.server.as_ref().unwrap().log();
    assert!(!server_log.contains("No space left"), "{server_log}");

    let free = site.volume.free_bytes();
    let retained = site.broker.queue("bench")["retained_bytes"].as_u64();
    println!("{free} bytes are free, and {retained:?} are retained");
    assert!(retained > Some(retained_mib * MIB));
    free
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn retained_messages_stay_within_the_limit_and_nothing_fills_the_volume_on_postgres() {
    // Without giving way, the history and the reserve would fill the volume.
    let site = outgrow_the_volume(60, 20, &["--set=store.max_bytes=16MiB"]);
    assert!(assert_headroom(&site, 6) > 20 * MIB);
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn the_oldest_retained_messages_give_way_on_a_full_volume_on_postgres() {
    outgrow_the_volume(5, 6, &[]);
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn the_reserve_gives_way_to_the_catalog_on_postgres() {
    let site = start_retaining(200, &[]);
    let reserve = "SELECT pg_relation_size(to_regclass('packhorse.reserve')) = 512 << 10";
    site.run("bench --count=250 --size=7900 --window=20 --quiet");

    // A reserve that is still growing would find the disk full first, and new policies would be refused.
    let is_whole = "SELECT pg_relation_size(to_regclass('packhorse.reserve')) >= 8 << 20";
    until("a whole reserve", || {
        site.server.as_ref().unwrap().query(is_whole) == ["t"]
    });
    site.volume.leave_free(0);

    // The catalog's log must grow for these, and the tables of messages need not.
    let has_made_room = (0..100).any(|number| {
        let name = format!("{number:x>200}");
        site.run(&format!("policy set {name} --match {name} max_messages=5"));
        site.server.as_ref().unwrap().query(reserve) == ["t"]
    });
    assert!(has_made_room, "{}", site.log());
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn non_persistent_messages_are_removed_and_restored_without_being_written_on_postgres() {
    const COUNT: u64 = 300;
    const SIZE: u64 = 100_000;
    let site = Site::start(DEFAULT_POSTGRES, 200);
    site.run(&format!(
        "send q --count {COUNT} --size {SIZE} --durable=false"
    ));

    site.leave_free(24 * MIB);
    remove_and_restore(&site, COUNT, SIZE);
}

/// Purges a backlog, and lets another one take its space.
fn restore_after_a_low_disk(site: &Site, free_mib: u64) {
    const SENT: u64 = 2000;
    site.run(&format!("send q --count {SENT} --size 7900"));
    site.run("queue purge q");
    site.leave_free(free_mib * MIB);

    while !site.log().contains("removed early") {
        site.run("send other --count 100 --size 7900");
    }
    site.volume.remove_filler();

    let printed = exits(1, &site.broker, "queue restore q");
    let restored = site.broker.queue("q")["depth"].as_u64().unwrap();
    let missing = SENT - restored;
    has(&printed, &format!("{missing} messages cannot be restored"));
}

#[test]
#[ignore = "needs root"]
fn a_restore_names_what_a_low_disk_has_dropped() {
    restore_after_a_low_disk(&Site::start(Store::Journal, 128), 60);
}

#[test]
#[ignore = "needs PostgreSQL and root"]
fn a_restore_names_what_a_low_disk_has_dropped_on_postgres() {
    restore_after_a_low_disk(&start_retaining(240, &[]), 2);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL and root"]
    fn backlogs_that_fill_two_thirds_of_the_volume_are_removed_and_restored_on_postgres() {
        for size in [100, 1000, 10_000, 100_000] {
            let site = Site::start(DEFAULT_POSTGRES, 400);
            let burst = 8 * MIB / (size + 200);

            let mut count = 0;
            while site.volume.used_bytes() < 2 * site.volume.free_bytes() {
                site.run(&format!("send q --count {burst} --size {size}"));
                count += burst;
            }
            println!("{count} messages of {size} bytes");

            site.assert_writes_at_most(2 * allowance(count), || {
                site.run("queue purge q");
                site.restore("q", count);
                site.run("queue delete q --force");
                site.restore("q", count);
            });
            site.receive("q", 100, size);
        }
    }

    #[test]
    #[ignore = "needs PostgreSQL and root"]
    fn subscriptions_that_share_30_mb_all_return_on_postgres() {
        let site = Site::start(DEFAULT_POSTGRES, 400);
        delete_a_topic_and_restore_each_subscription(&site, 300, 180);
    }

    #[test]
    #[ignore = "needs root"]
    fn subscriptions_that_share_30_mb_all_return() {
        let site = Site::start(Store::Journal, 400);
        delete_a_topic_and_restore_each_subscription(&site, 300, 180);
    }

    #[test]
    #[ignore = "needs root"]
    fn one_of_two_long_interleaved_backlogs_is_restored() {
        restore_one_of_two_interleaved_backlogs(&Site::start(Store::Journal, 1024));
    }

    #[test]
    #[ignore = "needs PostgreSQL and root"]
    fn retained_messages_give_way_many_times_on_postgres() {
        for (free_mib, limit, rounds, retained_mib) in
            [(40, "8MiB", 120, 0), (250, "110MiB", 400, 64)]
        {
            let limit = format!("--set=store.max_bytes={limit}");
            assert_headroom(
                &outgrow_the_volume(free_mib, rounds, &[&limit]),
                retained_mib,
            );
        }
    }
}
