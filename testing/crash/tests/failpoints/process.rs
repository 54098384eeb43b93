//! A real panic in the broker, and a disk that hangs.

use crate::{QUEUE, SMALL, ask, counter, killed, produce, producer, start};
use packhorse_crash::transact::Bench;
use packhorse_crash::{Broker, Producer, Reader};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

fn forbid_core_dump(broker: &Broker) {
    let pid = broker.facts()["pid"]
        .as_i64()
        .and_then(|pid| Pid::from_raw(pid as i32));
    prlimit(
        pid,
        Resource::Core,
        Rlimit {
            current: Some(0),
            maximum: Some(0),
        },
    )
    .unwrap();
}

#[test]
fn a_message_whose_delivery_panics_is_dead_lettered() {
    let dir = tempfile::tempdir().unwrap();
    for run in 0..4 {
        let broker = start(dir.path(), "entry.dispatch.after_pick=panic", &SMALL);
        forbid_core_dump(&broker);
        if run == 0 {
            produce(&broker, producer(1)).end().1.unwrap();
        }
        assert!(Reader::open(&broker, QUEUE, 1).unwrap().take(1).is_err());
        assert!(killed(broker).log.contains("a state assertion failed"));
    }

    let broker = start(dir.path(), "", &SMALL);
    let dead = Reader::open(&broker, "DLQ", 1).unwrap().take(1).unwrap();
    assert_eq!(dead[0].number, 0);
    assert_eq!(dead[0].reason.as_deref(), Some("broker-crash"));
}

/// Crashes the broker at each delivery from `QUEUE` until its message is dead-lettered, while a consumer of another
/// queue holds a healthy message.
fn crash_beside_a_healthy_message() {
    let dir = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(dir.path(), &[]);
    let healthy = Producer {
        queue: "healthy",
        ..producer(1)
    };
    produce(bench.broker(), healthy).end().1.unwrap();
    produce(bench.broker(), producer(1)).end().1.unwrap();

    // On PostgreSQL, a crash counts only if its record reaches the database in time.
    for _ in 0..20 {
        if bench.broker().queue(QUEUE)["ready"] == 0 {
            break;
        }
        let mut holder = Reader::open(bench.broker(), "healthy", 1).unwrap();
        holder.take(1).unwrap();

        forbid_core_dump(bench.broker());
        ask(bench.broker(), "PUT", "/entry.dispatch.after_pick", "panic");
        let taken = Reader::open(bench.broker(), QUEUE, 1).and_then(|mut reader| reader.take(1));
        assert!(taken.is_err());
        bench.killed();
        bench.start();
    }

    let mut dead_letters = Reader::open(bench.broker(), "DLQ", 1).unwrap();
    let dead = dead_letters.take(1).unwrap();
    assert_eq!(dead[0].reason.as_deref(), Some("broker-crash"));
    assert_eq!(bench.broker().queue("healthy")["ready"], 1);
}

#[test]
fn a_crash_dead_letters_nothing_in_another_queue() {
    crash_beside_a_healthy_message();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_crash_dead_letters_nothing_in_another_queue_on_postgres() {
    packhorse_crash::postgres::run_scenarios(&[crash_beside_a_healthy_message]);
}

#[test]
fn shutdown_is_bounded_when_the_disk_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(
        dir.path(),
        "",
        &[&SMALL[..], &["--set", "broker.shutdown_timeout_ms=500ms"]].concat(),
    );
    produce(&broker, producer(3)).end().1.unwrap();
    ask(&broker, "PUT", "/disk.sync", "pause@1+");

    let unconfirmed = produce(&broker, producer(1));
    broker.until("a flush hangs", |broker| {
        counter(broker, "disk.sync", "waiting") > 0
    });
    broker.signal(Signal::TERM);

    let ended = broker.end();
    assert!(
        ended.code == Some(0) && ended.log.contains("shutdown took longer"),
        "{ended:?}"
    );
    assert!(unconfirmed.end().1.is_err());
    assert_eq!(start(dir.path(), "", &SMALL).queue(QUEUE)["depth"], 3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_message_whose_delivery_panics_is_dead_lettered_on_postgres() {
    packhorse_crash::postgres::run_scenarios(&[|| {
        let dir = tempfile::tempdir().unwrap();
        let mut bench = Bench::new(dir.path(), &[]);
        produce(bench.broker(), producer(1)).end().1.unwrap();

        // A crash counts only if its record reaches the database in time.
        for _ in 0..20 {
            if bench.broker().queue(QUEUE)["ready"] == 0 {
                break;
            }
            forbid_core_dump(bench.broker());
            ask(bench.broker(), "PUT", "/entry.dispatch.after_pick", "panic");
            assert!(
                Reader::open(bench.broker(), QUEUE, 1)
                    .and_then(|mut reader| reader.take(1))
                    .is_err()
            );
            bench.killed();
            bench.start();
        }

        let dead = Reader::open(bench.broker(), "DLQ", 1)
            .unwrap()
            .take(1)
            .unwrap();
        assert_eq!(dead[0].reason.as_deref(), Some("broker-crash"));
    }]);
}
