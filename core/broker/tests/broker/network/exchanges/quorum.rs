//! Quorum queues in a cluster.

use super::{A, B, C, Client, allow_quorum_queues, clusters, run};
use crate::network::{run_in_cluster, share_database};
use crate::world::meshes;
use packhorse_broker::{Command, ImportPlan, QueueDeclaration, Reply, RoutingCommand, VirtualHost};
use packhorse_model::QueueName;

const ALARM: &str = "quorum-not-replicated";

#[test]
fn returns_keep_their_order_on_all_nodes() {
    for (first, second) in [(B, A), (A, B), (B, B), (B, C)] {
        clusters(|mesh| {
            // The order is kept only for entries in memory.
            if [A, B, C].iter().any(|&node| mesh[node].kind.paged) {
                return;
            }

            allow_quorum_queues(mesh, true);
            run(mesh, A, "queue q x-queue-type=quorum; send - q a b c", "");
            let mut client = Client::connect(mesh, first);
            client.expect(mesh, "consume q", "a b c");
            client.expect(mesh, "cancel q; send - q d", "");
            let rejects = "reject 3 +requeue; reject 1 +requeue; reject 2 +requeue";
            client.expect(mesh, rejects, "");

            run(mesh, second, "consume q", "*c *a *b d");
        });
    }
}

#[test]
fn a_normal_priority_gets_its_turns_on_another_node() {
    clusters(|mesh| {
        allow_quorum_queues(mesh, true);
        run(mesh, A, "queue q x-queue-type=quorum; send - q a b c", "");
        run(mesh, A, "send - q V W X Y Z priority=9", "");

        let mut client = Client::connect(mesh, B);
        client.expect(mesh, "qos 1; consume q", "V");
        for (tag, next) in (1..).zip(["W", "a", "X", "Y", "b", "Z", "c"]) {
            client.expect(mesh, &format!("ack {tag}"), next);
        }
    });
}

#[test]
fn every_node_warns_that_a_quorum_queue_has_one_copy() {
    clusters(|mesh| {
        allow_quorum_queues(mesh, true);
        run(mesh, A, "queue plain; queue q x-queue-type=quorum", "");

        for node in [A, B, C] {
            for words in [
                "quorum queue 'q' in vhost '/'",
                "PostgreSQL",
                "setting home",
            ] {
                assert!(mesh[node].logged(words), "{words}");
            }
            assert!(!mesh[node].logged("quorum queue 'plain'"));
        }
    });
}

#[test]
fn every_node_has_an_alarm_while_a_quorum_queue_exists() {
    clusters(|mesh| {
        allow_quorum_queues(mesh, true);
        run(mesh, A, "queue plain", "");
        assert!(mesh[A].alarms().is_empty());

        run(mesh, A, "queue q x-queue-type=quorum", "");
        mesh.crash(C);
        mesh.pass(15_000);
        for node in [A, B, C] {
            assert_eq!(mesh[node].alarms(), [ALARM]);
        }

        run(mesh, B, "delete q", "");
        for node in [A, B, C] {
            assert!(mesh[node].alarms().is_empty());
        }
    });
}

#[test]
fn a_quorum_queue_raises_no_alarm_on_one_broker_or_with_a_database() {
    meshes(1, |mesh| {
        run(mesh, A, "queue q x-queue-type=quorum", "");
        assert!(mesh[A].alarms().is_empty());
    });
    meshes(3, |mesh| {
        share_database(mesh);
        run_in_cluster(mesh, |mesh| {
            run(mesh, A, "queue q x-queue-type=quorum", "");
            assert!(mesh[A].alarms().is_empty());
        });
    });
}

#[test]
fn a_queue_of_an_operator_becomes_a_quorum_queue_on_every_node() {
    clusters(|mesh| {
        allow_quorum_queues(mesh, true);
        mesh.execute(
            A,
            crate::address_settings::declaration("q", "max_messages=9"),
        );
        run(mesh, B, "queue q x-queue-type=quorum; count q", "0/0");
        Client::connect(mesh, C).expect(mesh, "confirms; send - q a mode=none", "ack:1");

        mesh.crash(C);
        mesh.pass(15_000);
        run(mesh, A, "queue q x-queue-type=quorum; count q", "1/0");
    });
}

#[test]
fn journal_nodes_refuse_a_new_quorum_queue() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-queue-type=quorum", "406");
        assert!(mesh[A].logged("use a replica set"));
        run(mesh, B, "count q", "404");

        mesh.execute(A, crate::address_settings::declaration("plain", ""));
        run(mesh, B, "queue plain x-queue-type=quorum", "406");
        assert!(mesh[B].alarms().is_empty());
    });
}

#[test]
fn an_existing_quorum_queue_needs_no_permission_of_the_operator() {
    clusters(|mesh| {
        allow_quorum_queues(mesh, true);
        run(mesh, A, "queue q x-queue-type=quorum", "");
        allow_quorum_queues(mesh, false);

        run(
            mesh,
            B,
            "queue q x-queue-type=quorum; consume q; send - q x",
            "x",
        );
        run(mesh, B, "queue other x-queue-type=quorum", "406");
    });
}

#[test]
fn neither_a_default_type_nor_an_operator_nor_an_import_creates_a_quorum_queue() {
    clusters(|mesh| {
        let host = VirtualHost {
            name: "shop".into(),
            default_queue_type: Some("quorum".into()),
            ..VirtualHost::default()
        };
        let durable = QueueDeclaration {
            durable: true,
            ..QueueDeclaration::default()
        };
        let name = "vhost:shop.q";
        let plan = ImportPlan {
            hosts: vec![host.clone()],
            declarations: vec![(QueueName::new(name).unwrap(), durable.clone())],
            ..ImportPlan::default()
        };

        for (command, is_refused) in [
            (RoutingCommand::CheckImport(Box::new(plan)), true),
            (RoutingCommand::HostPut(host), false),
            (RoutingCommand::QueueDeclare(name.into(), durable), true),
        ] {
            match mesh.execute(A, Command::Routing(command)) {
                Reply::Refused(refusal) => {
                    let names_remedy = refusal.detail.contains("replica set");
                    assert!(is_refused && names_remedy, "{refusal:?}");
                }
                reply => assert!(!is_refused, "{reply:?}"),
            }
        }

        Client::enter(mesh, B, "shop").expect(mesh, "queue q", "406");
        Client::enter(mesh, B, "shop").expect(mesh, "queue q x-queue-type=classic", "");
    });
}
