//! Fault scenarios in the simulator. Each is a script (`packhorse_sim::Script`) that must pass for every seed, with one
//! shard and with two. Afterwards its world is drained, counted and checked by `core/history`, like a random world.
//!
//! Scenarios that call for millions of operations run at that size on a single queue, in
//! `core/queue/tests/it/scenarios.rs`. Here they run through whole brokers, scaled down to about a second each.
//!
//! FS-23 to FS-46 (`in_doubt`, `verbs`, `decisions`) and `xa_crash_matrix` cover XA branches.
//! After a crash, `recover` compares the broker's in-doubt branches with the transaction
//! managers' log.

mod damage;
mod deaths;
mod decisions;
mod in_doubt;
mod lanes;
mod limits;
mod order;
mod races;
mod verbs;
mod worlds;
mod xa_crash_matrix;

use packhorse_client_core::Verdict;
use packhorse_journal::sim::CrashMode;
use packhorse_sim::{Death, Got, Point, Receiver, Script};

/// The queue that most scenarios use.
const Q: &str = "orders";

/// The outcome that returns a message to its queue and counts as a failed attempt.
const FAILED: Verdict<'static> = Verdict::Modify {
    failed: true,
    undeliverable_here: false,
};

/// Runs a scenario for `seeds` seeds starting at `first`, each with one shard and with two.
fn worlds(first: u64, seeds: u64, scenario: impl Fn(&mut Script)) {
    for seed in first..first + seeds {
        for shards in [1, 2] {
            let mut script = Script::new(seed, shards, &[Q, "other"]);
            scenario(&mut script);
            script.finish();
        }
    }
}

/// Runs a scenario for each way of terminating the process, with one shard and with two.
fn deaths(first: u64, scenario: impl Fn(&mut Script, Death)) {
    for (number, death) in Death::ALL.into_iter().enumerate() {
        worlds(first + number as u64, 1, |script| scenario(script, death));
    }
}

/// Returns every combination of a failpoint and a way of terminating the process.
fn crash_points() -> impl Iterator<Item = (Point, Death)> {
    Point::ALL
        .into_iter()
        .flat_map(|point| Death::ALL.map(|death| (point, death)))
}

/// Returns whether a batch survives if the process is terminated at `point`, or `None` if either result is valid.
fn is_kept(point: Point, death: Death) -> Option<bool> {
    match (point, death) {
        (Point::BeforeSync, _) | (Point::DuringSync, Death::Power(CrashMode::Lose)) => Some(false),
        // After a kill, the page cache still has the written data.
        (Point::DuringSync, Death::Kill) | (Point::AfterSync | Point::BeforeFrames, _) => {
            Some(true)
        }
        (Point::DuringSync, Death::Power(_)) => None,
    }
}

fn numbers(got: &[Got]) -> Vec<u64> {
    got.iter().map(|got| got.number).collect()
}

/// Settles these deliveries in order.
fn decide(script: &mut Script, receiver: Receiver, got: &[Got], verdict: Verdict<'static>) {
    for message in got {
        script.decide(receiver, message.delivery, verdict);
    }
}

/// Sends `count` messages to a queue with a new client, waits for the confirms, and disconnects.
fn filled(script: &mut Script, queue: &str, count: u64) {
    let who = script.client();
    let sender = script.producer(who, queue);
    script.send(sender, count);
    script.rest();
    assert_eq!(script.confirmed(sender).len() as u64, count);
    script.close(who);
    script.rest();
}

/// Waits until any armed termination has happened and a new broker process is running.
fn restarted(script: &mut Script) {
    let starts = script.machine().starts();
    script.until("the broker ends, and starts again", |script| {
        !script.machine().is_armed()
            && script.machine().starts() > starts
            && script.machine().is_running()
    });
}

/// Waits until no termination is pending and the broker runs. Unlike `restarted`, it accepts a restart that is
/// complete.
fn await_running(script: &mut Script) {
    script.until("the broker starts again", |script| {
        !script.machine().is_armed() && script.machine().is_running()
    });
}
