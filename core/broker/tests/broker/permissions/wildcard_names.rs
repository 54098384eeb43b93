//! Regular expressions, and queues and exchanges whose names look like wildcards.

use super::{run_as, users};
use crate::address_settings::update;
use crate::amqp091::client::Rabbit;
use crate::replay::undo::{delete, purge, restore, unsubscribe};
use crate::replay::{RETAIN, replay, request, subscription_queues};
use crate::world::{Msg, World, each, mesh};
use packhorse_access::Regex;
use packhorse_broker::{BridgeDirection, Command, ReplayCommand, Reply, Secret};
use packhorse_content::NewMessage;
use packhorse_model::Host;
use packhorse_sasl::scram::Verifier;

const ANN: &str = "login:ann passcode:secret";

fn allow(world: &mut World, expression: &str) {
    let mut all = users(&[("root", "admin"), ("ann", "other=send")]);
    let regex = Regex::new(expression).unwrap();
    let ann = all.get_mut("ann").unwrap();
    ann.password.as_mut().unwrap().scram = Verifier::new("secret", [1; 16]);
    ann.grant_regex(Host::DEFAULT, regex, "all".parse().unwrap())
        .unwrap();
    world.set_users(all);
}

#[test]
fn a_declared_name_is_matched_as_it_is_written() {
    for (expression, name) in [
        (r"^(?!amq\.).*", "svc.*.events"),
        (r"^(?!amq\.).*", "#"),
        ("events$", "*.events"),
        (r"^svc\..$", "svc.>"),
    ] {
        each(|world| {
            allow(world, expression);
            let mut ann = Rabbit::connect_as(world, "ann");
            for command in [
                "exchange NAME fanout",
                "queue NAME x-dead-letter-exchange=NAME",
                "bind NAME NAME -",
                "send - NAME x; purge NAME",
                "send NAME - y",
            ] {
                ann.expect(world, &command.replace("NAME", name), "");
            }
            ann.expect(world, &format!("consume {name} +no-ack"), "y");

            // A change of the users checks the consumer again.
            allow(world, expression);
            ann.expect(world, &format!("send - {name} z"), "z");
        });
    }
}

#[test]
fn a_declared_name_gives_no_right_on_the_same_pattern() {
    each(|world| {
        allow(world, "^(?!secret)");
        Rabbit::connect_as(world, "ann").expect(world, "queue #", "");

        let subscribe = "SUBSCRIBE id:0 destination:/topic/#";
        world.stomp(ANN).expect_refusal(world, subscribe, "lacks");
    });
}

#[test]
fn a_queue_that_collects_from_a_pattern_needs_the_right_on_all_its_names() {
    each(|world| {
        let client = world.client("collector");
        world[client].receiver("*.events", 0);
        world.run();

        allow(world, "^(?!.*secret)");
        let mut ann = Rabbit::connect_as(world, "ann");
        ann.expect(world, "exchange e fanout", "");
        for command in [
            "queue *.events",
            "get *.events",
            "consume *.events",
            "bind e *.events -",
            "send - *.events x",
            "queue Consumer.A.VirtualTopic.#",
        ] {
            ann.expect(world, command, "403");
        }
    });
}

#[test]
fn a_transaction_ends_with_the_right_on_a_declared_name() {
    each(|world| {
        allow(world, "events$");
        let mut ann = Rabbit::connect_as(world, "ann");
        ann.expect(world, "queue *.events; transacted; send - *.events x", "");

        allow(world, "orders$");
        ann.expect(world, "commit", "406");
    });
}

/// Runs a test with a queue that `ann` has declared, and whose name she has no right on as a pattern.
fn with_declared(test: impl Fn(&mut World, &mut Rabbit, &str)) {
    for name in ["svc.*.events", "a.#"] {
        each(|world| {
            allow(world, "^(?!.*secret)");
            let mut ann = Rabbit::connect_as(world, "ann");
            ann.expect(world, &format!("queue {name}"), "");
            test(world, &mut ann, name);
        });
    }
}

#[track_caller]
fn complete(world: &mut World, command: Command) {
    assert_eq!(run_as(world, "ann", command), "done");
    world.pass(1_000);
}

fn visible_queues(world: &mut World) -> usize {
    let list = Command::As {
        user: packhorse_access::Principal::User {
            name: "ann".into(),
            id: 0,
        },
        command: Box::new(Command::QueueList {
            after: None,
            limit: 100,
        }),
    };

    let mut count = 0;
    for shard in 0..usize::from(world.kind.shards) {
        match world.ask_at(shard, list.clone()) {
            Reply::Queues(page) => count += page.queues.len(),
            other => panic!("{other:?}"),
        }
    }
    count
}

#[test]
fn only_a_declared_name_is_listed() {
    with_declared(|world, ann, _| {
        let before = visible_queues(world);
        world.declare("undeclared.#");
        assert_eq!(visible_queues(world), before);

        ann.expect(world, "queue declared.#", "");
        assert_eq!(visible_queues(world), before + 1);
    });
}

#[test]
fn a_declared_name_takes_dead_letters_and_published_messages() {
    with_declared(|world, ann, name| {
        let expiring = "x-message-ttl=10 x-dead-letter-exchange=";
        let fixed_key = format!("queue q {expiring} x-dead-letter-routing-key={name}; send - q x");
        ann.expect(world, &fixed_key, "");
        let own_key = format!("queue r {expiring}; bind amq.fanout r -; send amq.fanout {name} y");
        ann.expect(world, &own_key, "");

        for to in [name.to_owned(), format!("queue://{name}")] {
            let message = Box::new(NewMessage::new(Msg::new(1).bytes(), 0).unwrap());
            complete(world, Command::Publish { to, message });
        }
        assert_eq!(world.queue(name).counters.depth, 4);
    });
}

#[test]
fn a_declared_name_can_be_replayed() {
    with_declared(|world, ann, name| {
        update(world, name, RETAIN);
        ann.expect(
            world,
            &format!("send - {name} x; consume {name} +no-ack"),
            "x",
        );
        world.pass(100);

        complete(world, replay(name));
        ann.expect(world, "", "x");
    });
}

#[test]
fn a_declared_name_can_be_restored() {
    for remove in [purge, delete] {
        with_declared(|world, ann, name| {
            ann.expect(
                world,
                &format!("exchange e.# fanout; bind e.# {name} -; send e.# - x"),
                "",
            );
            complete(world, remove(name));

            let selection = request(|request| request.selector = Some("absent IS NULL".into()));
            complete(world, ReplayCommand::Restore(selection).on(name));
            ann.expect(world, &format!("send e.# - y; count {name}"), "2/0");
        });
    }
}

#[test]
fn a_restore_gives_no_right_on_an_undeclared_successor() {
    with_declared(|world, ann, name| {
        ann.expect(world, &format!("send - {name} x"), "");
        world.ask(delete(name));
        world.declare(name);

        assert_eq!(run_as(world, "ann", restore(name)), "forbidden");
        ann.expect(world, &format!("get {name}"), "403");
    });
}

#[test]
fn a_declared_name_gives_no_right_on_a_subscription_to_the_same_pattern() {
    with_declared(|world, _, name| {
        let subscribe =
            format!("SUBSCRIBE id:0 destination:/topic/{name} durable-subscription-name:s");
        let root = world.stomp("login:root passcode:secret client-id:c");
        root.expect(world, &subscribe, "");
        let queue = subscription_queues(world).remove(0);

        for removal in [purge(&queue), unsubscribe(&queue)] {
            assert_ne!(run_as(world, "ann", removal.clone()), "done");
            world.ask(removal);

            let copy = request(|request| request.to = Some("copy".into()));
            for command in [
                ReplayCommand::Replay(copy.clone()),
                ReplayCommand::Restore(copy),
            ] {
                assert_ne!(run_as(world, "ann", command.on(&queue)), "done");
            }
        }
    });
}

#[test]
fn a_bridge_carries_only_a_declared_name() {
    for (direction, source, target) in
        [(BridgeDirection::Push, 0, 1), (BridgeDirection::Pull, 1, 0)]
    {
        mesh(
            2,
            2,
            |_, _| {},
            |mesh| {
                for node in [source, target] {
                    let world = &mut mesh[node];
                    world.declare("b.#");
                    Rabbit::connect(world).expect(world, "queue a.#", "");
                }
                let world = &mut mesh[source];
                Rabbit::connect(world).expect(world, "send - a.# x; send - b.# y", "");

                allow(&mut mesh[1], "^(?!.*secret)");
                mesh.bridge(0, 1, |bridge| {
                    bridge.user = Some("ann".into());
                    bridge.password = Some(Secret::new("secret"));
                    bridge.direction = direction;
                });
                mesh.pass(3_000);

                assert_eq!(mesh.depths("a.#")[target], 1);
                assert_eq!(mesh.depths("b.#")[target], 0);
            },
        );
    }
}
