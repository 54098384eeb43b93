//! Peers whose lane protocol is too old. Only their `Hello` differs from that of a current broker.

use super::{A, B, C, cluster, fresh, send};
use crate::world::{Mesh, Msg, address, meshes};
use packhorse_broker::{LinkState, Stall};

fn bridge_refusal(old: usize, new: usize) -> String {
    let [old, new] = [old, new].map(|node| address(node).host);
    format!(
        "broker \"{old}\" speaks lane protocol 8, but broker \"{new}\" requires at least 9; \
         upgrade \"{old}\" to 0.3.0 or later"
    )
}

fn node_refusal(old: usize, new: usize) -> String {
    let [old, new] = [old, new].map(|node| address(node).host);
    format!(
        "broker \"{old}\" speaks lane protocol 9, but broker \"{new}\" requires at least 10; \
         stop all nodes, upgrade them, and start them again"
    )
}

#[track_caller]
fn assert_both_log(mesh: &Mesh, old: usize, new: usize, text: &str) {
    assert!(mesh[new].logged(text));
    assert!(mesh[old].logged(&format!("closed by the peer: {text}")));
}

#[track_caller]
fn assert_refused(state: LinkState, stall: Option<Stall>, text: &str) {
    let stall = stall.expect("a refused link has a stall");
    assert_eq!((state, stall.code), (LinkState::Refused, "node-outdated"));
    assert!(stall.text.ends_with(text), "{}", stall.text);
}

#[test]
fn a_bridge_keeps_its_messages_until_its_outdated_end_is_upgraded() {
    for (old, new, alarm) in [(B, A, "bridge-down"), (A, B, "peer-refused")] {
        meshes(2, |mesh| {
            mesh.outdated = Some((old, 8));
            mesh.fill(A, "q", 0..3);
            mesh.bridge(A, B, |_| {});
            mesh.pass(3_000);

            let bridge = mesh.bridges(A).remove(0);
            assert_refused(bridge.state, bridge.stall, &bridge_refusal(old, new));
            assert_both_log(mesh, old, new, &bridge_refusal(old, new));
            assert!(mesh[new].alarms().contains(&alarm));
            assert_eq!(mesh.depths("q"), [3, 0]);

            mesh.outdated = Some((old, 9));
            assert_eq!(mesh.consume(B, "q", 15_000), fresh(0..3));
            assert_eq!(mesh.bridges(A)[0].state, LinkState::Up);
        });
    }
}

#[test]
fn an_outdated_member_keeps_its_messages_until_it_is_upgraded() {
    cluster(|mesh| {
        send(mesh, C, "q", (0..3).map(Msg::new));
        mesh.outdated = Some((C, 9));
        mesh.cut(C);
        mesh.pass(3_000);

        for node in [A, B] {
            // The peers are sorted by name.
            let peer = mesh.cluster(node).peers.remove(1);
            assert_eq!(peer.node.as_deref(), Some("c"));
            assert_refused(peer.state, peer.stall, &node_refusal(C, node));
            assert_both_log(mesh, C, node, &node_refusal(C, node));
        }
        assert_eq!(mesh.consume(A, "q", 1_000), []);
        assert_eq!(mesh.depths("q"), [0, 0, 3]);

        mesh.outdated = None;
        mesh.pass(11_000);
        assert_eq!(mesh.consume(A, "q", 1_000), fresh(0..3));
    });
}

#[test]
fn no_cluster_forms_with_an_outdated_seed_or_newcomer() {
    for (old, new) in [(A, B), (B, A)] {
        meshes(2, |mesh| {
            mesh.outdated = Some((old, 9));
            for node in [A, B] {
                mesh.join(node, "main", "correct horse battery");
            }
            mesh.pass(3_000);

            let seed = mesh.cluster(B).peers.remove(0);
            assert_refused(seed.state, seed.stall, &node_refusal(old, new));
            assert_both_log(mesh, old, new, &node_refusal(old, new));
            assert!(mesh[A].alarms().contains(&"peer-refused"));
            assert_eq!(mesh.cluster(A).peers.len(), 0);
        });
    }
}
