//! Messages that are in transit to a home when it moves.

use super::{Consumer, EXCLUSIVE, ask, declare, fill, heal, isolate};
use crate::any_node::xa::stop;
use crate::network::fairness::clusters;
use crate::network::{A, B, C, fresh};
use crate::world::{Mesh, Msg};
use packhorse_broker::{Command, NetworkCommand};

/// Loses message 1 on its way from B to the home A. A then shuts down and passes the home to C, so
/// B cannot learn whether the message has arrived.
fn lose_transfer_to_former_home(mesh: &mut Mesh) {
    declare(mesh, &[("home", "a")]);
    let consumer = Consumer::new(mesh, C, EXCLUSIVE, 9);
    fill(mesh, B, [0]);
    mesh.pass(100);
    assert_eq!(consumer.numbers(mesh), [0]);

    let producer = mesh[B].client("producer");
    let link = mesh[B][producer].sender("q");
    mesh.run();
    mesh.muted.push(B);
    mesh[B][producer].send(link, Msg::new(1).bytes());
    mesh.run();
    isolate(mesh, B);
    consumer.accept_all(mesh);

    stop(mesh, A);
    mesh[C][consumer.c].close();
    mesh.isolated = vec![A];
    mesh.pass(5_000);
    assert!(mesh[B].logged("now has its home on node \"c\""));
}

/// Checks that B's next message waits for message 1, and that B raises the alarm.
fn check_next_message_waits(mesh: &mut Mesh) {
    let producer = mesh[B].client("next producer");
    let link = mesh[B][producer].sender("q");
    mesh[B][producer].send(link, Msg::new(2).bytes());
    assert_eq!(mesh.consume(B, "q", 3_000), []);
    assert!(mesh[B].alarms().contains(&"order-held"));
}

fn check_order_after_restart(mesh: &mut Mesh) {
    mesh.crash(A);
    heal(mesh);
    assert_eq!(mesh.consume(B, "q", 3_000), fresh([1, 2]));
    assert!(!mesh[B].alarms().contains(&"order-held"));
}

#[test]
fn a_node_sends_nothing_to_the_new_home_ahead_of_a_message_in_transit() {
    clusters(|mesh| {
        lose_transfer_to_former_home(mesh);
        check_next_message_waits(mesh);

        // The messages of other nodes do not wait.
        fill(mesh, C, [9]);
        assert_eq!(mesh.consume(C, "q", 1_500), fresh([9]));

        check_order_after_restart(mesh);
    });
}

#[test]
fn a_restarted_node_still_waits_for_its_message_in_transit() {
    clusters(|mesh| {
        lose_transfer_to_former_home(mesh);
        mesh.crash(B);
        mesh.pass(10_000);

        check_next_message_waits(mesh);
        check_order_after_restart(mesh);
    });
}

#[test]
fn a_new_home_delivers_nothing_ahead_of_its_own_message_in_transit() {
    clusters(|mesh| {
        lose_transfer_to_former_home(mesh);
        mesh.ask(C, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(2_000);
        assert!(mesh[B].logged("now has its home on node \"b\""));

        check_next_message_waits(mesh);
        check_order_after_restart(mesh);
    });
}

#[test]
fn abandoning_the_former_home_ends_the_wait_for_a_message_in_transit() {
    clusters(|mesh| {
        lose_transfer_to_former_home(mesh);
        check_next_message_waits(mesh);

        // A starts again, but stays isolated.
        mesh.crash(A);
        let abandon = NetworkCommand::AbandonPeer("a".into());
        ask(mesh, B, Command::Network(abandon));
        let delivered = mesh.consume(B, "q", 3_000);
        let numbers: Vec<_> = delivered.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, [1, 2]);
    });
}
