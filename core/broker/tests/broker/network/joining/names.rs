//! Two running nodes must not have one name.

use super::{A, B, C, is_ready, join};
use crate::world::{Mesh, address, mesh};

const SECOND_B: usize = 3;

/// Runs a test with a cluster of a, b and c, and a further broker that is named b too.
fn with_namesake(test: impl Fn(&mut Mesh)) {
    let name = |node, config: &mut packhorse_broker::Config| {
        if node == SECOND_B {
            config.broker_name = address(B).host;
        }
    };
    mesh(0, 4, name, |mesh| {
        for node in [A, B, C] {
            join(mesh, node, &[A]);
        }
        mesh.pass(5_000);
        test(mesh);
    });
}

#[test]
fn a_new_node_is_refused_while_a_node_of_its_name_runs() {
    with_namesake(|mesh| {
        join(mesh, SECOND_B, &[A, B, C]);
        mesh.pass(20_000);

        let stall = mesh.cluster(SECOND_B).peers.remove(0).stall.unwrap();
        assert_eq!(stall.code, "duplicate-name");
        assert!(!is_ready(mesh, SECOND_B) && is_ready(mesh, B));
        assert_eq!(mesh.log().state(A).unwrap().members().count(), 3);
    });
}

#[test]
fn a_node_that_returns_beside_its_replacement_raises_an_alarm() {
    with_namesake(|mesh| {
        mesh.isolated.push(B);
        mesh.cut(B);
        join(mesh, SECOND_B, &[A]);
        mesh.pass(20_000);
        assert!(is_ready(mesh, SECOND_B));
        assert!(!mesh[A].alarms().contains(&"duplicate-name"));

        mesh.isolated.clear();
        mesh.pass(20_000);
        for node in [A, B, SECOND_B] {
            assert!(mesh[node].alarms().contains(&"duplicate-name"));
        }
    });
}
