//! An exclusive `basic.consume` is the only consumer of its queue on all nodes.

use super::{A, B, C, Client, cluster, clusters, heal, isolate, race, run};

const EXCLUSIVE: &str = "consume q +exclusive";

#[test]
fn one_of_three_concurrent_exclusive_consumers_succeeds() {
    clusters(|mesh| {
        run(mesh, A, "queue q", "");
        assert_eq!(race(mesh, [EXCLUSIVE; 3]), ["", "403", "403"]);
        assert_eq!(race(mesh, ["consume q"; 3]), ["403"; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn either_an_exclusive_consumer_or_its_rival_fails() {
    cluster(|mesh| {
        run(mesh, A, "queue q", "");

        for (node, rival) in [(B, "consume q"), (A, "consume q"), (A, EXCLUSIVE)] {
            let mut clients = [A, node].map(|node| Client::connect(mesh, node));
            for turns in 0..12 {
                clients[0].write(mesh, EXCLUSIVE);
                for _ in 0..turns {
                    mesh.turn();
                }
                clients[1].write(mesh, rival);
                mesh.pass(300);

                let results = clients.each_mut().map(|client| client.read(mesh));
                assert_eq!(
                    results.concat(),
                    "403",
                    "{rival} on {node} after {turns} turns"
                );
                for client in &clients {
                    client.write(mesh, "cancel q");
                }
                mesh.run();
            }
        }
    });
}

#[test]
fn a_queue_is_free_as_soon_as_its_exclusive_consumer_has_ended() {
    cluster(|mesh| {
        let [mut old, mut new] = [A, B].map(|node| Client::connect(mesh, node));
        old.expect(mesh, "queue q; consume q +exclusive", "");

        for end in ["cancel q", "close; open"] {
            old.write(mesh, end);
            mesh[old.node].run();
            new.expect(mesh, "consume q +exclusive; count q", "0/1");
            std::mem::swap(&mut old, &mut new);
        }

        new.expect(
            mesh,
            "delete q; queue q; consume q +exclusive; count q",
            "0/1",
        );
        new.hang_up(mesh);
        run(mesh, C, "consume q +exclusive; count q", "0/1");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_exclusive_consumer_that_is_cut_off_is_closed_before_the_next_one_starts() {
    cluster(|mesh| {
        let [mut old, mut new] = [C, A].map(|node| Client::connect(mesh, node));
        old.expect(mesh, "queue unused; queue q; consume q +exclusive", "");

        isolate(mesh, C);
        new.write(mesh, "consume q +exclusive; count unused");
        mesh.pass(5_000);
        assert_eq!([old.read(mesh), new.read(mesh)], ["", ""]);
        mesh.pass(4_000);
        assert_eq!([old.read(mesh), new.read(mesh)], ["320", "0/0"]);

        mesh.pass(5_000);
        run(mesh, C, EXCLUSIVE, "320");
        heal(mesh);
        run(mesh, C, EXCLUSIVE, "403");
    });
}
