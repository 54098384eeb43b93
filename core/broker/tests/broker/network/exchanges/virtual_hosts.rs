//! The generations of a virtual host in a cluster.

use super::{A, B, C, Client, cluster, heal, isolate};
use crate::amqp091::virtual_hosts::put_host;
use crate::world::meshes;
use packhorse_broker::{Command, Reply, RoutingCommand};
use packhorse_model::PRIVATE_DEAD_LETTER_QUEUE;

const DECLARE: &str = "exchange e x-delayed-message x-delayed-type=fanout";

fn delete_host() -> Command {
    Command::Routing(RoutingCommand::HostDelete("shop".into()))
}

#[test]
#[ignore = "needs an optimized build"]
fn a_node_that_misses_the_deletion_of_a_host_keeps_its_late_messages_from_the_successor() {
    for restarts in [false, true] {
        cluster(|mesh| {
            mesh.execute(A, put_host("shop", None));
            let mut old = Client::enter(mesh, C, "shop");
            old.expect(mesh, "queue q; send - q early", "");
            isolate(mesh, C);
            mesh.pass(4_000);

            Client::enter(mesh, A, "shop").expect(mesh, "delete q", "");
            let reply = mesh.execute(A, delete_host());
            assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
            mesh.execute(A, put_host("shop", None));
            Client::enter(mesh, A, "shop").expect(mesh, "queue q", "");

            old.expect(mesh, "confirms; send - q late", "ack:1");
            if restarts {
                mesh.crash(C);
            }
            heal(mesh);

            assert_eq!(mesh.depths("vhost:shop.q"), [0; 3]);
            assert_eq!(mesh.depths("vhost:shop.DLQ"), [0; 3]);
            assert_eq!(mesh.depths(PRIVATE_DEAD_LETTER_QUEUE), [0, 0, 1]);
        });
    }
}

#[test]
fn a_later_host_of_the_same_name_gets_no_connection_and_no_delayed_message() {
    cluster(|mesh| {
        mesh.execute(A, put_host("shop", None));
        let mut old = Client::enter(mesh, C, "shop");
        old.expect(mesh, &format!("{DECLARE}; send e - x x-delay=3000"), "");

        mesh.execute(A, delete_host());
        mesh.execute(B, put_host("shop", None));
        assert_eq!(old.read(mesh), "320");

        let mut new = Client::enter(mesh, B, "shop");
        new.expect(mesh, &format!("{DECLARE}; queue q; bind e q -"), "");
        mesh.pass(4_000);
        new.expect(mesh, "count q", "0/0");
    });
}

#[test]
fn brokers_with_the_same_host_keep_their_delayed_messages_when_they_join() {
    meshes(2, |mesh| {
        for node in [A, B] {
            mesh.execute(node, put_host("shop", None));
            let commands = format!("{DECLARE}; queue q; bind e q -; send e - x x-delay=8000");
            Client::enter(mesh, node, "shop").expect(mesh, &commands, "");
        }

        for node in [A, B] {
            mesh.join(node, "main", "correct horse battery");
        }
        mesh.pass(10_000);
        Client::enter(mesh, A, "shop").expect(mesh, "count q", "2/0");
    });
}
