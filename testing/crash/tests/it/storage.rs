//! Storage that fails or fills up under load. The broker must confirm only durable messages and report the problem, and
//! the next start must find every confirmed message.
//!
//! A write that fails without load and a start without free space are tested in `testing/system/tests/it/start.rs`.

use packhorse_crash::{Books, Broken, Broker, Consumer, Producer, serve};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A tmpfs of a few MiB, which is unmounted on drop.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts the tmpfs.
    pub(crate) fn new(at: &Path, mib: u32) -> SmallDisk {
        std::fs::create_dir_all(at).unwrap();
        let size = std::ffi::CString::new(format!("size={mib}m")).unwrap();
        mount(
            "tmpfs",
            at,
            "tmpfs",
            MountFlags::empty(),
            Some(size.as_c_str()),
        )
        .expect("mounting a file system needs root");
        SmallDisk(at.into())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

type Worker = std::thread::JoinHandle<(Producer, Result<(), Broken>)>;

/// Starts a producer on its own thread. Also returns its count of confirms.
fn produce(broker: &Broker, most: usize) -> (Worker, Arc<AtomicU64>) {
    let confirmed = Arc::new(AtomicU64::new(0));
    let to = broker.amqp();
    let counter = Arc::clone(&confirmed);
    let worker = std::thread::spawn(move || {
        let mut producer = Producer {
            most,
            ..Producer::new(1, "orders", 500, 2_000)
        };
        let end = producer.run(to, &AtomicBool::new(false), &counter);
        (producer, end)
    });
    (worker, confirmed)
}

/// Drains the queue, and checks the deliveries against the producer's records.
pub(crate) fn take_all_and_judge(broker: &Broker, producer: Producer) {
    let done = Arc::new(AtomicBool::new(false));
    let to = broker.amqp();
    let stop = Arc::clone(&done);
    let consumer = std::thread::spawn(move || {
        let mut consumer = Consumer::new("orders", 300);
        let end = consumer.run(to, &stop, &AtomicU64::new(0));
        (consumer, end)
    });
    broker.until("the queue is empty", |broker| {
        broker.queue("orders")["depth"] == 0 || consumer.is_finished()
    });
    done.store(true, Ordering::Relaxed);

    let (consumer, end) = consumer.join().unwrap();
    end.unwrap_or_else(|broken| panic!("{broken:?}\n{}", broker.log_tail()));
    let books = Books {
        sent: [(1, producer.sent)].into(),
        received: consumer.received,
        orderly: Vec::new(),
    };
    assert_eq!(books.judge(), Vec::<String>::new());

    println!(
        "{} confirmed, {} received",
        books.confirmed(),
        books.received.len()
    );
}

#[test]
fn a_write_that_fails_under_load_ends_the_process_with_70_and_one_sentence() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--set", "data.segment_bytes=1048576"]);
    let (worker, confirmed) = produce(&broker, usize::MAX);
    broker.until("confirms come", |_| {
        confirmed.load(Ordering::Relaxed) > 1000
    });

    let pid = broker.facts()["pid"]
        .as_i64()
        .and_then(|pid| Pid::from_raw(pid as i32));

    // Writes beyond this limit fail, as on a broken disk. They also raise `SIGXFSZ`, which does not terminate the
    // broker.
    let none = Rlimit {
        current: Some(4096),
        maximum: Some(4096),
    };
    prlimit(pid, Resource::Fsize, none).unwrap();

    let ended = broker.end();
    assert_eq!(ended.code, Some(70), "{}", ended.log);
    assert!(
        ended.last().contains("the storage failed") && ended.last().contains("start again"),
        "{}",
        ended.last()
    );

    let errors = ended
        .log
        .lines()
        .filter(|line| line.contains("ERROR"))
        .count();
    assert_eq!(errors, 1, "one line: {}", ended.log);

    let (producer, end) = worker.join().unwrap();
    assert!(
        matches!(end, Err(Broken::Lost(_) | Broken::Closed { .. })),
        "{end:?}"
    );

    let broker = Broker::start(dir.path(), &[]);
    take_all_and_judge(&broker, producer);
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_pauses_confirms_until_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let _disk = SmallDisk::new(&data, 32);
    let filler = data.join("filler");
    std::fs::write(&filler, vec![1; 16 << 20]).unwrap();

    let flags = ["--set", "data.segment_bytes=1048576"];
    let broker = Broker::start(dir.path(), &flags);
    // These messages need more than the 16 MiB that are free, but fit once the filler is removed.
    let (worker, confirmed) = produce(&broker, 9_000);
    let mut seen = 0;
    let mut same = 0;
    broker.until("the disk is full", |_| {
        let now = confirmed.load(Ordering::Relaxed);
        same = if now == seen && now > 0 { same + 1 } else { 0 };
        seen = now;
        same > 50
    });
    assert!(seen < 9_000, "it all went onto a disk that is smaller");
    assert_eq!(broker.get("/healthz").0, 200, "waiting is not failing");

    println!("full at {seen} of 9,000");
    let alarms = broker.status()["alarms"].clone();
    assert_eq!(alarms[0]["code"], "disk-full", "{alarms}");

    let log_count = |broker: &Broker, text: &str| {
        broker
            .log()
            .lines()
            .filter(|line| line.contains(text))
            .count()
    };
    broker.until("the operator is told", |broker| {
        log_count(broker, "WARN the disk of the data directory is full") == 1
    });
    std::fs::remove_file(&filler).unwrap();
    broker.until("it goes on", |_| confirmed.load(Ordering::Relaxed) == 9_000);

    let (producer, end) = worker.join().unwrap();
    end.unwrap();
    broker.until("the operator is told", |broker| {
        log_count(broker, "there is room again") == 1
    });
    assert_eq!(broker.status()["alarms"].as_array().map(Vec::len), Some(0));
    assert_eq!(
        log_count(&broker, "directory is full"),
        1,
        "once, not at each attempt"
    );

    broker.kill();
    let broker = Broker::start(dir.path(), &flags);
    take_all_and_judge(&broker, producer);
}

#[test]
#[ignore = "needs root"]
fn a_start_on_a_full_disk_exits_with_70_and_states_the_space_needed() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let _disk = SmallDisk::new(&data, 2);
    let ended = Broker::from_command(dir.path(), serve(dir.path(), &[]))
        .err()
        .expect("2 MiB are no room for a segment");
    assert_eq!(ended.code, Some(70), "{}", ended.log);

    let last = ended.last();
    assert!(
        last.contains("no space")
            && last.contains(&data.display().to_string())
            && last.contains("bytes"),
        "{last}"
    );
}
