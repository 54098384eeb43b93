//! Policies are set on any node, and apply on all.

use super::catalog::{assert_unavailable, heal, isolate};
use super::life_cycle::readiness;
use super::{A, B, C};
use crate::address_settings::declaration;
use crate::policies::{deletion, length_limit, names, put};
use crate::world::{Mesh, address, meshes};
use packhorse_broker::NetworkCommand;

fn join(mesh: &mut Mesh, nodes: &[usize]) {
    for node in nodes {
        mesh.join(*node, "main", "secret");
    }
    mesh.pass(5_000);
}

fn limits(mesh: &mut Mesh) -> [Option<u64>; 3] {
    [A, B, C].map(|node| length_limit(&mut mesh[node], "q"))
}

#[test]
fn a_policy_reaches_every_node_and_one_that_was_away_catches_up() {
    meshes(3, |mesh| {
        join(mesh, &[A, B, C]);
        mesh.execute(A, declaration("q", ""));
        mesh.execute(B, put("p # max-length=5"));
        assert_eq!(limits(mesh), [Some(5); 3]);

        mesh.fill(C, "q", 0..4);
        isolate(mesh, C);
        assert_unavailable(&mesh.execute(C, deletion("p")));
        mesh.execute(A, put("spared q priority=1 max-length=9"));
        mesh.execute(A, put("p # max-length=1"));

        heal(mesh);
        mesh.crash(B);
        mesh.pass(5_000);
        assert_eq!(limits(mesh), [Some(9); 3]);
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 4);
    });
}

#[test]
fn a_policy_that_could_remove_the_other_sides_messages_keeps_a_broker_out() {
    // The broker that joins gives way, so the cluster's policy stays and its own ends.
    for (limited, full, kept) in [(A, C, vec!["p"]), (C, A, vec![])] {
        meshes(3, |mesh| {
            join(mesh, &[A, B]);
            mesh.execute(limited, put("p q max-length=1"));
            mesh.fill(full, "q", 0..3);

            join(mesh, &[C]);
            assert_eq!(readiness(mesh, C), "definition-conflict");
            assert!(mesh[C].logged("could remove messages"));
            assert_eq!(mesh.depths("q")[full], 3);

            let resolution = NetworkCommand::ResolveConflicts {
                from: address(A).host,
                name: None,
            };
            mesh.ask(C, resolution).unwrap();
            mesh.pass(40_000);
            assert_eq!(readiness(mesh, C), "ready");
            assert_eq!(names(&mut mesh[C]), kept);
        });
    }
}

#[test]
fn a_harmless_policy_joins_with_its_broker() {
    meshes(3, |mesh| {
        join(mesh, &[A, B]);
        mesh.fill(A, "q", [1]);
        mesh.execute(C, put("p # max-length=1 overflow=reject-publish"));

        join(mesh, &[C]);
        mesh.pass(40_000);
        assert_eq!(limits(mesh), [Some(1); 3]);
    });
}
