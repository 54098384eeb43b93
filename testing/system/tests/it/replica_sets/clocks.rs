//! Expiry times and delays do not depend on the wall clock of the member that leads.

use super::fixture::{Name, ReplicaSet};
use packhorse_postgres::libfaketime;

/// Starts a member whose wall clock is off by `offset`, such as `+2d`.
fn start_skewed(set: &mut ReplicaSet, name: Name, offset: &str) {
    let mut command = set.serve(name);
    command
        .env("LD_PRELOAD", libfaketime().expect("needs faketime"))
        .env("FAKETIME", offset)
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    set.spawn(name, &mut command);
}

/// Returns the date of a member's first log line.
fn start_date(set: &ReplicaSet, name: Name) -> String {
    set.log(name)[.."2000-01-01".len()].into()
}

#[track_caller]
fn assert_neither_expired_nor_due(set: &ReplicaSet, leader: Name) {
    // A delay that begins now ends after all that the leader took for overdue at its start.
    set.done(leader, "send timer tick --delay 100ms");
    set.done(leader, "receive timer --count 1 --timeout 2min");

    let offers = set.get(leader, "/api/v1/queues/offers").unwrap();
    assert_eq!(offers["ready"], 1, "{offers}");
    let reminders = set.get(leader, "/api/v1/queues/reminders").unwrap();
    assert_eq!(reminders["scheduled"], 1, "{reminders}");
}

#[test]
#[ignore = "needs faketime"]
fn a_take_over_with_a_skewed_clock_moves_no_expiry_and_no_delay() {
    let mut set = ReplicaSet::new();
    set.start("a");
    start_skewed(&mut set, "b", "+2d");
    start_skewed(&mut set, "c", "+4d");
    set.hand_over_to("a");
    assert!(start_date(&set, "a") < start_date(&set, "b"));
    assert!(start_date(&set, "b") < start_date(&set, "c"));

    set.done("a", "send offers discount --ttl 1h");
    set.done("a", "send reminders call --delay 1h");

    // Both candidates are days ahead.
    set.kill("a");
    let successor = set.await_leader();
    assert_neither_expired_nor_due(&set, successor);

    // This member is days behind, and has learned the broker's time only from the others.
    set.start("a");
    set.await_healthy();
    set.done(successor, "send orders soon --delay 2s");
    set.hand_over_to("a");
    let due = set.done("a", "receive orders --count 1 --timeout 2min");
    assert_eq!(due, "soon\n");
    assert_neither_expired_nor_due(&set, "a");
}
