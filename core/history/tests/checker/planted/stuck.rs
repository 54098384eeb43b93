//! I9: a ready message is delivered to a consumer with credit.

use super::*;

/// Adds a tick of `process` every 100 ms, from 100 ms to `until`.
fn with_ticks(mut story: Story, process: usize, until: u64) -> Story {
    for ms in (100..=until).step_by(100) {
        story = story.at(ms, process, Event::Tick);
    }
    story
}

fn one_consumer() -> Story {
    Story::of(2).at(1, 1, attach(1)).at(1, 1, credit(1, 10))
}

#[test]
fn a_ready_message_withheld_from_a_link_with_credit_is_stuck() {
    let story = with_ticks(one_consumer().confirmed(10, 0..3), 1, 1_500);
    let story = story
        .at(1_550, 1, recv(0, 1, 0))
        .at(1_551, 1, recv(1, 1, 0))
        .at(1_552, 1, recv(2, 1, 0));
    assert_eq!(story.violations(), [("I9", 1)]);
}

#[test]
fn a_message_that_is_never_delivered_is_stuck() {
    let story = with_ticks(one_consumer().confirmed(10, 0..1), 1, 1_500);
    assert_eq!(story.violations(), [("I9", 1)]);
}

#[test]
fn a_stall_of_less_than_a_second_is_allowed() {
    let story = with_ticks(one_consumer().confirmed(10, 0..1), 1, 900);
    assert_eq!(story.at(950, 1, recv(0, 1, 0)).violations(), NOTHING);
}

#[test]
fn a_stall_starts_at_the_confirm_or_the_credit() {
    let story = with_ticks(one_consumer().confirmed(900, 0..1), 1, 1_500);
    assert_eq!(story.at(1_550, 1, recv(0, 1, 0)).violations(), NOTHING);
    let mut story = Story::of(2)
        .at(1, 1, attach(1))
        .at(1, 1, credit(1, 0))
        .confirmed(10, 0..1);
    for ms in (100..1_500).step_by(100) {
        story = story.at(ms, 1, Event::Tick);
        if ms == 900 {
            story = story.at(901, 1, credit(1, 5));
        }
    }
    assert_eq!(story.at(1_550, 1, recv(0, 1, 0)).violations(), NOTHING);
}

fn changed(persistent: bool, ttl_ms: u64) -> Event<'static> {
    match send(0) {
        Event::Send {
            message,
            queue,
            size_bytes,
            crc,
            delay_ms,
            priority,
            tx,
            ..
        } => Event::Send {
            message,
            queue,
            size_bytes,
            crc,
            persistent,
            ttl_ms,
            delay_ms,
            priority,
            tx,
        },
        other => other,
    }
}

#[test]
fn a_message_that_may_be_gone_is_not_stuck() {
    let story = one_consumer()
        .at(10, 0, changed(true, 100))
        .at(15, 0, sent_ok(0));
    assert_eq!(with_ticks(story, 1, 2_000).violations(), NOTHING, "expired");
    let story = || {
        one_consumer()
            .at(10, 0, changed(false, 0))
            .at(15, 0, sent_ok(0))
    };
    assert_eq!(
        with_ticks(story().at(20, 0, kill()).at(30, 0, start()), 1, 2_000).violations(),
        NOTHING,
        "not persistent"
    );
    assert_eq!(with_ticks(story(), 1, 2_000).violations(), [("I9", 1)]);
}

#[test]
fn a_link_with_a_selector_may_not_match_the_message() {
    let choosy = Event::Attach {
        consumer: 1,
        queue: QUEUE,
        presettled: false,
        filtered: true,
    };
    let story = Story::of(2)
        .at(1, 1, choosy)
        .at(1, 1, credit(1, 10))
        .confirmed(10, 0..1);
    assert_eq!(with_ticks(story, 1, 2_000).violations(), NOTHING);
}

#[test]
fn a_paused_process_cannot_observe_a_stall() {
    assert_eq!(
        one_consumer()
            .confirmed(10, 0..1)
            .at(5_000, 1, recv(0, 1, 0))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_link_without_credit_is_not_stalled() {
    let story = Story::of(2)
        .at(1, 1, attach(1))
        .at(1, 1, credit(1, 0))
        .confirmed(10, 0..1);
    assert_eq!(with_ticks(story, 1, 2_000).violations(), NOTHING);
}

#[test]
fn a_link_with_exhausted_credit_is_not_stalled() {
    let story = Story::of(2)
        .at(1, 1, attach(1))
        .at(1, 1, credit(1, 1))
        .confirmed(10, 0..2);
    assert_eq!(
        with_ticks(story.at(20, 1, recv(0, 1, 0)), 1, 2_000).violations(),
        NOTHING
    );
}

#[test]
fn a_paused_consumer_may_hold_the_message() {
    assert_eq!(
        with_ticks(two_consumers().confirmed(10, 0..1), 1, 2_000).violations(),
        NOTHING
    );
    let story = Story::of(3)
        .at(1, 1, attach(1))
        .at(1, 1, credit(1, 10))
        .at(1, 2, attach(2))
        .at(1, 2, credit(2, 0));
    assert_eq!(
        with_ticks(story.confirmed(10, 0..1), 1, 2_000).violations(),
        [("I9", 1)],
        "without credit it holds nothing"
    );
}

#[test]
fn a_restart_of_a_process_proves_that_its_links_are_gone() {
    let story = two_consumers().and(&header(2, 1, 200)).confirmed(10, 0..1);
    assert_eq!(with_ticks(story, 1, 2_000).violations(), [("I9", 1)]);
}

#[test]
fn downtime_and_active_faults_explain_a_stall() {
    let story = one_consumer()
        .confirmed(10, 0..1)
        .at(20, 0, kill())
        .at(1_400, 0, start());
    assert_eq!(with_ticks(story, 1, 2_000).violations(), NOTHING);
    let pause = |start| Event::Fault {
        kind: "pause",
        target: "broker",
        start,
    };
    let story = one_consumer()
        .confirmed(10, 0..1)
        .at(20, 0, pause(true))
        .at(1_400, 0, pause(false));
    assert_eq!(with_ticks(story, 1, 2_000).violations(), NOTHING);
}

#[test]
fn a_link_to_a_crashed_broker_is_not_stalled() {
    let story = || {
        one_consumer()
            .confirmed(10, 0..1)
            .at(20, 0, kill())
            .at(40, 0, start())
    };
    assert_eq!(
        with_ticks(story(), 1, 2_000).violations(),
        NOTHING,
        "the client has not noticed"
    );
    let story = story().at(50, 1, attach(2)).at(50, 1, credit(2, 1));
    assert_eq!(with_ticks(story, 1, 2_000).violations(), [("I9", 1)]);
}

#[test]
fn a_delivery_of_another_message_ends_a_stall() {
    let story = one_consumer().confirmed(10, 0..4);
    let story = story
        .at(600, 1, recv(0, 1, 0))
        .at(1_200, 1, recv(1, 1, 0))
        .at(1_800, 1, recv(2, 1, 0));
    assert_eq!(
        with_ticks(story, 1, 2_000)
            .at(2_050, 1, recv(3, 1, 0))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_message_that_is_not_confirmed_need_not_be_ready() {
    assert_eq!(
        with_ticks(one_consumer().at(10, 0, send(0)), 1, 2_000).violations(),
        NOTHING
    );
}

#[test]
fn a_returned_message_can_be_stuck() {
    let story = one_consumer()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(30, 1, release(0, 1));
    assert_eq!(with_ticks(story, 1, 1_500).violations(), [("I9", 1)]);

    let story = one_consumer()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(
            30,
            1,
            Event::Modified {
                message: message(0),
                consumer: 1,
                delivery_failed: false,
                undeliverable_here: true,
                tx: None,
            },
        );
    assert_eq!(
        with_ticks(story, 1, 1_500).violations(),
        NOTHING,
        "it may not go to this link"
    );
}

#[test]
fn a_late_settlement_to_a_crashed_broker_is_not_a_return() {
    // Consumer 1 reads a delivery from the dead broker after consumer 2 has received the message
    // from the restarted one.
    let story = |second: &[Event<'static>]| {
        let story = Story::of(3)
            .at(1, 1, attach(1))
            .at(1, 1, credit(1, 10))
            .confirmed(10, 0..1);
        let story = story.at(20, 0, kill()).at(40, 0, start());
        let story = story
            .at(50, 2, attach(2))
            .at(50, 2, credit(2, 10))
            .at(60, 2, recv(0, 2, 1));
        let story = second
            .iter()
            .fold(story, |story, event| story.at(61, 2, *event));
        let story = story.at(70, 1, recv(0, 1, 0)).at(71, 1, release(0, 1));
        with_ticks(with_ticks(story.at(80, 1, lost(1)), 1, 2_000), 2, 2_000)
    };

    assert_eq!(story(&[ack(0, 2), ack_ok(0, 2)]).violations(), NOTHING);
    assert_eq!(
        story(&[ack(0, 2)]).violations(),
        NOTHING,
        "the answer may be lost"
    );
    assert_eq!(story(&[release(0, 2)]).violations(), [("I9", 1)]);
}

#[test]
fn a_lost_message_is_reported_as_lost_and_not_as_stuck() {
    assert_eq!(
        with_ticks(one_consumer().confirmed(10, 0..1), 1, 1_500)
            .at(1_600, 1, drained())
            .violations(),
        [("I1", 1)]
    );
}
