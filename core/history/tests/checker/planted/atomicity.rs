//! I6, and I1 to I4, I8 and I12 for transactions: all of a transaction's work takes effect, or none
//! of it.

use super::*;

/// Sends `sequences` in transaction 1 at 10 ms, and requests its commit at 15 ms.
fn asked(sequences: std::ops::Range<u64>) -> Story {
    let mut story = Story::of(3)
        .at(1, 1, attach(1))
        .at(1, 1, credit(1, 10))
        .at(9, 0, begin(1));
    for sequence in sequences {
        story = story
            .at(10, 0, send_in(1, sequence))
            .at(12, 0, sent_ok(sequence));
    }
    story.at(15, 0, commit(1))
}

fn taken(story: Story, ms: u64, sequence: u64) -> Story {
    story
        .at(ms, 1, recv(sequence, 1, 0))
        .at(ms + 1, 1, ack(sequence, 1))
        .at(ms + 2, 1, ack_ok(sequence, 1))
}

/// In transaction 1, consumer 1 acknowledges the confirmed message 0, and message 1 is sent.
fn both() -> Story {
    let story = two_consumers()
        .confirmed(2, 0..1)
        .at(9, 1, begin(1))
        .at(10, 1, recv(0, 1, 0));
    story.at(11, 1, ack_in(1, 0, 1)).at(11, 0, send_in(1, 1))
}

fn empty(story: Story) -> Story {
    story.at(100, 2, drained()).at(101, 2, drained_of("DLQ"))
}

mod sends {
    use super::*;

    #[test]
    fn delivering_only_some_sends_is_a_violation() {
        let told = taken(asked(0..2).at(17, 0, commit_ok(1)), 20, 0);
        assert_eq!(empty(told).violations(), [("I6", 1)]);
        let unknown = taken(asked(0..2).at(17, 0, commit_unknown(1)), 20, 0);
        assert_eq!(
            empty(unknown).violations(),
            [("I6", 1)],
            "whatever it became, it is the same for both"
        );
    }

    #[test]
    fn losing_a_browsed_send_while_another_is_delivered_is_a_violation() {
        let browser = Event::Browser {
            consumer: 9,
            queue: QUEUE,
        };
        let browsed = Event::Browsed {
            message: message(0),
            consumer: 9,
            crc_ok: true,
        };
        let story = asked(0..2)
            .at(17, 0, commit_unknown(1))
            .at(20, 2, browser)
            .at(21, 2, browsed);
        assert_eq!(
            empty(taken(story, 30, 1)).violations(),
            [("I6", 1)],
            "the one that was shown is gone"
        );
    }

    #[test]
    fn an_unknown_outcome_allows_all_sends_or_none() {
        let story = || asked(0..2).at(17, 0, commit_unknown(1));
        assert_eq!(empty(story()).violations(), NOTHING);
        assert_eq!(
            empty(taken(taken(story(), 20, 0), 30, 1)).violations(),
            NOTHING
        );
        assert_eq!(
            taken(story(), 20, 0).violations(),
            NOTHING,
            "nobody looked whether the other one is there"
        );
        assert_eq!(empty(asked(0..2)).violations(), NOTHING);
    }

    #[test]
    fn a_drain_before_the_decision_proves_nothing() {
        let story = asked(0..1)
            .at(16, 0, commit_unknown(1))
            .at(18, 2, drained())
            .at(19, 2, drained_of("DLQ"));
        assert_eq!(taken(story, 20, 0).violations(), NOTHING);

        let other = |sequence| match send_in(1, sequence) {
            Event::Send {
                message,
                size_bytes,
                crc,
                persistent,
                ttl_ms,
                delay_ms,
                priority,
                tx,
                ..
            } => {
                let queue = "other";
                Event::Send {
                    message,
                    queue,
                    size_bytes,
                    crc,
                    persistent,
                    ttl_ms,
                    delay_ms,
                    priority,
                    tx,
                }
            }
            other => other,
        };
        let elsewhere = |looked| {
            let story =
                Story::of(3)
                    .at(1, 1, attach(1))
                    .at(1, 1, credit(1, 10))
                    .at(10, 0, send_in(1, 0));
            let story = story
                .at(10, 0, other(1))
                .at(15, 0, commit(1))
                .at(16, 0, commit_unknown(1));
            let story = story.at(looked, 2, drained_of("other"));
            taken(story, 50, 0).violations()
        };

        assert_eq!(elsewhere(40), NOTHING, "it was perhaps decided only then");
        assert_eq!(elsewhere(60), [("I6", 1)]);
    }

    #[test]
    fn evidence_from_separate_drains_is_combined() {
        // The acknowledged message is gone, which implies a commit, but the sent message is
        // missing. The queues are inspected at different times.
        let story = |quiet: bool| {
            let story = both().at(15, 0, commit(1)).at(16, 0, commit_unknown(1));
            let story = if quiet {
                story.at(90, 2, counters(0))
            } else {
                story
            };
            empty(story).violations()
        };
        assert_eq!(story(true), [("I6", 1)]);
        assert_eq!(story(false), [("I6", 1)], "one look for both");
    }

    #[test]
    fn losing_all_committed_sends_is_a_violation() {
        assert_eq!(
            empty(asked(0..2).at(17, 0, commit_ok(1))).violations(),
            [("I1", 2)]
        );
        assert_eq!(asked(0..2).at(17, 0, commit_ok(1)).violations(), NOTHING);
    }

    #[test]
    fn a_status_query_establishes_the_outcome() {
        let story =
            |answer| empty(asked(0..2).at(17, 0, commit_unknown(1)).at(50, 0, answer)).violations();
        assert_eq!(story(commit_ok(1)), [("I1", 2)]);
        assert_eq!(story(rollback_ok(1)), NOTHING);
    }

    #[test]
    fn delivering_an_uncommitted_send_is_a_violation() {
        let never = Story::of(3)
            .at(9, 0, begin(1))
            .at(10, 0, send_in(1, 0))
            .at(12, 0, sent_ok(0));
        assert_eq!(
            taken(never, 20, 0).violations(),
            [("I2", 1)],
            "nobody asked for it"
        );
        assert_eq!(
            taken(asked(0..1).at(17, 0, rollback_ok(1)), 20, 0).violations(),
            [("I2", 1)]
        );
        assert_eq!(
            taken(asked(0..1).at(17, 0, commit_ok(1)), 20, 0).violations(),
            NOTHING
        );

        let browser = Event::Browser {
            consumer: 9,
            queue: QUEUE,
        };
        let browsed = Event::Browsed {
            message: message(0),
            consumer: 9,
            crc_ok: true,
        };
        let shown = asked(0..1)
            .at(17, 0, rollback_ok(1))
            .at(20, 2, browser)
            .at(21, 2, browsed);
        assert_eq!(shown.violations(), [("I2", 1)]);

        let dead = asked(0..1).at(17, 0, rollback_ok(1)).at(
            20,
            2,
            Event::Dlq {
                message: message(0),
                reason: "?",
            },
        );
        assert_eq!(dead.violations(), [("I2", 1)]);
    }

    #[test]
    fn delivery_before_the_commit_request_is_a_violation() {
        let story = Story::of(3)
            .at(9, 0, begin(1))
            .at(10, 0, send_in(1, 0))
            .at(12, 0, sent_ok(0));
        let story = taken(story, 20, 0)
            .at(30, 0, commit(1))
            .at(31, 0, commit_ok(1));
        assert_eq!(story.violations(), [("I2", 1)]);
    }

    #[test]
    fn a_send_after_the_commit_is_not_part_of_the_transaction() {
        let late = || asked(0..1).at(16, 0, send_in(1, 1)).at(17, 0, commit_ok(1));
        assert_eq!(
            taken(late(), 20, 0).at(50, 2, drained()).violations(),
            NOTHING
        );
        assert_eq!(taken(taken(late(), 20, 0), 30, 1).violations(), [("I2", 1)]);
    }

    #[test]
    fn a_refused_send_is_not_part_of_the_transaction() {
        let refused = || {
            let story =
                Story::of(3)
                    .at(9, 0, begin(1))
                    .at(10, 0, send_in(1, 0))
                    .at(10, 0, send_in(1, 1));
            story
                .at(
                    11,
                    0,
                    Event::SentRejected {
                        message: message(1),
                        reason: "full",
                    },
                )
                .at(15, 0, commit(1))
        };

        assert_eq!(
            empty(refused().at(17, 0, rollback_ok(1))).violations(),
            NOTHING
        );
        assert_eq!(
            empty(taken(refused().at(17, 0, commit_ok(1)), 20, 0)).violations(),
            NOTHING
        );
        assert_eq!(
            taken(refused().at(17, 0, commit_ok(1)), 20, 1).violations(),
            [("I2", 1)]
        );
    }

    #[test]
    fn conflicting_outcomes_are_a_violation() {
        let story = Story::of(2)
            .at(1, 0, branch(1, "b"))
            .at(2, 0, xa(XaVerb::Commit, "b"));
        let story =
            story
                .at(3, 1, xa(XaVerb::Rollback, "b"))
                .at(5, 0, answer(XaVerb::Commit, "b", 0));
        assert_eq!(
            story
                .at(6, 1, answer(XaVerb::Rollback, "b", 0))
                .violations(),
            [("I6", 1)]
        );
    }

    #[test]
    fn non_persistent_sends_may_be_lost_in_a_restart() {
        let volatile = |sequence| match send_in(1, sequence) {
            Event::Send {
                message,
                queue,
                size_bytes,
                crc,
                ttl_ms,
                delay_ms,
                priority,
                tx,
                ..
            } => Event::Send {
                message,
                queue,
                size_bytes,
                crc,
                persistent: false,
                ttl_ms,
                delay_ms,
                priority,
                tx,
            },
            other => other,
        };

        let story = || {
            Story::of(3)
                .at(10, 0, send_in(1, 0))
                .at(10, 0, volatile(1))
                .at(15, 0, commit(1))
        };
        let story = || story().at(17, 0, commit_ok(1));

        assert_eq!(empty(taken(story(), 20, 0)).violations(), [("I6", 1)]);
        assert_eq!(
            empty(taken(story().at(18, 2, kill()).at(19, 2, start()), 20, 0)).violations(),
            NOTHING
        );
    }

    #[test]
    fn sends_that_an_operator_may_have_removed_may_be_missing() {
        let purge = |messages| Event::Purge {
            operation: 1,
            queue: QUEUE,
            deletes: false,
            messages,
        };
        let story = asked(0..2)
            .at(17, 0, commit_unknown(1))
            .at(40, 2, purge(None))
            .at(41, 2, purge(Some(1)));
        assert_eq!(empty(taken(story, 20, 0)).violations(), NOTHING);
    }
}

mod acknowledgements {
    use super::*;

    /// Redelivers message 0 with delivery count `count`, and acknowledges it outside a transaction.
    fn again(story: Story, count: u32) -> Story {
        let story = story
            .at(40, 2, recv(0, 2, count))
            .at(41, 2, ack(0, 2))
            .at(42, 2, ack_ok(0, 2));
        empty(story)
    }

    fn alone() -> Story {
        let story = two_consumers()
            .confirmed(2, 0..1)
            .at(9, 1, begin(1))
            .at(10, 1, recv(0, 1, 0));
        story.at(11, 1, ack_in(1, 0, 1)).at(15, 1, commit(1))
    }

    #[test]
    fn a_committed_acknowledgement_forbids_redelivery() {
        assert_eq!(empty(alone().at(17, 1, commit_ok(1))).violations(), NOTHING);
        assert_eq!(
            again(alone().at(17, 1, commit_ok(1)), 1).violations(),
            [("I3", 1)]
        );
        assert_eq!(
            again(alone().at(17, 1, commit_ok(1)), 0).violations(),
            [("I3", 1)],
            "flagged or not"
        );
        let dead = alone().at(17, 1, commit_ok(1)).at(
            40,
            2,
            Event::Dlq {
                message: message(0),
                reason: "attempts",
            },
        );
        assert_eq!(dead.violations(), [("I3", 1)]);
    }

    #[test]
    fn a_rolled_back_acknowledgement_requires_a_flagged_redelivery() {
        for answer in [rollback_ok(1), commit_unknown(1)] {
            assert_eq!(again(alone().at(17, 1, answer), 1).violations(), NOTHING);
            assert_eq!(
                again(alone().at(17, 1, answer), 0).violations(),
                [("I4", 1)]
            );
        }
        assert_eq!(
            empty(alone().at(17, 1, rollback_ok(1))).violations(),
            [("I1", 1)]
        );
        assert_eq!(
            empty(alone().at(17, 1, commit_unknown(1))).violations(),
            NOTHING,
            "it may have been committed"
        );
    }

    #[test]
    fn an_uncommitted_acknowledgement_requires_redelivery() {
        let open = || {
            two_consumers()
                .confirmed(2, 0..1)
                .at(10, 1, recv(0, 1, 0))
                .at(11, 1, ack_in(1, 0, 1))
        };
        let gone = || open().at(12, 1, lost(1));
        assert_eq!(empty(gone()).violations(), [("I1", 1)]);
        assert_eq!(again(gone(), 1).violations(), NOTHING);
    }

    #[test]
    fn a_confirmed_acknowledgement_in_a_transaction_is_not_final() {
        let answered = Event::Ack {
            message: message(0),
            consumer: 1,
            confirmed: true,
            tx: Some(1),
        };
        let story = two_consumers()
            .confirmed(2, 0..1)
            .at(10, 1, recv(0, 1, 0))
            .at(11, 1, ack_in(1, 0, 1));
        assert_eq!(
            again(story.at(12, 1, answered).at(13, 1, rollback_ok(1)), 1).violations(),
            NOTHING
        );
    }

    #[test]
    fn sends_and_acknowledgements_must_share_one_outcome() {
        let unknown = || both().at(15, 0, commit(1)).at(16, 0, commit_unknown(1));
        let message_1 = |story: Story| {
            story
                .at(50, 1, recv(1, 1, 0))
                .at(51, 1, ack(1, 1))
                .at(52, 1, ack_ok(1, 1))
        };
        assert_eq!(
            empty(message_1(unknown())).violations(),
            NOTHING,
            "committed"
        );
        assert_eq!(again(unknown(), 1).violations(), NOTHING, "rolled back");
        assert_eq!(again(message_1(unknown()), 1).violations(), [("I6", 1)]);
        assert_eq!(
            empty(unknown()).violations(),
            [("I6", 1)],
            "neither the one nor the other"
        );
    }

    #[test]
    fn two_acknowledgements_must_share_one_outcome() {
        let story = two_consumers()
            .confirmed(2, 0..2)
            .at(10, 1, recv(0, 1, 0))
            .at(10, 1, recv(1, 1, 0));
        let story = story.at(11, 1, ack_in(1, 0, 1)).at(11, 1, ack_in(1, 1, 1));
        let story = story.at(15, 1, commit(1)).at(16, 1, commit_unknown(1));
        assert_eq!(
            again(story, 1).violations(),
            [("I6", 1)],
            "0 came again, 1 did not"
        );
    }

    #[test]
    fn the_later_of_two_transactions_holds_the_message() {
        // The first transaction rolled back, and the outcome of the second is unknown.
        let story = alone()
            .at(17, 1, commit_unknown(1))
            .at(40, 2, recv(0, 2, 1))
            .at(41, 2, ack_in(2, 0, 2));
        assert_eq!(empty(story.at(42, 2, commit(2))).violations(), NOTHING);
    }
}

mod looks {
    use super::*;

    fn survey(start: bool) -> Event<'static> {
        Event::Survey { start }
    }

    fn found(story: Story, sequences: &[u64]) -> Vec<(&'static str, u64)> {
        let mut story = story.at(60, 2, survey(true));
        for sequence in sequences {
            story = story.at(
                61,
                2,
                Event::Present {
                    message: message(*sequence),
                    queue: QUEUE,
                },
            );
        }
        story.at(62, 2, survey(false)).violations()
    }

    #[test]
    fn a_survey_must_find_committed_messages() {
        assert_eq!(found(asked(0..1).at(17, 0, commit_ok(1)), &[]), [("I8", 1)]);
        assert_eq!(found(asked(0..1).at(17, 0, commit_ok(1)), &[0]), NOTHING);
        assert_eq!(
            found(asked(0..1).at(17, 0, commit_unknown(1)), &[]),
            NOTHING
        );
        assert_eq!(found(asked(0..1).at(17, 0, rollback_ok(1)), &[]), NOTHING);
        assert_eq!(
            found(both().at(15, 0, rollback_ok(1)), &[]),
            [("I8", 1)],
            "given back"
        );
        assert_eq!(
            found(both().at(15, 0, commit(1)).at(16, 0, commit_ok(1)), &[1]),
            NOTHING
        );
    }

    #[test]
    fn counters_must_include_committed_messages() {
        let depth = |story: Story, depth| story.at(60, 2, counters(depth)).violations();
        let committed = || asked(0..2).at(17, 0, commit_ok(1));
        assert_eq!(depth(committed(), 2), NOTHING);
        assert_eq!(depth(committed(), 1), [("I12", 1)]);
        let unknown = || asked(0..2).at(17, 0, commit_unknown(1));
        assert_eq!(depth(unknown(), 0), NOTHING);
        assert_eq!(depth(unknown(), 2), NOTHING);
        assert_eq!(depth(unknown(), 3), [("I12", 1)]);
        let rolled_back = || asked(0..2).at(17, 0, rollback_ok(1));
        assert_eq!(depth(rolled_back(), 0), NOTHING);
        assert_eq!(depth(rolled_back(), 1), [("I12", 1)]);
        let acknowledged = || both().at(15, 0, commit(1)).at(16, 0, commit_ok(1));
        assert_eq!(
            depth(acknowledged(), 1),
            NOTHING,
            "0 is gone and 1 is there"
        );
        assert_eq!(depth(acknowledged(), 2), [("I12", 1)]);
    }

    #[test]
    fn a_message_is_ready_from_its_commit() {
        let mut story = asked(0..1).at(17, 0, commit_ok(1));
        for ms in (100..1_500).step_by(100) {
            story = story.at(ms, 1, Event::Tick);
        }
        assert_eq!(story.violations(), [("I9", 1)]);
        let mut story = asked(0..1).at(17, 0, commit_unknown(1));
        for ms in (100..1_500).step_by(100) {
            story = story.at(ms, 1, Event::Tick);
        }
        assert_eq!(story.violations(), NOTHING);
    }

    #[test]
    fn totals_and_checked_counts_are_reported() {
        let report = asked(0..2)
            .at(17, 0, commit_ok(1))
            .at(18, 0, begin(2))
            .at(19, 0, send_in(2, 7))
            .check();

        let totals = report.totals;
        assert_eq!(
            (
                totals.sent,
                totals.confirmed,
                totals.rolled_back,
                totals.unknown
            ),
            (3, 2, 1, 0)
        );
        assert_eq!(
            (
                totals.transactions,
                totals.transactions_committed,
                totals.transactions_unknown
            ),
            (2, 1, 0)
        );
        assert_eq!(report.judged(packhorse_history::Invariant::Atomicity), 2);
    }
}
