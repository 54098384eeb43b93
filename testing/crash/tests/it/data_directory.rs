//! The data directory of a real process: damaged files, the lock, permissions, descriptors and size.

use crate::storage::take_all_and_judge;
use packhorse_crash::{Broker, Producer, Reader, serve};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64};

const SMALL: [&str; 2] = ["--set", "data.segment_bytes=1048576"];
/// A body size that is stored in a file of its own.
const LARGE: usize = 1_100_000;

fn producer() -> Producer {
    Producer::new(1, "orders", 4, 100)
}

fn send(broker: &Broker, producer: &mut Producer, count: usize, size: usize) {
    producer.most = producer.sent.len() + count;
    producer.size = size;
    let end = producer.run(broker.amqp(), &AtomicBool::new(false), &AtomicU64::new(0));
    end.unwrap_or_else(|broken| panic!("{broken:?}\n{}", broker.log_tail()));
}

/// Returns a path and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(path)
        .into_iter()
        .flatten()
        .flat_map(|entry| tree(&entry.unwrap().path()));
    below.chain([path.to_owned()]).collect()
}

type Snapshot = BTreeMap<String, Vec<u8>>;

fn snapshot(data: &Path) -> Snapshot {
    let files = tree(data).into_iter().filter(|path| path.is_file());
    files
        .map(|path| {
            (
                path.strip_prefix(data).unwrap().display().to_string(),
                fs::read(path).unwrap(),
            )
        })
        .collect()
}

/// Starts a broker on these files, and returns whether it refused to start. It must either deliver all messages, or
/// exit with 65, name the file `damaged` and change nothing.
fn is_refused(mut files: Snapshot, damaged: &str, messages: usize) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for (name, bytes) in &files {
        fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
        fs::write(data.join(name), bytes).unwrap();
    }

    match Broker::from_command(dir.path(), serve(dir.path(), &SMALL)) {
        Ok(broker) => {
            assert_eq!(broker.queue("orders")["depth"], messages, "{damaged}");
            let read = Reader::open(&broker, "orders", 100)
                .and_then(|mut reader| reader.take(messages))
                .unwrap();
            assert!(
                read.iter()
                    .map(|message| message.number)
                    .eq(0..messages as u64),
                "{damaged}"
            );
            false
        }
        Err(ended) => {
            assert!(
                ended.code == Some(65) && ended.last().contains(damaged),
                "{damaged}: {ended:?}"
            );
            let after = snapshot(&data);
            files.insert("LOCK".into(), after["LOCK"].clone());
            assert!(after == files, "{damaged}: the refused start changed files");
            true
        }
    }
}

#[test]
fn damage_to_any_file_of_a_killed_broker_is_recovered_or_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let mut producer = producer();
    for life in 0..3 {
        let broker = Broker::start(dir.path(), &SMALL);
        send(&broker, &mut producer, 3, 100);
        if life == 0 {
            send(&broker, &mut producer, 1, LARGE);
            broker.signal(rustix::process::Signal::TERM);
            broker.end();
        }
    }

    let mut whole = snapshot(&dir.path().join("data"));
    // Keep only one spare segment, because they are all alike.
    let mut spares = 0..;
    whole.retain(|name, _| !name.starts_with("pool/") || spares.next() == Some(0));
    assert!(whole.contains_key("ckpt.A"));

    for (name, bytes) in &whole {
        let head = bytes.len().min(512);
        let versions = [
            None,
            Some(Vec::new()),
            Some(bytes[..(bytes.len() / 2).min(8192)].to_vec()),
            Some([&vec![0; head], &bytes[head..]].concat()),
            Some(vec![0; bytes.len()]),
            Some(vec![0xa5; bytes.len()]),
        ];

        let is_needed =
            name == "STORE" || name.starts_with("journal/") || name.starts_with("large/");
        for (n, version) in versions.into_iter().enumerate() {
            let mut files = whole.clone();
            files.remove(name);
            files.extend(version.map(|bytes| (name.clone(), bytes)));
            assert_eq!(
                is_refused(files, name, producer.sent.len()),
                is_needed,
                "{name}, damage {n}"
            );
        }
    }

    for folder in ["journal/", "large/", "pool/"] {
        let mut files = whole.clone();
        files.retain(|name, _| !name.starts_with(folder));
        assert_eq!(
            is_refused(files, folder, producer.sent.len()),
            folder != "pool/"
        );
    }
}

#[test]
fn a_setting_starts_the_broker_without_the_file_of_a_large_message() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &SMALL);
    let mut producer = producer();
    send(&broker, &mut producer, 1, LARGE);
    send(&broker, &mut producer, 1, 100);
    broker.kill();
    fs::remove_dir_all(dir.path().join("data/large")).unwrap();

    let broker = Broker::start(dir.path(), &["--set", "data.allow_damaged_messages=true"]);
    assert_eq!(
        Reader::open(&broker, "orders", 10)
            .unwrap()
            .take(1)
            .unwrap()[0]
            .number,
        1
    );

    broker.until("the loss is counted", |broker| {
        broker.queue("orders")["damaged"] == 1
    });
}

#[test]
fn a_second_broker_is_refused_with_the_holders_pid_whatever_happened_to_the_lock_file() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &SMALL);
    let assert_refused = || {
        let ended = Broker::from_command(dir.path(), serve(dir.path(), &[]))
            .err()
            .expect("the directory is in use");
        assert!(
            ended.code == Some(66)
                && ended
                    .log
                    .contains(&format!("(pid {})", broker.facts()["pid"])),
            "{ended:?}"
        );
        fs::remove_file(dir.path().join("broker.log")).unwrap();
    };

    assert_refused();
    fs::remove_file(dir.path().join("data/LOCK")).unwrap();
    assert_refused();

    fs::write(dir.path().join("data/LOCK"), "1").unwrap();
    assert_refused();
}

#[test]
fn a_broker_follows_its_moved_directory_and_ends_when_it_is_deleted() {
    let [dir, moved] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let broker = Broker::start(dir.path(), &SMALL);
    let mut producer = producer();
    fs::rename(dir.path().join("data"), moved.path().join("data")).unwrap();

    let _successor = Broker::start(dir.path(), &SMALL);
    send(&broker, &mut producer, 20, 100_000);
    send(&broker, &mut producer, 1, LARGE);
    broker.kill();

    let broker = Broker::start(moved.path(), &SMALL);
    take_all_and_judge(&broker, producer);
    broker.until("the journal is deleted", |_| {
        fs::remove_dir_all(moved.path().join("data/journal")).is_ok()
    });
    assert_eq!(broker.end().code, Some(70));
}

/// Starts a broker from a shell that runs `setup` first.
fn start_after(dir: &Path, setup: &str) -> Broker {
    let serve = serve(dir, &SMALL);
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("{setup}; exec \"$@\""), "sh"])
        .arg(serve.get_program())
        .args(serve.get_args());
    Broker::from_command(dir, shell).unwrap_or_else(|ended| panic!("{ended:?}"))
}

#[test]
fn only_the_owner_can_access_new_files() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_after(dir.path(), "umask 0");
    send(&broker, &mut producer(), 1, LARGE);
    broker.signal(rustix::process::Signal::TERM);
    broker.end();

    for path in tree(&dir.path().join("data")) {
        let expected = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(
            path.metadata().unwrap().mode() & 0o777,
            expected,
            "{}",
            path.display()
        );
    }
}

#[test]
fn more_files_than_descriptors_are_written_recovered_and_read() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_after(dir.path(), "ulimit -n 60");
    let mut producer = producer();
    send(&broker, &mut producer, 30, LARGE);
    send(&broker, &mut producer, 30, 600_000);
    broker.kill();
    take_all_and_judge(&start_after(dir.path(), "ulimit -n 60"), producer);
}

#[test]
fn kills_leave_the_directory_within_one_segment_of_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut producer = producer();
    for life in 0..9 {
        let broker = Broker::start(dir.path(), &[]);
        // Every other run leaves a message in its segment.
        send(&broker, &mut producer, life % 2, 100);
        broker.kill();

        let bytes: u64 = tree(&dir.path().join("data"))
            .iter()
            .map(|path| path.metadata().unwrap().len())
            .sum();
        assert!(
            bytes >> 20 <= 144 + 64,
            "{} MiB after life {life}",
            bytes >> 20
        );
    }
    take_all_and_judge(&Broker::start(dir.path(), &[]), producer);
}
