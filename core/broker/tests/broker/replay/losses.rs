//! A restore writes no content, and names the messages that it cannot bring back.

use super::undo::{delete, plain_delete, purge, restorable, restore};
use super::{LARGE_BYTES, begin, complete, request};
use crate::matching::send;
use crate::timers::take;
use crate::world::{Msg, World, each, each_with};
use packhorse_broker::{ReplayCommand, ReplayState};
use packhorse_store::Shortfall;
use std::ops::Range;

fn run_low(world: &mut World, bytes: u64) {
    world.memory.report_shortfall(Shortfall {
        bytes,
        stored_bytes: 0,
        is_urgent: true,
    });
    world.pass(10);
}

#[test]
fn a_restore_fails_with_the_number_that_a_low_disk_has_dropped() {
    for removal in [purge("q"), delete("q")] {
        for (shortfall, dropped) in [(1_500, 2), (1 << 20, 5)] {
            each(|world| {
                world.declare("q");
                send(world, (0..5).map(|number| Msg::new(number).length(1_000)));
                world.ask(removal.clone());
                world.pass(100);
                run_low(world, shortfall);
                world.crash(1);

                let report = begin(world, restore("q"));
                let expected = format!(
                    "{dropped} messages cannot be restored, because they were dropped when the disk ran low"
                );
                assert_eq!(report.state, ReplayState::Failed);
                assert_eq!(report.detail, Some(expected));
                assert_eq!(take(world, "q"), Vec::from_iter(dropped..5));

                // A loss is reported once.
                assert_eq!(restorable(world), []);
            });
        }
    }
}

#[test]
fn a_restore_of_a_later_purge_is_complete_despite_an_earlier_loss() {
    each(|world| {
        world.fill("q", 0..3);
        world.ask(purge("q"));
        world.pass(100);
        run_low(world, 1 << 20);

        world.pass(1_000);
        let since_ms = world.now.wall_ms.cast_unsigned();
        world.fill("q", 3..5);
        world.ask(purge("q"));

        let later = request(|request| request.since_ms = Some(since_ms));
        complete(world, ReplayCommand::Restore(later).on("q"));
        assert_eq!(take(world, "q"), [3, 4]);
    });
}

#[test]
fn a_restore_names_the_non_persistent_messages_that_a_restart_has_lost() {
    for removal in [purge("q"), delete("q")] {
        each(|world| {
            world.declare("q");
            send(world, [Msg::new(0).durable(false), Msg::new(1)]);
            world.ask(removal.clone());
            world.pass(100);
            world.restart();

            let report = begin(world, restore("q"));
            let detail = report.detail.unwrap();
            assert_eq!((report.state, report.messages), (ReplayState::Failed, 1));
            assert!(
                detail.starts_with("1 message cannot be restored"),
                "{detail}"
            );
        });
    }
}

#[test]
fn restored_non_persistent_messages_count_as_no_loss() {
    each(|world| {
        world.declare("q");
        send(world, [Msg::new(0).durable(false)]);
        world.ask(purge("q"));
        complete(world, restore("q"));

        world.restart();
        assert_eq!(restorable(world), []);
    });
}

#[test]
fn a_restore_works_on_a_disk_that_takes_no_more_messages() {
    for removal in [purge("q"), delete("q")] {
        each(|world| {
            world.declare("q");
            send(
                world,
                [Msg::new(0), Msg::new(1).length(LARGE_BYTES), Msg::new(2)],
            );
            world.ask(removal.clone());
            world.pass(100);

            world.memory.set_low_space(true);
            world.pass(10);
            assert_eq!(complete(world, restore("q")).messages, 3);

            world.crash(1);
            assert_eq!(take(world, "q"), [0, 1, 2]);
        });
    }
}

/// Sends 1,000 bytes under each number. Every third message is persistent.
fn send_mixed(world: &mut World, numbers: Range<u64>) {
    let message = |number| Msg::new(number).length(1_000).durable(number % 3 == 0);
    send(world, numbers.map(message));
}

#[test]
fn non_persistent_messages_are_removed_and_restored_on_a_full_disk() {
    for removal in [purge("q"), delete("q")] {
        each(|world| {
            world.declare("q");
            send_mixed(world, 0..50);
            world.memory.set_low_space(true);
            world.pass(10);

            world.ask(removal.clone());
            world.pass(100);
            assert_eq!(complete(world, restore("q")).messages, 50);
            assert_eq!(take(world, "q"), Vec::from_iter(0..50));
            assert_eq!(restorable(world), []);
        });
    }
}

#[test]
fn a_low_disk_drops_only_the_messages_that_take_space() {
    for (sent, kept) in [(1..3, vec![1, 2]), (0..6, vec![1, 2, 4, 5])] {
        each(|world| {
            world.declare("q");
            send_mixed(world, sent.clone());
            world.ask(purge("q"));
            world.pass(100);

            run_low(world, 1 << 20);
            run_low(world, 1 << 20);
            begin(world, restore("q"));
            assert_eq!(take(world, "q"), kept);
        });
    }
}

#[test]
fn a_consumer_gets_restored_messages_of_both_kinds_in_order() {
    each(|world| {
        world.declare("q");
        send_mixed(world, 0..50);
        world.ask(purge("q"));

        let consumer = world.client("consumer");
        let link = world[consumer].receiver("q", 100);
        world.run();
        complete(world, restore("q"));
        world.run();

        let received = world[consumer].links[link].got.iter();
        let numbers = Vec::from_iter(received.map(|got| got.number()));
        assert_eq!(numbers, Vec::from_iter(0..50));
    });
}

#[test]
fn removed_non_persistent_messages_are_written_once_they_exceed_their_memory() {
    for is_full in [false, true] {
        each_with(
            |config| config.memory_bytes = u64::from(config.shards) << 20,
            |world| {
                world.declare("q");
                for round in 0..10 {
                    world.memory.set_low_space(false);
                    world.pass(10);
                    send_mixed(world, round * 150..(round + 1) * 150);

                    world.memory.set_low_space(is_full);
                    world.pass(10);
                    world.ask(purge("q"));
                }

                let report = begin(world, restore("q"));
                let restored = take(world, "q");
                assert_eq!(report.messages, restored.len() as u64);
                assert!(restored.is_sorted());

                if is_full {
                    let missing = 1_500 - restored.len();
                    let detail = report.detail.unwrap();
                    assert!(
                        detail.starts_with(&format!("{missing} messages")),
                        "{detail}"
                    );
                } else {
                    assert_eq!(restored.len(), 1_500);
                }
            },
        );
    }
}

#[test]
fn the_undo_of_non_persistent_messages_ends_at_their_deadline() {
    each(|world| {
        world.declare("q");
        send_mixed(world, 1..3);
        world.ask(purge("q"));

        world.pass(3_500_000);
        assert_eq!(restorable(world).len(), 1);
        world.pass(200_000);
        assert_eq!(restorable(world), []);
    });
}

#[test]
fn a_permanent_deletion_during_a_restore_leaves_nothing_behind() {
    for batches in 0..6 {
        crate::world::with_shards(2, |world| {
            world.declare("spacer");
            world.declare("other");
            world.fill("q", 0..3);
            world.ask(purge("q"));
            world.pass(100);

            world.withhold_batches();
            world.command(0, super::undo::restore_to("other"));
            world.run();
            for _ in 0..batches {
                world.flush_one(0);
                world.run();
            }
            world.command(0, plain_delete("q").by_operator(true));
            world.run();
            while world.flush_one(0) {
                world.run();
            }

            world.crash(batches);
            world.pass(1_000);
            let restored = take(world, "other");
            assert!(restored.is_empty() || restored == [0, 1, 2], "{restored:?}");
            assert_eq!(restorable(world), []);
        });
    }
}
