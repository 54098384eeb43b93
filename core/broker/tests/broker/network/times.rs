//! Expiry and delay over lanes and plain bridges.

use super::{A, B, send};
use crate::timers::{delayed, expiring_at, take};
use crate::world::{Mesh, meshes};
use packhorse_broker::BridgeProtocol;

/// Fault scenario FS-18.
#[test]
fn a_message_keeps_its_times_and_its_original_address_over_a_bridge() {
    for is_plain in [false, true] {
        meshes(2, |mesh| {
            mesh.bridge(A, B, |bridge| {
                bridge.include = vec!["q".into()];
                bridge.protocol = if is_plain {
                    BridgeProtocol::Amqp
                } else {
                    bridge.protocol
                };
            });

            let now = mesh[A].now.wall_ms;
            send(
                mesh,
                A,
                "q",
                [
                    delayed(1, 2_000),
                    expiring_at(2, now + 2_000),
                    expiring_at(3, now + (1 << 33)),
                ],
            );

            mesh.pass(1_900);
            assert_eq!(mesh.depths("q"), [1, 2]);
            mesh.pass(300);
            assert_eq!(take(&mut mesh[B], "q"), [3, 1]);

            let c = mesh[B].client("c");
            let r = mesh[B][c].receiver("Expiry", 9);
            mesh.run();

            let [got] = &mesh[B][c].links[r].got[..] else {
                panic!("one message expires")
            };
            assert_eq!(
                got.annotation("x-opt-packhorse-original-address")
                    .as_deref(),
                Some("q")
            );
            assert_eq!(
                (got.number(), got.view().properties().absolute_expiry_time),
                (2, None)
            );
        });
    }
}

/// Opens a lane from `A` to `B`, whose clocks differ by an hour, and leaves it idle.
fn idle_lane(mesh: &mut Mesh) {
    mesh[B].now.wall_ms += 3_600_000;
    mesh[B].now.mono_us += 1_234_567;
    mesh.bridge(A, B, |bridge| bridge.include = vec!["q".into()]);
    let now = mesh[A].now.wall_ms;
    send(mesh, A, "q", [expiring_at(0, now + 1_000)]);
    mesh.pass(900);
    assert_eq!(take(&mut mesh[B], "q"), [0]);
    mesh.pass(60_000);
}

#[test]
fn time_on_a_frozen_link_counts_against_the_time_to_live() {
    meshes(2, |mesh| {
        idle_lane(mesh);
        let c = mesh[B].client("waiting");
        let r = mesh[B][c].receiver("q", 1);
        mesh.run();

        mesh.muted.push(A);
        let now = mesh[A].now.wall_ms;
        send(
            mesh,
            A,
            "q",
            [1_000, 7_000, 7_000]
                .into_iter()
                .zip(1..)
                .map(|(ms, n)| expiring_at(n, now + ms)),
        );
        mesh.pass(6_000);
        assert_eq!(mesh.depths("q"), [3, 0]);

        mesh.muted.clear();
        mesh.pass(999);
        assert_eq!(
            mesh[B][c].links[r]
                .got
                .iter()
                .map(|got| got.number())
                .collect::<Vec<_>>(),
            [2]
        );
        assert_eq!(mesh.depths("Expiry"), [0, 1]);

        mesh.pass(50);
        assert_eq!(mesh.depths("Expiry"), [0, 2]);
    });
}
