//! The journal on file systems that share blocks between files, or keep them only in memory.

use crate::full_disk::{fill_to_the_last_byte, has_alarm};
use crate::storage::{SmallDisk, take_all_and_judge};
use packhorse_crash::{Broker, Producer, flush_paths};
use rustix::mount::{UnmountFlags, unmount};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tempfile::TempDir;

/// The smallest size that `mkfs.xfs` accepts.
const VOLUME_BYTES: u64 = 300 << 20;

/// A broker's directory, whose data is on an XFS volume of its own.
struct Xfs {
    dir: TempDir,
    volume: PathBuf,
}

impl Xfs {
    fn new() -> Xfs {
        let dir = tempfile::tempdir().unwrap();
        let image = fs::File::create(dir.path().join("image")).unwrap();
        image.set_len(VOLUME_BYTES).unwrap();

        let volume = dir.path().join("volume");
        let xfs = Xfs { dir, volume };
        xfs.run("mkfs.xfs -q -m reflink=1 image && mkdir volume && mount -o loop image volume");
        xfs.run("mkdir volume/data && ln -s volume/data data");
        xfs
    }

    fn run(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).current_dir(self.dir.path());
        assert!(shell.status().unwrap().success(), "{script}");
    }

    /// Returns when the spare segments are written, because only written blocks are shared.
    fn start(&self, flush_path: &str) -> Broker {
        let broker = Broker::start(self.dir.path(), &["--set", flush_path]);
        broker.until("the spare segments are written", |_| {
            let pool = fs::read_dir(self.volume.join("data/pool")).unwrap();
            let spares = Vec::from_iter(pool.map(|spare| spare.unwrap().path()));
            spares.len() >= 2
                && spares
                    .iter()
                    .all(|spare| spare.extension().unwrap() == "free")
        });
        broker
    }

    /// A running broker may rename a file during the first attempt.
    fn copy_data(&self) {
        let copy = "cp -aT --reflink=always volume/data volume/copy";
        self.run(&format!("{copy} || {copy}"));
    }

    fn filler(&self) -> PathBuf {
        self.volume.join("filler")
    }
}

impl Drop for Xfs {
    fn drop(&mut self) {
        let _ = unmount(&self.volume, UnmountFlags::DETACH);
    }
}

fn send_backlog(broker: &Broker) -> Producer {
    let mut producer = Producer {
        most: 2000,
        ..Producer::new(1, "orders", 100, 200)
    };
    producer
        .run(broker.amqp(), &AtomicBool::new(false), &AtomicU64::new(0))
        .unwrap();
    producer
}

#[test]
#[ignore = "needs root and xfsprogs"]
fn a_directory_that_shares_blocks_with_its_copy_can_be_drained_on_a_full_disk() {
    for flush_path in flush_paths() {
        let xfs = Xfs::new();
        let broker = xfs.start(flush_path);
        let producer = send_backlog(&broker);
        broker.kill();
        xfs.copy_data();

        let broker = xfs.start(flush_path);
        fill_to_the_last_byte(&xfs.filler());
        take_all_and_judge(&broker, producer);
    }
}

#[test]
#[ignore = "needs root and xfsprogs"]
fn a_write_into_shared_blocks_waits_for_space() {
    for flush_path in flush_paths() {
        let xfs = Xfs::new();
        let broker = xfs.start(flush_path);
        let producer = send_backlog(&broker);
        xfs.copy_data();
        fill_to_the_last_byte(&xfs.filler());

        std::thread::scope(|scope| {
            scope.spawn(|| take_all_and_judge(&broker, producer));
            broker.logged(&["the reserve is used up"]);
            assert!(has_alarm(&broker));
            fs::remove_file(xfs.filler()).unwrap();
        });
        broker.until("the alarm ends", |broker| !has_alarm(broker));
    }
}

#[test]
#[ignore = "needs root"]
fn a_journal_in_memory_causes_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let _tmpfs = SmallDisk::new(&dir.path().join("data"), 32);

    Broker::start(dir.path(), &[]).logged(&["tmpfs", "loses all messages"]);
}
