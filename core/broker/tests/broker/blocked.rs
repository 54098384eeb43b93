//! Operators can see which producers are blocked, and how fast a backlog changes.

use crate::address_settings::set_rules;
use crate::topics::{DURABLE, TOPIC};
use crate::world::{World, each, number};
use packhorse_broker::{
    Command, MessageCommand, MessageReply, OnFull, QueueFilter, QueueLimits, QueueOrder,
    QueuePatch, Rates, Reply, SurveyQuery,
};

/// Returns each cause with its number of producers.
pub(crate) fn blocked(world: &mut World) -> Vec<String> {
    let mut causes = Vec::new();
    for shard in 0..usize::from(world.kind.shards) {
        let Reply::Blocked(blocked) = world.ask_at(shard, Command::Blocked) else {
            panic!("no list")
        };
        causes.extend(blocked.iter().map(|it| {
            format!(
                "{} {}",
                it.address.as_deref().unwrap_or("disk"),
                it.links.len()
            )
        }));
    }
    causes
}

fn fill_small(world: &mut World) {
    let limits = Some(QueueLimits {
        max_messages: Some(2),
        max_bytes: None,
        on_full: OnFull::Block,
    });
    world.put(
        "small",
        QueuePatch {
            limits,
            ..QueuePatch::default()
        },
    );
    let c = world.stomp("");
    c.expect(
        world,
        "SEND destination:small|1; SEND destination:small receipt:2|2",
        "RECEIPT 2",
    );
}

#[test]
fn a_producer_without_credit_is_blocked_until_the_queue_has_capacity() {
    each(|world| {
        fill_small(world);
        assert!(
            blocked(world).is_empty(),
            "a full queue alone blocks nobody"
        );

        let c = world.client("c");
        let s = world[c].sender("small");
        world[c].send(s, number(3));
        world.run();
        assert_eq!(
            (
                blocked(world),
                world.queue("small").counters.blocked_producers
            ),
            (vec!["small 1".into()], 1)
        );

        world.ask(Command::QueuePurge {
            name: "small".into(),
            by: None,
        });
        assert!(blocked(world).is_empty());
    });
}

#[test]
fn a_withheld_receipt_or_commit_blocks_its_producer_until_the_connection_ends() {
    let transaction = "BEGIN transaction:t; SEND destination:small transaction:t|3; COMMIT transaction:t receipt:3";
    for frames in [
        "SEND destination:small receipt:3|3; SEND destination:small receipt:4|4",
        transaction,
    ] {
        each(|world| {
            fill_small(world);
            let c = world.stomp("");
            c.expect(world, frames, "");
            assert_eq!(blocked(world), ["small 1"]);
            c.hang_up(world, "");
            assert!(blocked(world).is_empty());
        });
    }
}

#[test]
fn a_new_queue_does_not_inherit_the_blocked_producers_of_a_deleted_one() {
    each(|world| {
        fill_small(world);
        let c = world.client("c");
        let s = world[c].sender("small");
        world[c].send(s, number(3));
        world
            .stomp("")
            .expect(world, "SEND destination:small receipt:4|4", "");
        assert_eq!(blocked(world), ["small 2"]);
        world.ask(Command::QueueDelete {
            name: "small".into(),
            force: true,
            by: None,
        });
        // Enough queues that one of them takes the deleted queue's slot, on whichever shard that
        // is.
        (0..8).for_each(|n| world.declare(&format!("q{n}")));
        assert!(blocked(world).is_empty());
    });
}

#[test]
fn the_producers_of_a_topic_count_for_its_fullest_subscription() {
    each(|world| {
        set_rules(world, &[("t", "max_messages=2")]);
        DURABLE.take(world, "slow");
        DURABLE.take(world, "fast");

        let c = world.client("c");
        let s = world[c].sender(TOPIC);
        (0..3).for_each(|n| _ = world[c].send(s, number(n)));
        world.run();

        DURABLE.take(world, "fast");
        assert_eq!(blocked(world), ["topic://t 1"]);

        let query = SurveyQuery::new(
            QueueFilter::Containing("t::".into()),
            QueueOrder::BlockedFirst,
            9,
        );
        let mut rows = Vec::new();
        for shard in 0..world.kind.shards.into() {
            let Reply::Survey(survey) = world.ask_at(shard, Command::Survey(query.clone())) else {
                panic!("no survey")
            };
            rows.extend(
                survey
                    .queues
                    .iter()
                    .map(|queue| (queue.name.contains("slow"), queue.statistics.symptom())),
            );
        }

        rows.sort();
        assert_eq!(rows, [(false, None), (true, Some("producers blocked"))]);
    });
}

#[test]
fn a_full_disk_blocks_producers() {
    each(|world| {
        let c = world.client("c");
        world[c].sender("q");
        world.run();
        for (low, expected) in [(true, &["disk 1"][..]), (false, &[])] {
            world.memory.set_low_space(low);
            world.run();
            assert_eq!(blocked(world), expected);
        }
    });
}

fn rates(world: &mut World) -> Option<(u64, u64)> {
    match world.ask(Command::Messages {
        queue: "q".into(),
        command: MessageCommand::Explain(None),
    }) {
        Reply::Messages(MessageReply::Diagnosis(diagnosis)) => diagnosis.rates.map(
            |Rates {
                 enqueued,
                 acknowledged,
             }| (enqueued.round() as u64, acknowledged.round() as u64),
        ),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rates_are_known_while_consumers_work_steadily_on_a_backlog() {
    each(|world| {
        let c = world.client("c");
        let s = world[c].sender("q");
        let r = world[c].receiver("q", 1_000);
        for step in 0..50 {
            (0..3).for_each(|n| _ = world[c].send(s, number(step * 3 + n)));
            world.run();
            assert_eq!(rates(world).is_some(), step > 1, "step {step}");
            world.pass(500);
            if step > 0 {
                world[c].accept(r, step as usize - 1);
            }
            world.run();
        }
        assert_eq!(rates(world), Some((6, 2)));
        world.pass(5_000);
        assert_eq!(rates(world), None, "the consumer has stopped");
    });
}
