//! Expiry, delivery delay and redelivery back-off.

use crate::address_settings::{declare, set_rules, update};
use crate::coordinator::{self as txn, controlled};
use crate::topics::{DURABLE, PLAIN, TOPIC};
use crate::transactions::{ready, received};
use crate::world::{Msg, World, each};
use packhorse_amqp10::codec::{self, Outcome, Properties, ValueWriter};
use packhorse_amqp10::message::Section;
use packhorse_amqp10::transaction::flags;
use packhorse_broker::{Command, Reply};
use packhorse_model::ShardId;
use packhorse_store::{Recovered, Store};

const DAY_MS: i64 = 86_400_000;

fn annotated(number: u64, key: &str, put: impl Fn(&mut Vec<u8>)) -> Msg {
    let mut section = Vec::new();
    codec::put_descriptor(&mut section, Section::MessageAnnotations.code().into());
    ValueWriter::map(&mut section, |map| {
        codec::put_symbol(map.next(), key);
        put(map.next());
    });
    Msg::new(number).sections(&section)
}

pub(crate) fn delayed(number: u64, delay_ms: i64) -> Msg {
    annotated(number, "x-opt-delivery-delay", |out| {
        codec::put_long(out, delay_ms)
    })
}

pub(crate) fn expiring_at(number: u64, wall_ms: i64) -> Msg {
    let mut section = Vec::new();
    Properties {
        subject: Some("kept"),
        absolute_expiry_time: Some(wall_ms),
        ..Properties::default()
    }
    .encode(&mut section);
    Msg::new(number).sections(&section)
}

/// Sends messages and returns their outcomes.
pub(crate) fn send(
    world: &mut World,
    address: &str,
    messages: impl IntoIterator<Item = Msg>,
) -> Vec<String> {
    let c = world.client("sender");
    let s = world[c].sender(address);
    world.run();
    for message in messages {
        world[c].send(s, message.bytes());
    }
    world.run();
    world[c].close();
    world.run();
    world[c].links[s]
        .outcomes
        .iter()
        .map(|(_, outcome)| outcome.clone())
        .collect()
}

pub(crate) fn take(world: &mut World, queue: &str) -> Vec<u64> {
    world
        .take(queue)
        .into_iter()
        .map(|(number, _)| number)
        .collect()
}

#[test]
fn messages_expire_anywhere_in_a_queue_without_consumers() {
    each(|world| {
        let message = |n: u64| {
            Msg::new(n)
                .ttl(if n % 2 == 1 { 500 } else { 0 })
                .durable(n < 400)
        };
        send(world, "q", (0..800).map(message));

        world.pass(499);
        assert!(!world.exists("Expiry"));

        world.pass(1);
        let counters = world.queue("q").counters;
        assert_eq!(
            (
                counters.depth,
                counters.expired_total,
                counters.dead_lettered_total
            ),
            (400, 400, 0)
        );

        let mut expired = take(world, "Expiry");
        expired.sort_unstable();
        assert!(expired.into_iter().eq((1..800).step_by(2)));
        assert!(take(world, "q").into_iter().eq((0..800).step_by(2)));
    });
}

#[test]
fn an_expired_message_has_its_reason_and_no_expiry_time() {
    each(|world| {
        let now = world.now.wall_ms;
        let large = expiring_at(3, now + DAY_MS).ttl(200).length(1_100_000);
        send(
            world,
            "q",
            [
                expiring_at(1, now - DAY_MS),
                expiring_at(2, now + 100).ttl(9_000),
                large,
                expiring_at(4, 0),
            ],
        );
        assert_eq!(ready(world, &["q", "Expiry"]), [3, 1]);

        world.pass(200);
        world.crash(1);
        let c = world.client("c");
        let r = world[c].receiver("Expiry", 9);
        world.run();

        assert_eq!(world[c].numbers(r), [1, 2, 3]);
        for got in &world[c].links[r].got {
            assert_eq!(
                got.annotation("x-opt-packhorse-reason").as_deref(),
                Some("expired")
            );
            assert_eq!(
                got.annotation("x-opt-packhorse-original-address")
                    .as_deref(),
                Some("q")
            );
            assert_eq!(
                got.view().properties(),
                Properties {
                    subject: Some("kept"),
                    ..Properties::default()
                }
            );
            assert_eq!(got.header().ttl, None);
        }
    });
}

#[test]
fn a_delivered_message_expires_only_if_it_returns() {
    each(|world| {
        send(world, "q", [1, 2].map(|n| Msg::new(n).ttl(100)));
        let c = world.client("c");
        let r = world[c].receiver("q", 9);
        world.run();
        world.pass(200);
        world[c].accept(r, 0);
        world[c].release(r, 1);
        world.run();
        assert_eq!(
            (world[c].numbers(r), take(world, "Expiry")),
            (vec![1, 2], vec![2])
        );
    });
}

#[test]
fn a_full_expiry_queue_loses_nothing_and_blocks_no_other_message() {
    each(|world| {
        declare(world, "Expiry", "max_bytes=1");
        send(
            world,
            "q",
            (0..300).map(|n| Msg::new(n).ttl(10)).chain([Msg::new(300)]),
        );
        world.pass(10);
        assert_eq!(
            (take(world, "q"), world.alarms()),
            (vec![300], vec!["expiry-queue-full"])
        );
        update(world, "Expiry", "max_bytes=");
        world.pass(1_000);
        assert_eq!((take(world, "Expiry").len(), world.alarms()), (300, vec![]));
    });
}

#[test]
fn delayed_messages_arrive_on_time_and_hold_back_no_others() {
    each(|world| {
        let at = |n, wall_ms| {
            annotated(n, "x-opt-delivery-time", move |out| {
                codec::put_timestamp(out, wall_ms)
            })
        };
        let c = world.client("c");
        let now = world.now.wall_ms;
        let r = world[c].receiver("q", 9);

        let never = [delayed(6, i64::MAX), delayed(7, 900).ttl(150)];
        let others = [
            delayed(1, 200).durable(false),
            at(2, now + 100),
            Msg::new(3),
            at(4, i64::MIN),
            delayed(5, -1),
        ];
        send(world, "q", never.into_iter().chain(others));

        world.pass(100);
        assert_eq!(
            (world[c].numbers(r), world.queue("q").counters.scheduled),
            (vec![3, 4, 5], 4)
        );

        world.pass(101);
        assert_eq!(
            (world[c].numbers(r), take(world, "Expiry")),
            (vec![3, 4, 5, 2, 1], vec![7])
        );

        assert_eq!(
            world.ask(Command::QueuePurge {
                name: "q".into(),
                by: None
            }),
            Reply::Purged { messages: 1 }
        );
    });
}

#[test]
fn a_delay_that_is_no_number_is_rejected() {
    each(|world| {
        let outcomes = send(
            world,
            "q",
            [annotated(1, "x-opt-delivery-delay", |out| {
                codec::put_string(out, "soon")
            })],
        );
        assert!(outcomes[0].starts_with("rejected"), "{outcomes:?}");
        assert_eq!(world.queue("q").counters.depth, 0);
    });
}

#[test]
fn all_times_survive_clock_steps_and_crashes() {
    for step_ms in [1_000, -3_600_000, 3_650 * DAY_MS, -3_650 * DAY_MS] {
        each(|world| {
            declare(world, "q", "redelivery_delay_ms=5000");
            let c = world.client("c");
            let now = world.now.wall_ms;
            let r = received(world, c, "q", [1], 1);
            world[c].modify(r, 0, true, false, &[]);
            send(
                world,
                "q",
                [
                    delayed(2, 5_000),
                    expiring_at(3, now + 5_000),
                    expiring_at(4, now + 60 * DAY_MS),
                ],
            );

            world.now.wall_ms += step_ms;
            world.pass(2_000);
            world.crash(1);
            world.pass(2_990);
            let counters = world.queue("q").counters;
            assert_eq!((counters.scheduled, counters.ready), (2, 2));

            world.pass(20);
            assert_eq!(
                (take(world, "q"), take(world, "Expiry")),
                (vec![1, 2, 4], vec![3])
            );
        });
    }
}

#[test]
fn the_backoff_grows_until_the_delivery_limit() {
    each(|world| {
        let settings = "redelivery_delay_ms=100 redelivery_multiplier=2 max_redelivery_delay_ms=300 max_deliveries=4";
        declare(world, "q", settings);
        let c = world.client("c");
        let r = received(world, c, "q", [1], 9);
        world[c].release(r, 0);
        world.run();
        for (at, delay_ms) in [(1, 100), (2, 200), (3, 300)] {
            world[c].modify(r, at, true, false, &[]);
            world.run();
            world.pass(delay_ms);
            assert_eq!(world[c].numbers(r).len(), at + 1);
            world.pass(1);
        }
        world[c].modify(r, 4, true, false, &[]);
        world.run();
        assert_eq!(take(world, "DLQ"), [1]);
    });
}

#[test]
fn a_backoff_leaves_nothing_in_the_store_however_it_ends() {
    each(|world| {
        let c = world.client("c");
        for queue in ["expired", "purged", "deleted"] {
            declare(world, queue, "redelivery_delay_ms=60000 ttl_ms=100");
            let r = received(world, c, queue, [1], 1);
            world[c].modify(r, 0, true, false, &[]);
        }
        world.run();

        world.ask(Command::QueuePurge {
            name: "purged".into(),
            by: None,
        });
        world.ask(Command::QueueDelete {
            name: "deleted".into(),
            force: true,
            by: None,
        });
        world.pass(100);
        assert_eq!(take(world, "Expiry"), [1]);

        let mut store = world.memory.restart(1).handle(ShardId(0));
        let mut found = Vec::new();
        while store.recover(100, &mut found) {}
        found.retain(|item| matches!(item, Recovered::Meta(meta) if (40..48).contains(&meta.kind)));
        assert_eq!(
            found.len(),
            2,
            "only the settings of two queues remain: {found:?}"
        );
    });
}

#[test]
fn time_runs_during_a_prepared_branch_and_takes_effect_at_its_end() {
    for commits in [true, false] {
        each(|world| {
            send(world, "q", [Msg::new(1).ttl(100)]);
            let (c, control) = controlled(world, "c");
            let r = world[c].receiver("q", 1);
            let s = world[c].sender("q");
            world.run();

            txn::start(world, c, control, b"g", flags::NONE);
            let id = world[c].links[control].declared[0].clone();
            world[c].decide_in(&id, r, 0, Some(Outcome::Accepted), true);
            for message in [Msg::new(2).ttl(100), delayed(3, 100), delayed(4, 2_000)] {
                world[c].send_in(&id, s, message.bytes(), false);
            }
            world.run();
            txn::end(world, c, control, b"g", flags::SUCCESS);
            assert_eq!(txn::prepare(world, c, control, b"g"), "xa 0");

            world.crash(1);
            world.pass(1_000);
            assert!(!world.exists("Expiry"));

            let (c, control) = controlled(world, "c");
            if commits {
                txn::commit(world, c, control, b"g", false);
                assert_eq!(
                    (take(world, "q"), take(world, "Expiry")),
                    (vec![3], vec![2])
                );
                world.pass(1_001);
                assert_eq!(take(world, "q"), [4]);
            } else {
                txn::rollback(world, c, control, b"g");
                assert_eq!(
                    (world.queue("q").counters.depth, take(world, "Expiry")),
                    (0, vec![1])
                );
            }
        });
    }
}

#[test]
fn each_subscription_delays_and_expires_its_own_copy() {
    for transacted in [false, true] {
        each(|world| {
            set_rules(world, &[("t", "delivery_delay_ms=100")]);
            DURABLE.take(world, "away");
            let (listener, r) = PLAIN.listen(world, "present");
            let (c, control) = controlled(world, "c");
            let s = world[c].sender(TOPIC);

            let id = txn::declare(world, c, control);
            for message in [delayed(1, 200).ttl(300), Msg::new(2), Msg::new(3).ttl(50)]
                .map(|message| message.bytes())
            {
                _ = if transacted {
                    world[c].send_in(&id, s, message, false)
                } else {
                    world[c].send(s, message)
                };
            }
            world.run();
            assert_eq!(txn::discharge(world, c, control, &id, false), "accepted");
            assert_eq!(world.queue("t::away/s").counters.scheduled, 3);

            world.pass(101);
            assert_eq!(
                (world[listener].numbers(r), take(world, "Expiry")),
                (vec![2], vec![3, 3])
            );

            world.pass(100);
            assert_eq!(world[listener].numbers(r), [2, 1]);

            world.crash(1);
            world.pass(100);
            assert_eq!(
                (DURABLE.take(world, "away"), take(world, "Expiry")),
                (vec![2], vec![1])
            );
        });
    }
}

#[test]
fn a_link_that_desires_delayed_delivery_is_offered_it() {
    each(|world| {
        let target = Some(
            codec::Target {
                address: Some("q"),
                ..Default::default()
            }
            .into(),
        );
        let c = world.client("c");
        let desired_capabilities = codec::Symbols::one("DELAYED_DELIVERY");
        let attach = codec::Attach {
            name: "s",
            role: codec::Role::Sender,
            target,
            desired_capabilities,
            ..Default::default()
        };
        let link = world[c].attach(0, &attach);
        world.run();
        assert!(world[c].links[link].answer.contains("DELAYED_DELIVERY"));
    });
}
