//! FS-58 on the real process: the broker crashes whenever one particular message is delivered
//! (`docs/decisions/0010-poison-guard.md`).

use packhorse_client_core::Verdict;
use packhorse_crash::{Broken, Broker, Producer, Read, Reader};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};

const QUEUE: &str = "orders";
const SMALL_SEGMENTS: &str = "data.segment_bytes=1MiB";
const MESSAGES: u64 = 24;
const POISON: u64 = 9;

/// Receives and accepts messages one by one, until `count` acknowledgements are confirmed or message `last` arrives,
/// which is left unsettled. Returns the messages in order, and the open connection.
fn take(
    broker: &Broker,
    queue: &str,
    credit: u32,
    count: usize,
    last: Option<u64>,
) -> Result<(Vec<Read>, Reader), Broken> {
    let mut reader = Reader::open(broker, queue, credit)?;
    let mut seen = Vec::new();
    for index in 0..count {
        seen.extend(reader.take(1)?);
        if Some(seen[index].number) == last {
            return Ok((seen, reader));
        }
        reader.decide(&seen[index], Verdict::Accept)?;
        if seen.len().is_multiple_of(credit as usize) {
            reader.grant(credit)?;
        }
    }

    reader.answered()?;
    Ok((seen, reader))
}

fn filled(dir: &Path, messages: u64) {
    let broker = Broker::start(dir, &["--set", SMALL_SEGMENTS]);
    let mut producer = Producer {
        most: messages as usize,
        ..Producer::new(1, QUEUE, 100, 60)
    };
    producer
        .run(broker.amqp(), &AtomicBool::new(false), &AtomicU64::new(0))
        .expect("the broker takes them");
    broker.kill();
}

fn numbers(seen: &[Read]) -> Vec<u64> {
    seen.iter().map(|message| message.number).collect()
}

/// Ways of terminating a broker from outside. They count against messages only with `queues.count_kills_as_crashes`.
#[derive(Clone, Copy)]
enum Crash {
    CountedAbort,
    CountedKill,
}

impl Crash {
    fn start(self, dir: &Path) -> Broker {
        Broker::start(
            dir,
            &[
                "--set",
                "queues.count_kills_as_crashes=true",
                "--set",
                SMALL_SEGMENTS,
            ],
        )
    }

    fn end(self, broker: Broker) {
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
        .expect("no core dumps");
        broker.signal(if matches!(self, Crash::CountedAbort) {
            Signal::ABORT
        } else {
            Signal::KILL
        });
        assert_eq!(broker.end().code, None);
    }
}

/// Starts the broker, consumes up to the poison message, and crashes the broker.
fn life(dir: &Path, credit: u32, crash: Crash) -> Vec<Read> {
    let broker = crash.start(dir);
    let (seen, reader) =
        take(&broker, QUEUE, credit, usize::MAX, Some(POISON)).expect("the broker lives so far");
    crash.end(broker);
    drop(reader);
    seen
}

/// Fault scenario FS-58.
#[test]
fn a_message_that_kills_the_broker_four_times_is_quarantined_at_the_fifth_start() {
    // With a credit of 1, messages are delivered one by one, and with 100 all at once.
    for (credit, crash) in [
        (1, Crash::CountedAbort),
        (100, Crash::CountedAbort),
        (1, Crash::CountedKill),
        (100, Crash::CountedKill),
    ] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        filled(dir.path(), MESSAGES);
        let mut taken = Vec::new();
        for start in 1..=4 {
            let seen = life(dir.path(), credit, crash);
            let poison = seen.last().expect("it comes");
            assert_eq!(poison.number, POISON, "credit {credit} start {start}");
            assert_eq!(
                poison.deliveries,
                u32::from(start > 1),
                "credit {credit} start {start}"
            );
            taken.extend(numbers(&seen));
        }

        let broker = crash.start(dir.path());
        broker.until("it is a dead letter", |broker| {
            broker.queue("DLQ")["depth"] == 1
        });

        let left = (MESSAGES - POISON - 1) as usize;
        assert_eq!(
            broker.queue(QUEUE)["depth"],
            left,
            "credit {credit}\n{}",
            broker.log_tail()
        );

        let (seen, _reader) =
            take(&broker, QUEUE, credit, left, None).expect("the broker lives on");
        assert_eq!(
            numbers(&seen),
            (POISON + 1..MESSAGES).collect::<Vec<_>>(),
            "the others flow, in order"
        );

        let (dead, _reader) = take(&broker, "DLQ", 1, 1, None).expect("the broker lives on");
        let expected = Read {
            number: POISON,
            deliveries: 0,
            reason: Some("broker-crash".into()),
            ..dead[0]
        };
        assert_eq!(dead, [expected]);

        broker.logged(&["did not shut down gracefully"]);
        broker.logged(&["is quarantined"]);
        taken.sort_unstable();
        taken.dedup();
        assert_eq!(
            taken,
            (0..=POISON).collect::<Vec<_>>(),
            "what came before it was taken, credit {credit}"
        );
    }
}

#[test]
fn a_message_accepted_at_the_fourth_start_is_not_quarantined() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    filled(dir.path(), MESSAGES);
    for _ in 0..3 {
        life(dir.path(), 100, Crash::CountedAbort);
    }

    let broker = Crash::CountedAbort.start(dir.path());
    // The acknowledgements of earlier messages were never confirmed, so the crashes may have lost them.
    let left = broker.queue(QUEUE)["depth"].as_u64().expect("a number");
    let first = MESSAGES - left;
    assert!(first <= POISON, "{left} messages are left");

    let (seen, _reader) =
        take(&broker, QUEUE, 100, left as usize, None).expect("the broker lives on");
    assert_eq!(numbers(&seen), (first..MESSAGES).collect::<Vec<_>>());
    assert_eq!(seen[(POISON - first) as usize].deliveries, 1);
    assert!(
        seen.iter().all(|message| message.deliveries > 0),
        "all may have been delivered before: {seen:?}"
    );
    assert_eq!(
        broker.queue("DLQ")["depth"],
        serde_json::Value::Null,
        "there is no dead letter"
    );
}

#[test]
fn kills_neither_dead_letter_nor_slow_down_unsettled_messages() {
    for count in [1, 1000] {
        let dir = tempfile::tempdir().unwrap();
        filled(dir.path(), count);
        // More kills than the delivery limit of 10, after one abort.
        for start in 0..13 {
            let broker = Broker::start(dir.path(), &["--set", SMALL_SEGMENTS]);
            let mut reader = Reader::open(&broker, QUEUE, count as u32).unwrap();
            let held = reader.take(count as usize).unwrap();
            assert!(
                held.iter()
                    .map(|message| (message.number, message.deliveries))
                    .eq((0..count).map(|n| (n, u32::from(start > 0))))
            );
            assert!(broker.queue("DLQ").is_null(), "start {start}");

            // Isolation would cost a flush for every 32 messages, or for each one.
            let flushes = broker.status()["store"]["flushes"].as_u64().unwrap();
            assert!(flushes <= 10, "{flushes} flushes at start {start}");

            if start == 0 {
                Crash::CountedAbort.end(broker)
            } else {
                broker.kill()
            }
        }

        // The kills must not have used up the messages' delivery attempts.
        let broker = Broker::start(dir.path(), &["--set", SMALL_SEGMENTS]);
        let mut reader = Reader::open(&broker, QUEUE, 1).unwrap();
        for _ in 0..9 {
            let message = reader.take(1).unwrap().remove(0);
            assert_eq!(message.number, 0);
            reader
                .decide(
                    &message,
                    Verdict::Modify {
                        failed: true,
                        undeliverable_here: false,
                    },
                )
                .unwrap();
            reader.answered().unwrap();
            reader.grant(1).unwrap();
        }
        assert_eq!(reader.take(1).unwrap()[0].number, 0);
    }
}
