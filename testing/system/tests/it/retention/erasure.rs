//! A backup has nothing of the messages that were erased before it.

use super::{consume, exits, run};
use crate::cluster_view::{cluster, has};
use crate::common::{Broker, packhorse};
use crate::database::faults::Mount;
use crate::journal::{SMALL, journal};
use packhorse_client::{AckMode, ConnectOptions, ConsumerOptions};
use rustix::mount::{MountFlags, mount};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// Occurs in everything that belongs to the customer.
pub(crate) const SECRET: &str = "Erika-Mustermann";
const CUSTOMER: &str = "--selector \"customer = 'Erika-Mustermann'\"";

/// Returns the files below `dir` that contain `text`.
fn files_with(dir: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if String::from_utf8_lossy(&fs::read(&path).unwrap()).contains(text) {
            found.push(path);
        }
    }
    found
}

/// Rejects the first message of `orders`, with the customer's name in the reason.
#[tokio::main(flavor = "current_thread")]
async fn reject(broker: &Broker) {
    let options = ConnectOptions::new(format!("amqp://{}", broker.amqp())).unwrap();
    let connection = options.connect().await.unwrap();
    let session = connection.session_with(AckMode::Individual).await.unwrap();
    let options = ConsumerOptions::new().prefetch(0);
    let consumer = session.consumer_with("orders", options).await.unwrap();

    let delivery = consumer.receive().await.unwrap();
    delivery.reject(SECRET).unwrap();
    connection.close().await.unwrap();
}

/// Leaves a customer's text in dead letters and in retained, waiting and large messages, between
/// those of others. Then removes it as the manual says.
pub(crate) fn send_and_erase(broker: &Broker, dir: &Path) {
    let large = dir.join("large.txt");
    fs::write(&large, SECRET.repeat(100_000)).unwrap();
    let of_customer = format!("--property customer={SECRET}");

    run(broker, "queue create failed");
    run(
        broker,
        "queue create orders --retain 1h --dead-letter failed",
    );
    for line in [
        format!("send orders rejected {of_customer}"),
        format!("send orders --file {} {of_customer}", large.display()),
        "send orders kept-retained".into(),
        format!("send orders {SECRET} --message-id {SECRET} {of_customer}"),
        "send orders kept-waiting".into(),
    ] {
        run(broker, &line);
    }
    reject(broker);
    consume(broker, "orders", 2);

    for queue in ["orders", "failed"] {
        let delete = format!("message delete {queue} {CUSTOMER} --permanent --cluster");
        has(&run(broker, &delete), "1 message");
        run(broker, &format!("queue erase {queue} {CUSTOMER}"));
    }
}

fn assert_erased(backup: &Path) {
    assert_eq!(files_with(backup, SECRET), [] as [PathBuf; 0]);
    for kept in ["kept-retained", "kept-waiting"] {
        assert_eq!(files_with(backup, kept).len(), 1, "{kept}");
    }
}

#[test]
fn a_backup_lacks_erased_text_and_restores_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let back_up = |broker: &Broker, name: &str, flags: &str| {
        let target = dir.path().join(name).join("data");
        let printed = run(broker, &format!("backup {} {flags}", target.display()));
        has(&printed, "1 message in 2 queues");
        target
    };

    let broker = Broker::start(dir.path(), &SMALL);
    send_and_erase(&broker, dir.path());
    let whole_files = back_up(&broker, "whole", "--no-rewrite");
    assert!(!files_with(&whole_files, SECRET).is_empty());
    assert_erased(&back_up(&broker, "running", ""));

    broker.kill();
    let broker = Broker::start(dir.path(), &SMALL);
    let backup = back_up(&broker, "restarted", "");
    assert_erased(&backup);

    let segments = fs::read_dir(backup.join("journal")).unwrap();
    let bytes: u64 = segments
        .map(|entry| entry.unwrap().metadata().unwrap().len())
        .sum();
    assert!(bytes < 1 << 20, "the segments have {bytes} bytes");
    assert!(backup.join("BACKUP").exists() && !backup.join("rewrite.tmp").exists());
    assert_eq!(journal(dir.path(), "verify restarted/data").code, 0);

    let restored = Broker::start(&dir.path().join("restarted"), &SMALL);
    has(&run(&restored, "queue replay orders"), "1 message replayed");
    has(
        &consume(&restored, "orders", 2),
        "kept-waiting\nkept-retained",
    );
}

#[test]
fn the_backup_of_a_cluster_lacks_erased_text() {
    let (dir, [a, b]) = cluster();
    send_and_erase(&a, dir.path());

    let backup = dir.path().join("backup");
    run(&b, &format!("backup {} --cluster", backup.display()));
    assert_erased(&backup);
}

#[test]
#[ignore = "needs root"]
fn a_backup_that_cannot_be_rewritten_is_kept_and_says_so() {
    let (dir, broker) = super::start();
    run(&broker, "send orders --size 6MiB");

    let disk = Mount(dir.path().join("disk"));
    fs::create_dir(&disk.0).unwrap();
    mount("tmpfs", &disk.0, "tmpfs", MountFlags::empty(), c"size=10m").unwrap();

    let printed = exits(1, &broker, &format!("backup {}/data", disk.0.display()));
    has(&printed, "complete and intact, but may still have the text");
    has(&printed, "the target disk is full");
    assert!(!disk.0.join("data/rewrite.tmp").exists());
    has(&journal(&disk.0, "verify data").stdout, "1 message");
}

/// The backup before an upgrade is the way back, so the older broker must be able to open it.
#[test]
fn the_backup_of_an_older_broker_keeps_its_format() {
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../core/journal/tests/fixtures/v10");
    let mut stream = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\npackhorse-backup-1 1\n".to_vec();
    for (file, path) in [
        ("0000000100000001", "large/0000000100000001"),
        ("00000001.seg", "journal/00000001.seg"),
        ("00000003.seg", "journal/00000003.seg"),
        ("00000005.seg", "journal/00000005.seg"),
        ("ckpt.A", "ckpt.A"),
        ("ckpt.B", "ckpt.B"),
        ("STORE", "STORE.tmp"),
    ] {
        let mut bytes = fs::read(fixture.join(file)).unwrap();
        if file.ends_with(".seg") {
            // A fixture lacks its trailing zeros. The header has the size of the file.
            let size = u64::from_le_bytes(bytes[56..64].try_into().unwrap());
            bytes.resize(size as usize, 0);
        }

        write!(stream, "file {path}\ndata {}\n", bytes.len()).unwrap();
        stream.extend(bytes);
    }
    stream.extend(b"end\n");

    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    let mut command = packhorse();
    command
        .arg("backup")
        .arg(dir.path())
        .args(["--url", &url, "--node", "a"]);
    let child = command.stdout(Stdio::piped()).spawn().unwrap();

    let (mut socket, _) = listener.accept().unwrap();
    drop(listener);
    let mut request = BufReader::new(&socket).lines();
    assert!(request.any(|line| line.unwrap().is_empty()));
    socket.write_all(&stream).unwrap();

    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    has(&printed, "warning: the broker is of an older version");
    let store = |dir: &Path| fs::read(dir.join("STORE")).unwrap();
    assert_eq!(store(dir.path()), store(&fixture));
}
