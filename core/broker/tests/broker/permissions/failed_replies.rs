//! The dead and expired letters of temporary destinations are kept where other users cannot read
//! them.

use super::{DENIED, connect, run_as, state, users};
use crate::address_settings::set_rules;
use crate::amqp091::client::Rabbit;
use crate::artemis::client::{self as artemis, ConsumerSpec, Core};
use crate::temporary::{QUEUE, TOPIC, create};
use crate::world::{Msg, World, each};
use packhorse_broker::{Command, MessageCommand, Scan};

const DEAD: &str = "amq.packhorse.private.DLQ";
const EXPIRED: &str = "amq.packhorse.private.Expiry";

fn set_users(world: &mut World) {
    world.set_users(users(&[
        ("ann", ""),
        ("bob", "#=all amq.packhorse.#=all"),
        ("eve", "viewer"),
        ("repair", &format!("{DEAD}=receive,browse")),
        ("root", "admin"),
    ]));
}

/// Lets reply 1 expire in a temporary destination of `ann`, and rejects reply 2.
fn fail_replies(world: &mut World, kind: &str) {
    let (ann, _) = connect(world, "ann");
    let (_, address) = create(world, ann, kind);
    let receiver = world[ann].receiver(&address, 0);
    let sender = world[ann].sender(&address);
    world.run();

    world[ann].send(sender, Msg::new(1).durable(true).ttl(100).bytes());
    world[ann].send(sender, Msg::new(2).durable(true).bytes());
    world.pass(2_000);

    world[ann].credit(receiver, 1);
    world.run();
    world[ann].reject(receiver, 0, "app:failed", "bad reply");
    world[ann].close();
    world.run();
}

fn browse(world: &mut World, user: &str, queue: &str) -> Vec<u64> {
    let (client, _) = connect(world, user);
    let link = world[client].browser(queue, 10);
    assert_eq!(state(world, client, link), "open", "{user} on {queue}");
    world[client].numbers(link)
}

#[test]
fn they_are_kept_apart_from_the_shared_queues_and_survive_a_restart() {
    for kind in [QUEUE, TOPIC] {
        each(|world| {
            set_users(world);
            fail_replies(world, kind);
            world.restart();
            set_users(world);

            assert!(!world.exists("DLQ") && !world.exists("Expiry"));
            assert_eq!(browse(world, "root", EXPIRED), [1]);
            assert_eq!(browse(world, "root", DEAD), [2]);
            assert_eq!(browse(world, "repair", DEAD), [2]);
        });
    }
}

#[test]
fn no_pattern_role_or_default_permission_allows_reading_them() {
    each(|world| {
        set_users(world);
        fail_replies(world, QUEUE);

        for queue in [DEAD, EXPIRED] {
            assert_eq!(world.queue(queue).counters.depth, 1);

            let scan = Scan {
                content_bytes: 9,
                ..Scan::default()
            };
            let commands = [
                Command::Messages {
                    queue: queue.into(),
                    command: MessageCommand::Scan(scan),
                },
                Command::QueueMove {
                    from: queue.into(),
                    to: "other".into(),
                    limit: 1,
                },
            ];

            for user in ["ann", "bob", "eve"] {
                let (client, _) = connect(world, user);
                let receiver = world[client].receiver(queue, 1);
                let browser = world[client].browser(&format!("/queues/{queue}"), 1);
                assert_eq!(state(world, client, receiver), DENIED, "{user}");
                assert_eq!(state(world, client, browser), DENIED, "{user}");

                for command in commands.clone() {
                    assert_eq!(run_as(world, user, command), "forbidden", "{user}");
                }
            }

            let consumer = ConsumerSpec {
                queue,
                ..ConsumerSpec::default()
            };
            let refusal = Core::connect_as(world, "bob").create_consumer(world, consumer);
            assert_eq!(refusal.code(), Some(artemis::DENIED));

            let answer = Rabbit::connect_as(world, "bob").exchange(world, &format!("get {queue}"));
            assert!(answer.contains("403"), "{answer}");

            world.stomp("login:bob passcode:secret").expect_refusal(
                world,
                &format!("SUBSCRIBE id:0 destination:/queue/{queue}"),
                "lacks the receive permission",
            );
        }
    });
}

#[test]
fn a_wildcard_consumer_passes_over_their_queues() {
    each(|world| {
        set_users(world);
        let subscribe = "SUBSCRIBE id:0 destination:/queue/amq.packhorse.private.>";
        let early = world.stomp("login:bob passcode:secret");
        early.expect(world, subscribe, "");
        fail_replies(world, QUEUE);

        early.expect(world, "", "");
        let late = world.stomp("login:bob passcode:secret");
        late.expect(world, subscribe, "");

        assert_eq!(browse(world, "root", DEAD), [2]);
    });
}

#[test]
fn a_rule_for_all_addresses_exposes_neither_them_nor_their_own_dead_letters() {
    each(|world| {
        set_rules(world, &[("#", "dead_letter=dead expiry=late")]);
        set_users(world);
        fail_replies(world, TOPIC);

        let (root, _) = connect(world, "root");
        let link = world[root].receiver(EXPIRED, 1);
        world.run();
        world[root].reject(link, 0, "app:failed", "still bad");
        world.run();

        assert!(!world.exists("dead") && !world.exists("late"));
        let depths = [DEAD, EXPIRED].map(|queue| world.queue(queue).counters.depth);
        assert_eq!(depths.iter().sum::<u64>(), 2);
    });
}

#[test]
fn a_rule_for_temporary_destinations_chooses_other_queues() {
    each(|world| {
        set_rules(world, &[("$temp.#", "dead_letter=dead expiry=late")]);
        set_users(world);
        fail_replies(world, QUEUE);

        assert_eq!(browse(world, "bob", "late"), [1]);
        assert_eq!(browse(world, "bob", "dead"), [2]);
    });
}
