//! I16: recorded outcomes and replayed copies agree with what the clients saw.

use super::*;

const VIOLATED: [(&str, u64); 1] = [("I16", 1)];
const TARGET: &str = "copies";

fn outcome(queue: &'static str, kind: &'static str) -> Event<'static> {
    Event::Outcome {
        message: message(0),
        queue,
        kind,
        reason: None,
        delivery_count: 1,
    }
}

fn dead_lettered(reason: &'static str) -> Event<'static> {
    Event::Outcome {
        message: message(0),
        queue: QUEUE,
        kind: "dead-lettered",
        reason: Some(reason),
        delivery_count: 1,
    }
}

fn confirmed() -> Story {
    two_consumers().confirmed(10, 0..1)
}

fn delivered() -> Story {
    confirmed().at(100, 1, recv(0, 1, 0))
}

fn acknowledged() -> Story {
    delivered().at(110, 1, ack(0, 1)).at(120, 1, ack_ok(0, 1))
}

fn audit(story: Story, found: &[Event<'static>]) -> Vec<(&'static str, u64)> {
    let mut story = story.at(800, 0, Event::Audit { start: true });
    for event in found {
        story = story.at(810, 0, *event);
    }

    story.at(820, 0, Event::Audit { start: false }).violations()
}

fn replay(story: Story, copies: u64, reported: u64) -> Vec<(&'static str, u64)> {
    let event = |messages| Event::Replay {
        queue: QUEUE,
        target: TARGET,
        filtered: false,
        messages,
    };
    let copy = Event::Replayed {
        message: message(0),
        queue: TARGET,
    };

    let mut story = story.at(500, 0, event(None));
    for _ in 0..copies {
        story = story.at(700, 0, copy);
    }

    story.at(710, 0, event(Some(reported))).violations()
}

#[test]
fn an_acknowledged_message_has_exactly_that_outcome() {
    let right = outcome(QUEUE, "acknowledged");
    let elsewhere = outcome("other", "acknowledged");

    assert_eq!(audit(acknowledged(), &[right]), NOTHING);
    for wrong in [
        &[][..],
        &[right, right],
        &[elsewhere],
        &[right, elsewhere],
        &[outcome(QUEUE, "purged")],
    ] {
        assert_eq!(audit(acknowledged(), wrong), VIOLATED, "{wrong:?}");
    }
}

#[test]
fn a_message_waits_or_has_an_outcome_but_not_both() {
    let unconfirmed = || delivered().at(110, 1, ack(0, 1));
    let survey = Event::Survey { start: true };
    let waiting = Event::Present {
        message: message(0),
        queue: QUEUE,
    };
    let left = outcome(QUEUE, "acknowledged");

    assert_eq!(audit(unconfirmed(), &[survey, waiting]), NOTHING);
    assert_eq!(audit(unconfirmed(), &[left]), NOTHING);
    assert_eq!(audit(unconfirmed(), &[survey, waiting, left]), VIOLATED);
    assert_eq!(audit(acknowledged(), &[survey, waiting]), VIOLATED);
    assert_eq!(audit(confirmed(), &[]), VIOLATED);
}

#[test]
fn an_outcome_needs_someone_who_caused_it() {
    for kind in ["acknowledged", "purged", "moved", "forwarded"] {
        assert_eq!(
            audit(delivered(), &[outcome(QUEUE, kind)]),
            VIOLATED,
            "{kind}"
        );
    }
}

#[test]
fn a_dead_letter_has_its_reason_and_an_outcome_in_both_queues() {
    let reject = Event::Reject {
        message: message(0),
        consumer: 1,
        tx: None,
    };
    let letter = Event::Dlq {
        message: message(0),
        reason: "rejected",
    };
    let story = || delivered().at(110, 1, reject).at(200, 2, letter);
    let consumed = outcome("DLQ", "acknowledged");

    assert_eq!(
        audit(story(), &[dead_lettered("rejected"), consumed]),
        NOTHING
    );
    assert_eq!(
        audit(story(), &[dead_lettered("expired"), consumed]),
        VIOLATED
    );
    assert_eq!(audit(story(), &[dead_lettered("rejected")]), VIOLATED);
    assert_eq!(audit(story(), &[consumed]), VIOLATED);
}

#[test]
fn a_replay_makes_and_reports_one_copy_of_each_acknowledged_message() {
    assert_eq!(replay(acknowledged(), 1, 1), NOTHING);
    assert_eq!(replay(acknowledged(), 2, 1), VIOLATED);
    assert_eq!(replay(acknowledged(), 0, 0), VIOLATED);
    assert_eq!(replay(acknowledged(), 1, 2), VIOLATED);
    assert_eq!(replay(delivered(), 1, 1), VIOLATED);
}

#[test]
fn a_message_that_leaves_during_a_replay_may_be_copied_or_not() {
    let late = || delivered().at(490, 1, ack(0, 1)).at(600, 1, ack_ok(0, 1));

    assert_eq!(replay(late(), 0, 0), NOTHING);
    assert_eq!(replay(late(), 1, 1), NOTHING);
}

#[test]
fn a_message_stays_until_the_deadline_that_it_got_when_it_left() {
    let period = |retain_ms| Event::Retention { retain_ms };
    let shortened_later = acknowledged().at(400, 0, period(0));
    assert_eq!(audit(shortened_later, &[]), VIOLATED);

    let not_yet_due = acknowledged().at(50, 0, period(60_000));
    assert_eq!(audit(not_yet_due, &[]), VIOLATED);

    let lengthened_later = acknowledged()
        .at(50, 0, period(0))
        .at(400, 0, period(60_000));
    assert_eq!(audit(lengthened_later, &[]), NOTHING);
}

#[test]
fn only_a_later_trimming_excuses_a_missing_outcome() {
    assert_eq!(
        audit(acknowledged().at(400, 0, Event::Trimmed), &[]),
        NOTHING
    );
    assert_eq!(
        audit(acknowledged().at(1, 0, Event::Trimmed), &[]),
        VIOLATED
    );
}
