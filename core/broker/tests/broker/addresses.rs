//! Links and operators' commands read an address in the same way, and the number of queues has a
//! limit.

use crate::world::{World, each, each_with};
use packhorse_broker::{Command, Options, QueuePatch, Reply};

const SPELLINGS: [&str; 6] = [
    "orders",
    "queue://orders",
    "/queues/orders",
    "/queue/orders",
    "/amq/queue/orders",
    "orders::orders",
];

pub(crate) fn names(world: &mut World) -> Vec<String> {
    let mut names = Vec::new();
    for shard in 0..usize::from(world.kind.shards) {
        let Reply::Queues(page) = world.ask_at(
            shard,
            Command::QueueList {
                after: None,
                limit: 100,
            },
        ) else {
            panic!("not a page")
        };
        names.extend(page.queues.into_iter().map(|queue| queue.name));
    }
    names.sort();
    names
}

pub(crate) fn reject_first(world: &mut World, queue: &str) {
    let c = world.client("rejects");
    let r = world[c].receiver(queue, 1);
    world.run();
    world[c].reject(r, 0, "app:bad", "no");
    world.run();
}

#[test]
fn every_spelling_means_the_same_queue_to_links_and_commands() {
    each(|world| {
        for address in SPELLINGS {
            let patch = QueuePatch {
                dead_letter: Some(address.replace("orders", "dead")),
                ..QueuePatch::default()
            };
            assert!(
                matches!(world.put(address, patch), Reply::Created { new: true, .. }),
                "{address}"
            );

            world.fill(address, 0..4);
            assert_eq!(world.queue(address).name, "orders");
            reject_first(world, address);

            let command = Command::QueueMove {
                from: address.into(),
                to: "/queues/dead".into(),
                limit: 1,
            };
            assert_eq!(world.ask(command), Reply::Moved { messages: 1 });

            assert_eq!(
                world.ask(Command::QueuePurge {
                    name: address.into(),
                    by: None
                }),
                Reply::Purged { messages: 2 }
            );
            assert_eq!(names(world), ["dead", "orders"]);

            let command = Command::QueueDelete {
                name: address.into(),
                force: true,
                by: None,
            };
            assert_eq!(world.ask(command), Reply::Deleted { messages: 0 });
        }

        assert_eq!(world.queue("dead").counters.ready, 12);
    });
}

#[test]
fn unsupported_addresses_are_refused_by_name_and_create_nothing() {
    each(|world| {
        let c = world.client("c");
        for address in ["amq.direct/orders", "$management"] {
            for link in [world[c].sender(address), world[c].receiver(address, 1)] {
                world.run();
                assert_eq!(
                    world[c].links[link].ended.as_deref(),
                    Some("amqp:not-implemented")
                );
                assert!(world[c].links[link].why.contains(address));
            }
            let patch = QueuePatch::default();
            assert_eq!(
                world.refused(Command::QueuePut {
                    name: address.into(),
                    patch
                }),
                "invalid-name"
            );
        }
        assert!(names(world).is_empty());
    });
}

#[test]
fn a_queue_whose_name_looks_like_an_address_stays_reachable() {
    each(|world| {
        world.declare("orders");
        for name in [
            "/queue/orders",
            "orders::orders",
            "$management",
            "queue://dead",
        ] {
            world.declare(&format!("queue://{name}"));
            world.fill(name, [7]);
            let queue = world.queue(name);
            assert_eq!((queue.name.as_str(), queue.counters.ready), (name, 1));
            assert_eq!(world.take(name), [(7, 0)]);
        }
        world.declare("queue:///queues/orders");
        world.fill("/queues/orders", [8]);
        assert_eq!(
            world.take("orders"),
            [(8, 0)],
            "a link has always interpreted this prefix"
        );
    });
}

#[test]
fn queues_beyond_the_limit_are_refused_except_the_dead_letter_queue() {
    each(|world| {
        let options = Options {
            max_queues: 3,
            ..Options::default()
        };
        world.set_options(&options);
        let c = world.client("c");
        let links: Vec<_> = (0..10).map(|n| world[c].sender(&format!("q{n}"))).collect();
        world.run();
        assert_eq!(names(world), ["q0", "q1", "q2"]);
        for link in &links[3..] {
            assert_eq!(
                world[c].links[*link].ended.as_deref(),
                Some("amqp:resource-limit-exceeded")
            );
            assert!(
                world[c].links[*link]
                    .why
                    .contains("there are 3 queues and limits.max_queues is 3")
            );
        }
        assert_eq!(
            world.refused(Command::QueuePut {
                name: "x".into(),
                patch: QueuePatch::default()
            }),
            "queue-limit"
        );
        assert_eq!(
            world.refused(Command::QueueMove {
                from: "q0".into(),
                to: "x".into(),
                limit: 1
            }),
            "queue-limit"
        );
        assert_eq!(world.alarms(), ["queue-limit"]);

        world.fill("q0", [1]);
        reject_first(world, "q0");
        assert_eq!(world.queue("DLQ").counters.ready, 1);
        for name in ["q1", "q2"] {
            world.ask(Command::QueueDelete {
                name: name.into(),
                force: true,
                by: None,
            });
        }
        assert!(world.alarms().is_empty());
        world.fill("q9", [1]);
        assert_eq!(names(world), ["DLQ", "q0", "q9"]);
    });
}

#[test]
fn a_queue_is_a_dead_letter_queue_while_another_names_it() {
    for target_first in [false, true] {
        each(|world| {
            if target_first {
                world.declare("dead");
            }
            for source in ["a", "b"] {
                world.put(
                    source,
                    QueuePatch {
                        dead_letter: Some("dead".into()),
                        ..QueuePatch::default()
                    },
                );
            }

            world.fill("dead", [1]);
            world.restart();

            for (source, stays) in [("a", 1), ("b", 0)] {
                world.ask(Command::QueueDelete {
                    name: source.into(),
                    force: true,
                    by: None,
                });
                reject_first(world, "dead");
                assert_eq!(
                    world.queue("dead").counters.depth,
                    stays,
                    "a dead-letter queue keeps what is rejected"
                );
            }
        });
    }
}

#[test]
fn the_default_dead_letter_queue_is_an_address_unless_a_queue_has_that_name() {
    for existing in ["dead", "/queue/dead"] {
        each_with(
            |config| config.dead_letter_queue = "/queue/dead".into(),
            |world| {
                world.declare(&format!("queue://{existing}"));
                world.restart();
                world.fill("q", [1]);
                reject_first(world, "q");
                reject_first(world, existing);
                assert_eq!(names(world), [existing, "q"]);
                assert_eq!(world.queue(existing).counters.dead_lettered_total, 0);
                assert_eq!(world.queue(existing).counters.depth, 1);
            },
        );
    }
}
