//! I2: every received message was sent, with the same body and to the same queue.

use super::*;

#[test]
fn an_unsent_message_is_a_phantom() {
    assert_eq!(
        Story::of(2)
            .confirmed(10, 0..1)
            .at(20, 1, recv(9, 1, 0))
            .violations(),
        [("I2", 1)]
    );
}

#[test]
fn a_message_timestamped_before_its_send_is_not_a_phantom() {
    assert_eq!(
        Story::of(2)
            .at(20, 1, recv(0, 1, 0))
            .confirmed(21, 0..1)
            .violations(),
        NOTHING
    );
}

#[test]
fn a_refused_message_is_a_phantom_and_an_unanswered_one_is_not() {
    let refused = Event::SentRejected {
        message: message(0),
        reason: "full",
    };
    let story = Story::of(2)
        .at(10, 0, send(0))
        .at(12, 0, refused)
        .at(20, 1, recv(0, 1, 0));
    assert_eq!(story.violations(), [("I2", 1)]);
    let unknown = Event::SentUnknown {
        message: message(0),
    };
    let story = Story::of(2)
        .at(10, 0, send(0))
        .at(12, 0, unknown)
        .at(20, 1, recv(0, 1, 0));
    assert_eq!(story.violations(), NOTHING);
}

fn received(queue: &'static str, crc_ok: bool) -> Event<'static> {
    Event::Recv {
        message: message(0),
        consumer: 1,
        queue,
        delivery_count: 0,
        redelivered: false,
        crc_ok,
        tx: None,
    }
}

#[test]
fn a_wrong_queue_or_body_is_a_violation() {
    assert_eq!(
        Story::of(2)
            .confirmed(10, 0..1)
            .at(20, 1, received("other", true))
            .violations(),
        [("I2", 1)]
    );
    assert_eq!(
        Story::of(2)
            .confirmed(10, 0..1)
            .at(20, 1, received(QUEUE, false))
            .violations(),
        [("I2", 1)]
    );
    assert_eq!(
        Story::of(2)
            .confirmed(10, 0..1)
            .at(20, 1, received(QUEUE, true))
            .violations(),
        NOTHING
    );

    let story = Story::of(2)
        .confirmed(10, 0..1)
        .at(20, 1, received("other", true))
        .at(50, 1, drained());
    assert_eq!(story.violations(), [("I2", 1)], "it is not lost as well");
}

#[test]
fn a_body_without_a_readable_id_is_a_violation() {
    let event = Event::Recv {
        message: MessageId::NONE,
        consumer: 1,
        queue: QUEUE,
        delivery_count: 0,
        redelivered: false,
        crc_ok: false,
        tx: None,
    };
    let acknowledged = Event::Ack {
        message: MessageId::NONE,
        consumer: 1,
        confirmed: false,
        tx: None,
    };
    assert_eq!(
        Story::of(1)
            .at(20, 0, event)
            .at(21, 0, acknowledged)
            .violations(),
        [("I2", 1)]
    );
}
