//! Queues, settings, topics and subscriptions are defined once, on any node.

use super::{A, B, C, fresh, send, unsubscribe_at};
use crate::address_settings::{change, declaration, set_rules};
use crate::amqp091::client::Rabbit;
use crate::replay::undo::plain_delete;
use crate::topics::{GLOBAL, NOTHING, PLAIN, Sub, TOPIC, URGENT, topic};
use crate::world::{Mesh, Msg, meshes};
use packhorse_broker::{
    CatalogReport, Command, NetworkCommand, NetworkReply, RefusalKind, Reply, TopicCommand,
    TopicReply,
};

const NODES: [usize; 3] = [A, B, C];

fn join(mesh: &mut Mesh) {
    NODES
        .into_iter()
        .for_each(|node| mesh.join(node, "main", "secret"));
    mesh.pass(5_000);
}

/// Cuts a node off until it is no longer current.
pub(super) fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated.push(node);
    mesh.cut(node);
    mesh.pass(4_000);
}

/// Returns the code with which a command is refused.
#[track_caller]
pub(super) fn refusal(mesh: &mut Mesh, node: usize, command: Command) -> &'static str {
    match mesh.execute(node, command) {
        Reply::Refused(refusal) => refusal.code,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub(super) fn assert_unavailable(reply: &Reply) {
    assert!(
        matches!(reply, Reply::Refused(refusal) if refusal.kind == RefusalKind::Unavailable),
        "{reply:?}"
    );
}

/// Reconnects all nodes, and checks that they agree.
pub(super) fn heal(mesh: &mut Mesh) {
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

pub(super) fn exists(mesh: &mut Mesh, queue: &str) -> [bool; 3] {
    NODES.map(|node| mesh[node].exists(queue))
}

pub(super) fn delete(mesh: &mut Mesh, node: usize, queue: &str) -> Reply {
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
        mesh.fill(A, "orders", [1]);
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
#[ignore = "needs an optimized build"]
fn a_node_that_is_cut_off_changes_nothing_but_creates_queues_on_first_use() {
    meshes(3, |mesh| {
        join(mesh);
        mesh.spread();
        mesh.execute(A, declaration("old", "max_deliveries=2"));
        isolate(mesh, C);
        mesh.execute(A, declaration("used", "max_deliveries=2"));

        mesh.fill(C, "used", [1]);
        mesh.fill(C, "new", [2]);
        let again = mesh.execute(C, declaration("old", "max_deliveries=2"));
        assert!(!matches!(again, Reply::Refused(_)), "{again:?}");
        assert_unavailable(&mesh.execute(C, declaration("declared", "max_deliveries=3")));
        assert_unavailable(&mesh.execute(C, change("old", "max_deliveries=3")));
        assert_unavailable(&delete(mesh, C, "old"));
        mesh.crash(C);
        heal(mesh);

        assert_eq!(limits(mesh, "old"), [2; 3]);
        assert_eq!(limits(mesh, "used"), [2; 3]);
        assert_eq!(exists(mesh, "declared"), [false; 3]);
        assert_eq!(exists(mesh, "new"), [true; 3]);
        assert_eq!(mesh.consume(A, "used", 1_000), fresh([1]));
        assert_eq!(mesh.consume(B, "new", 1_000), fresh([2]));
    });
}

#[test]
fn one_of_several_different_declarations_wins_and_all_concurrent_updates_apply() {
    meshes(3, |mesh| {
        join(mesh);
        let ids = NODES.map(|node| {
            mesh[node].command(0, declaration("q", &format!("max_deliveries={}", node + 2)))
        });
        mesh.run();
        let has_won =
            |node: &usize| !matches!(mesh[*node].reply(ids[*node]).unwrap(), Reply::Refused(_));
        let winners = Vec::from_iter(NODES.into_iter().filter(has_won));
        assert_eq!(winners.len(), 1);
        assert_eq!(limits(mesh, "q"), [winners[0] as u32 + 2; 3]);

        mesh[A].command(0, change("q", "max_deliveries=7"));
        mesh[B].command(0, change("q", "max_messages=8"));
        mesh.run();
        assert_eq!(limits(mesh, "q"), [7; 3]);
        assert_eq!(mesh[C].queue("q").settings.limits.max_messages, Some(8));
    });
}

#[test]
fn an_idle_queue_returns_with_the_messages_of_a_node_that_was_down() {
    meshes(3, |mesh| {
        join(mesh);
        mesh.execute(
            A,
            declaration("q", "auto_delete=true auto_delete_delay_ms=5000"),
        );
        mesh.fill(C, "q", [1]);
        isolate(mesh, C);
        mesh.pass(50_000);
        assert_eq!(exists(mesh, "q"), [true; 3]);
        mesh.pass(25_000);
        assert_eq!(exists(mesh, "q"), [false, false, true]);

        heal(mesh);
        assert_eq!(exists(mesh, "q"), [true; 3]);
        assert_eq!(mesh.consume(A, "q", 1_000), fresh([1]));
    });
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
        let before = NODES.map(|node| mesh[node].queue("q").id);
        mesh.pass(60_000);
        assert_eq!(NODES.map(|node| mesh[node].queue("q").id), before);
        mesh[B][c].close();
        mesh.pass(30_000);
        assert_eq!(exists(mesh, "q"), [false; 3]);
    });
}

#[test]
fn any_node_unsubscribes_and_a_late_node_follows() {
    meshes(3, |mesh| {
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        mesh.fill(A, TOPIC, [0]);
        mesh.fill(C, TOPIC, [1]);

        isolate(mesh, C);
        assert_eq!(unsubscribe(mesh, B), "");
        assert_eq!(topic(&mut mesh[A]).subscriptions, 0);

        heal(mesh);
        assert_eq!(exists(mesh, "t::s"), [false; 3]);
        assert_eq!(GLOBAL.take_at(mesh, A, "x"), NOTHING);
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn a_node_that_is_cut_off_neither_unsubscribes_nor_unbinds_whatever_its_clock_says() {
    meshes(3, |mesh| {
        mesh[C].now.wall_ms += 30_000;
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        let mut rabbit = Rabbit::connect(&mut mesh[C]);
        rabbit.write(&mut mesh[C], "queue q; bind amq.direct q k");
        mesh.pass(1_000);
        let c = mesh[C].client("remover");
        let link = crate::topics::attach(&mut mesh[C], c, GLOBAL.name, None);
        mesh.run();

        isolate(mesh, C);
        mesh[C][c].detach(link, true);
        rabbit.write(&mut mesh[C], "unbind amq.direct q k");
        mesh.pass(12_000);
        assert_eq!(
            mesh[C][c].links[link].ended.as_deref(),
            Some("amqp:precondition-failed")
        );
        assert_ne!(rabbit.exchange(&mut mesh[C], ""), "");

        mesh.fill(A, TOPIC, [0]);
        heal(mesh);
        assert_eq!(GLOBAL.take_at(mesh, C, "x"), [0]);
        Rabbit::connect(&mut mesh[C]).expect(&mut mesh[C], "send amq.direct k x", "");
        assert_eq!(mesh.depths("q"), [0, 0, 1]);
    });
}

#[test]
fn an_operator_needs_force_to_delete_a_subscription_with_messages_on_another_node() {
    let of_subscription = |force| TopicCommand::SubscriptionDelete {
        name: "s".into(),
        force,
    };
    let of_topic = |force| TopicCommand::Delete {
        name: TOPIC.into(),
        force,
    };

    for (deletion, code) in [
        (of_subscription as fn(bool) -> _, "subscription-in-use"),
        (of_topic, "topic-in-use"),
    ] {
        meshes(3, |mesh| {
            mesh.spread();
            join(mesh);
            GLOBAL.take_at(mesh, A, "x");
            mesh.fill(C, TOPIC, 0..2);

            assert_eq!(refusal(mesh, B, Command::Topics(deletion(false))), code);
            assert_eq!(mesh.depths("t::s"), [0, 0, 2]);

            let reply = mesh.execute(B, Command::Topics(deletion(true)));
            assert!(
                matches!(reply, Reply::Topics(TopicReply::Deleted(_, 2))),
                "{reply:?}"
            );
            assert_eq!(exists(mesh, "t::s"), [false; 3]);
            assert_eq!(mesh.depths("DLQ"), [0; 3]);
        });
    }
}

#[test]
fn a_subscription_is_not_deleted_as_empty_while_a_stopped_node_has_its_messages() {
    meshes(3, |mesh| {
        mesh.spread();
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        mesh.fill(C, TOPIC, 0..300);
        mesh[C].stop();
        mesh.run();
        isolate(mesh, C);
        let deletion = TopicCommand::SubscriptionDelete {
            name: "s".into(),
            force: false,
        };
        assert_eq!(
            refusal(mesh, B, Command::Topics(deletion)),
            "subscription-in-use"
        );

        mesh.crash(C);
        heal(mesh);
        assert_eq!(mesh.depths("t::s"), [0, 0, 300]);
    });
}

#[test]
fn a_replaced_subscription_gets_none_of_a_late_nodes_old_messages() {
    meshes(3, |mesh| {
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        mesh.fill(C, TOPIC, 0..3);
        isolate(mesh, C);
        let urgent = Sub {
            selector: URGENT,
            ..GLOBAL
        };
        urgent.take_at(mesh, A, "x");

        heal(mesh);
        send(mesh, C, TOPIC, [Msg::new(3), Msg::new(4).priority(9)]);
        assert_eq!(urgent.take_at(mesh, A, "x"), [4]);
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn only_a_current_node_says_that_something_does_not_exist() {
    meshes(3, |mesh| {
        join(mesh);
        isolate(mesh, C);
        mesh.pass(10_000);

        for (node, expected, code) in [
            (A, "amqp:not-found", "queue-not-found"),
            (C, "amqp:precondition-failed", "node-unavailable"),
        ] {
            set_rules(&mut mesh[node], &[("q", "auto_create=false")]);
            assert_eq!(refusal(mesh, node, change("q", "max_deliveries=3")), code);
            let c = mesh[node].client("producer");
            let s = mesh[node][c].sender("q");
            assert_eq!(unsubscribe(mesh, node), expected);
            assert_eq!(mesh[node][c].links[s].ended.as_deref(), Some(expected));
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
        mesh.fill(C, TOPIC, 0..3);
        mesh[B][c].credit(link, 10);
        mesh.pass(1_000);
        assert_eq!(mesh[B][c].numbers(link), [0, 1, 2]);
    });
}

#[test]
fn the_guest_of_a_node_that_has_not_joined_cannot_replace_a_subscription() {
    meshes(3, |mesh| {
        mesh.isolated.push(C);
        join(mesh);
        GLOBAL.take_at(mesh, A, "x");
        mesh.fill(A, TOPIC, [0]);
        let urgent = Sub {
            selector: URGENT,
            ..GLOBAL
        };
        let c = mesh[C].client("guest");
        let link = urgent.attach(&mut mesh[C], c, 0);
        mesh.pass(12_000);
        assert!(mesh[C][c].links[link].ended.is_some());

        heal(mesh);
        assert_eq!(GLOBAL.take_at(mesh, C, "x"), [0]);
    });
}

#[test]
fn a_subscription_that_a_current_node_may_lack_is_refused_when_repeated() {
    meshes(2, |mesh| {
        for node in [A, B] {
            mesh.join(node, "main", "secret");
        }
        mesh.pass(5_000);
        mesh.execute(A, Command::Topics(TopicCommand::Put(TOPIC.into())));
        let c = mesh[A].client("x");
        mesh.run();

        mesh[B].hold_store();
        let first = GLOBAL.attach(&mut mesh[A], c, 0);
        mesh.run();
        isolate(mesh, B);
        mesh.pass(12_000);
        assert!(mesh[A][c].links[first].ended.is_some());
        assert!(mesh[A].exists("t::s"));

        let second = GLOBAL.attach(&mut mesh[A], c, 0);
        mesh.pass(12_000);
        assert!(mesh[A][c].links[second].ended.is_some());
        mesh[B].free_store();
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_declaration_that_a_deletion_overtakes_claims_no_creation() {
    let refusals = std::cell::Cell::new(0);
    for delay_ms in (600..3_000).step_by(300) {
        meshes(3, |mesh| {
            join(mesh);
            mesh.execute(A, declaration("q", ""));
            mesh.log().stalled.insert(C);
            mesh[C].command(0, plain_delete("q"));
            mesh.pass(delay_ms);

            // Once C is overdue, A's answer waits for a fence, which comes too late.
            mesh.log().stalled.extend([A, B]);
            mesh.pass(600);
            let id = mesh[A].command(0, declaration("q", ""));
            mesh.run();
            mesh.log().stalled.remove(&C);
            mesh.pass(50);

            mesh.log().stalled.clear();
            mesh.pass(5_000);
            if let Some(Reply::Refused(refusal)) = mesh[A].reply(id)
                && refusal.code == "deleted-meanwhile"
            {
                assert!(refusal.detail.contains("queue existed"), "{refusal:?}");
                refusals.set(refusals.get() + 1);
            }
        });
    }
    assert!(refusals.get() > 0, "no deletion has overtaken the request");
}
