//! A real process with default settings on a small file system that is filled to the last byte.
//!
//! `PACKHORSE_SMALL_DISK` names an empty directory on a small file system to use in place of a tmpfs.

use crate::storage::{SmallDisk, take_all_and_judge};
use packhorse_client_core::transaction::flags;
use packhorse_crash::transact::{Answer, Bench, QUEUE};
use packhorse_crash::{Broken, Broker, Producer, flush_paths};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) fn has_alarm(broker: &Broker) -> bool {
    broker.status()["alarms"]
        .as_array()
        .unwrap()
        .iter()
        .any(|alarm| alarm["code"] == "disk-full")
}

/// Appends to a file until not one more byte fits.
pub(crate) fn fill_to_the_last_byte(path: &Path) {
    let mut file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(path)
        .unwrap();
    for step in [1 << 20, 1024, 1] {
        let bytes = vec![1; step];
        while file.write_all(&bytes).is_ok() {}
    }
}

/// Returns whether the disk alarm is raised, and refills the disk if not. A broker that is low on space deletes its
/// unused segments, which can clear the alarm.
fn has_alarm_or_refill(broker: &Broker, filler: Option<&Path>) -> bool {
    let raised = has_alarm(broker);
    filler
        .into_iter()
        .filter(|_| !raised)
        .for_each(fill_to_the_last_byte);
    raised
}

/// Sends until the broker reports a full disk. With `filler`, another writer fills the disk in the middle of the
/// stream.
fn send_until_full(broker: &Broker, size: usize, filler: Option<&Path>) -> Producer {
    let stop = AtomicBool::new(false);
    let confirmed = AtomicU64::new(0);
    let to = broker.amqp();
    let mut producer = Producer::new(1, QUEUE, 200, size);
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                match producer.run(to, &stop, &confirmed) {
                    Err(Broken::Refused(why)) => assert!(why.ends_with("Rejected"), "{why}"),
                    end => end.unwrap(),
                }
            }
        });

        let waited = scope.spawn(|| {
            broker.until("producers have resumed", |_| {
                confirmed.load(Ordering::Relaxed) >= 3
            });
            filler.into_iter().for_each(fill_to_the_last_byte);

            let mut polls = 0;
            broker.until("the alarm lasts", |broker| {
                polls = if has_alarm_or_refill(broker, filler) {
                    polls + 1
                } else {
                    0
                };
                polls > 25
            });
        });

        if waited.join().is_err() {
            broker.signal(rustix::process::Signal::KILL);
        }
        stop.store(true, Ordering::Relaxed);

        // A large message that was being written when the disk filled up waits for space, and must then complete.
        if let Some(filler) = filler.filter(|_| size > 1 << 20) {
            std::fs::remove_file(filler).unwrap();
        }
        sending.join().unwrap();
    });
    producer
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_allows_drain_purge_delete_decisions_and_restarts_for_ten_cycles() {
    for path in flush_paths().iter() {
        fill_and_empty(path);
    }
}

/// Leaves a message to purge, a queue to delete and a prepared branch to decide once the disk is full.
fn prepare_work(bench: &mut Bench, branch: &str) {
    let mut manager = bench.manager();
    for queue in ["purged", "deleted"] {
        assert_eq!(manager.send(None, queue, 0).unwrap(), Answer::Accepted);
    }

    let txn = manager.begin(branch).unwrap();
    let answer = manager.send(Some(&txn), "decided", 7).unwrap();
    assert_eq!(answer, Answer::Staged);
    assert_eq!(manager.end(branch, flags::SUCCESS).unwrap(), 0);
    assert_eq!(bench.prepare(&mut manager, branch), 0);
}

/// Restarts the broker on a full disk, first after a graceful shutdown and then after a kill.
fn restart_while_full(bench: &mut Bench, filler: &std::path::Path) {
    for graceful in [true, false] {
        fill_to_the_last_byte(filler);
        if graceful {
            bench.shut_down();
        } else {
            bench.stop();
        }

        fill_to_the_last_byte(filler);
        bench.start();
        bench
            .broker()
            .until("the alarm is raised after a start", |broker| {
                has_alarm_or_refill(broker, Some(filler))
            });
    }
}

fn fill_and_empty(flush_path: &str) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let _tmpfs = match std::env::var_os("PACKHORSE_SMALL_DISK") {
        Some(disk) => {
            std::os::unix::fs::symlink(disk, &data).unwrap();
            None
        }
        None => Some(SmallDisk::new(&data, 32)),
    };
    let filler = data.join("filler");
    let mut bench = Bench::new(dir.path(), &["--set", flush_path]);

    for cycle in 0..10 {
        let by_another = cycle % 2 == 1;
        let size = [100_000, 5_000, 1_100_000][cycle % 3];
        let branch = format!("branch-{cycle}");
        let commit = cycle % 4 < 2;
        prepare_work(&mut bench, &branch);

        let producer = send_until_full(bench.broker(), size, by_another.then_some(&filler));
        restart_while_full(&mut bench, &filler);

        fill_to_the_last_byte(&filler);
        let mut manager = bench.manager();
        assert_eq!(bench.decide(&mut manager, &branch, commit), 0);
        assert_eq!(manager.take("decided").unwrap().len(), usize::from(commit));

        let broker = bench.broker();
        for path in ["purged/messages", "deleted?force"] {
            let (status, body) = broker.request("DELETE", &format!("/api/v1/queues/{path}"), "");
            assert_eq!(status / 100, 2, "{path}: {body}");
        }

        assert!(broker.queue("purged")["depth"] == 0 && broker.queue("deleted").is_null());
        print!("cycle {cycle}, bodies of {size} bytes, filled by another process: {by_another}: ");
        take_all_and_judge(broker, producer);
        if !by_another {
            broker.until("draining alone ends the alarm", |broker| !has_alarm(broker));
        }

        std::fs::remove_file(&filler).unwrap();
        broker.until("the alarm ends", |broker| !has_alarm(broker));
    }
}
