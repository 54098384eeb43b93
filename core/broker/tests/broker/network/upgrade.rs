//! Nodes that start with the catalog of version 0.2.0.

use super::{A, B, C, fresh};
use crate::address_settings::{declaration, declare};
use crate::amqp091::client::Rabbit;
use crate::topics::{GLOBAL, Sub, TOPIC, URGENT};
use crate::world::{Mesh, meshes};
use bytes::Bytes;
use packhorse_broker::{CatalogReport, Lost, NetworkCommand, NetworkReply, RefusalKind, Reply};
use packhorse_catalog::{DeclaredQueue, Kind, hex};
use packhorse_engine::mail::Binding;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, ShardId};
use packhorse_store::{Batch, Meta, MetaKind, Op, Recovered, Store};

const NODES: [usize; 3] = [A, B, C];
const IMPORTED: u64 = 1 << 19;
const EXPLICIT: u64 = 1 << 20;
/// The record of a queue without settings or creator.
const PLAIN: &[u8] = &[0; 3];

fn id(node: usize) -> BrokerId {
    BrokerId([node as u8 + 1; 16])
}

pub(super) fn record(
    kind: Kind,
    name: &str,
    version: u64,
    author: usize,
    value: Option<&[u8]>,
) -> Definition {
    Definition {
        kind: kind as u8,
        name: name.into(),
        version,
        values: vec![(id(author), value.map(Bytes::copy_from_slice))],
    }
}

/// Gives a node an old catalog with all members and these records, and starts it in the cluster.
pub(super) fn upgrade(mesh: &mut Mesh, node: usize, records: &[Definition]) {
    let members = NODES.map(|member| {
        let name = ["a", "b", "c"][member].encode();
        record(Kind::Node, &hex(id(member)), 0, member, Some(&name))
    });

    let mut batch = Batch::default();
    for (position, record) in (1u64..).zip(members.iter().chain(records)) {
        batch.push(Op::meta(
            MetaKind::Catalog,
            position.encode().into(),
            Some(record.encode().into()),
        ));
    }
    let joined = ("main", true).encode();
    batch.push(Op::meta(
        MetaKind::JoinedCluster,
        Bytes::new(),
        Some(joined.into()),
    ));

    restart_with(mesh, node, batch);
    mesh.join(node, "main", "secret");
    mesh.pass(5_000);
}

/// Restarts a node on a store that `batch` has changed.
fn restart_with(mesh: &mut Mesh, node: usize, batch: Batch) {
    let memory = mesh.snapshot(node, node);
    let mut store = memory.handle(ShardId(0));
    while store.recover(1_000, &mut Vec::new()) {}
    store.submit(batch);
    memory.flush_all();

    mesh.start_on(node, memory.restart(mesh[node].kind.shards));
}

fn stored(mesh: &Mesh, node: usize, kind: MetaKind) -> Vec<Meta> {
    let mut store = mesh.snapshot(node, node).handle(ShardId(0));
    let mut items = Vec::new();
    while store.recover(1_000, &mut items) {}

    Vec::from_iter(items.into_iter().filter_map(|item| match item {
        Recovered::Meta(meta) if meta.kind == kind as u8 => Some(Meta::clone(&meta)),
        _ => None,
    }))
}

fn report(mesh: &mut Mesh, node: usize) -> CatalogReport {
    let Ok(NetworkReply::Catalog(report)) = mesh.ask(node, NetworkCommand::Catalog) else {
        panic!("no report")
    };
    *report
}

#[track_caller]
fn assert_complete(mesh: &mut Mesh, nodes: &[usize]) {
    mesh.pass(10_000);
    let reply = mesh.execute(B, declaration("after", "max_deliveries=4"));
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");

    for &node in nodes {
        assert_eq!(mesh[node].queue("after").settings.delivery_limit, 4);
        assert_eq!(report(mesh, node).digest, report(mesh, B).digest);
        assert_eq!(stored(mesh, node, MetaKind::Catalog), []);
    }
}

#[test]
fn the_log_waits_for_the_last_node_and_includes_what_only_that_node_knew() {
    meshes(3, |mesh| {
        mesh.spread();
        let common = ["deleted", "used"].map(|name| record(Kind::Queue, name, 0, A, Some(PLAIN)));
        upgrade(mesh, A, &common);
        upgrade(mesh, B, &common);
        let reply = mesh.execute(A, declaration("early", "max_deliveries=2"));
        assert!(
            matches!(&reply, Reply::Refused(why) if why.kind == RefusalKind::Unavailable),
            "{reply:?}"
        );

        mesh.fill(B, "used", 0..3);
        mesh.fill(A, "first-use", 0..3);
        mesh.crash(A);
        mesh.pass(5_000);
        assert!(report(mesh, A).log.is_upgrading);
        assert!(mesh.ask(A, NetworkCommand::CheckReady).is_ok());
        assert_eq!(mesh.consume(B, "first-use", 2_000), fresh(0..3));

        let news = [
            record(Kind::Queue, "added", 0, C, Some(PLAIN)),
            record(Kind::Queue, "deleted", EXPLICIT, C, None),
            record(Kind::Queue, "used", EXPLICIT, C, None),
        ];
        upgrade(mesh, C, &news);
        assert_complete(mesh, &NODES);
        for node in NODES {
            assert!(mesh[node].exists("added") && !mesh[node].exists("deleted"));
        }
        assert_eq!(mesh.consume(C, "used", 2_000), fresh(0..3));
    });
}

#[test]
fn abandoning_a_lost_node_completes_the_upgrade() {
    meshes(3, |mesh| {
        upgrade(mesh, A, &[]);
        upgrade(mesh, B, &[]);
        mesh.ask(B, NetworkCommand::AbandonPeer("c".into()))
            .unwrap();
        assert_complete(mesh, &[A, B]);
    });
}

#[test]
fn definitions_from_before_the_catalog_stay_until_an_operator_chooses() {
    meshes(3, |mesh| {
        for node in NODES {
            declare(
                &mut mesh[node],
                "q",
                &format!("max_deliveries={}", node + 2),
            );
            let settings = stored(mesh, node, MetaKind::QueueSettings).remove(0).value;
            let value = [vec![0], settings.encode(), vec![0]].concat();
            upgrade(
                mesh,
                node,
                &[record(Kind::Queue, "q", IMPORTED, node, Some(&value))],
            );
        }
        let limits =
            |mesh: &mut Mesh| NODES.map(|node| mesh[node].queue("q").settings.delivery_limit);

        mesh.crash(A);
        mesh.pass(10_000);
        assert_eq!(limits(mesh), [2, 3, 4]);
        assert_eq!(report(mesh, A).conflicts[0].nodes, [["a"], ["b"], ["c"]]);

        let resolve = |from: &str| NetworkCommand::ResolveConflicts {
            from: from.into(),
            name: None,
        };
        assert_eq!(mesh.ask(C, resolve("d")), Err("node-not-found"));
        mesh.ask(C, resolve("b")).unwrap();
        assert_complete(mesh, &NODES);
        assert_eq!(limits(mesh), [3; 3]);
    });
}

#[test]
fn an_exclusive_queue_ends_when_its_node_upgrades() {
    meshes(3, |mesh| {
        let declared = DeclaredQueue {
            owner: Some((id(B), (1, 1))),
            ..DeclaredQueue::default()
        };
        let records = [
            record(Kind::Queue, "mine", EXPLICIT, B, Some(PLAIN)),
            record(
                Kind::DeclaredQueue,
                "mine",
                EXPLICIT,
                B,
                Some(&declared.encode()),
            ),
        ];
        upgrade(mesh, A, &records);
        assert!(mesh[A].exists("mine"));

        upgrade(mesh, B, &records);
        assert!(!mesh[A].exists("mine") && !mesh[B].exists("mine"));
    });
}

#[test]
fn the_backlog_of_a_subscription_stays_in_order() {
    meshes(3, |mesh| {
        mesh.spread();
        GLOBAL.take_at(mesh, B, "subscriber");
        mesh.fill(B, TOPIC, 0..200);
        for (step, node) in (2..).zip(NODES) {
            upgrade(mesh, node, &[]);
            mesh.fill(B, TOPIC, step * 100..(step + 1) * 100);
        }

        assert_complete(mesh, &NODES);
        assert_eq!(
            GLOBAL.take_at(mesh, B, "subscriber"),
            Vec::from_iter(0..500)
        );
    });
}

#[test]
fn a_server_named_queue_receives_from_other_nodes_during_and_after_the_upgrade() {
    meshes(3, |mesh| {
        mesh.spread();
        upgrade(mesh, A, &[]);
        upgrade(mesh, B, &[]);
        let [mut publisher, mut subscriber] =
            [A, B].map(|node| Rabbit::enter(&mut mesh[node], "guest", "/", ""));
        subscriber.write(
            &mut mesh[B],
            "queue - +exclusive; bind amq.fanout - k; consume - +no-ack",
        );
        mesh.pass(1_000);

        publisher.write(&mut mesh[A], "send amq.fanout - x");
        mesh.pass(1_000);
        assert_eq!(subscriber.exchange(&mut mesh[B], ""), "x");

        upgrade(mesh, C, &[]);
        assert_complete(mesh, &NODES);
        publisher.write(&mut mesh[A], "send amq.fanout - y");
        mesh.pass(1_000);
        assert_eq!(subscriber.exchange(&mut mesh[B], ""), "y");

        mesh[B].cut_pipe(subscriber.pipe, Lost::Eof);
        mesh.pass(1_000);
        publisher.write(&mut mesh[A], "send amq.fanout - z +mandatory");
        mesh.pass(1_000);
        assert_eq!(publisher.exchange(&mut mesh[A], ""), "returned:z");
    });
}

/// Before version 0.2.0, a node stored its peers and lanes, but no catalog.
#[test]
fn a_stopped_cluster_without_a_catalog_forms_again_with_its_messages() {
    const LATER_KINDS: [MetaKind; 7] = [
        MetaKind::JoinedCluster,
        MetaKind::NodeFlag,
        MetaKind::CatalogRecord,
        MetaKind::CatalogHeader,
        MetaKind::CatalogDisposal,
        MetaKind::Generation,
        MetaKind::LapseMark,
    ];

    meshes(3, |mesh| {
        for node in NODES {
            mesh.join(node, "main", "secret");
        }
        mesh.pass(3_000);
        GLOBAL.take_at(mesh, A, "subscriber");
        mesh.fill(B, "q", 0..3);
        assert_eq!(mesh.consume(C, "q", 1_000), fresh(0..3));
        mesh.fill(B, "q", 3..6);
        mesh.fill(C, TOPIC, 0..3);

        mesh.isolated = NODES.into();
        for node in NODES {
            let mut batch = Batch::default();
            for kind in LATER_KINDS {
                for meta in stored(mesh, node, kind) {
                    batch.push(Op::meta(kind, meta.key, None));
                }
            }
            mesh.options[node].network.cluster = None;
            restart_with(mesh, node, batch);
            mesh.log().wipe(node);
        }

        mesh.isolated.clear();
        for node in NODES {
            mesh.join(node, "main", "secret");
        }
        assert_complete(mesh, &NODES);
        assert_eq!(mesh.consume(C, "q", 1_000), fresh(3..6));
        assert_eq!(GLOBAL.take_at(mesh, A, "subscriber"), [0, 1, 2]);
    });
}

#[test]
fn subscriptions_whose_filters_differ_get_their_messages_until_one_is_chosen_by_name() {
    meshes(3, |mesh| {
        mesh.spread();
        for (node, selector) in [(A, URGENT), (B, None), (C, URGENT)] {
            Sub { selector, ..GLOBAL }.take(&mut mesh[node], "x");
            let meta = stored(mesh, node, MetaKind::Subscription).remove(0);
            let binding = Binding::decode(&meta.value.unwrap()).unwrap();
            let value = [Some(binding).encode(), vec![0, 0]].concat();
            upgrade(
                mesh,
                node,
                &[record(
                    Kind::Subscription,
                    "s",
                    IMPORTED,
                    node,
                    Some(&value),
                )],
            );
        }
        for node in NODES {
            mesh.fill(node, TOPIC, [node as u64]);
            mesh.pass(1_000);
        }

        let resolve = |from: &str, name: Option<&str>| NetworkCommand::ResolveConflicts {
            from: from.into(),
            name: name.map(String::from),
        };
        mesh.ask(A, resolve("a", None)).unwrap();
        assert_eq!(mesh.depths("t::s"), [0, 3, 0]);

        mesh.ask(A, resolve("b", Some("s"))).unwrap();
        assert_complete(mesh, &NODES);
        assert_eq!(GLOBAL.take_at(mesh, B, "x"), [0, 1, 2]);
    });
}
