//! Queues, settings, topics and subscriptions are defined once, on any node.

use super::{A, B, C, fresh, unsubscribe_at};
use crate::address_settings::{change, declaration, declare, set_rules};
use crate::topics::{GLOBAL, NOTHING, PLAIN, Sub, TOPIC, URGENT, topic};
use crate::world::{Mesh, mesh, meshes};
use packhorse_broker::{CatalogReport, Command, NetworkCommand, NetworkReply, Reply, TopicCommand};

const NODES: [usize; 3] = [A, B, C];

fn join(mesh: &mut Mesh) {
    NODES
        .into_iter()
        .for_each(|node| mesh.join(node, "main", "secret"));
    mesh.pass(5_000);
}

fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated.push(node);
    mesh.cut(node);
    mesh.pass(1_000);
}

/// Reconnects all nodes, and checks that they agree.
fn heal(mesh: &mut Mesh) {
    mesh.pass(1_000);
    mesh.isolated.clear();
    mesh.pass(15_000);
    assert_eq!(
        NODES.map(|node| catalog(mesh, node).digest),
        [catalog(mesh, A).digest; 3]
    );
}

fn catalog(mesh: &mut Mesh, node: usize) -> CatalogReport {
    let Ok(NetworkReply::Catalog(report)) = mesh.ask(node, NetworkCommand::Catalog) else {
        panic!("no report")
    };
    *report
}

fn limits(mesh: &mut Mesh, queue: &str) -> [u32; 3] {
    NODES.map(|node| mesh[node].queue(queue).settings.delivery_limit)
}

fn exists(mesh: &mut Mesh, queue: &str) -> [bool; 3] {
    NODES.map(|node| mesh[node].exists(queue))
}

fn delete(mesh: &mut Mesh, node: usize, queue: &str) -> Reply {
    mesh.execute(
        node,
        Command::QueueDelete {
            name: queue.into(),
            force: true,
            by: None,
        },
    )
}

fn unsubscribe(mesh: &mut Mesh, node: usize) -> String {
    let c = mesh[node].client("remover");
    unsubscribe_at(mesh, node, c, GLOBAL.name)
}

#[test]
fn the_delivery_limit_and_dead_letter_queue_apply_on_the_consumers_node() {
    meshes(3, |mesh| {
        join(mesh);
        mesh.execute(
            A,
            declaration("orders", "max_deliveries=2 dead_letter=orders.dead"),
        );
        mesh[A].fill("orders", [1]);
        let c = mesh[B].client("consumer");
        let r = mesh[B][c].receiver("orders", 10);
        for delivery in 0..2 {
            mesh.pass(2_000);
            mesh[B][c].modify(r, delivery, true, false, &[]);
        }
        mesh.pass(2_000);
        assert_eq!(
            (mesh[B][c].numbers(r), mesh.depths("orders.dead")),
            (vec![1, 1], vec![0, 1, 0])
        );
    });
}

#[test]
fn a_change_is_acknowledged_when_every_reachable_node_has_stored_it() {
    meshes(3, |mesh| {
        mesh.separated.push([B, C]);
        join(mesh);
        for (command, limit) in [
            (declaration("q", "max_deliveries=2"), 2),
            (change("q", "max_deliveries=3"), 3),
        ] {
            mesh[C].hold_store();
            let id = mesh[B].command(0, command);
            mesh.pass(1_000);
            assert!(mesh[B].reply(id).is_none());
            mesh[C].free_store();
            assert!((0..1_000).any(|_| {
                mesh.turn();
                mesh[B].reply(id).is_some()
            }));
            mesh.isolated.push(C);
            mesh.crash(C);
            assert_eq!(limits(mesh, "q"), [limit; 3]);
            heal(mesh);
        }
    });
}

#[test]
fn the_later_change_wins_and_creation_on_first_use_displaces_no_settings() {
    meshes(3, |mesh| {
        join(mesh);
        isolate(mesh, C);
        ["used", "declared"]
            .into_iter()
            .for_each(|name| drop(mesh.execute(A, declaration(name, "max_deliveries=2"))));
        mesh.pass(100);
        mesh[C].fill("used", [1]);
        mesh.execute(C, declaration("declared", "max_deliveries=3"));
        heal(mesh);
        assert_eq!(
            (limits(mesh, "used"), limits(mesh, "declared")),
            ([2; 3], [3; 3])
        );
    });
}

#[test]
fn a_deletion_spreads_but_removes_no_message_on_another_node() {
    for is_late in [false, true] {
        meshes(3, |mesh| {
            join(mesh);
            ["empty", "q"]
                .into_iter()
                .for_each(|name| drop(mesh.execute(A, declaration(name, "max_deliveries=2"))));
            if is_late {
                isolate(mesh, C);
            }
            [A, C]
                .into_iter()
                .for_each(|node| mesh[node].fill("q", [node as u64]));

            assert_eq!(delete(mesh, A, "q"), Reply::Deleted { messages: 1 });
            [A, B].into_iter().for_each(|node| {
                assert_eq!(delete(mesh, node, "empty"), Reply::Deleted { messages: 0 })
            });

            heal(mesh);
            assert_eq!(
                (exists(mesh, "empty"), limits(mesh, "q")),
                ([false; 3], [2; 3])
            );
            assert_eq!(mesh.consume(B, "q", 1_000), fresh([2]));
        });
    }
}

#[test]
fn a_queue_is_deleted_automatically_only_when_no_node_uses_it() {
    meshes(3, |mesh| {
        join(mesh);
        mesh.execute(
            A,
            declaration("q", "auto_delete=true auto_delete_delay_ms=5000"),
        );
        let c = mesh[B].client("producer");
        mesh[B][c].sender("q");
        mesh.pass(30_000);
        let before = catalog(mesh, B);
        mesh.pass(60_000);
        assert_eq!((exists(mesh, "q"), catalog(mesh, B)), ([true; 3], before));
        mesh[B][c].close();
        mesh.pass(30_000);
        assert_eq!(exists(mesh, "q"), [false; 3]);
    });
}

#[test]
fn definitions_from_before_the_catalog_stay_until_an_operator_chooses() {
    meshes(3, |mesh| {
        NODES.into_iter().for_each(|node| {
            declare(
                &mut mesh[node],
                "q",
                &format!("max_deliveries={}", 2 + node / 2),
            )
        });
        declare(&mut mesh[B], "only", "max_deliveries=7");
        mesh[A].declare("same");
        mesh[B].fill("same", [1]);

        join(mesh);
        mesh.crash(C);
        heal(mesh);

        assert_eq!(
            (limits(mesh, "q"), limits(mesh, "only")),
            ([2, 2, 3], [7; 3])
        );
        let conflicts = catalog(mesh, B).conflicts;
        assert_eq!(
            (conflicts.len(), &conflicts[0].nodes[1][..]),
            (1, &["c".to_owned()][..])
        );
        assert!(mesh[A].alarms().contains(&"catalog-conflict"));

        let resolve = |from: &str| {
            Command::Network(NetworkCommand::ResolveConflicts {
                from: from.into(),
                name: None,
            })
        };
        assert_eq!(mesh[A].refused(resolve("z")), "node-not-found");
        mesh.execute(A, resolve("c"));
        assert_eq!((limits(mesh, "q"), mesh[B].alarms()), ([3; 3], vec![]));
    });
}

#[test]
fn subscriptions_whose_filters_differed_before_the_catalog_both_keep_getting_messages() {
    meshes(3, |mesh| {
        Sub {
            selector: Some("JMSPriority < 9"),
            ..GLOBAL
        }
        .take(&mut mesh[A], "x");
        GLOBAL.take(&mut mesh[B], "x");

        join(mesh);
        NODES
            .into_iter()
            .for_each(|node| mesh[node].fill(TOPIC, [node as u64]));

        mesh.execute(
            A,
            Command::Network(NetworkCommand::ResolveConflicts {
                from: "a".into(),
                name: None,
            }),
        );
        mesh.pass(1_000);

        let depths = mesh.depths("t::s");
        assert_eq!((depths[A] + depths[C], depths[B]), (3, 3));
        assert_eq!(
            (
                GLOBAL.take_at(mesh, B, "x").len(),
                catalog(mesh, C).conflicts
            ),
            (3, vec![])
        );
    });
}

#[test]
fn any_node_unsubscribes_and_a_late_node_keeps_only_what_it_confirmed_meanwhile() {
    for publishes in [false, true] {
        meshes(3, |mesh| {
            join(mesh);
            GLOBAL.take_at(mesh, A, "x");
            mesh[A].fill(TOPIC, [0]);
            mesh[C].fill(TOPIC, [1]);

            isolate(mesh, C);
            assert_eq!(
                (unsubscribe(mesh, B), topic(&mut mesh[A]).subscriptions),
                (String::new(), 0)
            );
            mesh.pass(100);
            if publishes {
                mesh[C].fill(TOPIC, [2]);
            }

            heal(mesh);
            assert_eq!(exists(mesh, "t::s"), [publishes; 3]);
            assert_eq!(
                GLOBAL.take_at(mesh, A, "x"),
                if publishes { &[1, 2][..] } else { &[] }
            );
        });
    }
}

#[test]
fn an_operator_who_deletes_a_subscription_removes_no_message_on_another_node() {
    let of_subscription = || TopicCommand::SubscriptionDelete {
        name: "s".into(),
        force: true,
    };
    let of_topic = || TopicCommand::Delete {
        name: TOPIC.into(),
        force: true,
    };

    for (deletion, is_late) in [
        (of_subscription as fn() -> _, false),
        (of_subscription, true),
        (of_topic, false),
    ] {
        meshes(3, |mesh| {
            join(mesh);
            GLOBAL.take_at(mesh, A, "x");
            mesh[C].fill(TOPIC, 0..2);
            if is_late {
                isolate(mesh, C);
            }

            mesh.execute(B, Command::Topics(deletion()));
            heal(mesh);
            assert_eq!(GLOBAL.take_at(mesh, A, "x"), [0, 1]);

            mesh.execute(B, Command::Topics(deletion()));
            heal(mesh);
            assert_eq!(exists(mesh, "t::s"), [false; 3]);
        });
    }
}

#[test]
fn a_late_replacement_destroys_no_message_that_was_confirmed_meanwhile() {
    meshes(3, |mesh| {
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        isolate(mesh, C);
        let urgent = Sub {
            selector: URGENT,
            ..GLOBAL
        };
        urgent.take_at(mesh, A, "x");
        mesh[C].fill(TOPIC, 0..300);
        heal(mesh);
        assert_eq!(urgent.take_at(mesh, A, "x"), NOTHING);
        assert_eq!(mesh.depths("DLQ"), [0, 0, 300]);
    });
}

#[test]
fn nothing_is_said_not_to_exist_while_a_node_is_unreachable() {
    meshes(3, |mesh| {
        join(mesh);
        set_rules(&mut mesh[A], &[("q", "auto_create=false")]);
        for (expected, code) in [
            ("amqp:not-found", "queue-not-found"),
            ("amqp:precondition-failed", "node-unavailable"),
        ] {
            assert_eq!(mesh[A].refused(change("q", "max_deliveries=3")), code);
            let c = mesh[A].client("producer");
            let s = mesh[A][c].sender("q");
            assert_eq!(unsubscribe(mesh, A), expected);
            assert_eq!(mesh[A][c].links[s].ended.as_deref(), Some(expected));
            isolate(mesh, C);
        }
    });
}

#[test]
fn a_subscriber_gets_what_is_published_right_after_its_attach_also_round_a_broken_link() {
    meshes(3, |mesh| {
        mesh.separated.push([B, C]);
        join(mesh);
        let c = mesh[B].client("x");
        let link = PLAIN.attach(&mut mesh[B], c, 0);
        assert!((0..1_000).any(|_| {
            mesh.turn();
            mesh[B][c].links[link].attached
        }));
        mesh[C].fill(TOPIC, 0..3);
        mesh[B][c].credit(link, 10);
        mesh.pass(1_000);
        assert_eq!(mesh[B][c].numbers(link), [0, 1, 2]);
    });
}

#[test]
fn a_reconnect_carries_only_what_has_changed_and_old_tombstones_are_dropped() {
    mesh(
        0,
        3,
        |_, _| {},
        |mesh| {
            (0..2).for_each(|node| mesh.join(node, "main", "secret"));
            let names = || (0..1_100).map(|number| format!("q{number}"));
            for name in names() {
                mesh[A].command(0, declaration(&name, ""));
            }
            mesh.run();
            isolate(mesh, B);
            mesh.execute(A, change("q7", "max_deliveries=2"));
            mesh.crash(B);
            mesh.isolated.clear();
            mesh.pass(5_000);
            assert_eq!(
                (catalog(mesh, B).received_total, catalog(mesh, B).sent_total),
                (1, 0)
            );

            for name in names() {
                mesh[A].command(
                    0,
                    Command::QueueDelete {
                        name,
                        force: false,
                        by: None,
                    },
                );
            }
            mesh.pass(601_000);
            mesh.execute(A, declaration("q0", ""));
            isolate(mesh, B);
            mesh.join(C, "main", "secret");
            mesh.pass(15_000);
            assert_eq!(catalog(mesh, C).digest, catalog(mesh, A).digest);
            assert!(catalog(mesh, C).received_total < 1_040);
            heal(mesh);
            assert_eq!(exists(mesh, "q0"), [true; 3]);
        },
    );
}

#[test]
fn the_guest_of_a_node_that_has_not_joined_cannot_replace_a_subscription() {
    meshes(3, |mesh| {
        mesh.isolated.push(C);
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        mesh[A].fill(TOPIC, [0]);
        Sub {
            selector: URGENT,
            ..GLOBAL
        }
        .take_at(mesh, C, "guest");
        heal(mesh);
        assert_eq!(GLOBAL.take_at(mesh, C, "x"), [0]);
    });
}
