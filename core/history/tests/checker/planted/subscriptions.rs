//! I15: a durable subscription gets what is published after it was acknowledged.

use super::*;
use packhorse_history::{BinaryWriter, Source};

const VIOLATED: [(&str, u64); 1] = [("I15", 1)];

fn subscribed(queue: &'static str, topic: &'static str, priority: u8) -> Event<'static> {
    Event::Subscribed {
        queue,
        topic,
        priority,
    }
}

fn publish() -> Event<'static> {
    Event::Publish {
        message: message(0),
        topic: "prices",
        priority: 4,
    }
}

fn published() -> Event<'static> {
    Event::Published {
        message: message(0),
    }
}

fn copy(queue: &'static str) -> Event<'static> {
    Event::Copy {
        message: message(0),
        queue,
    }
}

/// Message 0 is published at 100 ms.
fn story(subscribed_ms: u64, subscription: Event<'static>) -> Story {
    Story::of(2)
        .at(subscribed_ms, 1, subscription)
        .at(100, 0, publish())
        .at(110, 0, published())
}

fn drain(story: Story) -> Vec<(&'static str, u64)> {
    story.at(900, 1, drained_of("s")).violations()
}

#[test]
fn each_earlier_subscription_needs_its_own_copy() {
    let owed = || story(50, subscribed("s", "prices", 0));
    assert_eq!(drain(owed().at(200, 1, copy("s"))), NOTHING);
    assert_eq!(drain(owed()), VIOLATED);
    assert_eq!(
        drain(
            owed()
                .at(60, 1, subscribed("t", "prices", 0))
                .at(200, 1, copy("t"))
        ),
        VIOLATED
    );
    assert_eq!(
        drain(owed().at(500, 1, subscribed("s", "prices", 0))),
        VIOLATED,
        "resuming it changes nothing"
    );
}

#[test]
fn later_and_unrelated_subscriptions_need_no_copy() {
    assert_eq!(drain(story(99, subscribed("s", "prices", 0))), NOTHING);
    assert_eq!(drain(story(50, subscribed("s", "news", 0))), NOTHING);
    assert_eq!(drain(story(50, subscribed("s", "prices", 5))), NOTHING);
}

#[test]
fn a_copy_is_not_missing_if_it_is_unconfirmed_damaged_or_still_queued() {
    let subscription = subscribed("s", "prices", 0);
    assert_eq!(
        drain(Story::of(2).at(50, 1, subscription).at(100, 0, publish())),
        NOTHING
    );
    assert_eq!(
        drain(story(50, subscription).at(
            200,
            0,
            Event::Damaged {
                message: message(0)
            }
        )),
        NOTHING
    );
    assert_eq!(
        story(50, subscription)
            .at(60, 1, drained_of("s"))
            .violations(),
        NOTHING
    );
}

#[test]
fn topic_and_policy_events_survive_the_binary_encoding() {
    let policy = Event::Policy {
        delivery_limit: 10,
        client_limit: 6,
        reasons: "overflow refused",
    };
    let events = [
        policy,
        subscribed("s", "prices", 5),
        publish(),
        published(),
        copy("s"),
    ];

    let mut writer = BinaryWriter::new(Vec::new(), &header(0, 0, 0)).unwrap();
    events
        .iter()
        .for_each(|event| writer.put(1, event).unwrap());
    let bytes = writer.into_inner().unwrap();

    let mut source = Source::open("file".to_owned(), &bytes[..])
        .unwrap()
        .unwrap();
    for event in events {
        assert!(source.advance().unwrap());
        assert_eq!(source.event(), Ok(event));
    }
}
