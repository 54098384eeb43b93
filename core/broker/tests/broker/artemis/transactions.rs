//! Local transactions.

use super::client::*;
use crate::matching::{grouped, send};
use crate::world::{World, each, each_with};
use packhorse_artemis::{MIN_VERSION, NewSession, Packet, Trailing};
use packhorse_broker::Command;

/// Returns a transacted session that has taken 1 from `in`, has 2 in its buffer, and has sent 3 to
/// `out`.
fn working(world: &mut World) -> Core {
    world.fill("in", [1, 2]);
    let mut core = Core::connect_in(world, Mode::Transacted);
    core.announce_jms(world);
    core.consume(world, "in");
    assert_eq!(core.events(world), "1 2");
    core.acknowledge(world, 1).ok();
    core.fill(world, "out", [3]);
    core
}

fn depths(world: &mut World) -> [u64; 2] {
    ["in", "out"].map(|queue| world.queue(queue).counters.depth)
}

#[test]
fn sends_and_acknowledgements_take_effect_together_at_the_commit() {
    each(|world| {
        let mut core = working(world);
        assert_eq!(depths(world), [2, 0]);
        core.commit(world).ok();
        assert_eq!(depths(world), [1, 1]);
    });
}

#[test]
fn a_rollback_drops_the_sends_and_redelivers_in_order() {
    each(|world| {
        let mut core = working(world);
        core.roll_back(world).ok();
        assert_eq!(core.events(world), "1* 2");

        core.commit(world).ok();
        assert_eq!(depths(world), [2, 0]);
    });
}

#[test]
fn a_commit_is_answered_when_it_is_durable() {
    each(|world| {
        let mut core = working(world);
        world.hold_store();
        assert_eq!(core.commit(world), Response::Pending);
        world.free_store();
        core.response(world).ok();

        world.crash(1);
        assert_eq!(depths(world), [1, 1]);
    });
}

#[test]
fn a_crash_during_a_commit_keeps_all_of_it_or_none() {
    for seed in 0..8 {
        each(|world| {
            let mut core = working(world);
            world.hold_store();
            core.commit(world);
            world.crash(seed);
            world.free_store();

            let found = depths(world);
            assert!(found == [2, 0] || found == [1, 1], "{found:?}");
        });
    }
}

#[test]
fn closing_the_session_or_losing_the_connection_rolls_back() {
    for end in [Core::close, Core::cut] {
        each(|world| {
            let mut core = working(world);
            end(&mut core, world);
            assert_eq!(depths(world), [2, 0]);
            assert_eq!(world.take("in")[0], (1, 1));
        });
    }
}

#[test]
fn a_closed_consumers_acknowledgements_stay_in_the_transaction() {
    for commits in [true, false] {
        each(|world| {
            let mut core = working(world);
            core.close_consumer(world, 1).ok();
            assert_eq!(peek(world, "in"), "2");

            if commits {
                core.commit(world).ok();
                assert_eq!(peek(world, "in"), "2");
            } else {
                core.roll_back(world).ok();
                assert_eq!(peek(world, "in"), "1* 2");
            }
        });
    }
}

#[test]
fn the_sessions_of_a_connection_have_separate_transactions() {
    each(|world| {
        let mut core = Core::connect_in(world, Mode::Transacted);
        let first = core.channel;
        core.fill(world, "q", [1]);
        core.open_session(world, Mode::Transacted);
        core.fill(world, "q", [2]);
        core.commit(world).ok();

        core.channel = first;
        core.roll_back(world).ok();
        assert_eq!(peek(world, "q"), "2");
    });
}

#[test]
fn a_failed_send_that_nobody_waited_for_fails_the_commit() {
    each(|world| {
        let mut core = working(world);
        core.write_message(world, &message("activemq.management", 4), false);
        core.commit(world).fails(ROLLED_BACK, "activemq.management");
        assert_eq!(depths(world), [2, 0]);

        core.fill(world, "out", [5]);
        core.commit(world).ok();
        assert_eq!(peek(world, "out"), "5");
    });
}

#[test]
fn a_commit_fails_if_the_queue_of_a_received_message_was_deleted() {
    each(|world| {
        let mut core = working(world);
        world.ask(Command::QueueDelete {
            name: "in".into(),
            force: true,
            by: None,
        });
        assert_eq!(core.commit(world).code(), Some(ROLLED_BACK));
        assert_eq!(world.queue("out").counters.depth, 0);
    });
}

#[test]
fn a_transaction_that_has_timed_out_cannot_commit() {
    each_with(
        |config| config.transactions.local_timeout_ms = 1_000,
        |world| {
            let mut core = working(world);
            world.pass(3_000);
            assert_eq!(core.commit(world).code(), Some(ROLLED_BACK));
            assert_eq!(depths(world), [2, 0]);
        },
    );
}

#[test]
fn each_rollback_uses_an_attempt_of_the_received_message_only() {
    each_with(
        |config| config.delivery_limit = 2,
        |world| {
            let mut core = working(world);
            core.roll_back(world).ok();
            core.acknowledge(world, 1).ok();
            core.roll_back(world).ok();

            assert_eq!(core.events(world), "1* 2 2");
            assert_eq!(peek(world, "DLQ"), "1");
        },
    );
}

#[test]
fn an_empty_transaction_commits_and_rolls_back_without_a_write() {
    each(|world| {
        let mut core = Core::connect_in(world, Mode::Transacted);
        world.hold_store();
        core.commit(world).ok();
        core.roll_back(world).ok();
    });
}

#[test]
fn a_transacted_message_reaches_the_subscriptions_at_the_commit() {
    each(|world| {
        let mut core = Core::connect_in(world, Mode::Transacted);
        core.create_queue(world, QueueSpec::subscription("t", "s"))
            .ok();
        core.consume(world, "s");
        core.fill(world, "topic://t", [1]);
        assert_eq!(core.events(world), "");

        core.commit(world).ok();
        assert_eq!(core.events(world), "1");
    });
}

#[test]
fn the_commit_of_the_oldest_client_version_is_answered_without_asking() {
    each(|world| {
        let mut core = Core::dial(world);
        let session = NewSession {
            version: MIN_VERSION,
            ..core.new_session(Mode::Transacted)
        };
        core.create_session(world, session).ok();
        core.fill(world, "q", [1]);

        core.call(
            world,
            Packet::Commit {
                correlation: Trailing(None),
            },
        )
        .ok();
        assert_eq!(peek(world, "q"), "1");
    });
}

#[test]
fn after_a_failed_commit_a_group_goes_on_only_in_order() {
    for rolls_back in [false, true] {
        each_with(
            |config| config.transactions.local_timeout_ms = 1_000,
            |world| {
                send(world, [grouped(1, "a"), grouped(2, "a")]);
                let mut core = Core::connect_in(world, Mode::Transacted);
                core.consume(world, "q");
                assert_eq!(core.events(world), "1 2");
                core.acknowledge(world, 1).ok();
                core.fill(world, "out", [3]);
                world.pass(3_000);
                assert_eq!(core.commit(world).code(), Some(ROLLED_BACK));

                if rolls_back {
                    core.roll_back(world).ok();
                    core.events(world);
                    core.acknowledge(world, 1).ok();
                    core.commit(world).ok();
                    assert_eq!(world.queue("q").counters.depth, 1);
                } else {
                    core.acknowledge(world, 2).ok();
                    assert_eq!(core.commit(world).code(), Some(ROLLED_BACK));
                    assert!(core.is_closed(world));
                    assert_eq!(peek(world, "q").replace('*', ""), "1 2");
                }
            },
        );
    }
}
