//! Other users cannot reach the messages of an exclusive queue, whatever their permissions are.

use super::{DENIED, connect, run_as, state, users};
use crate::amqp091::client::Rabbit;
use crate::schedules::ACTION;
use crate::world::{World, each};
use packhorse_broker::{Command, MessageCommand, RoutingCommand, Scan};

/// Returns the owner of the exclusive queue `q`, which has one message.
fn declare(world: &mut World) -> Rabbit {
    world.set_users(users(&[
        ("ann", "#=all"),
        ("bob", "#=all"),
        ("eve", "viewer"),
        ("root", "admin"),
    ]));
    let mut ann = Rabbit::connect_as(world, "ann");
    ann.expect(world, "queue q +exclusive; queue other; send - q x", "");
    ann
}

fn scan() -> Command {
    let scan = Scan {
        content_bytes: 9,
        ..Scan::default()
    };
    Command::Messages {
        queue: "q".into(),
        command: MessageCommand::Scan(scan),
    }
}

#[test]
fn commands_are_for_its_user_and_administrators() {
    each(|world| {
        let mut ann = declare(world);
        let routing = |command| Command::Routing(command);
        for command in [
            scan(),
            Command::Messages {
                queue: "q".into(),
                command: MessageCommand::Explain(Some(1)),
            },
            Command::Messages {
                queue: "/queues/q".into(),
                command: MessageCommand::Pause(true),
            },
            Command::QueuePurge {
                name: "q".into(),
                by: None,
            },
            Command::QueueMove {
                from: "q".into(),
                to: "other".into(),
                limit: 1,
            },
            Command::QueueDelete {
                name: "q".into(),
                force: true,
                by: None,
            },
            routing(RoutingCommand::QueuePurge("q".into())),
            routing(RoutingCommand::QueueDelete {
                name: "q".into(),
                if_unused: false,
                if_empty: false,
            }),
        ] {
            assert_eq!(
                run_as(world, "bob", command.clone()),
                "forbidden",
                "{command:?}"
            );
        }

        assert_eq!(
            ["eve", "ann", "root"].map(|user| run_as(world, user, scan())),
            ["forbidden", "done", "done"]
        );
        assert_eq!(
            run_as(world, "bob", Command::QueueGet { name: "q".into() }),
            "done"
        );
        ann.drain(world, "q", "x");
    });
}

#[test]
fn no_link_of_another_connection_reads_it() {
    each(|world| {
        let mut ann = declare(world);
        let (c, _) = connect(world, "bob");
        for link in [
            world[c].receiver("q", 1),
            world[c].browser("q", 1),
            world[c].receiver("/queues/q", 1),
        ] {
            assert!(["amqp:resource-locked", DENIED].contains(&&*state(world, c, link)));
        }

        let bob = world.stomp("login:bob passcode:secret");
        let received = bob.exchange(world, "SUBSCRIBE id:0 destination:/queue/>");
        assert!(
            received.iter().all(|frame| frame.summary() != "x"),
            "{received:?}"
        );
        ann.drain(world, "q", "x");
    });
}

#[test]
fn the_scheduler_neither_shows_nor_removes_its_delayed_messages() {
    each(|world| {
        let mut ann = declare(world);
        let reply = "SEND destination:q AMQ_SCHEDULED_DELAY:900 receipt:1|y";
        world
            .stomp("login:root passcode:secret")
            .expect(world, reply, "RECEIPT 1");

        let bob = world.stomp("login:bob passcode:secret");
        bob.expect(
            world,
            &format!("SUBSCRIBE id:0 destination:r; {ACTION}:BROWSE reply-to:r"),
            "",
        );
        bob.expect(world, &format!("{ACTION}:REMOVEALL receipt:1"), "RECEIPT 1");

        world.pass(1_000);
        ann.drain(world, "q", "x y");
    });
}

#[test]
fn its_dead_letters_without_a_route_stay_out_of_the_shared_dead_letter_queue() {
    each(|world| {
        let mut ann = declare(world);
        ann.expect(
            world,
            "queue mine +exclusive x-dead-letter-exchange=amq.direct; send - mine secret; get mine",
            "secret",
        );

        ann.expect(world, "reject 1; close", "");
        world.pass(100);

        assert!(!world.exists("DLQ"));
        assert_eq!(world.queue("amq.packhorse.private.DLQ").counters.depth, 1);
    });
}
