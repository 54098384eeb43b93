//! A broker that has served on its own joins a cluster only if their definitions agree.

use super::life_cycle::readiness;
use super::{A, B, C, unsubscribe_at};
use crate::address_settings::{change, declaration, declare};
use crate::amqp091::client::Rabbit;
use crate::permissions::users;
use crate::topics::{GLOBAL, Sub, TOPIC, URGENT};
use crate::world::{Mesh, address, meshes};
use packhorse_access::Users;
use packhorse_broker::{Command, NetworkCommand, NetworkReply, StoredUsers, UserCommand};
use packhorse_model::BrokerId;
use packhorse_store::{Memory, OtherNode};

const LIMIT: &str = "max_messages=4 full=drop-oldest";

fn join(mesh: &mut Mesh, node: usize) {
    mesh.join(node, "main", "secret");
    mesh.pass(3_000);
}

/// Runs a test on a cluster of A and B. C is not in it yet.
fn clusters(test: impl Fn(&mut Mesh)) {
    meshes(3, |mesh| {
        [A, B].into_iter().for_each(|node| join(mesh, node));
        test(mesh);
    });
}

fn run(mesh: &mut Mesh, node: usize, commands: &str) -> String {
    let mut client = Rabbit::connect(&mut mesh[node]);
    client.write(&mut mesh[node], commands);
    mesh.pass(1_000);
    client.exchange(&mut mesh[node], "")
}

#[track_caller]
fn assert_stays_out(mesh: &mut Mesh, conflict: &str) {
    assert_eq!(
        [A, B, C].map(|node| readiness(mesh, node)),
        ["ready", "ready", "definition-conflict"]
    );
    assert!(mesh[C].alarms().contains(&"definition-conflict") && mesh[C].logged(conflict));

    let stall = mesh.cluster(C).peers.remove(0).stall.unwrap();
    assert!(stall.text.contains(conflict), "{}", stall.text);
    assert_eq!(
        mesh.cluster(A).peers.len(),
        1,
        "the cluster does not count it as a node that is down"
    );
}

#[track_caller]
fn assert_joins(mesh: &mut Mesh) {
    mesh.pass(40_000);
    assert_eq!((readiness(mesh, C), mesh[C].alarms()), ("ready", vec![]));
    assert_eq!(mesh.cluster(B).peers.len(), 2);
}

#[test]
fn another_selector_keeps_a_broker_out_and_its_unsubscription_does_not_reach_the_cluster() {
    clusters(|mesh| {
        GLOBAL.take_at(mesh, A, "x");
        mesh.fill(A, TOPIC, 0..2);
        let own = Sub {
            selector: Some("JMSPriority < 9"),
            ..GLOBAL
        };
        own.take(&mut mesh[C], "x");
        mesh.fill(C, TOPIC, 2..5);

        join(mesh, C);
        assert_eq!(mesh.depths("t::s"), [2, 0, 3]);
        assert_stays_out(mesh, "subscription \"s\"");
        mesh.fill(C, TOPIC, [5]);
        assert_eq!(own.take_at(mesh, C, "x"), [2, 3, 4, 5]);

        let c = mesh[C].client("remover");
        assert_eq!(unsubscribe_at(mesh, C, c, GLOBAL.name), "");
        assert_joins(mesh);
        assert_eq!(GLOBAL.take_at(mesh, C, "x"), [0, 1]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_lower_limit_on_either_side_keeps_a_broker_out_until_the_settings_agree() {
    for (limited, full) in [(A, C), (C, A)] {
        clusters(|mesh| {
            mesh.execute(limited, declaration("q", LIMIT));
            super::send(mesh, full, "q", (0..50).map(crate::world::Msg::new));

            join(mesh, C);
            assert_eq!(mesh.depths("q")[full], 50);
            mesh.crash(C);
            mesh.pass(15_000);
            assert_stays_out(mesh, "queue \"q\"");

            mesh.execute(limited, change("q", "max_messages full"));
            assert_joins(mesh);
            assert_eq!(mesh.consume(B, "q", 1_000).len(), 50);
        });
    }
}

#[test]
fn the_only_node_of_a_cluster_is_compared_like_a_single_broker() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", LIMIT));
        mesh.options[C] = mesh.options[A].clone();
        let cluster = mesh.options[C].network.cluster.as_mut().unwrap();
        (cluster.seeds, cluster.advertise) = (Vec::new(), Some(address(C)));
        mesh.configure(C);
        mesh.fill(C, "q", 0..50);

        join(mesh, C);
        assert_eq!(mesh.depths("q"), [0, 0, 50]);
        assert_stays_out(mesh, "queue \"q\"");
    });
}

#[test]
fn a_declaration_that_would_delete_the_other_sides_queue_keeps_a_broker_out() {
    clusters(|mesh| {
        run(mesh, A, "queue q; send - q x; exchange e fanout");
        run(mesh, C, "queue q +auto-delete; exchange e direct");

        join(mesh, C);
        assert_stays_out(mesh, "queue declaration \"q\"");
        assert_stays_out(mesh, "exchange \"e\"");
    });
}

#[test]
fn what_one_side_has_deleted_earlier_stays_for_the_other() {
    clusters(|mesh| {
        run(mesh, A, "queue theirs; bind amq.direct theirs theirs");
        run(
            mesh,
            C,
            "queue own; bind amq.direct own own; queue theirs; bind amq.direct theirs theirs; delete theirs",
        );
        run(mesh, A, "queue own; bind amq.direct own own; delete own");
        GLOBAL.take(&mut mesh[C], "x");
        mesh.fill(C, TOPIC, 0..3);
        mesh.pass(1_000);
        Sub {
            selector: URGENT,
            ..GLOBAL
        }
        .take_at(mesh, A, "x");
        let c = mesh[A].client("remover");
        unsubscribe_at(mesh, A, c, GLOBAL.name);

        join(mesh, C);
        assert_joins(mesh);

        assert_eq!(GLOBAL.take_at(mesh, B, "x"), [0, 1, 2]);
        assert_eq!(
            run(
                mesh,
                B,
                "send amq.direct own x +mandatory; send amq.direct theirs y +mandatory"
            ),
            ""
        );
    });
}

#[test]
fn a_new_node_does_not_carry_the_definitions_of_a_refused_broker_into_the_cluster() {
    meshes(3, |mesh| {
        join(mesh, A);
        super::send(mesh, A, "q", (0..50).map(crate::world::Msg::new));
        declare(&mut mesh[C], "q", LIMIT);
        join(mesh, C);

        mesh.options[B] = mesh.options[C].clone();
        let cluster = mesh.options[B].network.cluster.as_mut().unwrap();
        (cluster.seeds, cluster.advertise) = (vec![address(C), address(A)], Some(address(B)));
        mesh.configure(B);
        mesh.pass(15_000);

        assert_eq!(mesh.depths("q"), [50, 0, 0]);
        assert_stays_out(mesh, "queue \"q\"");

        mesh.execute(
            C,
            Command::QueueDelete {
                name: "q".into(),
                force: false,
                by: None,
            },
        );
        assert_joins(mesh);
        assert_eq!(mesh.depths("q"), [50, 0, 0]);
    });
}

/// Returns the other side's settings that could remove a node's messages.
fn hazards(mesh: &mut Mesh, node: usize) -> Vec<String> {
    let Ok(NetworkReply::Catalog(report)) = mesh.ask(node, NetworkCommand::Catalog) else {
        panic!("no report");
    };
    let conflicts = report.conflicts.into_iter();
    let mut hazards =
        Vec::from_iter(conflicts.filter_map(|conflict| Some(conflict.hazard?.setting)));
    hazards.sort();
    hazards
}

#[test]
fn each_side_learns_which_settings_of_the_other_could_remove_its_messages() {
    for (strict, lenient) in [(A, C), (C, A)] {
        clusters(|mesh| {
            for (queue, strict_settings, lenient_settings) in [
                ("short", LIMIT, "max_messages=9 full=drop-oldest"),
                (
                    "dropping",
                    "max_bytes=9999 full=drop-oldest",
                    "max_bytes=9999 full=block",
                ),
                ("keyed", "last_value_key=k", "max_deliveries=3"),
                (
                    "rejecting",
                    "max_messages=1 full=reject",
                    "max_deliveries=3",
                ),
            ] {
                mesh.execute(strict, declaration(queue, strict_settings));
                mesh.execute(lenient, declaration(queue, lenient_settings));
            }
            run(mesh, strict, "queue q +auto-delete");
            run(mesh, lenient, "queue q");

            join(mesh, C);
            assert_eq!(hazards(mesh, strict), [""; 0]);
            assert_eq!(
                hazards(mesh, lenient),
                [
                    "auto-delete",
                    "last_value_key = k",
                    "max_bytes = 9999",
                    "max_messages = 4"
                ]
            );
        });
    }
}

/// Returns the number of conflicts that are left.
fn resolve(mesh: &mut Mesh, at: usize, from: &str) -> Result<usize, &'static str> {
    let command = NetworkCommand::ResolveConflicts {
        from: from.into(),
        name: None,
    };
    match mesh.ask(at, command)? {
        NetworkReply::Catalog(report) => Ok(report.conflicts.len()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn nothing_enters_the_cluster_until_the_side_that_gives_way_resolves_the_conflicts() {
    for (loser, winner, from, kind) in [(C, A, "a", "fanout"), (A, C, "c", "direct")] {
        clusters(|mesh| {
            run(mesh, A, "exchange e fanout");
            run(
                mesh,
                C,
                "exchange e direct; queue own; bind e own k; send - own x",
            );
            join(mesh, C);
            assert!(!mesh[A].exists("own"));

            let Ok(NetworkReply::Catalog(report)) = mesh.ask(loser, NetworkCommand::Catalog) else {
                panic!("no report")
            };
            assert_eq!(
                (report.conflicts[0].kind, &*report.conflicts[0].name),
                ("exchange", "e")
            );
            assert_eq!(resolve(mesh, loser, "z"), Err("node-not-found"));
            assert_eq!(resolve(mesh, winner, from), Err("resolve-elsewhere"));
            assert_eq!(resolve(mesh, loser, from), Ok(0));
            assert_joins(mesh);

            for node in [B, C] {
                run(mesh, node, &format!("exchange e {kind}; send e k y"));
            }
            assert_eq!(mesh.depths("own"), [0, 0, 3]);
        });
    }
}

#[test]
fn resolving_replaces_no_subscription() {
    clusters(|mesh| {
        GLOBAL.take_at(mesh, A, "x");
        Sub {
            selector: URGENT,
            ..GLOBAL
        }
        .take(&mut mesh[C], "x");
        join(mesh, C);

        assert_eq!(resolve(mesh, C, "a"), Ok(1));
        mesh.pass(15_000);
        assert_stays_out(mesh, "subscription \"s\"");
    });
}

#[test]
fn a_broker_keeps_its_bindings_when_it_enters_the_log_of_a_database() {
    for has_other_node in [true, false] {
        meshes(2, |mesh| {
            mesh.log().behavior.is_database = true;
            mesh.options[A].network.shares_database = true;
            join(mesh, A);
            run(mesh, B, "queue q; bind amq.direct q k");

            mesh.options[B].network.shares_database = true;
            if has_other_node {
                mesh.options[B].network.other_nodes = vec![OtherNode {
                    broker: BrokerId([1; 16]),
                    subscriptions: Vec::new(),
                    virtual_queues: Vec::new(),
                }];
            } else {
                mesh.isolated.push(A);
            }
            join(mesh, B);

            assert_eq!(readiness(mesh, B), "ready");
            assert_eq!(run(mesh, B, "send amq.direct k x +mandatory"), "");
            assert_eq!(mesh.depths("q"), [0, 1]);
            assert!(mesh[A].exists("q"));
        });
    }
}

#[test]
fn a_member_brings_back_what_it_has_added_without_its_cluster_and_nothing_else() {
    clusters(|mesh| {
        join(mesh, C);
        run(
            mesh,
            A,
            "queue old; queue gone; bind amq.direct old unbound",
        );
        mesh.options[C].network.cluster = None;
        mesh.crash(C);
        mesh.pass(10_000);

        run(
            mesh,
            C,
            "exchange e fanout; queue new; bind e new k; bind e old k; bind e gone k",
        );
        run(mesh, A, "delete gone; unbind amq.direct old unbound");
        mesh.crash(C);
        join(mesh, C);
        assert_joins(mesh);

        let sends = "queue gone; send e k x; send amq.direct unbound y +mandatory";
        assert_eq!(run(mesh, B, sends), "returned:y");
        assert_eq!(
            ["new", "old", "gone"].map(|queue| mesh.depths(queue)[B]),
            [1, 1, 0]
        );
    });
}

#[test]
fn an_exclusive_queue_keeps_its_messages_and_its_owner_when_its_broker_joins() {
    clusters(|mesh| {
        run(mesh, A, "exchange e fanout");
        run(mesh, C, "exchange e direct");
        join(mesh, C);
        let owner = Rabbit::connect(&mut mesh[C]);
        owner.write(&mut mesh[C], "queue q +exclusive; send - q x");
        mesh.pass(1_000);

        assert_eq!(resolve(mesh, C, "a"), Ok(0));
        assert_joins(mesh);
        assert_eq!(mesh.depths("q"), [0, 0, 1]);

        mesh[C].cut_pipe(owner.pipe, packhorse_broker::Lost::Eof);
        mesh.pass(1_000);
        assert!(!mesh[A].exists("q"));
    });
}

/// Starts a node with a users file.
fn start_with_users(mesh: &mut Mesh, node: usize, users: Users) {
    mesh[node].set_users(users.clone());
    mesh.options[node].network.shares_users = true;
    mesh.join(node, "main", "secret");
    let file = Box::new(StoredUsers {
        users,
        revision: None,
    });
    mesh.ask(
        node,
        NetworkCommand::Users(UserCommand::Exchange(Some(file))),
    )
    .unwrap();
}

/// Lets time pass while the nodes' shells follow their catalogs. Returns the users of each.
fn settle_users<const N: usize>(mesh: &mut Mesh, nodes: [usize; N]) -> [Users; N] {
    let mut round = || {
        mesh.pass(500);
        nodes.map(|node| {
            let reply = mesh.ask(node, NetworkCommand::Users(UserCommand::Read));
            mesh[node].command(
                0,
                Command::Network(NetworkCommand::Users(UserCommand::Watch)),
            );
            match reply {
                Ok(NetworkReply::Users(stored)) => stored.users,
                other => panic!("{other:?}"),
            }
        })
    };
    for _ in 0..30 {
        round();
    }
    round()
}

#[test]
fn another_administrator_of_the_same_name_keeps_a_broker_out_and_both_logins_stay() {
    let mut from_settings = users(&[("admin", "admin")]);
    from_settings.get_mut("admin").unwrap().id = StoredUsers::FIRST_ADMIN_ID;
    let mut own = users(&[("admin", "admin")]);
    own.get_mut("admin")
        .unwrap()
        .password
        .as_mut()
        .unwrap()
        .argon2id = "other".into();

    meshes(2, |mesh| {
        start_with_users(mesh, A, from_settings.clone());
        start_with_users(mesh, B, own.clone());
        assert_eq!(
            settle_users(mesh, [A, B]),
            [from_settings.clone(), own.clone()]
        );
        assert_eq!(readiness(mesh, B), "definition-conflict");
        assert!(mesh[B].logged("user \"admin\""));

        assert_eq!(resolve(mesh, B, "a"), Ok(0));
        assert_eq!(
            settle_users(mesh, [A, B]),
            [from_settings.clone(), from_settings.clone()]
        );
        assert_eq!(readiness(mesh, B), "ready");
    });
}

#[test]
fn a_wiped_node_with_an_old_users_file_brings_back_no_user() {
    let present = users(&[("ann", "admin")]);
    for is_abandoned in [false, true] {
        meshes(2, |mesh| {
            for node in [A, B] {
                start_with_users(mesh, node, present.clone());
            }
            settle_users(mesh, [A, B]);

            mesh.isolated.push(B);
            mesh.options[B].network.cluster = None;
            let empty = Memory::new(mesh[B].kind.shards, true);
            empty.set_broker(BrokerId([9; 16]));
            mesh.start_on(B, empty);
            if is_abandoned {
                mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
                    .unwrap();
            }

            mesh.isolated.clear();
            start_with_users(mesh, B, users(&[("ann", "admin"), ("removed", "admin")]));
            if !is_abandoned {
                // Of two voters, one is lost.
                mesh.pass(5_000);
                assert_eq!(readiness(mesh, B), "not-joined");
                mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
                    .unwrap();
            }

            assert_eq!(
                settle_users(mesh, [A, B]),
                [present.clone(), present.clone()]
            );
            assert_eq!(readiness(mesh, B), "ready");
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn what_a_guest_has_defined_on_a_wiped_node_needs_the_consent_of_a_member() {
    let present = users(&[("ann", "admin")]);
    for (resolver, from) in [(A, "b"), (B, "a")] {
        meshes(3, |mesh| {
            for node in [A, B, C] {
                start_with_users(mesh, node, present.clone());
            }
            settle_users(mesh, [A, B, C]);

            mesh.isolated.push(B);
            mesh.options[B].network.cluster = None;
            let empty = Memory::new(mesh[B].kind.shards, true);
            empty.set_broker(BrokerId([9; 16]));
            mesh.start_on(B, empty);
            run(mesh, B, "queue spy; bind amq.direct spy secret");

            mesh.isolated.clear();
            start_with_users(mesh, B, present.clone());
            settle_users(mesh, [A, B, C]);
            assert_eq!(readiness(mesh, B), "definition-conflict");
            assert!(!mesh[A].exists("spy"));

            resolve(mesh, resolver, from).unwrap();
            assert_eq!(settle_users(mesh, [A, B, C])[B], present);
            assert_eq!(readiness(mesh, B), "ready");
            assert_eq!(mesh[A].exists("spy"), resolver == A);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn the_first_use_on_a_node_that_is_cut_off_makes_nobody_the_owner_of_anothers_queue() {
    const RIGHTS: &str = "#=create,send,receive";
    let present = users(&[("ann", "admin"), ("owner", RIGHTS), ("other", RIGHTS)]);
    meshes(3, |mesh| {
        for node in [A, B, C] {
            start_with_users(mesh, node, present.clone());
        }
        settle_users(mesh, [A, B, C]);
        for node in [A, B, C] {
            mesh[node].set_users(present.clone());
        }
        let delete_as = |mesh: &mut Mesh, user| {
            let mut client = Rabbit::connect_as(&mut mesh[C], user);
            client.write(&mut mesh[C], "delete q");
            mesh.pass(1_000);
            client.exchange(&mut mesh[C], "")
        };

        let early = mesh[C].stomp("login:other passcode:secret");
        mesh.isolated.push(C);
        mesh.cut(C);
        mesh.pass(4_000);
        Rabbit::connect_as(&mut mesh[B], "owner").write(&mut mesh[B], "queue q");
        early.expect(&mut mesh[C], "SEND destination:q|x", "");
        mesh.pass(1_000);
        assert!(!mesh[C].exists("q"), "the connection is paused");

        mesh.isolated.clear();
        mesh.pass(15_000);
        assert_eq!(delete_as(mesh, "other"), "403");

        mesh.crash(C);
        start_with_users(mesh, C, present.clone());
        settle_users(mesh, [A, B, C]);
        mesh.pass(15_000);
        assert_eq!(delete_as(mesh, "other"), "403");
        delete_as(mesh, "owner");
        assert!(!mesh[A].exists("q"));
    });
}
