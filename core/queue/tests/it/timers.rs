//! The work that timers cause does not grow with the number of messages that wait.

use crate::rig::{DLQ, Q, Rig};
use packhorse_model::{Policy, QueueName};

#[test]
fn a_backlog_expires_in_slices_and_a_full_target_is_offered_only_a_few() {
    let mut rig = Rig::new(0);
    let policy = Policy {
        expiry: QueueName::new("DLQ").ok(),
        ..Policy::default()
    };
    rig.set_policy(policy);
    rig.send_all(5_000);
    assert!(
        !rig.dispatch(Q, 0),
        "messages that are not due cost nothing"
    );
    assert_eq!(rig.queue(Q).next_deadline(), Some(60_000_000));

    rig.dead_letter_queue_full = true;
    rig.skip(60_000);
    let consumer = rig.subscribe(Q, 1);
    rig.credit(Q, consumer, 10);
    assert!(rig.dispatch(Q, 64));
    assert_eq!(rig.queue(Q).stats().scheduled, 64);

    for _ in 0..500 {
        rig.dispatch(Q, 64);
    }
    assert_eq!(
        (
            rig.queue(Q).relocations().waiting_for_expiry_queue(),
            rig.relocations.len()
        ),
        (5_000, 256)
    );

    rig.dead_letter_queue_full = false;
    rig.skip(1_000);
    while rig.queue(Q).next_deadline().is_some() {
        rig.dispatch(Q, 64);
    }
    rig.flush();
    assert_eq!(
        (rig.take(consumer), rig.queue(DLQ).ready()),
        (vec![], 5_000)
    );
}

#[test]
fn a_due_message_does_not_load_the_bodies_of_scheduled_ones() {
    let mut rig = Rig::new(0);
    for number in 0..1_000 {
        rig.delay_ms = if number % 100 == 0 { 10 } else { 50_000 };
        rig.send(Q, number, 4, true);
    }
    rig.flush();
    let mut rig = rig.crash(1);
    rig.pass(11);
    assert_eq!(rig.drain(Q, 1).len(), 10);
    assert_eq!(rig.loads.iter().map(|load| load.count).sum::<u32>(), 10);
}
