//! Every message that is removed without an acknowledgement is counted and logged with its reason.

use crate::address_settings::update;
use crate::coordinator::{controlled, declare, discharge};
use crate::matching::{configure, send, tagged};
use crate::network::unsubscribe_at;
use crate::temporary::{QUEUE, create};
use crate::topics::{DURABLE, PLAIN, Sub, TOPIC, URGENT, unsubscribe};
use crate::world::{Msg, World, each, meshes, number, paged};
use packhorse_amqp10::codec::Outcome;
use packhorse_broker::DiscardReason::{self, *};
use packhorse_broker::{
    Command, Discards, MessageCommand, Removal, Reply, TopicCommand, TopicReply,
};
use packhorse_model::ShardId;
use packhorse_store::{Batch, Store};

pub(crate) fn discards(world: &mut World) -> Vec<(DiscardReason, u64)> {
    let mut all = Discards::default();
    for shard in 0..usize::from(world.kind.shards) {
        let Reply::Shard(report) = world.ask_at(shard, Command::Status) else {
            panic!("no status")
        };
        report
            .discards
            .iter()
            .for_each(|(reason, count)| all.add(reason, count));
    }
    all.iter().collect()
}

/// Checks that nothing else was discarded, and that the log lines about `name` add up to `count`.
#[track_caller]
fn assert_discarded(world: &mut World, name: &str, reason: DiscardReason, count: u64) {
    assert_eq!(discards(world), [(reason, count)]);

    world.pass(10_000);
    let name = format!("\"{name}");
    let reason = format!("): reason {}: ", reason.as_str());
    let lines = world
        .logs
        .iter()
        .map(|(_, text)| text)
        .filter(|text| text.contains(&name) && text.contains(&reason));
    let count_in = |line: &String| {
        line.split_once("(count: ")?
            .1
            .split([' ', ')'])
            .next()?
            .parse::<u64>()
            .ok()
    };
    let counts: Vec<_> = lines.filter_map(count_in).collect();

    assert!(
        counts.len() <= 2 && counts.iter().sum::<u64>() == count,
        "{:?}",
        world.logs
    );
}

fn with_backlog(world: &mut World) {
    DURABLE.take(world, "a");
    world.fill(TOPIC, 0..3);
}

#[test]
fn acknowledged_dead_lettered_and_moved_messages_are_not_discarded() {
    each(|world| {
        with_backlog(world);
        assert_eq!(DURABLE.take(world, "a"), [0, 1, 2]);
        send(world, [Msg::new(0), Msg::new(1), Msg::new(2).ttl(100)]);
        world.pass(1_000);
        let c = world.client("c");
        let r = world[c].receiver("q", 1);
        world.run();
        world[c].reject(r, 0, "app:bad", "no");
        world.ask(Command::QueueMove {
            from: "q".into(),
            to: "other".into(),
            limit: 1,
        });
        assert_eq!(
            ["q", "DLQ", "Expiry", "other"].map(|name| world.queue(name).counters.depth),
            [0, 1, 1, 1]
        );
        assert_eq!(discards(world), []);
    });
}

#[test]
fn a_purge_is_counted_beyond_the_life_of_its_queue() {
    each(|world| {
        world.fill("q", 0..300);
        assert_eq!(
            world.ask(Command::QueuePurge {
                name: "q".into(),
                by: None
            }),
            Reply::Purged { messages: 300 }
        );
        world.ask(Command::QueueDelete {
            name: "q".into(),
            force: false,
            by: None,
        });
        assert_discarded(world, "q", Purged, 300);
    });
}

#[test]
fn an_interrupted_purge_reports_what_it_removed() {
    for stops in [false, true] {
        crate::world::in_one(
            |_| {},
            |world| {
                world.fill("q", 0..6_000);
                let purge = world.command(
                    0,
                    Command::QueuePurge {
                        name: "q".into(),
                        by: None,
                    },
                );
                while !world.logged("reason purged") {
                    assert!(world.turn() | world.turn());
                }

                world.hold_store();
                if stops {
                    world.stop();
                } else {
                    world.command(
                        0,
                        Command::QueueDelete {
                            name: "q".into(),
                            force: true,
                            by: None,
                        },
                    );
                }
                world.run();
                world.free_store();
                world.run();

                let Some(Reply::Refused(refusal)) = world.reply(purge) else {
                    panic!("the purge was interrupted")
                };
                let (_, purged) = discards(world)[0];
                assert!(
                    refusal
                        .detail
                        .contains(&format!(" {purged} messages were purged")),
                    "{purged}: {refusal:?}"
                );
            },
        );
    }
}

#[test]
fn deleted_messages_are_counted() {
    each(|world| {
        world.fill("q", 0..3);
        let queue = world.queue("q").id;
        let sequences = vec![1, 3, 9];
        let command = MessageCommand::Remove {
            queue,
            sequences,
            removal: Removal::Delete,
        };
        world.ask(Command::Messages {
            queue: "q".into(),
            command,
        });
        assert_discarded(world, "q", MessageDeleted, 2);
    });
}

#[test]
fn a_deleted_queue_counts_its_ready_and_delivered_messages() {
    each(|world| {
        world.fill("q", 0..3);
        let c = world.client("c");
        world[c].receiver("q", 1);
        world.run();
        let reply = world.ask(Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
        assert_eq!(reply, Reply::Deleted { messages: 3 });
        assert_discarded(world, "q", QueueDeleted, 3);
    });
}

#[test]
fn a_deleted_topic_counts_the_messages_of_its_subscriptions() {
    each(|world| {
        with_backlog(world);
        let reply = world.ask(Command::Topics(TopicCommand::Delete {
            name: TOPIC.into(),
            force: true,
        }));
        assert_eq!(reply, Reply::Topics(TopicReply::Deleted("t".into(), 3)));
        assert_discarded(world, "t::", TopicDeleted, 3);
    });
}

#[test]
fn unsubscribing_is_counted_for_clients_and_operators() {
    each(|world| {
        with_backlog(world);
        let c = world.client("a");
        assert_eq!(unsubscribe(world, c, "s"), "");
        assert_discarded(world, "t::", Unsubscribed, 3);
    });
    each(|world| {
        with_backlog(world);
        world.ask(Command::Topics(TopicCommand::SubscriptionDelete {
            name: "s".into(),
            force: true,
        }));
        assert_discarded(world, "t::", Unsubscribed, 3);
    });
}

#[test]
fn a_replaced_subscription_is_counted() {
    each(|world| {
        with_backlog(world);
        Sub {
            selector: URGENT,
            ..DURABLE
        }
        .take(world, "a");
        assert_discarded(world, "t::", SubscriptionReplaced, 3);
    });
}

#[test]
fn a_subscription_that_waits_for_a_transaction_keeps_the_reason_of_its_end() {
    each(|world| {
        with_backlog(world);
        let (c, control) = controlled(world, "a");
        let link = DURABLE.attach(world, c, 1);
        let txn = declare(world, c, control);
        world[c].decide_in(&txn, link, 0, Some(Outcome::Accepted), true);
        world.run();
        world.ask(Command::Topics(TopicCommand::Delete {
            name: TOPIC.into(),
            force: true,
        }));
        assert_eq!(discards(world), []);
        discharge(world, c, control, &txn, false);
        assert_discarded(world, "t::", TopicDeleted, 2);
    });
}

#[test]
fn expired_messages_are_counted_if_their_queue_discards_them() {
    each(|world| {
        world.declare("q");
        update(world, "q", "discard_expired=true");
        send(world, (0..3).map(|n| Msg::new(n).ttl(100)));
        world.pass(1_000);
        assert_discarded(world, "q", Expired, 3);
    });
}

#[test]
fn superseded_messages_are_counted() {
    each(|world| {
        configure(world, "last_value_key", "x");
        send(world, (0..50).map(|n| tagged(n, 1)));
        assert_discarded(world, "q", Superseded, 49);
    });
}

#[test]
fn messages_without_a_matching_subscription_are_counted() {
    each(|world| {
        (0..20).for_each(|n| world.fill(TOPIC, [n]));
        Sub {
            selector: URGENT,
            ..DURABLE
        }
        .take(world, "a");
        let (c, control) = controlled(world, "c");
        let link = world[c].sender(TOPIC);
        let txn = declare(world, c, control);
        world[c].send_in(&txn, link, number(20), false);
        world.run();
        discharge(world, c, control, &txn, false);
        assert_discarded(world, "t\"", Unrouted, 21);
    });
}

#[test]
fn routine_discards_cannot_hide_the_name_of_a_purged_queue() {
    crate::world::in_one(
        |_| {},
        |world| {
            (0..110).for_each(|n| world.fill(&format!("topic://t{n}"), [0]));
            for name in ["a", "b", "c", "d"] {
                world.fill(name, [0]);
                world.ask(Command::QueuePurge {
                    name: name.into(),
                    by: None,
                });
                assert!(world.logged(&format!(
                    "queue \"{name}\": messages were discarded (count: 1): reason purged"
                )));
            }
        },
    );
}

#[test]
fn the_backlog_of_a_non_durable_subscriber_is_counted() {
    each(|world| {
        let c = world.client("c");
        PLAIN.attach(world, c, 1);
        world.fill(TOPIC, 0..3);
        world.kill(c);
        world.run();
        assert_discarded(world, "t::", SubscriberLeft, 3);
    });
}

#[test]
fn the_messages_of_a_temporary_queue_are_counted() {
    each(|world| {
        let c = world.client("c");
        let (_, address) = create(world, c, QUEUE);
        world.fill(&address, 0..3);
        world.kill(c);
        world.run();
        assert_discarded(world, &address, TemporaryEnded, 3);
    });
}

#[test]
fn messages_for_a_subscription_that_ends_on_another_node_are_counted() {
    meshes(3, |mesh| {
        (0..3).for_each(|node| mesh.join(node, "main", "a secret of the cluster"));
        mesh.pass(1_000);
        mesh.spread();
        DURABLE.take_at(mesh, 1, "a");
        mesh[0].fill(TOPIC, 0..3);
        mesh.pass(5_000);

        mesh.isolated.push(0);
        mesh.cut(0);
        mesh.pass(10_000);
        let c = mesh[1].client("a");
        assert_eq!(unsubscribe_at(mesh, 1, c, DURABLE.name), "");

        mesh.isolated.clear();
        mesh.pass(20_000);
        assert_discarded(&mut mesh[0], "t::", Unsubscribed, 3);
    });
}

#[test]
fn messages_for_a_bridge_that_never_connects_are_counted() {
    meshes(1, |mesh| {
        mesh.bridge(0, 1, |_| {});
        mesh[0].fill(TOPIC, 0..3);
        mesh.pass(700_000);
        assert_discarded(&mut mesh[0], "t\"", RemoteUnsubscribed, 3);
    });
}

#[test]
fn messages_that_a_damaged_store_lacks_are_counted() {
    paged(
        |config| config.memory_bytes = 4 << 10,
        |world| {
            world.fill("q", 0..100);
            let queue = world.queue("q").id;
            let mut batch = Batch::default();
            batch.acknowledge(queue, 51);
            // The other shard is idle, so it does not notice that its ticket was used.
            world
                .memory
                .handle(ShardId(1 - queue.owner(2).0))
                .submit(batch);
            world.errors_expected = true;
            assert_eq!(crate::timers::take(world, "q").len(), 99);
            assert_discarded(world, "q", Missing, 1);
        },
    );
}
