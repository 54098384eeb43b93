//! Messages whose stored bodies the harness has corrupted.

use super::*;

fn damaged(sequence: u64) -> Event<'static> {
    Event::Damaged {
        message: message(sequence),
    }
}

#[test]
fn only_the_damaged_message_may_be_missing() {
    let story = || Story::of(2).confirmed(10, 0..2).at(20, 1, damaged(0));
    assert_eq!(
        story().at(50, 1, drained()).violations(),
        [("I1", 1)],
        "1 is lost"
    );
    let story = story().at(30, 1, recv(1, 1, 0)).at(31, 1, ack(1, 1));
    assert_eq!(
        story
            .at(50, 1, drained())
            .at(60, 1, counters(1))
            .violations(),
        NOTHING,
        "it still counts"
    );
}

#[test]
fn a_damaged_message_must_not_be_delivered_with_a_wrong_body() {
    let story = Story::of(2).confirmed(10, 0..1).at(20, 1, damaged(0));

    let Event::Recv {
        message,
        consumer,
        queue,
        delivery_count,
        redelivered,
        tx,
        ..
    } = recv(0, 1, 0)
    else {
        panic!("a delivery")
    };
    let wrong = Event::Recv {
        message,
        consumer,
        queue,
        delivery_count,
        redelivered,
        crc_ok: false,
        tx,
    };

    assert_eq!(
        story.at(30, 1, wrong).at(31, 1, ack(0, 1)).violations(),
        [("I2", 1)]
    );
}

#[test]
fn later_messages_may_overtake_a_damaged_one() {
    let mut sorted: Vec<(u64, Event<'static>)> = vec![(20, recv(1, 1, 0)), (40, recv(0, 1, 0))];
    let mut story = |damaged_at: u64| {
        sorted.retain(|(_, event)| !matches!(event, Event::Damaged { .. }));
        sorted.push((damaged_at, damaged(0)));
        sorted.sort_by_key(|(at, _)| *at);
        sorted
            .iter()
            .fold(two_consumers().confirmed(10, 0..2), |story, (at, event)| {
                story.at(*at, 1, *event)
            })
            .violations()
    };
    assert_eq!(story(15), NOTHING);
    assert_eq!(
        story(30),
        [("I5", 1)],
        "it was in its place when the other one came"
    );
}
