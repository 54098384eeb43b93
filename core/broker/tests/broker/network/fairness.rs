//! Messages reach consumers on other nodes despite brief consumers, broken links and delays.

use super::{A, B, C, fresh, run_in_cluster, send};
use crate::timers::delayed;
use crate::world::{Mesh, Msg, meshes};
use packhorse_broker::{Command, NetworkCommand};

pub(super) fn clusters(test: impl Fn(&mut Mesh)) {
    meshes(3, |mesh| run_in_cluster(mesh, &test));
}

#[test]
fn consumers_that_take_one_message_each_on_alternating_nodes_never_wait_long() {
    clusters(|mesh| {
        mesh.fill(A, "q", 0..40);
        for (number, node) in (0..40).zip([B, A].into_iter().cycle()) {
            let c = mesh[node].client("brief");
            let r = mesh[node][c].receiver("q", 1_000);
            mesh.pass(250);
            assert_eq!(mesh[node][c].numbers(r).first(), Some(&number));
            mesh[node][c].accept(r, 0);
            mesh[node][c].close();
        }
        assert_eq!((mesh.depths("q"), mesh[A].alarms()), (vec![0; 3], vec![]));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_consumer_that_reattaches_while_its_messages_return_gets_them_in_order() {
    let faults: [fn(&mut Mesh); 4] = [|_| {}, |it| it.cut(B), |it| it.crash(B), |it| it.crash(A)];

    meshes(2, |mesh| {
        [A, B]
            .into_iter()
            .for_each(|node| mesh.join(node, "main", "correct horse battery"));
        mesh.pass(1_000);

        for (fault, turns) in
            (0..faults.len()).flat_map(|fault| (0..24).step_by(2).map(move |turns| (fault, turns)))
        {
            mesh.fill(A, "q", 0..6);
            let c = mesh[B].client("first");
            let r = mesh[B][c].receiver("q", 4);
            mesh.pass(500);
            assert_eq!(mesh[B][c].numbers(r), [0, 1, 2, 3]);

            mesh[B][c].close();
            (0..turns).for_each(|_| _ = mesh.turn());
            faults[fault](mesh);

            let numbers = mesh
                .consume(B, "q", 3_000)
                .into_iter()
                .map(|(number, _)| number);
            assert_eq!(
                Vec::from_iter(numbers),
                Vec::from_iter(0..6),
                "fault {fault} after {turns} turns"
            );
        }
    });
}

#[test]
fn messages_go_round_a_broken_link() {
    clusters(|mesh| {
        mesh.separated.push([A, C]);
        mesh.cut(C);
        mesh.fill(A, "q", 0..20);
        assert_eq!(mesh.consume(C, "q", 2_000), fresh(0..20));
        assert_eq!(
            [A, B, C].map(|node| mesh.cluster(node).traffic.sent_total),
            [20, 0, 0]
        );
        let peer = mesh.cluster(A).peers.remove(1);
        assert_eq!(
            (peer.stall.unwrap().code, mesh[A].alarms()),
            ("relayed", vec!["peer-down"])
        );
        mesh.separated.clear();
        mesh.pass(5_000);
        assert_eq!((mesh[A].alarms(), mesh[C].alarms()), (vec![], vec![]));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn queues_and_topics_keep_their_order_while_a_link_breaks_and_returns_and_the_relay_crashes() {
    for (address, turns) in ["q", "topic://t"]
        .into_iter()
        .flat_map(|it| [(it, 3), (it, 6), (it, 9)])
    {
        clusters(|mesh| {
            let c = mesh[C].client("consumer");
            let r = mesh[C][c].receiver(address, 100);
            mesh.pass(500);

            let faults: [fn(&mut Mesh); 4] = [
                |it| it.separate([A, C]),
                |it| it.crash(B),
                |it| it.separated.clear(),
                |it| _ = it.pass(4_000),
            ];

            for (first, fault) in (0..).step_by(4).zip(faults) {
                send(
                    mesh,
                    A,
                    address,
                    [Msg::new(first), Msg::new(first + 1).length(300_000)],
                );
                (0..turns).for_each(|_| _ = mesh.turn());
                fault(mesh);
                mesh.fill(A, address, first + 2..first + 4);
                mesh.pass(1_000);

                assert_eq!(
                    mesh[C][c].numbers(r),
                    Vec::from_iter(0..first + 4),
                    "{address} {turns}"
                );
                mesh[C][c].accept_all(r);
            }
        });
    }
}

#[test]
fn messages_pass_along_a_chain_of_nodes() {
    meshes(4, |mesh| {
        (0..4).for_each(|node| mesh.join(node, "main", "correct horse battery"));
        mesh.pass(1_000);
        [[A, C], [A, 3], [B, 3]]
            .into_iter()
            .for_each(|pair| mesh.separate(pair));
        send(
            mesh,
            A,
            "q",
            [Msg::new(0), Msg::new(1).length(2_000_000), Msg::new(2)],
        );
        assert_eq!(mesh.consume(3, "q", 2_000), fresh(0..3));
        mesh.separate([B, C]);
        mesh.fill(A, "q", 3..4);
        assert_eq!(
            (mesh.consume(3, "q", 2_000), mesh.consume(B, "q", 500)),
            (vec![], fresh([3]))
        );
    });
}

#[test]
fn messages_go_round_a_broken_link_by_way_of_a_node_that_joined_later() {
    meshes(3, |mesh| {
        [A, C]
            .into_iter()
            .for_each(|node| mesh.join(node, "main", "correct horse battery"));
        mesh.pass(1_000);
        let c = mesh[C].client("consumer");
        let r = mesh[C][c].receiver("q", 100);
        mesh.join(B, "main", "correct horse battery");
        mesh.pass(3_000);
        mesh.separated.push([A, C]);
        mesh.cut(A);
        mesh.fill(A, "q", 0..5);
        mesh.pass(2_000);
        assert_eq!(mesh[C][c].numbers(r), Vec::from_iter(0..5));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_drain_moves_delayed_messages_with_their_due_time_even_if_it_is_interrupted() {
    for turns in [0, 4, 6, 8, 10, 12, 16] {
        clusters(|mesh| {
            send(
                mesh,
                B,
                "q",
                [
                    delayed(0, 30_000),
                    delayed(1, 20_000),
                    delayed(2, 30 * 86_400_000),
                ],
            );
            mesh.run();

            mesh[B].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
            (0..turns).for_each(|_| _ = mesh.turn());
            mesh.crash(B);
            mesh.pass(2_000);

            mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
            assert!(mesh.cluster(B).drained);

            let c = mesh[C].client("waiting");
            let r = mesh[C][c].receiver("q", 9);
            for (ms, due) in [(15_000, &[][..]), (4_000, &[1]), (10_000, &[1, 0])] {
                mesh.pass(ms);
                assert_eq!(mesh[C][c].numbers(r), due);
            }
            assert_eq!(mesh.depths("q").iter().sum::<u64>(), 3);
        });
    }
}
