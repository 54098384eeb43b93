//! What becomes of a message whose consumer gives up on it.

use crate::rig::{DLQ, Q, Rig};
use packhorse_model::{Outcome, Policy, Reason};
use packhorse_queue::ConsumerId;

/// One message and a consumer, on a queue that allows two attempts.
fn with_redelivery_delay(delay_ms: u64) -> (Rig, ConsumerId) {
    let mut rig = Rig::new(0);
    let mut policy = Policy::default();
    policy.queue.delivery_limit = 2;
    policy.redelivery_delay_ms = delay_ms;
    rig.set_policy(policy);
    rig.send_all(1);
    let consumer = rig.subscribe(Q, 1);
    (rig, consumer)
}

fn failure(is_charged: bool) -> Outcome {
    Outcome::Fail {
        detail: "no stock".into(),
        is_charged,
    }
}

fn dead_letters(rig: &Rig) -> Vec<(Reason, &str)> {
    let letters = rig
        .relocations
        .iter()
        .map(|moved| moved.overlay.dead_letter.as_ref().unwrap());
    letters
        .map(|letter| (letter.reason, letter.detail.as_str()))
        .collect()
}

#[test]
fn with_a_redelivery_delay_a_failure_is_retried_and_charged_once() {
    let (mut rig, consumer) = with_redelivery_delay(1);
    for (deliveries, is_charged) in [(0, true), (0, false), (1, true), (1, false)] {
        assert_eq!(dead_letters(&rig), []);
        let got = rig.receive(Q, consumer, 1).remove(0);
        assert_eq!(got.deliveries, deliveries);
        assert!(rig.settle(&got, failure(is_charged)));
        rig.flush();
        rig.pass(100);
    }
    assert_eq!(dead_letters(&rig), [(Reason::DeliveryLimit, "no stock")]);
}

#[test]
fn without_a_redelivery_delay_a_failure_is_rejected_and_stays_in_the_dead_letter_queue() {
    let (mut rig, consumer) = with_redelivery_delay(0);
    let got = rig.receive(Q, consumer, 1).remove(0);
    assert!(rig.settle(&got, failure(false)));
    let consumer = rig.subscribe(DLQ, 2);
    let got = rig.receive(DLQ, consumer, 1).remove(0);
    assert!(rig.settle(&got, failure(false)));
    assert_eq!(rig.receive(DLQ, consumer, 1), []);
    assert_eq!(rig.drain(DLQ, 3), [(0, 1)]);
    assert_eq!(dead_letters(&rig), [(Reason::Rejected, "no stock")]);
}
