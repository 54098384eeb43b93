//! I3: a message is not redelivered after its acknowledgement was confirmed.

use super::*;

/// Consumer 1 receives message 0 at 20 ms, acknowledges it at 21 ms, and sees the confirmation at
/// 25 ms.
fn acknowledged() -> Story {
    two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(21, 1, ack(0, 1))
        .at(25, 1, ack_ok(0, 1))
}

#[test]
fn redelivery_on_another_link_after_a_confirmed_acknowledgement_is_a_violation() {
    assert_eq!(
        acknowledged().at(40, 2, recv(0, 2, 1)).violations(),
        [("I3", 1)]
    );
    assert_eq!(
        acknowledged().at(40, 2, recv(0, 2, 0)).violations(),
        [("I3", 1)]
    );
}

#[test]
fn redelivery_after_a_confirmed_acknowledgement_and_a_crash_is_a_violation() {
    let story = acknowledged()
        .at(30, 0, kill())
        .at(30, 1, lost(1))
        .at(30, 2, lost(2))
        .at(35, 0, start());
    let story = story
        .at(40, 2, attach(3))
        .at(40, 2, credit(3, 5))
        .at(45, 2, recv(0, 3, 1));
    assert_eq!(story.violations(), [("I3", 1)]);
}

#[test]
fn an_unconfirmed_acknowledgement_may_be_lost() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(21, 1, ack(0, 1));
    let story = story
        .at(30, 0, kill())
        .at(30, 1, lost(1))
        .at(30, 2, lost(2))
        .at(35, 0, start());
    let story = story
        .at(40, 2, attach(3))
        .at(40, 2, credit(3, 5))
        .at(45, 2, recv(0, 3, 1));
    assert_eq!(story.violations(), NOTHING);
}

#[test]
fn a_confirm_after_the_second_delivery_is_allowed() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(21, 1, ack(0, 1));
    assert_eq!(
        story
            .at(24, 2, recv(0, 2, 1))
            .at(25, 1, ack_ok(0, 1))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_paused_process_may_read_an_old_delivery_late() {
    // Process 2 was paused with the delivery in its socket. Meanwhile the broker gave the message
    // to consumer 1, with a higher count.
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(2_000, 1, recv(0, 1, 1))
        .at(2_001, 1, ack(0, 1));
    assert_eq!(
        story
            .at(2_005, 1, ack_ok(0, 1))
            .at(5_000, 2, recv(0, 2, 0))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_late_delivery_on_a_link_attached_afterwards_is_a_violation() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(2_000, 1, recv(0, 1, 1))
        .at(2_001, 1, ack(0, 1));
    let story = story
        .at(2_005, 1, ack_ok(0, 1))
        .at(4_000, 2, attach(3))
        .at(4_000, 2, credit(3, 5));
    assert_eq!(story.at(5_000, 2, recv(0, 3, 0)).violations(), [("I3", 1)]);
}

#[test]
fn a_late_delivery_on_credit_granted_afterwards_is_a_violation() {
    let story = Story::of(3)
        .at(1, 1, attach(1))
        .at(1, 1, credit(1, 10))
        .at(1, 2, attach(2))
        .at(1, 2, credit(2, 0));
    let story = story
        .confirmed(10, 0..1)
        .at(2_000, 1, recv(0, 1, 1))
        .at(2_001, 1, ack(0, 1));
    let story = story.at(2_005, 1, ack_ok(0, 1)).at(4_000, 2, credit(2, 1));
    assert_eq!(story.at(5_000, 2, recv(0, 2, 0)).violations(), [("I3", 1)]);
}

#[test]
fn an_old_delivery_with_an_equal_count_needs_a_lost_link() {
    let story = || {
        let story = two_consumers()
            .confirmed(10, 0..1)
            .at(2_000, 1, recv(0, 1, 1))
            .at(2_001, 1, ack(0, 1));
        story.at(2_005, 1, ack_ok(0, 1)).at(5_000, 2, recv(0, 2, 1))
    };
    assert_eq!(story().at(5_001, 2, lost(2)).violations(), NOTHING);
    assert_eq!(
        story().at(5_001, 2, detach(2)).violations(),
        NOTHING,
        "the detach is never answered"
    );
    assert_eq!(
        story()
            .at(5_001, 2, detach(2))
            .at(5_005, 2, detached(2))
            .violations(),
        [("I3", 1)]
    );
}

#[test]
fn an_old_delivery_may_have_been_in_flight_to_a_closed_link() {
    let story = || {
        two_consumers()
            .confirmed(10, 0..1)
            .at(20, 1, recv(0, 1, 0))
            .at(21, 1, ack(0, 1))
    };
    let closed_before =
        story()
            .at(15, 2, detach(2))
            .at(25, 1, ack_ok(0, 1))
            .at(32, 2, recv(0, 2, 0));
    assert_eq!(closed_before.violations(), NOTHING);
    let closed_after =
        story()
            .at(25, 1, ack_ok(0, 1))
            .at(30, 2, detach(2))
            .at(32, 2, recv(0, 2, 0));
    assert_eq!(
        closed_after.violations(),
        [("I3", 1)],
        "it cannot have gone back before consumer 1 had it"
    );
}

#[test]
fn confirming_the_acknowledgements_of_two_consumers_is_a_violation() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(21, 1, ack(0, 1));
    let story = story
        .at(20, 2, recv(0, 2, 1))
        .at(22, 2, ack(0, 2))
        .at(25, 1, ack_ok(0, 1));
    assert_eq!(story.at(25, 2, ack_ok(0, 2)).violations(), [("I3", 1)]);
}

#[test]
fn dead_lettering_an_acknowledged_message_is_a_violation() {
    let dead = Event::Dlq {
        message: message(0),
        reason: "attempts",
    };
    assert_eq!(acknowledged().at(40, 2, dead).violations(), [("I3", 1)]);
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 0))
        .at(21, 1, ack(0, 1));
    assert_eq!(story.at(40, 2, dead).violations(), NOTHING);
}
