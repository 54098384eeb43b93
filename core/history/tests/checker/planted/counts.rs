//! I10: delivery counts never decrease, and the redelivered flag is never lost.

use super::*;

#[test]
fn a_lower_count_after_a_restart_is_a_violation() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 2))
        .at(30, 0, kill())
        .at(30, 1, lost(1));
    let story = story
        .at(30, 2, lost(2))
        .at(35, 0, start())
        .at(40, 2, attach(3))
        .at(40, 2, credit(3, 5));
    assert_eq!(story.at(45, 2, recv(0, 3, 1)).violations(), [("I10", 1)]);
}

#[test]
fn losing_the_redelivered_flag_on_one_link_is_a_violation() {
    let flagged = |redelivered| Event::Recv {
        message: message(0),
        consumer: 1,
        queue: QUEUE,
        delivery_count: 1,
        redelivered,
        crc_ok: true,
        tx: None,
    };
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, flagged(true))
        .at(21, 1, release(0, 1));
    assert_eq!(story.at(22, 1, flagged(false)).violations(), [("I10", 1)]);
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, flagged(true))
        .at(21, 1, release(0, 1));
    assert_eq!(story.at(22, 1, flagged(true)).violations(), NOTHING);
}

#[test]
fn a_higher_or_equal_count_is_allowed() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 1))
        .at(30, 0, kill())
        .at(30, 1, lost(1));
    let story = story
        .at(30, 2, lost(2))
        .at(35, 0, start())
        .at(40, 2, attach(3))
        .at(40, 2, credit(3, 5));
    assert_eq!(story.at(45, 2, recv(0, 3, 2)).violations(), NOTHING);
}

#[test]
fn a_lower_count_is_allowed_if_it_may_have_been_dispatched_earlier() {
    let story = two_consumers()
        .confirmed(10, 0..1)
        .at(20, 1, recv(0, 1, 1))
        .at(45, 2, recv(0, 2, 0));
    assert_eq!(story.violations(), NOTHING);
}
