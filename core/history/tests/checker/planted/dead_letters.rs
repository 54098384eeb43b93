//! I13: a dead letter needs a cause.

use super::*;

const VIOLATED: [(&str, u64); 1] = [("I13", 1)];

/// Messages 0 and 1 are confirmed.
fn with_limits(delivery_limit: u32, client_limit: u32) -> Story {
    Story::of(2)
        .at(
            1,
            0,
            Event::Policy {
                delivery_limit,
                client_limit,
                reasons: "overflow",
            },
        )
        .confirmed(10, 0..2)
}

fn dead(sequence: u64, reason: &str) -> Event<'_> {
    Event::Dlq {
        message: message(sequence),
        reason,
    }
}

/// Delivers message 0 on a new link each time, and lets `end` finish that delivery.
fn delivered(story: Story, times: u32, end: impl Fn(Story, u64, u32) -> Story) -> Story {
    (0..times).fold(story, |story, n| {
        let ms = 100 + 100 * u64::from(n);
        end(
            story.at(ms, 1, attach(n)).at(ms + 5, 1, recv(0, n, n)),
            ms + 10,
            n,
        )
    })
}

fn fails(story: Story, ms: u64, consumer: u32) -> Story {
    let failed = Event::Modified {
        message: message(0),
        consumer,
        delivery_failed: true,
        undeliverable_here: false,
        tx: None,
    };
    story
        .at(ms, 1, failed)
        .at(ms, 1, detach(consumer))
        .at(ms + 5, 1, detached(consumer))
}

fn rolls_back(story: Story, ms: u64, consumer: u32) -> Story {
    let tx = u64::from(consumer);
    story
        .at(ms, 1, begin(tx))
        .at(ms, 1, ack_in(tx, 0, consumer))
        .at(ms + 5, 1, rollback_ok(tx))
}

fn crashes(story: Story, ms: u64, consumer: u32) -> Story {
    story
        .at(ms, 0, kill())
        .at(ms + 5, 1, lost(consumer))
        .at(ms + 20, 0, start())
}

#[test]
fn dead_lettering_an_undelivered_message_is_a_violation() {
    for reason in ["rejected", "delivery-limit", "broker-crash"] {
        assert_eq!(
            with_limits(3, 6).at(5_000, 1, dead(0, reason)).violations(),
            VIOLATED,
            "{reason}"
        );
    }
    assert_eq!(
        with_limits(3, 6)
            .at(5_000, 1, dead(0, "overflow"))
            .violations(),
        NOTHING
    );
}

#[test]
fn a_history_without_a_policy_is_not_checked() {
    let report = Story::of(2)
        .confirmed(10, 0..1)
        .at(5_000, 1, dead(0, "rejected"))
        .check();
    assert!(report.is_clean());
    assert_eq!(report.judged(packhorse_history::Invariant::DeadLetter), 0);
}

#[test]
fn a_rejection_is_a_cause_for_that_message_only() {
    let reject = |story: Story, ms, consumer| {
        story.at(
            ms,
            1,
            Event::Reject {
                message: message(0),
                consumer,
                tx: None,
            },
        )
    };
    let story = || delivered(with_limits(3, 0), 1, reject).at(5_000, 1, dead(0, "rejected"));
    assert_eq!(story().violations(), NOTHING);
    assert_eq!(
        story().at(5_000, 1, dead(1, "rejected")).violations(),
        VIOLATED
    );
}

#[test]
fn the_delivery_limit_needs_as_many_failures() {
    let after = |limit, times| {
        delivered(with_limits(limit, 0), times, fails).at(5_000, 1, dead(0, "delivery-limit"))
    };
    assert_eq!(after(3, 3).violations(), NOTHING);
    assert_eq!(after(3, 2).violations(), VIOLATED);
    assert_eq!(after(0, 9).violations(), VIOLATED);
}

#[test]
fn a_library_may_give_up_after_rollbacks_but_not_after_crashes() {
    let poisoned = |story: Story| story.at(5_000, 1, dead(0, "rejected")).violations();
    assert_eq!(
        poisoned(delivered(with_limits(10, 6), 7, rolls_back)),
        NOTHING
    );
    assert_eq!(
        poisoned(delivered(with_limits(10, 6), 5, rolls_back)),
        VIOLATED
    );
    assert_eq!(
        poisoned(delivered(with_limits(10, 6), 8, crashes)),
        VIOLATED
    );
}

#[test]
fn a_link_that_is_cut_counts_toward_the_limit_of_a_library() {
    let after = |cuts: u32, end: fn(Story, u64, u32) -> Story| {
        let rolled_back = |story, ms, consumer| {
            rolls_back(story, ms, consumer)
                .at(ms + 10, 1, detach(consumer))
                .at(ms + 15, 1, detached(consumer))
        };
        let either = |story, ms, n| {
            if n < 4 {
                rolled_back(story, ms, n)
            } else {
                end(story, ms, n)
            }
        };
        delivered(with_limits(10, 6), 4 + cuts, either)
            .at(5_000, 1, dead(0, "rejected"))
            .violations()
    };
    let cut = |story: Story, ms, consumer| story.at(ms, 1, lost(consumer));
    assert_eq!(after(2, cut), NOTHING);
    assert_eq!(after(1, cut), VIOLATED);
    assert_eq!(after(2, crashes), VIOLATED);
}

#[test]
fn a_duplicate_audit_is_no_cause() {
    let acknowledged =
        |story: Story, ms, consumer| crashes(story.at(ms, 1, ack(0, consumer)), ms + 5, consumer);
    assert_eq!(
        delivered(with_limits(10, 6), 1, acknowledged)
            .at(5_000, 1, dead(0, "rejected"))
            .violations(),
        VIOLATED
    );
}

#[test]
fn a_lost_link_explains_one_attempt_of_one_message() {
    let cut = |times| {
        delivered(with_limits(2, 0), times, |story, ms, consumer| {
            story.at(ms, 1, lost(consumer))
        })
    };
    let limit = |sequence| dead(sequence, "delivery-limit");
    assert_eq!(cut(2).at(5_000, 1, limit(0)).violations(), NOTHING);
    assert_eq!(
        cut(2).at(5_000, 1, limit(1)).violations(),
        NOTHING,
        "the client need not have seen the delivery"
    );
    assert_eq!(cut(1).at(5_000, 1, limit(0)).violations(), VIOLATED);
    assert_eq!(
        cut(2)
            .at(5_000, 1, limit(0))
            .at(5_000, 1, limit(1))
            .violations(),
        VIOLATED
    );
}
