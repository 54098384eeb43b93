//! Selectors and groups across brokers. Even messages are red, and odd ones green.

use super::{
    A, B, MS, Q, SECOND, accept, assert_fresh, consumer, counts, fill, run_on_demand, traffic,
};
use crate::numbers;
use packhorse_sim::{Receiver, Script};

fn selecting(script: &mut Script, color: &str) -> Receiver {
    let who = script.client();
    let receiver = script.selecting_consumer(who, Q, 500, color);
    script.wait(500 * MS);
    receiver
}

fn sent(script: &mut Script) -> [u64; 2] {
    script.wait(5 * SECOND);
    [A, B].map(|host| traffic(script.at(host)).sent_total)
}

/// Fault scenario FS-16.
#[test]
fn each_broker_gets_the_half_that_its_consumer_selects() {
    run_on_demand(16, |script| {
        script.color_messages(false);
        let remote = selecting(script.at(B), "green");
        let local = selecting(script.at(A), "red");
        // The local half does not wait for the peer.
        let held = script.hold(B, A);
        fill(script, Q, 200);
        assert_fresh(&accept(script, local, 100), (0..200).step_by(2));
        script.release(held);
        assert_fresh(&accept(script, remote, 100), (1..200).step_by(2));
        assert_eq!(sent(script), [100, 0]);
    });
}

/// Fault scenario FS-83.
#[test]
fn the_half_that_nobody_selects_never_leaves() {
    run_on_demand(83, |script| {
        script.color_messages(false);
        let remote = selecting(script.at(B), "green");
        fill(script.at(A), Q, 200);
        assert_fresh(&accept(script, remote, 100), (1..200).step_by(2));
        assert_eq!(sent(script), [100, 0]);
        assert_eq!(
            [A, B].map(|host| counts(script.at(host), Q)),
            [(100, 0), (0, 0)]
        );
    });
}

/// Fault scenario FS-98.
#[test]
fn a_local_consumer_whose_selector_does_not_match_keeps_nothing() {
    run_on_demand(98, |script| {
        script.color_messages(false);
        let local = selecting(script, "green");
        for _ in 0..20 {
            fill(script, Q, 1);
        }
        let remote = selecting(script.at(B), "red");
        assert_fresh(&accept(script, remote, 20), [0; 20]);
        assert_eq!(script.got(local).len(), 0);
        assert_eq!(sent(script), [20, 0]);
    });
}

/// Fault scenario FS-22.
#[test]
fn a_group_stays_with_its_owner_and_then_moves_whole() {
    run_on_demand(22, |script| {
        script.color_messages(true);
        let (owner, local) = consumer(script, Q, 5);
        fill(script, Q, 50);
        script.receive(local, 0, 5);
        let (_, remote) = consumer(script.at(B), Q, 500);
        assert_eq!(sent(script), [0, 0]);
        script.kill_client(owner);
        assert_eq!(numbers(&accept(script, remote, 50)), Vec::from_iter(0..50));
        assert_eq!(sent(script), [50, 0]);
    });
}
