//! All nodes keep their topic messages for a dynamic bridge that only some have in their files.

use super::{A, B, C};
use crate::topics::{DURABLE, TOPIC};
use crate::world::{Mesh, address, mesh};
use packhorse_broker::{Bridge, BridgeMode};

/// The broker outside the cluster.
const FAR: usize = 3;
const NOWHERE: usize = 9;

/// Runs a test with a cluster of three, which cannot reach the subscription at [`FAR`] yet.
fn with_far_subscriber(test: impl Fn(&mut Mesh)) {
    for is_far_clustered in [false, true] {
        mesh(
            1,
            4,
            |_, _| {},
            |mesh| {
                eprintln!("is_far_clustered: {is_far_clustered}");
                for node in [A, B, C] {
                    mesh.join(node, "main", "secret");
                }
                mesh.isolated.push(FAR);
                if is_far_clustered {
                    let mut cluster = mesh.options[A].network.cluster.clone().unwrap();
                    cluster.name = "far".into();
                    cluster.seeds.clear();
                    cluster.advertise = None;
                    mesh.options[FAR].network.cluster = Some(cluster);
                    mesh.configure(FAR);
                }
                mesh.pass(5_000);
                DURABLE.take(&mut mesh[FAR], "far");
                test(mesh);
            },
        );
    }
}

fn configure(mesh: &mut Mesh, node: usize, peer: usize) {
    let mut bridge = Bridge::new("out", address(peer));
    bridge.mode = BridgeMode::Dynamic;
    bridge.include = vec!["#".into()];

    mesh.options[node].network.bridges = vec![bridge];
    mesh.configure(node);
    mesh.pass(100);
}

/// Ends all isolation, and expects the messages 0 to 2 of node C, followed by two new ones.
#[track_caller]
fn assert_all_arrive(mesh: &mut Mesh) {
    mesh.isolated.clear();
    mesh.pass(15_000);
    mesh[C].fill(TOPIC, 3..5);
    mesh.pass(1_000);
    assert_eq!(DURABLE.take(&mut mesh[FAR], "far"), [0, 1, 2, 3, 4]);
}

#[test]
#[ignore = "needs an optimized build"]
fn messages_wait_through_a_restart_and_a_corrected_address() {
    with_far_subscriber(|mesh| {
        configure(mesh, A, NOWHERE);
        mesh[C].fill(TOPIC, 0..3);
        mesh.crash(C);
        mesh.pass(5_000);

        configure(mesh, A, FAR);
        assert_all_arrive(mesh);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn another_bridge_of_the_same_name_does_not_hide_it() {
    for node in [B, C] {
        with_far_subscriber(|mesh| {
            configure(mesh, node, NOWHERE);
            configure(mesh, A, FAR);
            mesh[C].fill(TOPIC, 0..3);
            assert_all_arrive(mesh);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_node_may_learn_of_the_first_connection_from_a_third() {
    for nodes in [&[A][..], &[A, B]] {
        with_far_subscriber(|mesh| {
            mesh.separate([B, FAR]);
            for node in nodes {
                configure(mesh, *node, FAR);
            }
            mesh[C].fill(TOPIC, 0..3);

            for absent in [C, A] {
                mesh.isolated = vec![absent];
                mesh.cut(absent);
                mesh.crash(C);
                mesh.pass(10_000);
            }
            assert_all_arrive(mesh);
        });
    }
}

#[test]
fn nothing_waits_for_a_bridge_that_has_connected_at_once() {
    with_far_subscriber(|mesh| {
        mesh.isolated.clear();
        mesh.log().behavior.loss_percent = 100;
        configure(mesh, A, FAR);
        mesh.log().behavior.loss_percent = 0;
        mesh.pass(3_000);

        mesh[C].fill(TOPIC, 0..3);
        assert_all_arrive(mesh);
        assert_eq!(crate::topics::topic(&mut mesh[C]).forwarding, 0);
    });
}
