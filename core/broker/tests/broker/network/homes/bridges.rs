//! A dynamic bridge on one node, for a queue whose home is another.

use super::{A, B, C, Consumer, EXCLUSIVE, declare, fill};
use crate::world::{Mesh, address, mesh};
use packhorse_broker::{Bridge, BridgeMode};

/// The broker outside the cluster.
const FAR: usize = 3;

/// Makes A the home, and bridges C to [`FAR`].
fn set_up(mesh: &mut Mesh) {
    for node in [A, B, C] {
        mesh.join(node, "main", "secret");
    }
    mesh.pass(5_000);
    declare(mesh, &[("home", "a")]);

    let mut bridge = Bridge::new("in", address(C));
    bridge.mode = BridgeMode::Dynamic;
    bridge.include = vec!["q".into()];
    mesh.options[FAR].network.bridges = vec![bridge];
    mesh.configure(FAR);
    mesh.pass(2_000);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_consumer_on_any_node_gets_the_bridged_messages_in_order() {
    for node in [A, B, C] {
        for source in ["q", EXCLUSIVE] {
            let test = |mesh: &mut Mesh| {
                set_up(mesh);
                let consumer = Consumer::new(mesh, node, source, 100);

                // The home is idle before each round.
                for end in [20, 40] {
                    mesh.pass(3_000);
                    fill(mesh, FAR, end - 20..end);
                    mesh.pass(3_000);

                    let expected = Vec::from_iter(0..end);
                    assert_eq!(consumer.numbers(mesh), expected, "{source} on {node}");
                    consumer.accept_all(mesh);
                }
            };
            mesh(1, 4, |_, _| {}, test);
        }
    }
}
