//! A queue with retention keeps each message that leaves it, with one outcome, for as long as its
//! settings and the disk allow.

use crate::address_settings::{declare, update};
use crate::amqp091::client::Rabbit;
use crate::coordinator::{commit, controlled, end, prepare, rollback, start};
use crate::matching::{described, send, tagged};
use crate::replay::undo::{delete, plain_delete, purge, restore_to};
use crate::replay::{LARGE_BYTES, RETAIN, replay_to};
use crate::timers::{delayed, take};
use crate::topics::NOTHING;
use crate::world::{Msg, ReceiverTerms, World, each, meshes, paged};
use packhorse_amqp10::codec::{MessageId, Outcome, Properties, SenderSettleMode};
use packhorse_amqp10::transaction::flags;
use packhorse_broker::{
    BridgeDirection, BridgeMode, Reply, RetainedCommand, RetainedRange, RetainedReply,
    RetainedReport, RetainedSlice,
};
use packhorse_model::QueueId;
use packhorse_store::Shortfall;

fn create(world: &mut World, settings: &str) -> QueueId {
    declare(world, "q", settings);
    world.queue("q").id
}

fn ask(world: &mut World, command: RetainedCommand) -> RetainedSlice {
    match world.ask(command.into()) {
        Reply::Retained(RetainedReply::Slice(slice)) => *slice,
        other => panic!("{other:?}"),
    }
}

fn retained(world: &mut World, queue: QueueId) -> Vec<RetainedReport> {
    let mut all = Vec::new();
    let mut range = RetainedRange {
        content_bytes: u64::MAX,
        ..RetainedRange::default()
    };
    loop {
        let slice = ask(world, RetainedCommand::Scan(queue, range.clone()));
        all.extend(slice.messages);
        let Some(next) = slice.next else { return all };
        range.from = next;
    }
}

/// Returns how many retained messages the statistics of all queues show.
fn reported_count(world: &mut World) -> u64 {
    let mut count = 0;
    for shard in 0..world.config.shards {
        let reply = world.ask_at(shard.into(), RetainedCommand::Queues(None).into());
        let Reply::Retained(RetainedReply::Queues(queues)) = reply else {
            panic!("shard {shard} lists no queues");
        };
        count += queues.iter().map(|queue| queue.messages).sum::<u64>();
    }
    count
}

fn number(report: &RetainedReport) -> u64 {
    crate::world::number_of(report.message.content.as_ref().expect("it is readable"))
}

pub(crate) fn numbers(world: &mut World, queue: QueueId) -> Vec<u64> {
    retained(world, queue).iter().map(number).collect()
}

/// Describes each retained message by its number, outcome, reason, target and delivery count.
pub(crate) fn outcomes(world: &mut World, queue: QueueId) -> Vec<String> {
    let describe = |report: &RetainedReport| {
        let words = [
            Some(report.outcome),
            report.reason,
            report.target.as_deref(),
        ];
        let words = Vec::from_iter(words.into_iter().flatten()).join(" ");
        format!("{} {words} {}", number(report), report.message.deliveries)
    };
    retained(world, queue).iter().map(describe).collect()
}

/// Returns a message with its own id, and a correlation id that half of all messages share.
fn identified(number: u64) -> Msg {
    let id = format!("order-{number}");
    let parity = ["even", "odd"][number as usize % 2];
    described(
        number,
        0,
        Properties {
            message_id: Some(MessageId::String(&id)),
            correlation_id: Some(MessageId::String(parity)),
            ..Properties::default()
        },
    )
}

fn find(world: &mut World, queue: QueueId, id: &str) -> RetainedSlice {
    ask(world, RetainedCommand::Find(queue, id.into()))
}

fn consume(world: &mut World, messages: impl IntoIterator<Item = Msg>) {
    send(world, messages);
    while !take(world, "q").is_empty() {}
}

#[test]
fn each_way_of_leaving_has_its_outcome_in_the_original_order() {
    each(|world| {
        let queue = create(world, RETAIN);
        update(world, "q", "max_deliveries=2");
        send(
            world,
            [
                Msg::new(0).length(LARGE_BYTES),
                Msg::new(1),
                Msg::new(2),
                Msg::new(3).durable(false),
            ],
        );
        let c = world.client("worker");
        let r = world[c].receiver("q", 5);
        world.run();
        world[c].accept(r, 3);
        world[c].modify(r, 2, true, false, &[]);
        world[c].reject(r, 1, "app:bad", "");
        world[c].accept(r, 0);
        world.run();
        world[c].modify(r, 4, true, false, &[]);

        send(world, [Msg::new(4).ttl(10).priority(9)]);
        world.pass(100);
        update(world, "q", "last_value_key=x");
        send(world, [tagged(5, 1), tagged(6, 1), tagged(7, 2)]);
        update(world, "q", "full=drop-oldest");
        update(world, "q", "max_messages=1");
        world.ask(purge("q"));

        let expected = [
            "0 acknowledged 1",
            "1 dead-lettered rejected DLQ 1",
            "2 dead-lettered delivery-limit DLQ 2",
            "4 dead-lettered expired Expiry 0",
            "5 superseded 0",
            "6 dead-lettered overflow DLQ 0",
            "7 purged 0",
        ];
        assert_eq!(outcomes(world, queue), expected);
        world.crash(1);
        assert_eq!(outcomes(world, queue), expected);
        assert_eq!(world.counts("q"), (0, 0, 0, 0));
        for report in &retained(world, queue)[..3] {
            assert!(report.consumer.is_some(), "{:?}", report.reason);
        }
    });
}

#[test]
fn a_branch_retains_at_its_commit_and_names_its_consumer_after_a_crash() {
    each(|world| {
        let queue = create(world, RETAIN);
        world.fill("q", 0..3);
        let (c, control) = controlled(world, "manager");
        let r = world[c].receiver("q", 3);
        world.run();
        for (at, branch) in [b"a", b"b", b"c"].into_iter().enumerate() {
            start(world, c, control, branch, flags::NONE);
            let txn = world[c].links[control].declared.last().unwrap().clone();
            world[c].decide_in(&txn, r, at, Some(Outcome::Accepted), true);
            world.run();
            end(world, c, control, branch, flags::SUCCESS);
        }
        assert_eq!(commit(world, c, control, b"a", true), "xa 0");
        assert_eq!(prepare(world, c, control, b"b"), "xa 0");
        assert_eq!(prepare(world, c, control, b"c"), "xa 0");
        assert_eq!(numbers(world, queue), [0]);

        world.crash(1);
        let (c, control) = controlled(world, "recovery");
        assert_eq!(commit(world, c, control, b"b", false), "xa 0");
        assert_eq!(rollback(world, c, control, b"c"), "xa 0");
        assert_eq!(
            outcomes(world, queue),
            ["0 acknowledged 1", "1 acknowledged 1"]
        );
        let both = retained(world, queue);
        assert!(both[0].consumer.is_some());
        assert_eq!(both[0].consumer, both[1].consumer);
        assert_eq!(take(world, "q"), [2]);
    });
}

#[test]
fn messages_are_trimmed_by_when_they_left_and_by_size() {
    each(|world| {
        let queue = create(world, "retain_ms=10000");
        consume(world, [delayed(0, 5_000), Msg::new(1)]);
        world.pass(6_000);
        consume(world, (2..6).map(|number| Msg::new(number).length(1_000)));
        world.restart();
        assert_eq!(numbers(world, queue), [0, 1, 2, 3, 4, 5]);

        world.pass(5_000);
        assert_eq!(numbers(world, queue), [0, 2, 3, 4, 5]);
        update(world, "q", "retain_bytes=2500");
        assert_eq!(numbers(world, queue), [4, 5]);
        world.pass(6_000);
        assert_eq!(numbers(world, queue), NOTHING);
    });
}

#[test]
fn a_shortfall_takes_the_oldest_history_first_and_undo_only_in_need() {
    each(|world| {
        let queue = create(world, RETAIN);
        world.fill("q", [0]);
        world.ask(purge("q"));
        for number in 1..4 {
            consume(world, [Msg::new(number).length(1_000)]);
            world.pass(100);
        }

        for (bytes, is_urgent, kept) in [
            (1_500, false, &[0, 3][..]),
            (9_000, false, &[0]),
            (9_000, true, &[]),
        ] {
            world.memory.report_shortfall(Shortfall {
                bytes,
                stored_bytes: 0,
                is_urgent,
            });
            world.pass(10);
            assert_eq!(numbers(world, queue), kept);
        }
    });
}

#[test]
fn a_shortfall_spares_what_a_job_has_yet_to_copy_unless_a_replay_has_stalled() {
    let fill_disk = |world: &mut World| {
        world.memory.report_shortfall(Shortfall {
            bytes: 1 << 20,
            stored_bytes: 0,
            is_urgent: true,
        });
        world.pass(10);
    };

    for is_restore in [false, true] {
        each(|world| {
            let queue = create(world, RETAIN);
            declare(world, "full", "max_messages=1");
            world.fill("full", [9]);
            world.fill("q", 0..3);
            if is_restore {
                world.ask(purge("q"));
                world.ask(restore_to("full"));
            } else {
                take(world, "q");
                world.ask(replay_to("full"));
            }

            world.pass(100);
            fill_disk(world);
            assert_eq!(numbers(world, queue), [0, 1, 2], "restore: {is_restore}");

            world.pass(11_000);
            fill_disk(world);
            assert_eq!(numbers(world, queue).len(), if is_restore { 3 } else { 0 });
        });
    }
}

#[test]
fn a_deletion_counts_the_deliveries_that_it_interrupts() {
    each(|world| {
        let queue = create(world, RETAIN);
        send(
            world,
            [Msg::new(0), Msg::new(1).durable(false), Msg::new(2)],
        );
        let c = world.client("holder");
        world[c].receiver("q", 2);
        world.pass(10);

        world.ask(delete("q"));
        let reports = retained(world, queue);
        let counts = reports.iter().map(|report| report.message.deliveries);
        assert_eq!(Vec::from_iter(counts), [1, 1, 0]);
    });
}

#[test]
fn a_list_outlives_its_queue_and_leaves_nothing_behind() {
    each(|world| {
        world.declare("q");
        world.restart();
        let without_list = world.stored_items();
        update(world, "q", "retain_ms=10000");
        let queue = world.queue("q").id;
        consume(world, [identified(0)]);
        send(
            world,
            [
                Msg::new(1).priority(0),
                Msg::new(2).priority(9),
                delayed(3, 60_000),
            ],
        );
        world.ask(plain_delete("q"));
        world.crash(1);
        assert_eq!(
            outcomes(world, queue),
            [
                "0 acknowledged 1",
                "1 queue-deleted 0",
                "2 queue-deleted 0",
                "3 queue-deleted 0"
            ]
        );

        world.declare("q");
        assert_eq!(take(world, "q"), NOTHING);
        world.pass(6_000);
        world.pass(6_000);
        world.restart();
        assert_eq!(world.stored_items(), without_list);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn ids_are_found_across_merges_crashes_and_erasures() {
    paged(
        |_| {},
        |world| {
            let queue = create(world, RETAIN);
            // Each round becomes a run of eight chunks, and together they merge in eight steps.
            for round in 0..8 {
                consume(world, (round * 8_200..(round + 1) * 8_200).map(identified));
                world.pass(6_000);
            }
            consume(world, (65_600..66_600).map(identified));
            send(world, (66_600..69_000).map(identified));
            world.ask(delete("q"));

            for seed in 0..2 {
                for number in (0..69_000).step_by(997) {
                    let found = find(world, queue, &format!("order-{number}")).messages;
                    assert_eq!(
                        Vec::from_iter(found.iter().map(|report| report.message.sequence)),
                        [number + 1]
                    );
                }
                world.crash(seed);
            }
            assert_eq!(numbers(world, queue), Vec::from_iter(0..69_000));
            let shared = find(world, queue, "odd");
            assert!(shared.is_truncated && shared.messages.len() == 1_000);

            assert_eq!(
                ask(
                    world,
                    RetainedCommand::Erase(queue, vec![8, 68_001, 99_999])
                )
                .erased,
                2
            );
            for id in ["order-7", "order-68000", "never-sent"] {
                assert_eq!(find(world, queue, id).messages, []);
            }
            assert!(!world.logged("will be rebuilt"));
        },
    );
}

#[test]
fn a_presettled_delivery_counts_as_acknowledged() {
    each(|world| {
        let queue = create(world, RETAIN);
        send(
            world,
            [Msg::new(0), Msg::new(1).length(LARGE_BYTES), Msg::new(2)],
        );
        let c = world.client("c");
        world[c].receiver_with(
            0,
            "r",
            "q",
            ReceiverTerms {
                snd: SenderSettleMode::Settled,
                credit: 2,
                ..ReceiverTerms::default()
            },
        );
        world.run();
        assert_eq!(
            outcomes(world, queue),
            ["0 acknowledged 1", "1 acknowledged 1"]
        );
    });
}

#[test]
fn a_forwarded_message_that_comes_back_ends_with_one_outcome() {
    meshes(2, |mesh| {
        let queue = create(&mut mesh[0], RETAIN);
        mesh[0].fill("q", 0..2);
        mesh.bridge(0, 1, |bridge| {
            bridge.mode = BridgeMode::Dynamic;
            bridge.direction = BridgeDirection::Both;
        });
        let c = mesh[1].client("remote");
        let r = mesh[1][c].receiver("q", 2);
        mesh.pass(5_000);
        assert_eq!(
            outcomes(&mut mesh[0], queue),
            ["0 forwarded 0", "1 forwarded 0"]
        );

        mesh[1][c].accept(r, 0);
        mesh.pass(100);
        mesh[1][c].close();
        mesh.crash(0);
        mesh.pass(3_000);
        assert_eq!(mesh.consume(0, "q", 3_000), [(1, 1)]);
        assert_eq!(reported_count(&mut mesh[0]), 2);
        assert_eq!(
            outcomes(&mut mesh[0], queue),
            ["0 forwarded 0", "1 acknowledged 2"]
        );
    });
}

#[test]
fn a_routed_dead_letter_names_its_exchange_or_has_no_target() {
    for (arguments, target) in [
        ("", None),
        (
            " x-dead-letter-exchange=amq.fanout",
            Some("exchange://amq.fanout"),
        ),
        (
            " x-dead-letter-exchange= x-dead-letter-routing-key=dead",
            Some("dead"),
        ),
    ] {
        each(|world| {
            Rabbit::connect(world).expect(
                world,
                &format!("queue q x-message-ttl=500{arguments}"),
                "",
            );
            update(world, "q", RETAIN);
            send(world, [Msg::new(0).durable(true)]);
            world.pass(1_000);

            let queue = world.queue("q").id;
            assert_eq!(retained(world, queue)[0].target.as_deref(), target);
        });
    }
}
