//! An exclusive queue has one owner in the cluster.

use super::{A, B, C, Client, cluster, clusters, heal, isolate, race, run};
use crate::world::Mesh;
use packhorse_catalog::Kind;

const DECLARE: &str = "queue q +exclusive; count q";

fn declarations(mesh: &Mesh) -> Vec<String> {
    let log = mesh.log();
    let records = log.state(B).unwrap().list(Kind::DeclaredQueue, "");
    records.map(|(name, _)| name.to_owned()).collect()
}

#[test]
fn one_of_three_concurrent_declarations_succeeds() {
    clusters(|mesh| assert_eq!(race(mesh, [DECLARE; 3]), ["0/0", "405", "405"]));
}

#[test]
fn the_name_is_free_on_another_node_as_soon_as_its_owner_is_gone() {
    clusters(|mesh| {
        let [mut old, mut new] = [A, B].map(|node| Client::connect(mesh, node));
        old.expect(mesh, "queue q +exclusive; send - q secret; count q", "1/0");

        old.hang_up(mesh);
        new.expect(mesh, DECLARE, "0/0");
    });
}

#[test]
fn a_declaration_waits_until_an_unreachable_owner_has_been_closed() {
    cluster(|mesh| {
        let [mut old, mut new] = [A, B].map(|node| Client::connect(mesh, node));
        old.expect(mesh, DECLARE, "0/0");
        isolate(mesh, A);

        new.write(mesh, DECLARE);
        let mut events = Vec::new();
        for _ in 0..45 {
            mesh.pass(200);
            events.extend([new.read(mesh), old.read(mesh)]);
        }
        events.retain(|event| !event.is_empty());
        assert_eq!(events, ["320", "0/0"]);

        // The old owner's release must not end the successor.
        heal(mesh);
        run(mesh, A, "send - q x", "");
        new.expect(mesh, "consume q", "x");
    });
}

#[test]
fn a_graceful_shutdown_frees_the_name_at_once() {
    cluster(|mesh| {
        run(mesh, A, DECLARE, "0/0");
        mesh[A].stop();
        mesh.run();

        run(mesh, B, DECLARE, "0/0");
        mesh.crash(A);
        heal(mesh);
    });
}

#[test]
fn a_claim_that_outlives_its_connection_is_released() {
    cluster(|mesh| {
        let mut client = Client::connect(mesh, A);
        mesh.without_log = vec![A];
        client.write(mesh, DECLARE);
        mesh.pass(11_000);
        client.expect(mesh, "", "320");

        heal(mesh);
        assert!(declarations(mesh).is_empty());
    });
}

#[test]
fn a_server_named_queue_needs_no_log_and_its_owner_learns_of_a_gap() {
    const SUBSCRIBE: &str = "queue - +exclusive; bind e - k; count -; consume - +no-ack";

    cluster(|mesh| {
        let [mut early, mut late] = [A, A].map(|node| Client::connect(mesh, node));
        run(mesh, B, "exchange e fanout +auto-delete", "");
        early.expect(mesh, SUBSCRIBE, "0/0");
        isolate(mesh, A);
        mesh.pass(65_000);

        late.expect(mesh, SUBSCRIBE, "0/0");
        run(mesh, A, "send e - x", "");
        early.expect(mesh, "", "x");

        heal(mesh);
        early.expect(mesh, "", "320");
        early.hang_up(mesh);
        run(mesh, C, "confirms; send e - y", "ack:1");
        late.expect(mesh, "", "x y");

        let names = declarations(mesh);
        run(mesh, C, &format!("consume {}", names[0]), "405");
        late.expect(mesh, "delete -", "cancelled");
        for name in names {
            assert_eq!([A, B, C].map(|node| mesh[node].exists(&name)), [false; 3]);
        }
        run(mesh, C, "send e - z", "404");
    });
}

#[test]
fn a_server_named_queue_that_the_log_never_knew_ends_with_its_node() {
    cluster(|mesh| {
        isolate(mesh, A);
        mesh.pass(13_000);
        run(
            mesh,
            A,
            "queue - +exclusive; bind amq.fanout - k; send amq.fanout - x; count -",
            "1/0",
        );

        mesh.crash(A);
        heal(mesh);
        assert_eq!(mesh.depths("DLQ"), [1, 0, 0]);
        let log = mesh.log();
        assert_eq!(
            log.state(B).unwrap().list(Kind::Queue, "amq.gen").count(),
            0
        );
    });
}

#[test]
fn a_stomp_subscription_to_an_exchange_is_bound_on_all_nodes() {
    cluster(|mesh| {
        let client = mesh[A].stomp("");
        client.write(
            &mut mesh[A],
            "SUBSCRIBE id:0 destination:/exchange/amq.direct/k receipt:r",
        );
        mesh.run();
        client.expect(&mut mesh[A], "", "RECEIPT r");

        run(mesh, B, "send amq.direct k x +mandatory", "");
        client.expect(&mut mesh[A], "", "x");

        client.write(&mut mesh[A], "UNSUBSCRIBE id:0");
        mesh.run();
        run(mesh, B, "send amq.direct k y +mandatory", "returned:y");
    });
}

#[test]
fn a_stomp_subscriber_of_an_exchange_learns_of_a_gap() {
    cluster(|mesh| {
        let client = mesh[A].stomp("");
        client.write(
            &mut mesh[A],
            "SUBSCRIBE id:0 destination:/exchange/amq.direct/k",
        );
        mesh.run();

        isolate(mesh, A);
        mesh.pass(65_000);
        client.expect(&mut mesh[A], "", "");

        heal(mesh);
        client.expect_error(&mut mesh[A], "", "lost contact with its cluster");
    });
}

#[test]
fn the_owner_gets_the_messages_of_a_node_whose_consumer_had_to_give_way() {
    cluster(|mesh| {
        isolate(mesh, C);
        mesh.pass(4_000);
        let c = mesh[C].client("early");
        mesh[C][c].receiver("q", 10);
        let mut owner = Client::connect(mesh, B);
        owner.expect(mesh, DECLARE, "0/0");

        heal(mesh);
        run(mesh, C, "send - q x", "");
        owner.expect(mesh, "consume q", "x");
    });
}
