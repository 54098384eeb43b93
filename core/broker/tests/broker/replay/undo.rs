//! A restore brings back once what an operator has purged or deleted.

use super::{
    LARGE_BYTES, RETAIN, begin, complete, crash_at_each_step, replay, replay_to, request,
    subscription_queues,
};
use crate::address_settings::{declare, update};
use crate::amqp091::client::Rabbit;
use crate::matching::send;
use crate::timers::{delayed, take};
use crate::topics::{DURABLE, NOTHING, publish};
use crate::world::{Msg, World, each};
use packhorse_broker::{
    Command, MessageCommand, MessageReply, Removal, ReplayCommand, ReplayReply, Reply, Restorable,
    RetainedCommand, RoutingCommand, TopicCommand,
};

fn plain_purge(queue: &str) -> Command {
    Command::QueuePurge {
        name: queue.into(),
        by: None,
    }
}

pub(crate) fn plain_delete(queue: &str) -> Command {
    Command::QueueDelete {
        name: queue.into(),
        force: true,
        by: None,
    }
}

pub(crate) fn purge(queue: &str) -> Command {
    plain_purge(queue).by_operator(false)
}

pub(crate) fn delete(queue: &str) -> Command {
    plain_delete(queue).by_operator(false)
}

pub(crate) fn unsubscribe(queue: &str) -> Command {
    Command::Topics(TopicCommand::SubscriptionDelete {
        name: queue.into(),
        force: true,
    })
    .by_operator(false)
}

pub(crate) fn through_rabbitmq_api(command: RoutingCommand) -> Command {
    Command::Routing(command).by_operator(false)
}

pub(crate) fn restore(queue: &str) -> Command {
    ReplayCommand::Restore(Box::default()).on(queue)
}

pub(crate) fn restore_to(target: &str) -> Command {
    ReplayCommand::Restore(request(|request| request.to = Some(target.into()))).on("q")
}

pub(crate) fn restorable(world: &mut World) -> Vec<Restorable> {
    match world.ask(ReplayCommand::Restorable.on("")) {
        Reply::Replay(ReplayReply::Restorable(all)) => all,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_purge_or_deletion_is_undone_once_and_in_order() {
    let rabbitmq_delete = RoutingCommand::QueueDelete {
        name: "q".into(),
        if_unused: false,
        if_empty: false,
    };
    let rabbitmq_purge = RoutingCommand::QueuePurge("q".into());
    for removal in [
        purge("q"),
        delete("q"),
        through_rabbitmq_api(rabbitmq_purge),
        through_rabbitmq_api(rabbitmq_delete),
    ] {
        each(|world| {
            world.fill("q", 0..50);
            send(
                world,
                [
                    Msg::new(50).durable(false),
                    Msg::new(51).ttl(100_000),
                    delayed(52, 60_000),
                ],
            );
            world.ask(removal.clone());
            world.pass(30_000);
            assert_eq!(restorable(world)[0].messages, 53, "{removal:?}");

            complete(world, restore("q"));
            assert_eq!(world.refused(restore("q")), "nothing-to-restore");
            assert_eq!(take(world, "q"), Vec::from_iter(0..52));
            world.pass(31_000);
            assert_eq!(take(world, "q"), [52]);
        });
    }
}

#[test]
fn a_restore_names_the_settings_that_a_new_declaration_has_replaced() {
    each(|world| {
        declare(world, "q", "max_messages=1000");
        world.fill("q", 0..3);
        world.ask(delete("q"));
        Rabbit::connect(world).write(world, "queue q");
        world.pass(100);

        let detail = complete(world, restore("q")).detail.unwrap();
        assert!(detail.contains("had max_messages=1000,"), "{detail}");
        assert_eq!(take(world, "q"), [0, 1, 2]);
    });
}

#[test]
fn a_purge_is_undone_although_the_queue_has_ended_since() {
    for has_successor in [false, true] {
        each(|world| {
            world.fill("q", 0..3);
            world.ask(purge("q"));
            world.fill("q", [3]);
            world.ask(plain_delete("q"));
            if has_successor {
                world.fill("q", [4]);
            }
            world.pass(100);
            world.restart();
            assert_eq!(restorable(world)[0].messages, 3);

            assert_eq!(complete(world, restore("q")).messages, 3);
            assert_eq!(world.refused(restore("q")), "nothing-to-restore");
            let expected: &[u64] = if has_successor {
                &[4, 0, 1, 2]
            } else {
                &[0, 1, 2]
            };
            assert_eq!(take(world, "q"), expected);
        });
    }
}

#[test]
fn deleted_messages_come_back_unless_they_were_erased() {
    each(|world| {
        world.fill("q", 1..=4);
        let queue = world.queue("q").id;
        let command = MessageCommand::Remove {
            queue,
            sequences: vec![1, 2, 3],
            removal: Removal::Delete,
        };
        world.ask(
            Command::Messages {
                queue: "q".into(),
                command,
            }
            .by_operator(false),
        );
        world.ask(RetainedCommand::Erase(queue, vec![2]).into());

        complete(world, restore("q"));
        assert_eq!(take(world, "q"), [4, 1, 3]);
    });
}

#[test]
fn a_restored_dead_letter_keeps_its_origin() {
    each(|world| {
        world.fill("q", [1]);
        let c = world.client("c");
        let r = world[c].receiver("q", 1);
        world.run();
        world[c].reject(r, 0, "app:broken", "");
        world.run();
        world.ask(purge("DLQ"));

        complete(world, restore("DLQ"));
        let r = world[c].receiver("DLQ", 1);
        world.run();
        let origin = world[c].links[r].got[0].annotation("x-opt-packhorse-original-address");
        assert_eq!(origin.as_deref(), Some("q"));
    });
}

#[test]
fn a_permanent_removal_keeps_nothing_even_with_retention() {
    each(|world| {
        declare(world, "q", RETAIN);
        world.fill("q", 0..3);
        world.ask(plain_purge("q").by_operator(true));
        assert_eq!(complete(world, replay("q")).total, 0);

        world.fill("q", 0..3);
        world.ask(purge("q"));
        world.ask(plain_delete("q").by_operator(true));
        assert_eq!(restorable(world), []);
        assert_eq!(complete(world, replay_to("other")).total, 0);
    });
}

#[test]
fn nothing_is_left_after_the_undo_period() {
    each(|world| {
        world.declare("first");
        let before = world.stored_items();
        declare(world, "q", "undo_ms=100000");
        world.fill("q", 0..3);
        world.ask(delete("q"));

        world.restart();
        world.pass(99_000);
        assert_eq!(restorable(world)[0].messages, 3);
        world.pass(200_000);
        assert_eq!(world.refused(restore("q")), "nothing-to-restore");
        assert_eq!(world.stored_items(), before);
    });
}

#[test]
fn a_queue_gets_its_settings_declaration_and_bindings_back() {
    for is_in_use_again in [false, true] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                "exchange e fanout +auto-delete; exchange gone fanout; queue q x-max-length=50",
                "",
            );
            c.expect(
                world,
                "bind e q -; bind gone q -; bind amq.direct q k; send - q old",
                "",
            );
            let settings = world.queue("q").settings;

            world.ask(delete("q"));
            world.ask(Command::Routing(RoutingCommand::ExchangeDelete(
                "gone".into(),
            )));
            if is_in_use_again {
                take(world, "q");
            }
            world.restart();

            let report = complete(world, restore("q"));
            assert_eq!(report.has_created_queue, !is_in_use_again);
            assert!(
                report
                    .detail
                    .unwrap()
                    .starts_with("1 bindings were not restored")
            );
            assert_eq!(world.queue("q").settings, settings);

            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                "queue q x-max-length=50; send e - a; send amq.direct k b",
                "",
            );
            c.drain(world, "q", "old a b");
            c.expect(world, "queue q x-max-length=9", "406");
        });
    }
}

#[test]
fn only_a_restored_queue_inherits_the_history() {
    each(|world| {
        declare(world, "q", RETAIN);
        world.fill("q", 0..2);
        take(world, "q");
        world.ask(delete("q"));

        declare(world, "q", RETAIN);
        assert_eq!(complete(world, replay("q")).total, 0);
        world.fill("q", [2]);
        take(world, "q");

        complete(world, restore("q"));
        complete(world, replay("q"));
        assert_eq!(take(world, "q"), [0, 1, 2]);
    });
}

#[test]
fn a_canceled_restore_leaves_the_rest_for_the_next() {
    each(|world| {
        world.fill("q", 0..5);
        world.ask(purge("q"));
        update(world, "q", "max_messages=2");
        let id = begin(world, restore("q")).id;
        assert_eq!(world.refused(restore_to("other")), "restore-running");

        world.ask(ReplayCommand::Cancel(id).on(""));
        complete(world, restore_to("other"));
        assert_eq!(take(world, "q"), [0, 1]);
        assert_eq!(take(world, "other"), [2, 3, 4]);
    });
}

#[test]
fn a_waiting_restore_outlasts_the_undo_period_but_not_an_erasure() {
    each(|world| {
        declare(world, "q", "undo_ms=2000");
        world.fill("q", 1..=5);
        world.ask(purge("q"));
        update(world, "q", "max_messages=2");
        begin(world, restore("q"));
        world.pass(10_000);

        let queue = world.queue("q").id;
        world.ask(RetainedCommand::Erase(queue, vec![4]).into());
        assert_eq!(take(world, "q"), [1, 2]);
        world.pass(1_000);
        assert_eq!(take(world, "q"), [3, 5]);
    });
}

#[test]
fn operators_but_no_consumers_see_what_a_restore_has_undone() {
    each(|world| {
        declare(world, "q", RETAIN);
        world.fill("q", [1]);
        world.pass(1_000);
        world.ask(purge("q"));
        world.pass(2_000);
        complete(world, restore("q"));

        let scan = Command::Messages {
            queue: "q".into(),
            command: MessageCommand::Scan(Default::default()),
        };
        let Reply::Messages(MessageReply::Slice(slice)) = world.ask(scan) else {
            panic!("the queue can be browsed");
        };
        let undone = slice.messages[0].restoration().unwrap();
        assert_eq!(undone.outcome, "purged");
        assert_eq!(undone.removed_ms - undone.arrived_ms, 1_000);
        assert_eq!(undone.restored_ms - undone.removed_ms, 2_000);

        let c = world.client("c");
        let r = world[c].receiver("q", 1);
        world.run();
        assert!(
            world[c].links[r].got[0]
                .view()
                .message_annotation("x-opt-packhorse-restored")
                .is_none()
        );
    });
}

/// Creates the only subscription, with a setting and three messages. Returns its queue.
fn subscribe(world: &mut World, on_next_shard: bool) -> String {
    if on_next_shard {
        world.declare("spacer");
    }
    DURABLE.take(world, "app");
    publish(world, (0..3).map(Msg::new));

    let queue = subscription_queues(world).remove(0);
    update(world, &queue, "max_deliveries=3");
    queue
}

#[test]
fn a_paused_queue_returns_paused() {
    for on_next_shard in [false, true] {
        each(|world| {
            let queue = subscribe(world, on_next_shard);
            world.ask(Command::Messages {
                queue: queue.clone(),
                command: MessageCommand::Pause(true),
            });
            world.ask(unsubscribe(&queue));

            assert_eq!(complete(world, restore(&queue)).messages, 3);
            assert_eq!(DURABLE.take(world, "app"), NOTHING);
        });
    }
}

/// Does what an operator would do after a crash.
fn restore_if_needed(world: &mut World) {
    for removed in restorable(world) {
        complete(world, restore(&removed.queue));
    }
    assert_eq!(restorable(world), []);
}

fn check_subscription(world: &mut World) {
    restore_if_needed(world);
    publish(world, [Msg::new(3)]);
    assert_eq!(DURABLE.take(world, "app"), [0, 1, 2, 3]);
    assert_eq!(DURABLE.take(world, "app"), NOTHING);

    let queue = subscription_queues(world).remove(0);
    assert_eq!(world.queue(&queue).settings.delivery_limit, 3);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_subscription_survives_a_crash_at_any_step_of_its_deletion_or_restore() {
    let delete_topic = Command::Topics(TopicCommand::Delete {
        name: "t".into(),
        force: true,
    })
    .by_operator(false);
    for on_next_shard in [false, true] {
        crash_at_each_step(
            |world| unsubscribe(&subscribe(world, on_next_shard)),
            |world, _| check_subscription(world),
        );
        crash_at_each_step(
            |world| {
                let queue = subscribe(world, on_next_shard);
                world.ask(delete_topic.clone());
                restore(&queue)
            },
            |world, _| check_subscription(world),
        );
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_survives_a_crash_at_any_step_of_its_removal_or_restore() {
    let fill = |world: &mut World| {
        Rabbit::connect(world).expect(world, "queue q; bind amq.direct q k", "");
        send(
            world,
            [Msg::new(0), Msg::new(1).length(LARGE_BYTES), Msg::new(2)],
        );
    };
    let check = |world: &mut World, _| {
        restore_if_needed(world);
        assert_eq!(take(world, "q"), [0, 1, 2]);
        Rabbit::connect(world).expect(world, "send amq.direct k x +mandatory", "");
    };

    for removal in [purge("q"), delete("q")] {
        crash_at_each_step(
            |world| {
                fill(world);
                removal.clone()
            },
            check,
        );
        crash_at_each_step(
            |world| {
                fill(world);
                world.ask(removal.clone());
                restore("q")
            },
            check,
        );
    }
}
