//! A message that crashes the leader does not crash each member in turn for ever.

use crate::fixture::{FOUNDERS, Name, ReplicaSet};
use rustix::process::{Resource, Rlimit, setrlimit};

/// Four crashes suffice, but one counts only if its note reaches a majority in time.
const MAX_CRASHES: usize = 20;

/// Starts a member that panics whenever it delivers a message.
fn start_crashing(set: &mut ReplicaSet, name: Name) {
    let mut command = set.serve(name);
    command.env("PACKHORSE_FAILPOINTS", "entry.dispatch.after_pick=panic");
    set.spawn(name, &mut command);
}

/// Applies to all processes that start from now on.
fn forbid_core_dumps() {
    let limit = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, limit).unwrap();
}

#[test]
#[ignore = "needs a broker with failpoints"]
fn a_message_whose_delivery_crashes_each_leader_is_dead_lettered() {
    forbid_core_dumps();
    let mut set = ReplicaSet::new();
    for name in FOUNDERS {
        start_crashing(&mut set, name);
    }
    let mut leader = set.await_healthy();
    set.send(leader, "poison");
    set.done(leader, "send healthy text");

    for _ in 0..MAX_CRASHES {
        let orders = set.get(leader, "/api/v1/queues/orders").unwrap();
        if orders["ready"] == 0 {
            break;
        }

        let received = set.run(leader, "receive orders --count 1 --timeout 2min");
        assert!(!received.status.success(), "{received:?}");
        assert_eq!(set.await_exit(leader), None, "the leader must abort");

        // The crashed member stays down until another leads, so its own files cannot tell of the crash.
        set.await_leader();
        start_crashing(&mut set, leader);
        leader = set.await_healthy();
    }

    set.kill_all();
    let leader = set.start_all();
    set.assert_orders(leader, &[]);
    let dead_letter = set.done(leader, "receive DLQ --json --count 1 --timeout 2min");
    assert!(dead_letter.contains("poison"), "{dead_letter}");
    assert!(dead_letter.contains("broker-crash"), "{dead_letter}");
    assert_eq!(set.done(leader, "receive healthy"), "text\n");
}
