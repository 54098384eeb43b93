//! Faults that affect only one of several brokers.

use super::*;
use packhorse_history::{BrokerChange, Options, Spread, check_network};

fn host(queue: &'static str, broker: &'static str) -> Event<'static> {
    Event::Host { queue, broker }
}

fn node(broker: &'static str, change: BrokerChange) -> Event<'static> {
    Event::Node { broker, change }
}

fn two() -> Story {
    Story::of(2)
        .at(0, 1, host(QUEUE, "a"))
        .at(0, 1, host("elsewhere", "b"))
}

#[test]
fn the_end_of_another_broker_explains_no_violation() {
    let volatile = |sequence| match send(sequence) {
        Event::Send {
            message,
            queue,
            size_bytes,
            crc,
            ttl_ms,
            delay_ms,
            priority,
            tx,
            ..
        } => Event::Send {
            message,
            queue,
            size_bytes,
            crc,
            persistent: false,
            ttl_ms,
            delay_ms,
            priority,
            tx,
        },
        other => other,
    };

    let story = |broker| {
        let story = two().at(10, 0, volatile(0)).at(12, 0, sent_ok(0)).at(
            20,
            1,
            node(broker, BrokerChange::Kill),
        );
        story
            .at(30, 1, node(broker, BrokerChange::Start))
            .at(50, 1, drained())
            .violations()
    };

    assert_eq!(story("b"), [("I1", 1)]);
    assert_eq!(story("a"), NOTHING);
}

#[test]
fn a_fault_of_another_broker_does_not_explain_a_stall() {
    let story = |target| {
        let mut story = two()
            .at(1, 1, attach(1))
            .at(1, 1, credit(1, 10))
            .confirmed(10, 0..1);
        story = story.at(
            20,
            0,
            Event::Fault {
                kind: "pause",
                target,
                start: true,
            },
        );
        for ms in (30..3_000).step_by(50) {
            story = story.at(ms, 1, Event::Tick);
        }
        story.violations()
    };
    assert_eq!(story("b"), [("I9", 1)]);
    assert_eq!(story("a"), NOTHING);
    assert_eq!(story("somewhere"), NOTHING);
}

#[test]
fn a_shared_queue_allows_no_loss_duplicate_or_reordering_on_one_route() {
    let violations = |spread, received: &[u64]| {
        let mut story = Story::of(2).at(1, 1, attach(1)).confirmed(10, 0..2);
        for (&sequence, ms) in received.iter().zip((20..).step_by(10)) {
            story = story
                .at(ms, 1, recv(sequence, 1, 0))
                .at(ms + 1, 1, ack(sequence, 1))
                .at(ms + 2, 1, ack_ok(sequence, 1));
        }

        let files = story.at(90, 1, drained()).files();
        let sources = files
            .iter()
            .map(|(name, bytes)| (name.clone(), bytes.as_slice()));
        let report =
            check_network(sources, &Options::default(), &[(QUEUE.into(), spread)]).unwrap();
        report
            .violations()
            .iter()
            .map(|violation| violation.invariant.code())
            .collect::<Vec<_>>()
    };

    for spread in [Spread::OneRoute, Spread::AnyRoute] {
        assert_eq!(violations(spread, &[0]), ["I1"]);
        assert_eq!(violations(spread, &[0, 1, 1]), ["I3"]);
    }
    assert_eq!(violations(Spread::OneRoute, &[1, 0]), ["I5"]);
    assert_eq!(violations(Spread::AnyRoute, &[1, 0]), [""; 0]);
}
