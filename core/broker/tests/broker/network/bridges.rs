//! Bridges over lanes.

use super::{A, B, C, fresh, limit, send};
use crate::permissions::anycast::put_on_secret;
use crate::permissions::users;
use crate::world::{Mesh, Msg, address, mesh, meshes};
use packhorse_access::{PasswordHash, Users};
use packhorse_amqp10::codec::Properties;
use packhorse_broker::{
    Bridge, BridgeDirection, BridgeMode, Command, LaneFilter, LinkState, NetworkCommand,
    NetworkReply, Secret,
};
use packhorse_sasl::scram::Verifier;

fn on_demand(bridge: &mut Bridge) {
    (bridge.mode, bridge.direction) = (BridgeMode::Dynamic, BridgeDirection::Both);
}

fn enable(mesh: &mut Mesh, enabled: bool) {
    mesh.ask(
        A,
        NetworkCommand::BridgeEnable {
            name: "b".into(),
            enabled,
        },
    )
    .unwrap();
}

#[test]
fn patterns_and_direction_change_live_and_survive_a_restart() {
    meshes(2, |mesh| {
        mesh.bridge(A, B, |bridge| {
            (bridge.include, bridge.exclude) = (vec!["x.*".into()], vec!["x.no".into()])
        });
        ["x.1", "x.2", "x.no", "y"]
            .into_iter()
            .for_each(|queue| mesh[A].fill(queue, 0..5));
        assert_eq!(
            ["x.1", "x.2", "x.no", "y"].map(|queue| mesh.depths(queue)),
            [[0, 5], [0, 5], [5, 0], [5, 0]]
        );

        mesh[B].fill("z", 0..3);
        mesh.bridge(A, B, |bridge| {
            (bridge.include, bridge.direction) = (vec!["z".into()], BridgeDirection::Pull)
        });
        assert_eq!(mesh.depths("z"), [3, 0]);

        enable(mesh, false);
        mesh.crash(A);
        mesh[B].fill("z", 3..5);
        assert_eq!(
            (mesh.bridges(A)[0].state, mesh.depths("z")),
            (LinkState::Disabled, vec![3, 2])
        );

        enable(mesh, true);
        assert_eq!(mesh.consume(A, "z", 0), fresh(0..5));

        mesh.ask(A, NetworkCommand::BridgeRemove("b".into()))
            .unwrap();
        mesh.crash(A);
        assert_eq!(mesh.bridges(A), []);
    });
}

#[test]
fn a_configured_bridge_can_be_stopped_but_not_changed() {
    meshes(2, |mesh| {
        let mut bridge = Bridge::new("b", address(B));
        assert_eq!(
            mesh.ask(A, NetworkCommand::BridgePut(bridge.clone().into())),
            Err("invalid-bridge")
        );
        bridge.include = vec!["#".into()];
        mesh.options[A].network.bridges = vec![bridge.clone()];
        mesh.configure(A);
        assert_eq!(
            mesh.ask(A, NetworkCommand::BridgePut(bridge.into())),
            Err("bridge-in-config")
        );
        assert_eq!(
            mesh.ask(A, NetworkCommand::BridgeRemove("b".into())),
            Err("bridge-in-config")
        );
        enable(mesh, false);
        mesh.crash(A);
        mesh[A].fill("q", 0..2);
        assert_eq!(mesh.bridges(A)[0].traffic.backlog, 2);
    });
}

#[test]
fn a_full_queue_or_disk_stalls_visibly_and_resumes() {
    meshes(2, |mesh| {
        limit(mesh, B, "full", 10);
        mesh.bridge(A, B, |_| {});

        for queue in ["full", "free"] {
            send(
                mesh,
                A,
                queue,
                (0..50).map(|n| Msg::new(n).durable(n % 3 == 0)),
            );
        }
        mesh.pass(6_000);
        assert_eq!(
            [mesh.depths("full"), mesh.depths("free")],
            [[40, 10], [0, 50]]
        );
        assert_eq!(
            (mesh.stall(A), mesh[A].alarms()),
            (Some("target-full"), vec!["lane-stalled"])
        );
        assert_eq!(mesh.consume(B, "full", 0), fresh(0..50));

        mesh[B].memory.set_low_space(true);
        mesh[A].fill("free", 50..60);
        mesh.pass(100);
        assert_eq!(
            (mesh.stall(A), mesh.depths("free")),
            (Some("disk-full"), vec![10, 50])
        );

        mesh[B].memory.set_low_space(false);
        assert_eq!(mesh.consume(B, "free", 100), fresh(0..60));
        assert_eq!((mesh.stall(A), mesh[A].alarms()), (None, vec![]));
    });
}

#[test]
fn large_messages_keep_their_order_across_cuts_and_leave_no_file() {
    mesh(
        3,
        2,
        |_, _| {},
        |mesh| {
            mesh.bridge(A, B, |_| {});
            send(
                mesh,
                A,
                "q",
                [16, 5 << 20, 16, 1_100_000, 900_000]
                    .into_iter()
                    .zip(0..)
                    .map(|(size, n)| Msg::new(n).length(size)),
            );

            while mesh[B].memory.large_files() == 0 {
                mesh.turn();
            }
            mesh.cut(A);

            assert_eq!(mesh.consume(B, "q", 200), fresh(0..5));
            assert_eq!([A, B].map(|node| mesh[node].memory.large_files()), [0, 0]);
        },
    );
}

#[test]
fn an_unreadable_or_oversized_message_does_not_block_the_lane() {
    mesh(
        2,
        2,
        |node, config| config.max_message_bytes = [4 << 20, 1_200_000][node],
        |mesh| {
            send(
                mesh,
                A,
                "q",
                [16, 1_300_000, 16, 1_100_000, 16]
                    .into_iter()
                    .zip(0..)
                    .map(|(size, n)| Msg::new(n).length(size)),
            );
            mesh[A].memory.cut_large_files(300_000);
            mesh[A].errors_expected = true;

            mesh.bridge(A, B, |_| {});
            assert_eq!(mesh.consume(B, "q", 100), fresh([0, 2, 4]));
            assert_eq!(
                (mesh[A].queue("q").counters.damaged, mesh.depths("DLQ")),
                (1, vec![1, 0])
            );
        },
    );
}

#[test]
fn priority_time_to_live_and_delivery_count_travel() {
    meshes(2, |mesh| {
        send(mesh, A, "q", [Msg::new(0).priority(7).ttl(10_000)]);
        let c = mesh[A].client("failing");
        mesh[A][c].receiver("q", 1);
        mesh.pass(3_000);
        mesh[A].kill(c);
        mesh.start_on(B, packhorse_store::Memory::new(mesh[B].kind.shards, true));
        mesh.bridge(A, B, |_| {});
        mesh.pass(1_000);
        let c = mesh[B].client("consumer");
        let r = mesh[B][c].receiver("q", 1);
        mesh.run();
        let header = mesh[B][c].links[r].got[0].header();
        assert_eq!(
            (header.priority, header.ttl, header.delivery_count),
            (Some(7), Some(6_000), Some(1))
        );
    });
}

#[test]
fn static_bridges_in_a_ring_do_not_loop_and_respect_the_hop_limit() {
    meshes(3, |mesh| {
        [(A, B), (B, C), (C, A)]
            .into_iter()
            .for_each(|(from, to)| mesh.bridge(from, to, |bridge| bridge.max_hops = 1));
        mesh[A].fill("q", 0..5);
        assert_eq!(mesh.depths("q"), [0, 5, 0]);
        [(B, C), (C, A)]
            .into_iter()
            .for_each(|(from, to)| mesh.bridge(from, to, |_| {}));
        mesh.pass(5_000);
        assert_eq!(mesh.depths("q"), [0, 0, 5]);
        assert_eq!(mesh.consume(A, "q", 2_000), fresh(0..5));
    });
}

#[test]
fn demand_passes_through_a_broker_without_the_queue() {
    meshes(3, |mesh| {
        mesh[A].fill("q", 0..20);
        let c = mesh[C].client("consumer");
        let r = mesh[C][c].receiver("q", 3);
        mesh.bridge(B, C, on_demand);
        mesh.bridge(A, B, on_demand);
        mesh.pass(5_000);
        assert_eq!(
            (mesh[C][c].numbers(r), mesh.depths("q")),
            (vec![0, 1, 2], vec![17, 0, 3])
        );
        for _ in 0..4 {
            mesh[C][c].credit(r, 1);
            mesh[C][c].drain(r);
            mesh.pass(300);
        }
        assert!(mesh[C][c].numbers(r).starts_with(&[0, 1, 2, 3, 4]));
        let held = mesh[C][c].numbers(r).len();
        mesh[C][c].close();
        let mut all = mesh.consume(A, "q", 3_000);
        all.sort_unstable();
        assert_eq!(all, super::after_close(0..20, held));
    });
}

#[test]
fn stopping_a_bridge_or_broker_leaves_nothing_in_doubt() {
    for stops_broker in [false, true] {
        meshes(2, |mesh| {
            mesh.bridge(A, B, |_| {});
            mesh[A].fill("q", 0..1);
            mesh.run();
            mesh[A].fill("q", 1..100);
            assert_eq!(mesh[A].queue("q").counters.moving, 99);

            if stops_broker {
                mesh[B].stop();
            } else {
                mesh[A].command(
                    0,
                    Command::Network(NetworkCommand::BridgeRemove("b".into())),
                );
            }

            assert_eq!(mesh.depths("q").iter().sum::<u64>(), 100);
            assert_eq!(
                (
                    mesh[A].queue("q").counters.moving,
                    mesh[A].table_sizes()["peer sessions"]
                ),
                (0, 0)
            );
            assert_eq!(mesh[B].stopped.is_empty(), !stops_broker);
        });
    }
}

#[test]
fn deleted_queues_answer_from_their_tombstone_and_then_leave_no_lane() {
    meshes(2, |mesh| {
        let delete = || Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        };
        mesh.bridge(A, B, |_| {});
        mesh[A].fill("q", 0..1);
        mesh.run();
        mesh.muted = vec![B];
        mesh[A].fill("q", 1..5);
        assert_eq!(mesh.depths("q"), [4, 5]);
        mesh[B].ask(delete());
        mesh[A].fill("q", 5..8);
        mesh.crash(B);
        mesh.pass(3_000);
        assert_eq!(mesh.consume(B, "q", 0), fresh(5..8));
        assert_eq!([A, B].map(|node| mesh.lanes(node).len()), [1, 1]);
        mesh[A].ask(delete());
        assert_eq!([A, B].map(|node| mesh.lanes(node).len()), [0, 0]);
        assert_eq!(mesh.bridges(A)[0].traffic.confirmed_total, 8);
    });
}

#[test]
fn the_permissions_of_the_bridges_user_apply_live_at_the_peer() {
    let password = PasswordHash {
        argon2id: "secret".into(),
        scram: Verifier::new("secret", [1; 16]),
    };
    let with_rights = |rights| -> Users {
        let mut users = users(&[("bridge", rights)]);
        users.get_mut("bridge").unwrap().password = Some(password.clone());
        users
    };
    mesh(
        2,
        2,
        |_, _| {},
        |mesh| {
            mesh[B].fill("private", 0..2);
            mesh[B].set_users(with_rights("open=send,create"));
            mesh.bridge(A, B, |_| {});
            assert_eq!(mesh.stall(A), Some("login-refused"));
            mesh.bridge(A, B, |bridge| {
                (bridge.user, bridge.password) =
                    (Some("bridge".into()), Some(Secret::new("secret")));
                bridge.direction = BridgeDirection::Both;
            });
            ["open", "closed"]
                .into_iter()
                .for_each(|queue| mesh[A].fill(queue, 0..3));
            assert_eq!(
                ["open", "closed", "private"].map(|queue| mesh.depths(queue)),
                [[0, 3], [3, 0], [0, 2]]
            );
            assert_eq!(
                (mesh.stall(A), mesh[A].exists("private")),
                (Some("unauthorized"), false)
            );
            mesh[B].set_users(with_rights("closed=send,create"));
            mesh[A].fill("open", 3..5);
            let mut sender = Vec::new();
            Properties {
                user_id: Some(b"ann"),
                ..Properties::default()
            }
            .encode(&mut sender);
            send(
                mesh,
                A,
                "closed",
                [Msg::new(3).sections(&sender), Msg::new(4)],
            );
            mesh.pass(3_000);
            assert_eq!(
                ["open", "closed", "DLQ"].map(|queue| mesh.depths(queue)),
                [[2, 3], [0, 4], [1, 0]]
            );
            mesh[B].set_users(with_rights("admin"));
            mesh.pass(3_000);
            assert_eq!(
                ["open", "closed", "private"].map(|queue| mesh.depths(queue)),
                [[0, 5], [0, 4], [2, 0]]
            );

            mesh[B].set_users(with_rights("#=send,create"));
            mesh.bridge(A, B, |bridge| {
                (bridge.user, bridge.password) =
                    (Some("bridge".into()), Some(Secret::new("secret")));
            });
            // A dead letter that is refused stays where it is, and gets another chance later.
            send(mesh, A, "DLQ", [Msg::new(5).sections(&sender), Msg::new(6)]);
            assert_eq!(mesh.depths("DLQ"), [1, 2]);
            mesh[B].set_users(with_rights("admin"));
            mesh.pass(31_000);
            assert_eq!(mesh.depths("DLQ"), [0, 3]);
        },
    );
}

#[test]
#[ignore = "needs an optimized build"]
fn idle_lanes_cost_nothing_even_when_the_bridge_reconnects() {
    mesh(
        4,
        2,
        |_, _| {},
        |mesh| {
            let c = mesh[A].client("producer");
            for queue in 0..1_200 {
                let s = mesh[A][c].sender(&format!("q{queue}"));
                mesh[A][c].send(s, Msg::new(0).bytes());
            }

            mesh.bridge(A, B, |_| {});
            mesh.pass(2_000);
            assert_eq!(mesh.bridges(A)[0].traffic.confirmed_total, 1_200);

            mesh.traffic.clear();
            mesh.cut(A);
            let wakeups = mesh.pass(60_000);

            assert!(
                wakeups < 80 && mesh.traffic.len() < 5_000,
                "{wakeups} wakeups, {} bytes",
                mesh.traffic.len()
            );
            assert_eq!(
                (
                    mesh.bridges(A)[0].connects_total,
                    mesh[A].table_sizes()["lane visit schedule"]
                ),
                (2, 0)
            );
        },
    );
}

#[test]
fn pages_list_every_lane_once() {
    meshes(2, |mesh| {
        mesh.bridge(A, B, |bridge| bridge.direction = BridgeDirection::Both);
        (0..24).for_each(|n| mesh[n % 2].fill(&format!("q{}", n / 2), 0..1));

        let mut filter = LaneFilter {
            limit: Some(5),
            ..LaneFilter::default()
        };
        let mut listed = Vec::new();
        for page in 0..5 {
            let Ok(NetworkReply::Lanes { lanes, more }) =
                mesh.ask(A, NetworkCommand::LaneList(filter.clone()))
            else {
                panic!("no page")
            };
            assert_eq!(more, page < 4);
            filter.after = lanes.last().map(|lane| lane.id.clone());
            listed.extend(lanes);
        }

        assert_eq!((listed.len(), &listed), (24, &mesh.lanes(A)));

        (filter.after, filter.id) = (None, Some(listed[21].id.clone()));
        let found = NetworkReply::Lanes {
            lanes: vec![listed.remove(21)],
            more: false,
        };
        assert_eq!(mesh.ask(A, NetworkCommand::LaneList(filter)), Ok(found));
    });
}

#[test]
fn demand_passes_a_consumer_without_credit() {
    meshes(3, |mesh| {
        [(A, B), (B, C)]
            .into_iter()
            .for_each(|(from, to)| mesh.bridge(from, to, on_demand));
        mesh[A].fill("q", 0..5);
        let stuck = mesh[B].client("stuck");
        mesh[B][stuck].receiver("q", 1);
        mesh.run();
        assert_eq!(mesh.consume(C, "q", 1_000), fresh(1..5));
    });
}

#[test]
fn the_source_hears_of_a_deletion_only_when_it_is_durable() {
    meshes(2, |mesh| {
        mesh.bridge(A, B, |_| {});
        mesh[A].fill("q", 0..1);
        [false, true]
            .into_iter()
            .for_each(|enabled| enable(mesh, enabled));
        let c = mesh[B].client("consumer");
        mesh[B][c].receiver("q", 0);
        mesh.run();
        mesh[B].hold_store();
        mesh[B].command(
            0,
            Command::QueueDelete {
                name: "q".into(),
                force: true,
                by: None,
            },
        );
        assert_eq!(mesh.lanes(A).len(), 1);
        mesh[B].free_store();
        assert_eq!(mesh.lanes(A).len(), 0);
    });
}

#[test]
fn no_bridge_takes_the_messages_of_an_exclusive_queue() {
    meshes(2, |mesh| {
        let mut owner = crate::amqp091::client::Rabbit::connect(&mut mesh[B]);
        owner.expect(
            &mut mesh[B],
            "queue private +exclusive; queue shared; send - private x; send - shared y",
            "",
        );

        mesh.bridge(A, B, |bridge| bridge.direction = BridgeDirection::Pull);
        mesh.pass(1_000);

        assert_eq!(mesh.depths("shared"), [1, 0]);
        owner.drain(&mut mesh[B], "private", "x");
    });
}

#[test]
fn a_lane_needs_the_right_on_an_anycast_address() {
    let mut accounts = users(&[("bridge", "q=send,create")]);
    accounts.get_mut("bridge").unwrap().password = Some(PasswordHash {
        argon2id: "secret".into(),
        scram: Verifier::new("secret", [1; 16]),
    });

    mesh(
        2,
        2,
        |_, _| {},
        |mesh| {
            mesh[B].set_users(accounts.clone());
            mesh.bridge(A, B, |bridge| {
                bridge.user = Some("bridge".into());
                bridge.password = Some(Secret::new("secret"));
            });
            mesh[A].fill("q", 0..3);
            assert_eq!(mesh.depths("q"), [0, 3]);

            put_on_secret(&mut mesh[B], "q");
            mesh[A].fill("q", 3..5);
            mesh.pass(3_000);
            assert_eq!(mesh.depths("q"), [2, 3]);
        },
    );
}
