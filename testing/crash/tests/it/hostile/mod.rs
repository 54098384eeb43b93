//! Runs hostile and broken peers, one after another, against one broker process, while a well-behaved pair keeps
//! sending and receiving. Afterwards the broker must be running without a panic, the pair's records must be exact, and
//! no resources of the other peers may remain.
//!
//! `PACKHORSE_CRASH_ONLY=name` runs one attack. `PACKHORSE_CRASH_SEED` and `PACKHORSE_CRASH_CASE` replay one mutated
//! session.

mod frames;
mod hoarders;
mod links;
mod random;
mod slow;

use packhorse_crash::{Broker, Pair, Peer, Producer, serve};
use slow::{Slow, drip_pause};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

/// The broker's handshake timeouts, in milliseconds. They are short enough to wait for, and long enough for a busy
/// machine.
const FIRST_BYTE_MS: u32 = 2_000;
const SASL_MS: u32 = 4_000;
const OPEN_MS: u32 = 4_000;
/// The broker's memory limit for message bodies.
const BODIES: u64 = 32 << 20;
/// The broker's maximum message size, in bytes.
const MAX_MESSAGE: usize = 4 << 20;
/// The maximum credit that the broker grants a producer.
const CREDIT: u32 = 500;
/// The most that resident memory may grow over its level with only the pair connected. It covers the memory for bodies,
/// what a hostile connection may hold (output, unfinished frames and links), and the allocator's overhead.
const MAX_GROWTH_KIB: u64 = (BODIES >> 10) + (160 << 10);

/// The broker under attack, and the well-behaved pair.
struct Run {
    broker: Broker,
    pair: Pair,
    to: SocketAddr,
    /// Resident memory with only the pair connected, in KiB.
    baseline_kib: u64,
}

type Attack = (&'static str, fn(&Run));

const ATTACKS: &[Attack] = &[
    ("frames_after_login", frames::frames_after_login),
    ("frames_before_login", frames::frames_before_login),
    ("openings", frames::openings),
    ("tiny_frame_sizes", frames::tiny_frame_sizes),
    ("messages", frames::messages),
    ("foreign_protocols", frames::foreign_protocols),
    ("bad_logins", frames::bad_logins),
    ("memory_before_login", hoarders::memory_before_login),
    ("never_reads", hoarders::never_reads),
    ("never_settles", hoarders::never_settles),
    ("too_many_sessions", links::too_many_sessions),
    ("too_many_links", links::too_many_links),
    ("one_name_for_many", links::one_name_for_many),
    ("storms_unread", links::storms_unread),
    (
        "dispositions_over_everything",
        links::dispositions_over_everything,
    ),
    ("flow_storms", links::flow_storms),
    ("transfers_without_credit", links::transfers_without_credit),
    ("endless_message", hoarders::endless_message),
    ("aborted_floods", hoarders::aborted_floods),
    ("damaged_sessions", random::damaged_sessions),
    ("churn", random::churn),
];

#[test]
fn one_broker_survives_all_attacks_without_affecting_other_clients() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_with_limits(dir.path());
    let to = broker.amqp();
    let pair = Pair::start(to);
    pair.goes_on().unwrap();

    let mut run = Run {
        baseline_kib: broker.resident_kib(),
        broker,
        pair,
        to,
    };
    let baseline_descriptors = run.broker.descriptors();
    let slow = Slow::start(to);
    run_attacks(&mut run);
    slow.check();

    assert_eq!(run.broker.get("/healthz").0, 200);

    // Only the pair's connections and descriptors may remain.
    run.broker
        .until("connections go back to the pair's two", |broker| {
            broker.status()["connections"] == 2
        });
    run.broker.until("descriptors go back", |broker| {
        broker.descriptors() <= baseline_descriptors + 8
    });

    check_pair(run.pair, &run.broker);
    check_log(&run.broker.log());

    run.broker.signal(rustix::process::Signal::TERM);
    assert_eq!(run.broker.end().code, Some(0));
}

fn start_with_limits(dir: &std::path::Path) -> Broker {
    let settings = [
        format!("limits.first_byte_timeout_ms={FIRST_BYTE_MS}"),
        format!("limits.sasl_timeout_ms={SASL_MS}"),
        format!("limits.open_timeout_ms={OPEN_MS}"),
        format!("limits.memory_bytes={BODIES}"),
        format!("limits.max_message_bytes={MAX_MESSAGE}"),
        format!("limits.link_credit_max={CREDIT}"),
        "broker.shards=2".into(),
    ];
    let mut command = serve(dir, &[]);
    for setting in &settings {
        command.args(["--set", setting]);
    }

    // By default the allocator returns freed pages after a delay and uses huge pages, so resident memory depends on
    // timing.
    command.envs([("MIMALLOC_PURGE_DELAY", "0"), ("MIMALLOC_ALLOW_THP", "0")]);
    Broker::from_command(dir, command).unwrap()
}

/// Runs every attack, or the one that `PACKHORSE_CRASH_ONLY` names. After each, the broker must still serve the pair
/// within its memory bound.
fn run_attacks(run: &mut Run) {
    let only = std::env::var("PACKHORSE_CRASH_ONLY").ok();

    for (name, attack) in ATTACKS {
        if only.as_ref().is_some_and(|only| only != name) {
            continue;
        }

        let begin = Instant::now();
        attack(run);
        if let Err(why) = run.pair.goes_on() {
            panic!("after {name}: {why}\n{}", run.broker.log_tail());
        }
        assert!(
            run.broker.alive(),
            "the broker is dead after {name}:\n{}",
            run.broker.log_tail()
        );

        let grown = run.broker.resident_kib().saturating_sub(run.baseline_kib);
        let seconds = begin.elapsed().as_secs_f64();
        println!("{name:<32} {seconds:>6.2} s  {grown:>7} KiB more");
        assert!(
            grown <= MAX_GROWTH_KIB,
            "{name}: {grown} KiB more resident memory, at most {MAX_GROWTH_KIB} are allowed"
        );
    }
}

/// Stops the well-behaved pair, and checks that it received each of its messages exactly once.
fn check_pair(pair: Pair, broker: &Broker) {
    let books = pair
        .finish()
        .unwrap_or_else(|why| panic!("{why}\n{}", broker.log_tail()));
    let confirmed = books.confirmed();

    assert_eq!(books.judge(), Vec::<String>::new());
    assert_eq!(
        confirmed,
        books.received.len(),
        "nothing twice, nothing missing"
    );
    for receipt in &books.received {
        assert!(receipt.deliveries == 0 && receipt.acknowledged);
    }
    println!("the pair sent and received {confirmed} messages meanwhile");
}

fn check_log(log: &str) {
    // Every line must begin with a time and a level, so that text from a peer can appear only after them.
    let is_bad = |line: &&str| {
        line.contains("panicked")
            || line.split_whitespace().nth(1) == Some("ERROR")
            || !line.starts_with("20")
    };
    let bad: Vec<&str> = log.lines().filter(is_bad).collect();
    assert!(bad.is_empty(), "lines that must not be in the log: {bad:?}");
}

#[test]
fn a_peer_that_stalls_within_a_frame_is_closed_and_one_that_sends_heartbeats_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--set", "limits.idle_timeout_ms=1000"]);
    let mut quiet = Peer::begun(broker.amqp());
    let mut silent = Peer::begun(broker.amqp());
    silent.say(&[0, 0, 1, 0, 2, 0, 0, 0, 1, 2, 3]);

    let alive = std::thread::spawn(move || {
        // Send heartbeats at twice the required rate.
        for _ in 0..16 {
            drip_pause();
            quiet.say(&[0, 0, 0, 8, 2, 0, 0, 0]);
        }
        quiet.sender(0, "quiet").until_credit()
    });

    let close = silent.until("close");
    assert_eq!(
        close.condition(),
        "amqp:resource-limit-exceeded",
        "{close:?}"
    );
    assert!(silent.hang_up().rest().is_empty());
    assert!(
        alive.join().unwrap() > 0,
        "who says that it lives is left alone"
    );
}

/// Returns a small encoded message.
fn text() -> Vec<u8> {
    vec![0x00, 0x53, 0x77, 0xa1, 2, b'h', b'i']
}

/// Sends `count` messages of `size` bytes and waits for their confirms.
fn fill(run: &Run, queue: &'static str, count: usize, size: usize) {
    let mut producer = Producer {
        most: count,
        ..Producer::new(99, queue, 500, size)
    };
    let end = producer.run(run.to, &AtomicBool::new(false), &AtomicU64::new(0));
    end.unwrap_or_else(|broken| panic!("{queue}: {broken:?}"));
    assert_eq!(run.broker.queue(queue)["ready"], count);
}
