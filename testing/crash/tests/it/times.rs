//! Stored times across starts of different durations. A slow machine makes these tests less sensitive, but cannot fail
//! them.

use packhorse_client::{AckMode, ConnectOptions, Connection, Message};
use packhorse_crash::harness::pause;
use packhorse_crash::{Broker, serve};
use rustix::process::{Pid, Signal, kill_process};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

pub(crate) const SLOW_START: Duration = Duration::from_millis(1_500);
const DELAY: Duration = Duration::from_secs(3);

struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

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
    let mut slow = KillOnDrop(
        serve(dir.path(), &["--ready-file", ready.to_str().unwrap()])
            .spawn()
            .unwrap(),
    );
    let mut await_file = |path: &std::path::Path| {
        while !path.exists() {
            assert_eq!(slow.0.try_wait().unwrap(), None);
            pause(Duration::from_micros(200));
        }
        Pid::from_child(&slow.0)
    };
    // This file is created early in the first recovery.
    let pid = await_file(&dir.path().join("data/STORE"));
    kill_process(pid, Signal::STOP).unwrap();
    pause(SLOW_START);
    kill_process(pid, Signal::CONT).unwrap();
    await_file(&ready);
    let facts: serde_json::Value = serde_json::from_slice(&std::fs::read(&ready).unwrap()).unwrap();
    let not_before = send_delayed(facts["amqp"][0].as_str().unwrap().parse().unwrap());
    drop(slow);

    assert_not_early(Broker::start(dir.path(), &[]).amqp(), not_before);
}
