//! Selectors, groups and exclusive consumers over on-demand bridges and in clusters.

use super::{A, B, C, send};
use crate::address_settings::declaration;
use crate::matching::{closing, grouped, select, tagged};
use crate::world::{self, Mesh, mesh, meshes};
use packhorse_broker::{BridgeDirection, BridgeMode};

fn bridge(mesh: &mut Mesh, from: usize, to: usize) {
    mesh.bridge(from, to, |bridge| {
        (bridge.mode, bridge.direction, bridge.max_hops) =
            (BridgeMode::Dynamic, BridgeDirection::Both, 2);
    });
}

/// Runs a test in a cluster, and with bridges from A to the others.
fn networks(test: impl Fn(&mut Mesh)) {
    for is_cluster in [true, false] {
        meshes(3, |mesh| {
            if is_cluster {
                [A, B, C]
                    .into_iter()
                    .for_each(|node| mesh.join(node, "main", "correct horse battery"));
            } else {
                [B, C].into_iter().for_each(|node| bridge(mesh, A, node));
            }
            mesh.pass(1_000);
            test(mesh);
            disconnect(mesh);
        });
    }
}

fn disconnect(mesh: &mut Mesh) {
    mesh.isolated = vec![A, B, C];
    [A, B, C].into_iter().for_each(|node| mesh.cut(node));
    // Groups wait a while for a peer that has gone.
    mesh.pass(3_000);
}

#[derive(Clone, Copy)]
struct Consumer {
    node: usize,
    c: world::C,
    link: usize,
}

impl Consumer {
    fn new(mesh: &mut Mesh, node: usize, selector: &str, credit: u32) -> Consumer {
        let c = mesh[node].client(&format!("{selector}/{credit}"));
        let link = select(&mut mesh[node], c, selector, credit);
        mesh.pass(500);
        Consumer { node, c, link }
    }

    fn numbers(self, mesh: &Mesh) -> Vec<u64> {
        mesh[self.node][self.c].numbers(self.link)
    }
}

fn sent(mesh: &mut Mesh, node: usize) -> u64 {
    mesh.lanes(node)
        .iter()
        .map(|lane| lane.traffic.sent_total)
        .sum()
}

/// Fault scenario FS-16.
#[test]
fn each_broker_gets_the_messages_that_its_consumer_selects() {
    networks(|mesh| {
        let local = Consumer::new(mesh, A, "x = 1", 500);
        let remote = Consumer::new(mesh, B, "x = 2", 500);
        send(mesh, A, "q", (0..200).map(|n| tagged(n, 1 + n % 2)));
        assert_eq!(
            local.numbers(mesh),
            Vec::from_iter((0..200).step_by(2)),
            "no time has passed"
        );
        mesh.pass(5_000);
        assert_eq!(remote.numbers(mesh), Vec::from_iter((1..200).step_by(2)));
        assert_eq!([sent(mesh, A), sent(mesh, B)], [100, 0]);
    });
}

/// Fault scenario FS-83.
#[test]
fn messages_that_nobody_selects_never_leave() {
    networks(|mesh| {
        send(mesh, A, "q", (0..200).map(|n| tagged(n, 1 + n % 2)));
        mesh.crash(A);
        let remote = Consumer::new(mesh, B, "x > 1", 500);
        mesh.pass(5_000);
        assert_eq!(
            (remote.numbers(mesh), sent(mesh, A)),
            (Vec::from_iter((1..200).step_by(2)), 100)
        );
        assert_eq!(mesh[A].counts("q").0, 100);
    });
}

/// Fault scenario FS-98.
#[test]
fn a_local_consumer_that_matches_nothing_does_not_keep_messages() {
    networks(|mesh| {
        let local = Consumer::new(mesh, A, "x = 9", 500);
        send(mesh, A, "q", (0..6).map(|n| tagged(n, n % 2)));
        let remote = Consumer::new(mesh, B, "x = 1", 500);
        assert_eq!(
            (local.numbers(mesh), remote.numbers(mesh)),
            (vec![], vec![1, 3, 5])
        );
        assert_eq!((mesh[A].counts("q").0, sent(mesh, A)), (3, 3));
    });
}

#[test]
fn a_limit_spares_a_burst_that_a_selector_on_another_node_matches() {
    super::fairness::clusters(|mesh| {
        mesh.execute(
            A,
            declaration("q", "home=a max_messages=5 full=drop-oldest"),
        );
        let remote = Consumer::new(mesh, B, "x = 1", 500);
        mesh.pass(3_000);

        for number in 0..50 {
            send(mesh, A, "q", [tagged(number, 1)]);
            mesh.pass(20);
        }
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 50);
        assert_eq!(remote.numbers(mesh)[0], 0);
    });
}

/// Fault scenario FS-22.
#[test]
fn a_group_stays_with_its_owner_and_then_moves_whole() {
    networks(|mesh| {
        let owner = Consumer::new(mesh, A, "", 5);
        send(mesh, A, "q", (0..50).map(|n| grouped(n, "g")));
        let others = [B, C].map(|node| Consumer::new(mesh, node, "", 500));
        mesh.pass(5_000);
        assert_eq!(sent(mesh, A), 0);
        mesh[A].kill(owner.c);
        mesh.pass(1_000);
        // Later messages follow the group, until it is closed.
        let newcomer = Consumer::new(mesh, A, "", 500);
        send(
            mesh,
            A,
            "q",
            [grouped(50, "g"), closing(51, "g"), grouped(52, "g")],
        );
        mesh.pass(1_000);
        let mut received = others.map(|other| other.numbers(mesh));
        received.sort();
        assert_eq!(
            (received, newcomer.numbers(mesh)),
            ([vec![], Vec::from_iter(0..52)], vec![52])
        );
    });
}

#[test]
fn a_group_returns_in_order_when_its_remote_owner_dies() {
    networks(|mesh| {
        let owner = Consumer::new(mesh, B, "", 10);
        send(mesh, A, "q", (0..30).map(|n| grouped(n, "g")));
        mesh.pass(500);
        let local = Consumer::new(mesh, A, "", 100);
        assert_eq!(
            (owner.numbers(mesh).len(), local.numbers(mesh).len()),
            (10, 0)
        );
        mesh[B].kill(owner.c);
        mesh.pass(5_000);
        assert_eq!(local.numbers(mesh), Vec::from_iter(0..30));
    });
}

#[test]
fn a_group_that_a_peer_gives_back_does_not_circle() {
    networks(|mesh| {
        let owner = Consumer::new(mesh, B, "", 10);
        let _other = Consumer::new(mesh, B, "x = 9", 1);
        send(mesh, A, "q", (0..5).map(|n| grouped(n, "g")));
        mesh.pass(500);
        let local = Consumer::new(mesh, A, "", 100);
        mesh[B].kill(owner.c);
        mesh.pass(5_000);
        assert_eq!(
            (local.numbers(mesh), sent(mesh, A)),
            (Vec::from_iter(0..5), 5)
        );
    });
}

#[test]
fn a_group_leaves_a_peer_whose_remaining_consumers_do_not_select_it() {
    networks(|mesh| {
        let owner = Consumer::new(mesh, B, "", 10);
        let _other = Consumer::new(mesh, B, "x = 9", 1);
        send(mesh, A, "q", [grouped(0, "g")]);
        mesh.pass(500);
        mesh[B][owner.c].accept(owner.link, 0);
        mesh[B][owner.c].close();
        let local = Consumer::new(mesh, A, "", 100);
        send(mesh, A, "q", [grouped(1, "g")]);
        mesh.pass(5_000);
        assert_eq!(local.numbers(mesh), [1]);
    });
}

#[test]
fn a_group_leaves_a_relay_when_a_shorter_route_appears() {
    meshes(3, |mesh| {
        [A, C].into_iter().for_each(|node| bridge(mesh, B, node));
        let owner = Consumer::new(mesh, C, "", 100);
        send(mesh, A, "q", (0..5).map(|n| grouped(n, "g")));
        mesh.pass(500);
        bridge(mesh, A, C);
        mesh.pass(500);
        send(mesh, A, "q", (5..10).map(|n| grouped(n, "g")));
        mesh.pass(5_000);
        assert_eq!(owner.numbers(mesh), Vec::from_iter(0..10));
        disconnect(mesh);
    });
}

#[test]
fn a_group_leaves_a_peer_when_an_exclusive_consumer_takes_over() {
    networks(|mesh| {
        mesh.execute(
            A,
            crate::address_settings::declaration("q", "exclusive=true"),
        );
        let remote = Consumer::new(mesh, B, "", 100);
        send(mesh, A, "q", [grouped(0, "g")]);
        mesh.pass(500);
        let local = Consumer::new(mesh, A, "", 100);
        send(mesh, A, "q", [grouped(1, "g")]);
        mesh.pass(5_000);
        // In a cluster the first consumer keeps its role, as on one broker.
        let is_cluster = mesh.options[A].network.cluster.is_some();
        let expected = if is_cluster {
            [vec![0, 1], vec![]]
        } else {
            [vec![0], vec![1]]
        };
        assert_eq!([remote.numbers(mesh), local.numbers(mesh)], expected);
    });
}

#[test]
fn credit_is_counted_per_selector() {
    networks(|mesh| {
        mesh.execute(A, declaration("q", "home=a"));
        let slow = Consumer::new(mesh, B, "x = 1", 2);
        let _idle = Consumer::new(mesh, B, "x = 2", 1000);
        send(mesh, A, "q", (0..100).map(|n| tagged(n, 1)));
        mesh.pass(5_000);
        assert_eq!(slow.numbers(mesh), [0, 1]);
        assert!(sent(mesh, A) <= 6, "{}", sent(mesh, A));
        mesh[B][slow.c].credit(slow.link, 100);
        mesh.pass(500);
        assert_eq!(slow.numbers(mesh), Vec::from_iter(0..100));
    });
}

#[test]
fn several_selectors_are_served_from_a_cache_that_holds_one_load() {
    mesh(
        0,
        2,
        |_, config| config.memory_bytes = 4 << 10,
        |mesh| {
            send(mesh, A, "q", (0..600).map(|n| tagged(n, n)));
            mesh.crash(A);
            let consumers =
                ["x = 599", "x = 300", "x < 1"].map(|selector| Consumer::new(mesh, B, selector, 9));
            bridge(mesh, A, B);
            (0..10).for_each(|_| _ = mesh.pass(100));
            assert_eq!(
                consumers.map(|consumer| consumer.numbers(mesh)),
                [[599], [300], [0]]
            );
        },
    );
}

#[test]
fn a_poll_finds_its_match_at_another_broker_or_ends_at_once() {
    networks(|mesh| {
        send(mesh, A, "q", (0..300).map(|n| tagged(n, n)));
        for (selector, expected) in [
            ("x = 299", vec![299]),
            ("x > 297", vec![298]),
            ("x = 300", vec![]),
        ] {
            let Consumer { c, link, .. } = Consumer::new(mesh, B, selector, 0);
            mesh[B][c].credit(link, 2);
            mesh[B][c].drain(link);
            mesh.pass(300);
            assert_eq!(
                (mesh[B][c].numbers(link), mesh[B][c].links[link].drained),
                (expected, 1),
                "{selector}"
            );
        }
    });
}

#[test]
fn selectors_are_relayed_through_a_broker_with_a_selector_of_its_own() {
    meshes(4, |mesh| {
        [A, C, 3].into_iter().for_each(|node| bridge(mesh, B, node));
        let consumers =
            [B, C, 3].map(|node| Consumer::new(mesh, node, &format!("x = {node}"), 100));
        send(mesh, A, "q", (0..8).map(|n| tagged(n, n % 4)));
        mesh.pass(5_000);
        assert_eq!(
            consumers.map(|consumer| consumer.numbers(mesh)),
            [[1, 5], [2, 6], [3, 7]]
        );
        assert_eq!(sent(mesh, A), 6);
    });
}

#[test]
fn an_exclusive_queue_serves_its_local_consumer_or_else_one_peer() {
    networks(|mesh| {
        mesh.execute(
            A,
            crate::address_settings::declaration("q", "exclusive=true"),
        );
        let [local, first, second] =
            [(A, 1), (B, 99), (C, 99)].map(|(at, credit)| Consumer::new(mesh, at, "", credit));
        mesh.fill(A, "q", 0..20);
        mesh.pass(2_000);
        assert_eq!(sent(mesh, A), 0);
        mesh[A].kill(local.c);
        mesh.pass(2_000);
        assert_eq!(
            [first.numbers(mesh), second.numbers(mesh)],
            [Vec::from_iter(0..20), vec![]]
        );
    });
}

#[test]
fn a_time_to_live_spares_a_burst_that_a_selector_on_another_node_matches() {
    super::fairness::clusters(|mesh| {
        mesh.execute(A, declaration("q", "ttl_ms=1000 home=a"));
        let remote = Consumer::new(mesh, B, "x = 1", 500);
        mesh.pass(3_000);

        mesh.muted = vec![B];
        send(mesh, A, "q", (0..50).map(|n| tagged(n, 1)));
        mesh.pass(2_000);
        mesh.muted.clear();
        mesh.pass(5_000);
        assert_eq!(remote.numbers(mesh), Vec::from_iter(0..50));

        send(mesh, A, "q", (50..60).map(|n| tagged(n, 2)));
        mesh.pass(3_000);
        assert_eq!(mesh.depths("q")[A], 0);
    });
}
