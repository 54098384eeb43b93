//! I8: each message is in exactly one queue.

use super::*;

fn survey(start: bool) -> Event<'static> {
    Event::Survey { start }
}

fn present(sequence: u64, queue: &'static str) -> Event<'static> {
    Event::Present {
        message: message(sequence),
        queue,
    }
}

/// Three messages are confirmed, and the first is consumed.
fn three() -> Story {
    Story::of(2)
        .confirmed(10, 0..3)
        .at(20, 1, recv(0, 1, 0))
        .at(21, 1, ack(0, 1))
        .at(22, 1, ack_ok(0, 1))
}

#[test]
fn a_message_surveyed_twice_is_a_violation() {
    let story = three()
        .at(50, 1, survey(true))
        .at(51, 1, present(1, QUEUE))
        .at(52, 1, present(2, QUEUE));
    assert_eq!(
        story
            .at(53, 1, present(2, "other"))
            .at(54, 1, survey(false))
            .violations(),
        [("I8", 1)]
    );
}

#[test]
fn a_message_missing_from_a_survey_is_a_violation() {
    let story = three()
        .at(50, 1, survey(true))
        .at(51, 1, present(1, QUEUE))
        .at(54, 1, survey(false));
    assert_eq!(story.violations(), [("I8", 1)]);
}

#[test]
fn a_message_surveyed_once_may_be_in_any_queue() {
    let story = three()
        .at(50, 1, survey(true))
        .at(51, 1, present(1, QUEUE))
        .at(52, 1, present(2, "DLQ"));
    assert_eq!(story.at(54, 1, survey(false)).violations(), NOTHING);
}

#[test]
fn an_incomplete_survey_proves_nothing() {
    assert_eq!(
        three()
            .at(50, 1, survey(true))
            .at(51, 1, present(1, QUEUE))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_message_with_an_uncertain_fate_may_be_missing() {
    // Message 0 is unconfirmed, 1 has an unconfirmed acknowledgement, 2 is a dead letter, and 3 is
    // non-persistent across a broker restart.
    let story = Story::of(2).at(10, 0, send(0)).confirmed(11, 1..3);
    let story = story.at(20, 1, recv(1, 1, 0)).at(21, 1, ack(1, 1));
    let story = story.at(
        22,
        1,
        Event::Dlq {
            message: message(2),
            reason: "rejected",
        },
    );

    let Event::Send {
        message: id,
        queue,
        size_bytes,
        crc,
        ttl_ms,
        delay_ms,
        priority,
        tx,
        ..
    } = send(3)
    else {
        panic!("a send")
    };
    let volatile = Event::Send {
        message: id,
        queue,
        size_bytes,
        crc,
        persistent: false,
        ttl_ms,
        delay_ms,
        priority,
        tx,
    };
    let story = story
        .at(23, 0, volatile)
        .at(24, 0, sent_ok(3))
        .at(30, 1, kill())
        .at(40, 1, start());

    assert_eq!(
        story
            .at(50, 1, survey(true))
            .at(54, 1, survey(false))
            .violations(),
        NOTHING
    );
}

#[test]
fn each_survey_is_checked_separately() {
    let story = three()
        .at(50, 1, survey(true))
        .at(51, 1, present(1, QUEUE))
        .at(52, 1, present(2, QUEUE));
    let story = story
        .at(54, 1, survey(false))
        .at(60, 1, survey(true))
        .at(61, 1, present(2, QUEUE));
    assert_eq!(story.at(64, 1, survey(false)).violations(), [("I8", 1)]);
}
