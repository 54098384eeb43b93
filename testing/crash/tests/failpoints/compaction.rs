//! Kills while compaction moves waiting messages out of the segments of heavy traffic.

use super::*;

const WAITING: &str = "waiting";

/// Fault scenario FS-62.
#[test]
fn killed_at_each_step_of_compaction_and_of_its_checkpoints() {
    let dir = tempfile::tempdir().unwrap();
    let mut sender = producer(usize::MAX);
    let mut consumer = Consumer::new(QUEUE, 200);
    let mut trickle = Producer {
        pace: Some(Duration::from_millis(2)),
        ..Producer::new(2, WAITING, 1, 100)
    };

    for point in [
        "compaction.before_write",
        "compaction.after_write",
        "checkpoint.begin",
        "checkpoint.mid",
        "checkpoint.before_switch",
        "checkpoint.after_switch",
        "checkpoint.before_delete_old",
    ] {
        let broker = start(dir.path(), "", &SMALL);
        let sending = produce(&broker, sender);
        let trickling = produce(&broker, trickle);
        let consuming = consume(&broker, consumer);
        broker.until("compaction empties a segment", |broker| {
            broker.status()["compaction"]["segments"].as_u64() > Some(0)
        });

        // Crash only on the third pass, so that the response to this request is sent first.
        ask(&broker, "PUT", &format!("/{point}"), "crash@3");
        killed(broker);
        sender = sending.end().0;
        trickle = trickling.end().0;
        consumer = consuming.end().0;
        consumer.life += 1;
    }

    assert!(finish(dir.path(), sender, consumer).confirmed() > 1000);
    let broker = start(dir.path(), "", &SMALL);
    let worker = consume(&broker, Consumer::new(WAITING, 200));
    broker.until("the waiting messages are consumed", |broker| {
        broker.queue(WAITING)["depth"] == 0
    });

    let books = Books {
        sent: [(2, trickle.sent)].into(),
        received: worker.stop().0.received,
        orderly: Vec::new(),
    };
    assert_eq!(books.judge(), Vec::<String>::new());
    assert!(books.confirmed() > 0);
}
