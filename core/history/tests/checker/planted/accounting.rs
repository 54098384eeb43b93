//! I12: the broker's counters agree with what the clients observed.

use super::*;

fn read(counters: Counters) -> Event<'static> {
    Event::Counters {
        queue: QUEUE,
        counters: Counters {
            quiet: true,
            ..counters
        },
    }
}

#[test]
fn a_depth_that_is_off_by_one_is_a_violation() {
    let story = || {
        Story::of(2)
            .confirmed(10, 0..5)
            .at(20, 1, recv(0, 1, 0))
            .at(21, 1, ack(0, 1))
            .at(25, 1, ack_ok(0, 1))
    };
    assert_eq!(story().at(100, 1, counters(4)).violations(), NOTHING);
    assert_eq!(story().at(100, 1, counters(5)).violations(), [("I12", 1)]);
    assert_eq!(story().at(100, 1, counters(3)).violations(), [("I12", 1)]);
}

#[test]
fn a_negative_counter_is_a_violation() {
    let loud = Counters {
        ready: Some(-1),
        ..Counters::default()
    };
    assert_eq!(
        Story::of(1)
            .at(
                10,
                0,
                Event::Counters {
                    queue: QUEUE,
                    counters: loud
                }
            )
            .violations(),
        [("I12", 1)]
    );
}

#[test]
fn unknown_outcomes_widen_the_allowed_range() {
    let story = || {
        Story::of(2).confirmed(10, 0..2).at(20, 0, send(2)).at(
            25,
            0,
            Event::SentUnknown {
                message: message(2),
            },
        )
    };
    assert_eq!(story().at(100, 1, counters(2)).violations(), NOTHING);
    assert_eq!(story().at(100, 1, counters(3)).violations(), NOTHING);
    assert_eq!(story().at(100, 1, counters(4)).violations(), [("I12", 1)]);
    assert_eq!(story().at(100, 1, counters(1)).violations(), [("I12", 1)]);
}

#[test]
fn a_received_message_counts_as_stored() {
    let story = Story::of(2).at(20, 0, send(0)).at(
        25,
        0,
        Event::SentUnknown {
            message: message(0),
        },
    );
    let story = story.at(100, 1, counters(0)).at(200, 1, recv(0, 1, 0));
    assert_eq!(story.violations(), [("I12", 1)]);
}

#[test]
fn an_unconfirmed_acknowledgement_counts_if_nothing_crashes() {
    let story = || {
        Story::of(2)
            .confirmed(10, 0..1)
            .at(20, 1, recv(0, 1, 0))
            .at(21, 1, ack(0, 1))
    };
    assert_eq!(story().at(100, 1, counters(1)).violations(), [("I12", 1)]);
    assert_eq!(
        story()
            .at(30, 1, kill())
            .at(50, 1, start())
            .at(100, 1, counters(1))
            .violations(),
        NOTHING
    );
    assert_eq!(
        story()
            .at(30, 1, lost(1))
            .at(100, 1, counters(1))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_message_sent_after_the_reading_is_not_counted() {
    assert_eq!(
        Story::of(2)
            .at(5, 1, counters(0))
            .confirmed(10, 0..1)
            .violations(),
        NOTHING
    );
}

#[test]
fn a_possibly_dead_lettered_or_expired_message_may_be_counted() {
    let failed = Event::Modified {
        message: message(0),
        consumer: 1,
        delivery_failed: true,
        undeliverable_here: false,
        tx: None,
    };

    let Event::Send {
        message,
        queue,
        size_bytes,
        crc,
        persistent,
        delay_ms,
        priority,
        tx,
        ..
    } = send(0)
    else {
        unreachable!("that is a send")
    };
    let mortal = Event::Send {
        message,
        queue,
        size_bytes,
        crc,
        persistent,
        ttl_ms: 9,
        delay_ms,
        priority,
        tx,
    };

    for depth in [0, 1] {
        let story = Story::of(2)
            .confirmed(10, 0..1)
            .at(20, 1, recv(0, 1, 0))
            .at(21, 1, failed);
        assert_eq!(story.at(100, 1, counters(depth)).violations(), NOTHING);
        let story = Story::of(2).at(10, 0, mortal).at(15, 0, sent_ok(0));
        assert_eq!(story.at(100, 1, counters(depth)).violations(), NOTHING);
    }
}

#[test]
fn an_unanswered_send_ends_with_its_process_or_with_all_activity() {
    let story = || Story::of(2).at(20, 0, send(0));
    let later = |story: Story| {
        story
            .at(60, 1, drained())
            .at(100, 1, counters(1))
            .violations()
    };
    assert_eq!(
        later(story()),
        NOTHING,
        "it may have arrived after the look"
    );
    assert_eq!(
        later(story().and(&header(0, 1, 40))),
        [("I12", 1)],
        "its process had another life by then"
    );
    assert_eq!(
        later(story().at(50, 1, counters(1))),
        [("I12", 1)],
        "nothing was under way by then"
    );
}

#[test]
fn a_drained_queue_must_have_zero_depth() {
    let story = Story::of(2).at(20, 0, send(0)).at(
        25,
        0,
        Event::SentUnknown {
            message: message(0),
        },
    );
    assert_eq!(
        story
            .at(60, 1, drained())
            .at(100, 1, counters(1))
            .violations(),
        [("I12", 1)]
    );
}

#[test]
fn totals_and_held_counts_are_checked() {
    let story = || {
        Story::of(2)
            .confirmed(10, 0..3)
            .at(20, 1, recv(0, 1, 0))
            .at(21, 1, ack(0, 1))
            .at(25, 1, ack_ok(0, 1))
    };

    let right = Counters {
        enqueued: Some(3),
        acknowledged: Some(1),
        dead_lettered: Some(0),
        ready: Some(2),
        acquired: Some(0),
        depth: Some(2),
        quiet: true,
    };
    assert_eq!(
        story()
            .at(30, 1, detach(1))
            .at(100, 1, read(right))
            .violations(),
        NOTHING
    );

    for wrong in [
        Counters {
            enqueued: Some(4),
            ..right
        },
        Counters {
            acknowledged: Some(0),
            ..right
        },
        Counters {
            dead_lettered: Some(1),
            ..right
        },
        Counters {
            acquired: Some(1),
            ..right
        },
        Counters {
            ready: Some(3),
            ..right
        },
    ] {
        let broken = story()
            .at(30, 1, detach(1))
            .at(100, 1, read(wrong))
            .violations();
        assert_eq!(broken, [("I12", 1)], "{wrong:?}");
    }

    let begun_again = Counters {
        enqueued: Some(0),
        acknowledged: Some(0),
        ..right
    };
    let story = story()
        .at(30, 1, detach(1))
        .at(40, 1, kill())
        .at(50, 1, start());
    assert_eq!(story.at(100, 1, read(begun_again)).violations(), NOTHING);
}
