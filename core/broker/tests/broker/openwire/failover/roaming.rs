//! Client ids, joins and replays at another node of a cluster.

use crate::any_node::xa::{clusters, heal, isolate};
use crate::openwire::client::*;
use crate::world::Mesh;
use packhorse_openwire::TransactionOperation::{self, *};
use packhorse_openwire::{Command, ConnectionInfo, Message, ProducerInfo, SessionId, SessionInfo};

pub(super) const STEPS: [TransactionOperation; 3] = [End, Prepare, CommitTwoPhase];

pub(super) fn call<'a>(
    mesh: &mut Mesh,
    node: usize,
    jms: &mut Jms,
    command: impl Into<Command<'a>>,
) -> String {
    let id = jms.request(&mut mesh[node], command);
    mesh.run();
    if jms.result(&mut mesh[node], id) == PENDING {
        mesh.pass(9_000);
    }
    jms.result(&mut mesh[node], id).into()
}

/// As [`Jms::connect`], while the other nodes run too, because the client id is a claim in the log.
pub(in crate::openwire) fn connect_at(mesh: &mut Mesh, node: usize, name: &'static str) -> Jms {
    log_in(mesh, node, name, false)
}

pub(super) fn log_in(
    mesh: &mut Mesh,
    node: usize,
    name: &'static str,
    failover_reconnect: bool,
) -> Jms {
    let mut jms = Jms::negotiated(&mut mesh[node], name);
    assert_eq!(
        call(
            mesh,
            node,
            &mut jms,
            ConnectionInfo {
                failover_reconnect,
                ..login(name)
            }
        ),
        OK
    );

    jms.tell(
        &mut mesh[node],
        SessionInfo {
            session_id: SessionId {
                connection_id: name.into(),
                value: 1,
            },
        },
    );
    jms.ok(
        &mut mesh[node],
        ProducerInfo {
            producer_id: producer(1),
            ..ProducerInfo::default()
        },
    );

    jms
}

pub(super) fn run(
    mesh: &mut Mesh,
    node: usize,
    jms: &mut Jms,
    name: &str,
    steps: &[TransactionOperation],
) -> String {
    assert_eq!(call(mesh, node, jms, txn(Begin, branch(name))), OK);
    jms.tell(
        &mut mesh[node],
        Message {
            transaction_id: branch(name),
            ..message("out", 9)
        },
    );
    mesh.run();
    Vec::from_iter(
        steps
            .iter()
            .map(|step| call(mesh, node, jms, txn(*step, branch(name)))),
    )
    .join(", ")
}

#[test]
fn a_client_id_moves_when_its_holder_has_closed() {
    clusters(2, |mesh| {
        let mut holder = connect_at(mesh, 0, "c");
        let mut rival = Jms::negotiated(&mut mesh[1], "d");
        let info = || ConnectionInfo {
            client_id: Some("c".into()),
            ..login("d")
        };
        assert_eq!(
            call(mesh, 1, &mut rival, info()),
            "javax.jms.InvalidClientIDException"
        );
        holder.close(&mut mesh[0]);
        assert_eq!(call(mesh, 1, &mut rival, info()), OK);
    });
}

#[test]
fn a_replay_fences_the_old_socket_and_is_answered_from_what_the_owner_knows() {
    for done in 0..=3 {
        clusters(2, |mesh| {
            let mut old = connect_at(mesh, 0, "c");
            run(mesh, 0, &mut old, "x", &STEPS[..done]);
            let mut new = log_in(mesh, 1, "c", true);
            assert!(old.is_closed(&mut mesh[0]));
            let expected = if done < 2 {
                "ok, xa 101, xa -4"
            } else {
                "ok, vote 0, ok"
            };
            assert_eq!(run(mesh, 1, &mut new, "x", &STEPS), expected);
            assert_eq!(mesh.depths("out"), [u64::from(done >= 2), 0]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_replay_fails_while_the_owner_is_down_and_a_new_branch_does_not() {
    clusters(3, |mesh| {
        mesh.spread();
        let mut old = connect_at(mesh, 0, "c");
        run(mesh, 0, &mut old, "x", &STEPS[..2]);
        isolate(mesh, 0);
        mesh.crash(0);
        let mut new = log_in(mesh, 1, "c", true);
        assert_eq!(run(mesh, 1, &mut new, "x", &STEPS), "xa -7, xa -7, xa -7");
        assert_eq!(run(mesh, 1, &mut new, "y", &STEPS), "ok, vote 0, ok");
        assert_eq!(call(mesh, 1, &mut new, txn(Recover, None)), "xa -7");
        heal(mesh);
        assert_eq!(call(mesh, 1, &mut new, txn(Recover, None)), "1 xids");
        assert_eq!(
            call(mesh, 1, &mut new, txn(CommitTwoPhase, branch("x"))),
            OK
        );
        assert_eq!(mesh.depths("out"), [1, 1, 0]);
    });
}

#[test]
fn a_join_begins_no_second_branch_even_after_the_owner_has_lost_the_first() {
    clusters(2, |mesh| {
        let mut first = connect_at(mesh, 0, "c");
        let mut second = connect_at(mesh, 1, "d");
        run(mesh, 0, &mut first, "x", &[End]);
        assert_eq!(call(mesh, 1, &mut second, txn(Begin, branch("x"))), "xa -6");
        mesh.crash(0);
        assert_eq!(
            call(mesh, 1, &mut second, txn(Begin, branch("x"))),
            "xa 101"
        );
    });
}

#[test]
fn a_join_at_the_restarted_owner_does_not_commit_the_rest_of_the_branch() {
    for (nodes, replays) in [(2, false), (3, false), (3, true)] {
        clusters(nodes, |mesh| {
            let mut first = connect_at(mesh, 0, "c");
            assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
            mesh.crash(0);

            let mut second = log_in(mesh, 0, "d", replays);
            for number in [2, 3] {
                assert_ne!(work(mesh, 0, &mut second, "x", number), OK);
            }
            assert_ne!(
                call(mesh, 0, &mut second, txn(CommitOnePhase, branch("x"))),
                OK
            );
            assert_eq!(mesh.depths("out"), vec![0; nodes]);
        });
    }
}

#[test]
fn one_scan_lists_more_branches_than_a_call_carries() {
    crate::world::mesh(
        0,
        2,
        |_, _| {},
        |mesh| {
            let mut owner = connect_at(mesh, 0, "c");

            for number in 1..=1_050 {
                let name = number.to_string();
                owner.tell(&mut mesh[0], txn(Begin, branch(&name)));
                owner.tell(
                    &mut mesh[0],
                    Message {
                        transaction_id: branch(&name),
                        ..message("out", 9)
                    },
                );
                [End, Prepare]
                    .into_iter()
                    .for_each(|step| owner.tell(&mut mesh[0], txn(step, branch(&name))));
                if number % 50 == 0 {
                    mesh[0].run();
                }
            }

            (0..2).for_each(|node| mesh.join(node, "main", "secret"));
            let mut manager = connect_at(mesh, 1, "d");
            assert_eq!(call(mesh, 1, &mut manager, txn(Recover, None)), "1050 xids");
        },
    );
}

/// Sends a message in a branch without waiting for the begin, as activemq-client does. Returns the
/// end's command id.
pub(super) fn send_in_branch(
    mesh: &mut Mesh,
    node: usize,
    jms: &mut Jms,
    name: &str,
    number: i64,
) -> i32 {
    jms.tell(&mut mesh[node], txn(Begin, branch(name)));
    jms.tell(
        &mut mesh[node],
        Message {
            transaction_id: branch(name),
            ..message("out", number)
        },
    );
    jms.request(&mut mesh[node], txn(End, branch(name)))
}

/// As [`send_in_branch`], and returns the result of the end, which Atomikos only logs.
pub(super) fn work(mesh: &mut Mesh, node: usize, jms: &mut Jms, name: &str, number: i64) -> String {
    let end = send_in_branch(mesh, node, jms, name, number);
    mesh.pass(10_000);
    jms.result(&mut mesh[node], end).into()
}

#[test]
fn work_that_another_node_drops_rolls_the_whole_branch_back() {
    clusters(2, |mesh| {
        let mut pool = [connect_at(mesh, 0, "c"), connect_at(mesh, 1, "d")];
        for (name, node, decision) in [
            ("w", 0, CommitOnePhase),
            ("x", 1, CommitOnePhase),
            ("y", 0, Prepare),
            ("z", 1, Prepare),
        ] {
            assert_eq!(work(mesh, 0, &mut pool[0], name, 1), OK);
            assert_eq!(work(mesh, 1, &mut pool[1], name, 2), "xa -6");
            assert_eq!(
                call(mesh, node, &mut pool[node], txn(decision, branch(name))),
                "xa 101",
                "{name}"
            );
        }
        assert_eq!(mesh.depths("out"), [0, 0]);
    });
}

#[test]
fn dropped_work_rolls_a_branch_back_even_if_its_connection_is_lost_before_the_end() {
    clusters(2, |mesh| {
        let mut first = connect_at(mesh, 0, "c");
        let mut second = connect_at(mesh, 1, "d");
        run(mesh, 0, &mut first, "x", &[]);

        second.tell(&mut mesh[1], txn(Begin, branch("x")));
        second.tell(
            &mut mesh[1],
            Message {
                transaction_id: branch("x"),
                ..message("out", 2)
            },
        );
        mesh.run();
        second.cut(&mut mesh[1]);

        call(mesh, 0, &mut first, txn(End, branch("x")));
        assert_eq!(
            call(mesh, 0, &mut first, txn(CommitOnePhase, branch("x"))),
            "xa 101"
        );
        assert_eq!(mesh.depths("out"), [0, 0]);
    });
}

#[test]
fn the_end_of_dropped_work_waits_until_the_cut_off_owner_knows() {
    clusters(2, |mesh| {
        let mut first = connect_at(mesh, 0, "c");
        let mut second = connect_at(mesh, 1, "d");
        assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
        isolate(mesh, 0);

        let end = send_in_branch(mesh, 1, &mut second, "x", 2);
        mesh.pass(12_000);
        assert_eq!(second.result(&mut mesh[1], end), PENDING);

        mesh.isolated.clear();
        mesh.pass(5_000);
        assert_eq!(second.result(&mut mesh[1], end), "xa -7");
        assert_eq!(
            call(mesh, 0, &mut first, txn(CommitOnePhase, branch("x"))),
            "xa 101"
        );
        assert_eq!(mesh.depths("out"), [0, 0]);
    });
}

#[test]
fn a_client_that_has_failed_over_cannot_commit_the_rest_of_a_branch_after_a_partition() {
    clusters(3, |mesh| {
        let mut first = connect_at(mesh, 0, "ID:app-1-1-0:1");
        let mut second = log_in(mesh, 1, "d", true);
        assert_eq!(work(mesh, 0, &mut first, "x", 1), OK);
        isolate(mesh, 0);
        assert_eq!(work(mesh, 1, &mut second, "x", 2), "xa -7");

        mesh.isolated.clear();
        let mut result = call(mesh, 1, &mut second, txn(CommitOnePhase, branch("x")));
        if result == "xa -7" {
            result = call(mesh, 1, &mut second, txn(CommitOnePhase, branch("x")));
        }
        assert_eq!((&*result, mesh.depths("out")), ("xa 101", vec![0, 0, 0]));
    });
}

#[test]
fn work_that_a_limit_drops_rolls_the_whole_branch_back() {
    // With two open transactions, the front end's own limit refuses the begin.
    for (is_clustered, open, is_first) in [
        (false, 1, false),
        (false, 1, true),
        (false, 2, false),
        (true, 1, true),
    ] {
        crate::world::mesh(
            open,
            2,
            |_, config| config.transactions.max_open_per_connection = 1,
            |mesh| {
                let node = usize::from(is_clustered);
                if is_clustered {
                    (0..2).for_each(|node| mesh.join(node, "main", "secret"));
                    mesh.pass(5_000);
                }
                let mut free = connect_at(mesh, 0, "c");
                let mut busy = connect_at(mesh, node, "d");
                for number in 0..open {
                    busy.tell(&mut mesh[node], txn(Begin, branch(&number.to_string())));
                }

                if !is_first {
                    work(mesh, 0, &mut free, "x", 1);
                }
                assert_ne!(work(mesh, node, &mut busy, "x", 2), OK);
                if is_first {
                    work(mesh, 0, &mut free, "x", 1);
                }

                assert_eq!(
                    call(mesh, 0, &mut free, txn(CommitOnePhase, branch("x"))),
                    "xa 101"
                );
                assert_eq!(mesh.depths("out"), [0, 0]);
            },
        );
    }
}
