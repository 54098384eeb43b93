//! Temporary destinations across bridges and clusters.

use super::{A, B, C, send};
use crate::relay::{self, relay, to};
use crate::temporary::{QUEUE, TOPIC, attach_target, create};
use crate::world::{self, Mesh, Msg, World, mesh, meshes};
use packhorse_amqp10::codec::{Properties, Target};

/// Pushes only the queue `rpc`, from the first node to the last.
fn chain(mesh: &mut Mesh, nodes: usize) {
    (1..nodes).for_each(|to| mesh.bridge(to - 1, to, |bridge| bridge.include = vec!["rpc".into()]));
}

/// Returns a client of node A, its consumer, and the address.
fn requester(mesh: &mut Mesh, kind: &str) -> (world::C, usize, String) {
    let c = mesh[A].client("requester");
    let (link, _) = create(&mut mesh[A], c, kind);
    mesh.run();
    let address = mesh[A][c].links[link].address.clone();
    let r = mesh[A][c].receiver(&address, 10_000);
    mesh.run();
    (c, r, address)
}

fn assert_gone(mesh: &mut Mesh, nodes: usize, address: &str) {
    mesh.run();
    for node in 0..nodes {
        assert!(!mesh[node].exists(address), "node {node}");
        assert_eq!(mesh.lanes(node), []);
    }
}

#[test]
fn replies_return_against_the_direction_of_bridges_without_a_write() {
    for kind in [QUEUE, TOPIC] {
        meshes(4, |mesh| {
            chain(mesh, 4);
            let (c, r, address) = requester(mesh, kind);
            assert!(
                !mesh[B].exists(&address),
                "nothing is advertised before a reply"
            );
            let batches = [0, 1, 2, 3].map(|node| mesh[node].memory.submitted());
            send(mesh, 3, &address, (0..20).map(Msg::new));
            mesh.run();
            assert_eq!(mesh[A][c].numbers(r), Vec::from_iter(0..20));
            mesh[A][c].close();
            assert_gone(mesh, 4, &address);
            assert_eq!(
                [0, 1, 2, 3].map(|node| mesh[node].memory.submitted()),
                batches
            );
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn many_and_large_replies_cross_a_cluster_and_a_bridge() {
    mesh(
        3,
        4,
        |_, _| {},
        |mesh| {
            (0..3).for_each(|node| mesh.join(node, "c", "a secret of some length"));
            mesh.bridge(B, 3, |bridge| bridge.window = 10);
            mesh.pass(5_000);
            let (c, r, address) = requester(mesh, QUEUE);
            send(
                mesh,
                3,
                &address,
                (0..2_500).map(|n| Msg::new(n).length(if n == 7 { 3 << 19 } else { 16 })),
            );
            mesh.run();
            assert_eq!(mesh[A][c].numbers(r), Vec::from_iter(0..2_500));
            assert!(!mesh[C].exists(&address));
            mesh[A][c].close();
            assert_gone(mesh, 4, &address);
        },
    );
}

#[test]
fn replies_wait_for_a_broker_on_the_way_but_not_forever() {
    meshes(3, |mesh| {
        chain(mesh, 3);
        let (c, r, address) = requester(mesh, QUEUE);
        for (n, fault) in (0..).zip([Mesh::cut, Mesh::cut, Mesh::crash]) {
            fault(mesh, B);
            send(mesh, C, &address, [Msg::new(n)]);
            mesh.pass(10_000);
            assert_eq!(mesh[A][c].numbers(r), Vec::from_iter(0..=n));
        }
        mesh.isolated.push(A);
        mesh.cut(A);
        send(mesh, C, &address, [Msg::new(9)]);
        mesh.pass(70_000);
        assert!(
            mesh[C].logged("undelivered messages were dropped")
                || mesh[B].logged("undelivered messages were dropped")
        );
        mesh[A][c].close();
        assert_gone(mesh, 3, &address);
    });
}

#[test]
fn a_late_reply_is_dropped_with_a_reason_even_in_a_ring() {
    meshes(5, |mesh| {
        chain(mesh, 5);
        mesh.bridge(4, C, |_| {});
        let (c, _, address) = requester(mesh, QUEUE);
        mesh[A][c].close();
        mesh.run();
        let service = mesh[4].client("service");
        let s = relay(&mut mesh[4], service);
        assert_eq!(
            relay::send(&mut mesh[4], service, s, to(&address, 1)),
            "accepted"
        );
        assert_gone(mesh, 5, &address);
        assert!(mesh[4].logged("no longer exists at its broker"));
    });
}

#[test]
fn a_bridge_can_exclude_replies() {
    meshes(2, |mesh| {
        mesh.bridge(A, B, |bridge| bridge.exclude = vec!["$temp.#".into()]);
        let (c, r, address) = requester(mesh, QUEUE);
        send(mesh, B, &address, [Msg::new(1)]);
        mesh.pass(31_000);
        assert!(mesh[A][c].numbers(r).is_empty() && mesh[B].logged("cannot be reached"));
    });
}

/// Fault scenario FS-81.
#[test]
#[ignore = "needs an optimized build"]
fn a_thousand_short_lived_requesters_two_hops_away_leave_nothing_behind() {
    mesh(
        4,
        3,
        |_, _| {},
        |mesh| {
            chain(mesh, 3);
            let service = mesh[C].client("service");
            let requests = mesh[C][service].receiver("rpc", 1_000);
            let s = relay(&mut mesh[C], service);

            for wave in (0..1_000).step_by(50) {
                let clients: Vec<_> = (wave..)
                    .zip(request(&mut mesh[A], wave..wave + 50))
                    .collect();

                // A third leave before the reply is sent, a third while it travels, and the rest
                // wait for it.
                clients
                    .iter()
                    .filter(|(n, _)| n % 3 == 0)
                    .for_each(|(_, (c, ..))| mesh[A][*c].close());
                mesh.run();

                let received = mesh[C][service].links[requests].got[wave as usize..].to_vec();
                for got in received {
                    mesh[C][service].send(
                        s,
                        to(got.view().properties().reply_to.unwrap(), got.number()).bytes(),
                    );
                }

                for (_, (c, ..)) in clients.iter().filter(|(n, _)| n % 3 == 1) {
                    mesh.turn();
                    mesh[A].kill(*c);
                }
                mesh.run();

                for (n, (c, r, address)) in &clients {
                    if n % 3 == 2 {
                        assert_eq!(mesh[A][*c].numbers(*r), [*n]);
                        mesh[A][*c].close();
                    } else if n % 3 == 0 {
                        assert!(
                            mesh[C]
                                .logged(&format!("{address}\": undelivered messages were dropped")),
                            "{n}"
                        );
                    }
                }
                mesh.pass(11_000);
            }

            assert_eq!(mesh[C][service].confirmed(s).len(), 1_000);
            assert_eq!([A, B].map(|node| mesh.stall(node)), [None; 2]);
            assert_eq!([A, B, C].map(|node| mesh.lanes(node).len()), [1, 2, 1]);
            assert_eq!(
                [A, B, C].map(|node| mesh[node].table_sizes()["paired queues"]),
                [1, 2, 1]
            );
        },
    );
}

/// Sends each request from a client of its own. Returns what [`requester`] does.
fn request(world: &mut World, numbers: std::ops::Range<u64>) -> Vec<(world::C, usize, String)> {
    let clients = world.clients(numbers.clone().map(|n| format!("requester {n}")));
    for c in &clients {
        attach_target(
            world,
            *c,
            Target {
                dynamic: true,
                ..Target::default()
            },
        );
    }
    world.run();

    let send = |(c, n): (world::C, u64)| {
        let address = world[c].links[0].address.clone();
        let s = world[c].sender("rpc");
        let mut properties = Vec::new();
        Properties {
            reply_to: Some(&address),
            ..Properties::default()
        }
        .encode(&mut properties);
        world[c].send(s, Msg::new(n).sections(&properties).bytes());
        (c, world[c].receiver(&address, 1), address)
    };

    let requesters = clients.into_iter().zip(numbers).map(send).collect();
    world.run();
    requesters
}
