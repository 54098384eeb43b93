//! Retained messages give way before the journal's disk blocks a producer.

use super::{bodies, exits, run};
use crate::cluster_view::has;
use crate::common::{Broker, serve};
use crate::database::faults::Mount;
use packhorse_test_support::Log;
use rustix::mount::{MountFlags, mount};
use std::ffi::CStr;
use tempfile::{NamedTempFile, TempDir};

/// A broker on a disk of its own. The fields are dropped in this order.
struct SmallDisk {
    broker: Broker,
    log: NamedTempFile,
    _mount: Mount,
    _dir: TempDir,
}

impl SmallDisk {
    fn start(size: &CStr) -> SmallDisk {
        let dir = tempfile::tempdir().unwrap();
        let disk = Mount(dir.path().into());
        mount("tmpfs", &disk.0, "tmpfs", MountFlags::empty(), Some(size)).unwrap();

        let log = NamedTempFile::new().unwrap();
        let ready_file = dir.path().join("ready.json");
        let mut command = serve(dir.path(), &["--ready-file", ready_file.to_str().unwrap()]);
        let broker = Broker::spawn_logging(&mut command, &ready_file, Log::File(log.path().into()));
        SmallDisk {
            broker,
            log,
            _mount: disk,
            _dir: dir,
        }
    }

    #[track_caller]
    fn assert_never_full(&self) {
        let log = std::fs::read_to_string(&self.log).unwrap();
        assert!(!log.contains("is full"), "{log}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_fills_with_retained_messages_blocks_no_producer() {
    const ROUNDS: u64 = 40;
    let site = SmallDisk::start(c"size=64m");
    let broker = &site.broker;

    run(broker, "queue create q --retain 24h");
    run(broker, "send waiting old");
    let since_ms = || broker.queue("q")["retained_since_ms"].as_i64().unwrap();
    let created_ms = since_ms();

    // Each round has 4 MiB. A message of 2 MiB has its own file.
    for round in 0..ROUNDS {
        let (count, size) = if round % 4 == 0 {
            (2, "2MiB")
        } else {
            (64, "64KiB")
        };
        run(
            broker,
            &format!("send q --count {count} --size {size} --correlation-id round-{round}"),
        );
        broker.run(&["receive", "q", "--raw", "--count", &count.to_string()]);
        site.assert_never_full();
    }

    assert!(since_ms() > created_ms + 10, "{}", broker.queue("q"));
    exits(1, broker, "message trace round-0");
    has(
        &run(broker, &format!("message trace round-{}", ROUNDS - 1)),
        "acknowledged",
    );
    assert_eq!(bodies(broker, "waiting"), "old");
}

#[test]
#[ignore = "needs root"]
fn a_replay_of_large_messages_frees_the_space_of_those_that_it_has_copied() {
    let site = SmallDisk::start(c"size=128m");
    let broker = &site.broker;
    run(broker, "queue create q --retain 24h");

    // The disk cannot hold these twice beside its journal. Many more would be trimmed before the
    // replay begins.
    run(broker, "send q --count 27 --size 2MiB");
    broker.run(&["receive", "q", "--raw", "--count", "27"]);

    has(
        &run(broker, "queue replay q --since 1h --to copies"),
        "27 messages replayed",
    );
    assert_eq!(broker.queue("copies")["depth"], 27);
    has(&run(broker, "send other text"), "confirmed");
}
