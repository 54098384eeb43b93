//! Stored times across starts of different durations. A slow machine makes these tests less sensitive, but cannot fail
//! them.

use packhorse_client::{AckMode, ConnectOptions, Connection, Message};
use packhorse_crash::harness::pause;
use packhorse_crash::{Broker, serve};
use packhorse_test_support::{BrokerProcess, HANG_TIMEOUT, Log, Signal, read_ready_file};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

pub(crate) const SLOW_START: Duration = Duration::from_millis(1_500);
const DELAY: Duration = Duration::from_secs(3);

fn connected<T>(to: SocketAddr, work: impl AsyncFnOnce(Connection) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let options = ConnectOptions::new(to.to_string())
        .unwrap()
        .connect_timeout(Duration::from_secs(60));
    runtime.block_on(async { work(options.connect().await.unwrap()).await })
}

/// Sends a delayed message, and returns a time at which it is not yet due.
pub(crate) fn send_delayed(to: SocketAddr) -> Instant {
    connected(to, async |connection| {
        let producer = connection
            .session()
            .await
            .unwrap()
            .producer("later")
            .await
            .unwrap();

        // Each conversion between clocks may round by a millisecond.
        let not_before = Instant::now() + DELAY - Duration::from_millis(5);
        producer
            .send(Message::new("due").with_delay(DELAY))
            .await
            .unwrap();
        not_before
    })
}

pub(crate) fn assert_not_early(from: SocketAddr, not_before: Instant) {
    connected(from, async |connection| {
        let consumer = connection
            .session_with(AckMode::Individual)
            .await
            .unwrap()
            .consumer("later")
            .await
            .unwrap();
        tokio::time::timeout(Duration::from_secs(60), consumer.receive())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(
            not_before.saturating_duration_since(Instant::now()),
            Duration::ZERO,
            "delivered early"
        );
    });
}

#[test]
fn a_delay_does_not_end_early_after_a_slow_start_and_a_fast_one() {
    let dir = tempfile::tempdir().unwrap();
    let ready = dir.path().join("ready.json");
    let mut command = serve(dir.path(), &["--ready-file", ready.to_str().unwrap()]);
    let mut slow = BrokerProcess::spawn(&mut command, Log::Inherit).unwrap();

    // This file is created early in the first recovery.
    while !dir.path().join("data/STORE").exists() {
        assert_eq!(slow.exit_status(), None);
        pause(Duration::from_micros(200));
    }
    slow.signal(Signal::STOP).unwrap();
    pause(SLOW_START);
    slow.signal(Signal::CONT).unwrap();

    slow.wait_ready(HANG_TIMEOUT).unwrap();
    let facts = read_ready_file(&ready).unwrap();
    let not_before = send_delayed(facts["amqp"][0].as_str().unwrap().parse().unwrap());
    drop(slow);

    assert_not_early(Broker::start(dir.path(), &[]).amqp(), not_before);
}
