//! The work of a queue does not grow with the number of consumers or entries that cannot proceed.

use crate::rig::{DLQ, Q, Rig};
use bytes::Bytes;
use packhorse_model::{Outcome, ReturnCause};
use packhorse_queue::ConsumerId;

/// Returns a rig with one message that each of `count` consumers has refused. They have no credit.
fn refused_by(count: u64) -> Rig {
    let mut rig = Rig::new(0);
    rig.send_all(1);
    for id in 0..count {
        let consumer = rig.subscribe(Q, id);
        let got = rig.receive(Q, consumer, 1);
        rig.settle(
            &got[0],
            Outcome::Return {
                cause: ReturnCause::Unseen,
                undeliverable_here: true,
                annotations: Bytes::new(),
            },
        );
    }
    rig
}

#[test]
fn a_queue_goes_idle_when_every_consumer_has_refused_its_message() {
    for count in [65, 650] {
        let mut rig = refused_by(count);
        (0..count).for_each(|id| rig.credit(Q, ConsumerId(id), 10));
        assert!(!rig.dispatch(Q, 64), "{count} consumers");
        assert!(!rig.dispatch(Q, 0), "no consumer is visited again");
        rig.send(Q, 1, 4, false);
        assert!(!rig.dispatch(Q, 1), "a new message costs one offer");
        assert_eq!(rig.queue(Q).stats().acquired, 1);
        assert_eq!(
            rig.drain(Q, count),
            [(0, 0)],
            "a consumer behind all the others gets the refused message"
        );
    }
}

#[test]
fn a_consumer_that_refused_everything_gets_what_another_one_refuses() {
    let mut rig = refused_by(2);
    rig.send(Q, 1, 4, true);
    let got = rig.receive(Q, ConsumerId(0), 1);
    assert_eq!(rig.receive(Q, ConsumerId(1), 1), []);
    rig.settle(
        &got[0],
        Outcome::Return {
            cause: ReturnCause::Unseen,
            undeliverable_here: true,
            annotations: Bytes::new(),
        },
    );
    assert_eq!(rig.receive(Q, ConsumerId(1), 1)[0].number(), 1);
}

/// Returns a rig in which `count` rejected messages wait for the dead-letter queue.
fn waiting_dead_letters(count: u64) -> Rig {
    let mut rig = Rig::new(0);
    rig.dead_letter_queue_full = true;
    rig.send_all(count);
    let consumer = rig.subscribe(Q, 1);
    for got in rig.receive(Q, consumer, count) {
        rig.settle(
            &got,
            Outcome::Reject {
                detail: String::new(),
            },
        );
    }
    rig.relocations.clear();
    rig
}

#[test]
fn retries_for_a_full_dead_letter_queue_do_not_grow_with_the_backlog() {
    for count in [400, 4_000] {
        let mut rig = waiting_dead_letters(count);
        (0..30).for_each(|_| rig.pass(100));
        assert_eq!(
            (
                rig.relocations.len(),
                rig.queue(Q).relocations().waiting_for_room()
            ),
            (3 * 256, count)
        );
        rig.dead_letter_queue_full = false;
        rig.pass(1_000);
        assert_eq!(
            (rig.queue(Q).stats().depth, rig.queue(Q).next_deadline()),
            (0, None)
        );
        assert!(
            rig.drain(DLQ, 2)
                .into_iter()
                .map(|(number, _)| number)
                .eq(0..count),
            "all arrive, in order"
        );
    }
}

#[test]
fn a_purge_removes_waiting_dead_letters_without_offering_them() {
    let mut rig = waiting_dead_letters(1_000);
    rig.purge(Q);
    rig.flush();
    assert_eq!(
        (rig.queue(Q).stats().purged_total, rig.relocations.len()),
        (1_000, 0)
    );
    assert_eq!(rig.queue(Q).next_deadline(), None);
}
