//! Clients of several nodes change the same names at once.

use super::{A, B, C, Client, clusters, race, run};
use crate::amqp091::virtual_hosts::put_host;
use crate::forwarding::rule;
use crate::world::Mesh;
use packhorse_broker::Reply;

fn position(mesh: &Mesh) -> u64 {
    mesh.log().state(A).unwrap().position()
}

/// A client's deletion follows an empty entry, which shows that the log still works.
#[test]
fn a_creation_costs_one_entry_of_the_log_a_deletion_two_and_a_repetition_none() {
    clusters(|mesh| {
        // Each node reports the deletions that it has applied, but at most twice a second.
        let mut client = Client::connect(mesh, B);
        client.write(mesh, "queue first; delete first");
        mesh.run();

        for (command, entries) in [
            ("exchange e direct", [1, 0]),
            ("queue q", [1, 0]),
            // An exclusive queue also gets its home.
            ("queue x +exclusive", [2, 0]),
            ("bind e q k", [1, 0]),
            ("bind e x k", [1, 0]),
            ("unbind e q k", [2, 0]),
            ("delete q +if-empty", [2, 0]),
            ("delete x", [2, 0]),
            ("queue - +exclusive", [2, 2]),
            ("bind e - k", [1, 0]),
            ("delete -", [1, 0]),
            ("delete-exchange e", [2, 0]),
        ] {
            for expected in entries {
                let before = position(mesh);
                client.write(mesh, command);
                mesh.run();
                assert_eq!(position(mesh) - before, expected, "{command}");
            }
        }
        assert_eq!(client.read(mesh), "");
    });
}

#[test]
fn one_of_three_different_declarations_wins() {
    clusters(|mesh| {
        let exchanges = ["exchange e direct", "exchange e topic", "exchange e fanout"];
        assert_eq!(race(mesh, exchanges), ["", "406", "406"]);

        let queues = ["queue q", "queue q x-max-length=1", "queue q +auto-delete"];
        assert_eq!(race(mesh, queues), ["", "406", "406"]);

        assert_eq!(
            race(mesh, ["queue r +auto-delete; bind e r k; count r"; 3]),
            ["0/0"; 3]
        );
    });
}

#[test]
fn a_binding_does_not_outlive_a_concurrent_deletion() {
    clusters(|mesh| {
        for deletion in ["delete q", "delete-exchange e"] {
            run(mesh, A, "exchange e fanout; queue q", "");
            race(mesh, ["bind e q a", deletion, "bind e q c"]);
            run(
                mesh,
                A,
                "exchange e fanout; queue q; send e - x +mandatory",
                "returned:x",
            );
        }
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_auto_delete_queue_can_move_to_another_node_at_any_moment() {
    const SUBSCRIBE: &str = "queue q +auto-delete; bind amq.direct q k; consume q +no-ack";

    clusters(|mesh| {
        let [mut old, mut new, mut sender] = [A, B, C].map(|node| Client::connect(mesh, node));
        old.expect(mesh, SUBSCRIBE, "");

        for turns in 0..24 {
            old.write(mesh, "close; open");
            mesh[old.node].run();
            for _ in 0..turns {
                mesh.turn();
            }
            new.write(mesh, SUBSCRIBE);
            mesh.run();

            sender.expect(mesh, "send amq.direct k x +mandatory", "");
            assert_eq!(new.read(mesh), "x", "after {turns} turns");
            std::mem::swap(&mut old, &mut new);
        }

        old.expect(mesh, "close", "");
        sender.expect(mesh, "count q", "404");
    });
}

#[test]
fn a_cancellation_returns_when_its_auto_delete_queue_is_gone_everywhere() {
    clusters(|mesh| {
        run(
            mesh,
            A,
            "queue q +auto-delete; bind amq.direct q k; consume q; cancel q; send amq.direct k x +mandatory",
            "returned:x",
        );
    });
}

#[test]
fn concurrent_rules_form_no_loop() {
    clusters(|mesh| {
        let commands = [(A, "x > y"), (B, "y > x")]
            .map(|(node, text)| (node, mesh[node].command(0, rule(text))));
        mesh.run();

        let [first, second] =
            commands.map(|(node, id)| matches!(mesh[node].reply(id).unwrap(), Reply::Refused(_)));
        assert_ne!(first, second);
    });
}

#[test]
fn concurrent_declarations_keep_the_queue_limit_of_a_host() {
    clusters(|mesh| {
        mesh.execute(A, put_host("/", Some(1)));
        assert_eq!(
            race(mesh, ["queue a", "queue b", "queue c"]),
            ["", "406", "406"]
        );
    });
}
