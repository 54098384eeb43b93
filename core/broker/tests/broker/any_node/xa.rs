//! XA and commit status at a node other than the transaction's.

use super::{A, B, C};
use crate::coordinator::{answer, controlled, declare};
use crate::permissions::users;
use crate::world::{self, Mesh, meshes, number};
use packhorse_amqp10::transaction::{
    Request, TxCommit, TxStatus, XaCommit, XaEnd, XaForget, XaPrepare, XaRecover, XaRollback,
    XaStart, XaXid, flags,
};

const OK: &str = "xa 0";
const NOTA: &str = "xa -4";
const PROTO: &str = "xa -6";
const RMFAIL: &str = "xa -7";
const DUPID: &str = "xa -8";

fn form(mesh: &mut Mesh, nodes: usize) {
    (0..nodes).for_each(|node| mesh.join(node, "main", "secret"));
    mesh.pass(5_000);
}

pub(crate) fn clusters(nodes: usize, test: impl Fn(&mut Mesh)) {
    meshes(nodes, |mesh| {
        form(mesh, nodes);
        test(mesh);
    });
}

pub(crate) fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated.push(node);
    mesh.cut(node);
    mesh.run();
}

/// Shuts a node down gracefully. It stays isolated, also after [`Mesh::crash`] has started it again.
pub(crate) fn stop(mesh: &mut Mesh, node: usize) {
    mesh[node].stop();
    mesh.pass(500);
    isolate(mesh, node);
}

pub(crate) fn heal(mesh: &mut Mesh) {
    mesh.isolated.clear();
    mesh.pass(10_000);
}

#[derive(Clone, Copy)]
struct Manager {
    node: usize,
    c: world::C,
    control: usize,
}

fn request<'a>(verb: &str, name: &'a str) -> Request<'a> {
    let format_id = 1;
    let global_id = name.as_bytes();
    let branch_qualifier = &b"b"[..];

    let start = |flags| {
        Request::Start(XaStart {
            format_id,
            global_id,
            branch_qualifier,
            flags,
            timeout: 0,
        })
    };
    let commit = |one_phase| {
        Request::Commit(XaCommit {
            format_id,
            global_id,
            branch_qualifier,
            one_phase,
        })
    };

    match verb {
        "start" => start(flags::NONE),
        "join" => start(flags::JOIN),
        "resume" => start(flags::RESUME),
        "end" => Request::End(XaEnd {
            format_id,
            global_id,
            branch_qualifier,
            flags: flags::SUCCESS,
        }),
        "prepare" => Request::Prepare(XaPrepare {
            format_id,
            global_id,
            branch_qualifier,
        }),
        "commit" => commit(false),
        "one-phase" => commit(true),
        "rollback" => Request::Rollback(XaRollback {
            format_id,
            global_id,
            branch_qualifier,
        }),
        "forget" => Request::Forget(XaForget {
            format_id,
            global_id,
            branch_qualifier,
        }),
        _ => panic!("no verb {verb}"),
    }
}

impl Manager {
    fn at(mesh: &mut Mesh, node: usize) -> Manager {
        let (c, control) = controlled(&mut mesh[node], "manager");
        Manager { node, c, control }
    }

    fn send(self, mesh: &mut Mesh, request: &Request<'_>) -> u64 {
        mesh[self.node][self.c].request(self.control, request)
    }

    fn answer(self, mesh: &mut Mesh, token: u64) -> String {
        mesh.run();
        for _ in 0..50 {
            match answer(&mut mesh[self.node], self.c, self.control, token) {
                text if text == "nothing" => mesh.pass(100),
                text => return text,
            };
        }
        panic!("no answer");
    }

    fn ask(self, mesh: &mut Mesh, request: &Request<'_>) -> String {
        let token = self.send(mesh, request);
        self.answer(mesh, token)
    }

    fn xa(self, mesh: &mut Mesh, verb: &str, name: &str) -> String {
        self.ask(mesh, &request(verb, name))
    }

    /// Sends one message in a new branch, and ends the work.
    fn work(self, mesh: &mut Mesh, name: &str) {
        let s = mesh[self.node][self.c].sender("q");
        assert_eq!(self.xa(mesh, "start", name), "declared");
        let client = &mut mesh[self.node][self.c];
        let txn = client.links[self.control].declared.last().unwrap().clone();
        client.send_in(&txn, s, number(1), false);
        mesh.run();
        assert_eq!(self.xa(mesh, "end", name), OK);
    }

    fn prepare(self, mesh: &mut Mesh, name: &str) {
        self.work(mesh, name);
        assert_eq!(self.xa(mesh, "prepare", name), OK);
    }

    fn recover(self, mesh: &mut Mesh, after: Option<&str>, max: u32) -> String {
        let after = after.map(|name| XaXid {
            format_id: 1,
            global_id: name.as_bytes(),
            branch_qualifier: b"b",
        });
        let result = self.ask(mesh, &Request::Recover(XaRecover { after, max }));
        let listed = std::mem::take(&mut mesh[self.node][self.c].links[self.control].listed);
        result.replace(OK, &String::from_utf8(listed.concat()).unwrap())
    }
}

fn managers(mesh: &mut Mesh) -> [Manager; 3] {
    [A, B, C].map(|node| Manager::at(mesh, node))
}

#[test]
fn recover_pages_through_all_nodes_and_decisions_reach_the_owner() {
    clusters(3, |mesh| {
        let [a, b, c] = managers(mesh);
        for (manager, name) in [(a, "1"), (a, "2"), (b, "3"), (c, "4"), (a, "5")] {
            manager.prepare(mesh, name);
        }

        mesh.separated.push([A, C]);
        mesh.crash(A);

        assert_eq!(
            [None, Some("2"), Some("4")].map(|after| c.recover(mesh, after, 2)),
            ["12 more", "34 more", "5"]
        );

        assert_eq!(
            ["forget", "commit", "commit"].map(|verb| c.xa(mesh, verb, "1")),
            [PROTO, OK, OK]
        );
        assert_eq!(
            ["rollback", "rollback", "commit"].map(|verb| b.xa(mesh, verb, "2")),
            [OK, OK, NOTA]
        );
        assert_eq!(
            ["3", "4", "5", "6"].map(|name| b.xa(mesh, "commit", name)),
            [OK, OK, OK, NOTA]
        );

        assert_eq!(
            (c.recover(mesh, None, 9), mesh.depths("q")),
            (String::new(), vec![4, 0, 0])
        );
    });
}

#[test]
fn pipelined_verbs_reach_an_unprepared_branch_in_order() {
    clusters(3, |mesh| {
        let [a, b, _] = managers(mesh);
        ["1", "2", "3"]
            .into_iter()
            .for_each(|name| a.work(mesh, name));
        let verbs = [
            ("prepare", "1"),
            ("commit", "1"),
            ("one-phase", "2"),
            ("rollback", "3"),
        ];
        let tokens = verbs.map(|(verb, name)| b.send(mesh, &request(verb, name)));
        assert_eq!(tokens.map(|token| b.answer(mesh, token)), [OK; 4]);
        assert_eq!(mesh.depths("q"), [2, 0, 0]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_unreachable_node_gives_rmfail_and_does_not_delay_new_branches() {
    clusters(3, |mesh| {
        mesh.spread();
        let [a, b, _] = managers(mesh);
        a.prepare(mesh, "1");
        isolate(mesh, A);

        let before_us = mesh[B].now.mono_us;
        b.prepare(mesh, "2");
        assert_eq!([(); 2].map(|()| b.xa(mesh, "commit", "2")), [OK; 2]);
        assert_eq!(mesh[B].now.mono_us, before_us);

        // Now only B knows where the branch began.
        mesh.crash(C);
        let c = Manager::at(mesh, C);
        for verb in [
            "start",
            "join",
            "prepare",
            "commit",
            "one-phase",
            "rollback",
            "forget",
        ] {
            assert_eq!(c.xa(mesh, verb, "1"), RMFAIL, "{verb}");
        }
        assert_eq!(
            [b.recover(mesh, None, 9), b.xa(mesh, "commit", "unknown")],
            [RMFAIL; 2]
        );

        heal(mesh);
        assert_eq!(b.xa(mesh, "commit", "1"), OK);
    });
}

#[test]
fn a_silent_node_delays_only_the_first_start() {
    clusters(2, |mesh| {
        let b = Manager::at(mesh, B);
        b.work(mesh, "0");
        mesh.muted.push(A);
        b.work(mesh, "1");
        let before_us = mesh[B].now.mono_us;
        b.work(mesh, "2");
        assert_eq!(mesh[B].now.mono_us, before_us);
        mesh.muted.clear();
        assert_eq!(b.xa(mesh, "one-phase", "2"), OK);
    });
}

#[test]
fn a_branch_takes_work_on_one_node_only() {
    clusters(3, |mesh| {
        let all @ [a, b, _] = managers(mesh);
        a.work(mesh, "1");
        assert_eq!(
            ["start", "join", "resume", "one-phase"].map(|verb| b.xa(mesh, verb, "1")),
            [DUPID, PROTO, PROTO, OK]
        );
        let tokens = all.map(|manager| (manager, manager.send(mesh, &request("start", "2"))));
        let mut results = tokens.map(|(manager, token)| manager.answer(mesh, token));
        results.sort();
        assert_eq!(results, ["declared", DUPID, DUPID]);
    });
}

#[test]
fn a_branch_begun_on_both_sides_of_a_partition_rolls_back() {
    clusters(3, |mesh| {
        let [a, b, _] = managers(mesh);
        a.work(mesh, "0");
        isolate(mesh, A);
        [a, b]
            .into_iter()
            .for_each(|manager| manager.work(mesh, "1"));
        heal(mesh);
        assert_eq!(
            [a, b].map(|manager| manager.xa(mesh, "one-phase", "1")),
            ["xa 101"; 2]
        );
    });
}

#[test]
fn the_old_outcome_of_a_reused_xid_does_not_confirm_lost_work() {
    clusters(3, |mesh| {
        let [a, b, c] = managers(mesh);
        a.work(mesh, "1");
        assert_eq!(a.xa(mesh, "one-phase", "1"), OK);
        b.work(mesh, "1");
        [A, B].into_iter().for_each(|node| mesh.crash(node));
        assert_eq!(c.xa(mesh, "one-phase", "1"), NOTA);
    });
}

#[test]
fn a_start_that_outlasts_its_connection_begins_nothing() {
    clusters(3, |mesh| {
        let [a, b, _] = managers(mesh);
        a.send(mesh, &request("start", "1"));
        mesh[A].run();
        mesh[A].kill(a.c);
        mesh[A].run();
        mesh.run();
        assert_eq!(b.xa(mesh, "rollback", "1"), NOTA);
    });
}

#[test]
fn the_owning_node_applies_the_rules_of_ownership() {
    clusters(2, |mesh| {
        let all = [
            ("ann", ""),
            ("eve", ""),
            ("max", "q=manage"),
            ("root", "admin"),
        ];
        [A, B]
            .into_iter()
            .for_each(|node| mesh[node].set_users(users(&all)));

        let [owner, others @ ..] = [(A, "ann"), (B, "ann"), (B, "eve"), (B, "max"), (B, "root")]
            .map(|(node, user)| {
                let c = mesh[node].client_as(0, user, Some(user));
                Manager {
                    node,
                    c,
                    control: mesh[node][c].controller(0, "control"),
                }
            });

        owner.prepare(mesh, "1");
        assert_eq!(
            others.map(|manager| manager.recover(mesh, None, 9)),
            ["1", "", "1", "1"]
        );

        for verb in ["start", "rollback"] {
            assert_eq!(
                others[1].xa(mesh, verb, "1"),
                "rejected amqp:unauthorized-access"
            );
        }

        assert_eq!(others[0].xa(mesh, "commit", "1"), OK);
    });
}

#[test]
fn the_status_of_a_commit_comes_from_its_node() {
    clusters(3, |mesh| {
        let [a, b, _] = managers(mesh);
        let broker = [1; 16];
        let session = [7; 16];

        let txn = declare(&mut mesh[A], a.c, a.control);
        assert_eq!(
            a.ask(
                mesh,
                &Request::TxCommit(TxCommit {
                    txn_id: &txn,
                    broker,
                    session,
                    counter: 1
                })
            ),
            "accepted"
        );

        let status = |counter| {
            Request::TxStatus(TxStatus {
                broker,
                session,
                counter,
            })
        };
        assert_eq!(
            [1, 2].map(|counter| b.ask(mesh, &status(counter))),
            ["committed", "rolledback"]
        );

        isolate(mesh, A);
        assert_eq!(b.ask(mesh, &status(1)), "notmine");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn recover_does_without_a_node_that_has_stopped_with_no_prepared_branch() {
    for (nodes, is_prepared) in [(2, false), (3, false), (3, true)] {
        clusters(nodes, |mesh| {
            let [a, b] = [A, B].map(|node| Manager::at(mesh, node));
            b.prepare(mesh, "1");
            a.work(mesh, "2");
            if is_prepared {
                assert_eq!(a.xa(mesh, "prepare", "2"), OK);
            }

            stop(mesh, A);
            assert_eq!(
                b.recover(mesh, None, 9),
                if is_prepared { RMFAIL } else { "1" }
            );

            // The others still take the node to be stopped, so it must not begin a branch.
            mesh.crash(A);
            let a = Manager::at(mesh, A);
            assert_eq!(a.xa(mesh, "start", "3"), RMFAIL);

            heal(mesh);
            a.prepare(mesh, "3");
            isolate(mesh, A);
            assert_eq!(b.recover(mesh, None, 9), RMFAIL);
            heal(mesh);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_message_rolled_back_on_another_node_keeps_its_place_for_the_next_consumer() {
    for (next, crashes) in [(A, false), (A, true), (B, false), (C, true)] {
        clusters(3, |mesh| {
            mesh[A].fill("q", 0..3);
            let [a, b, _] = managers(mesh);
            let r = mesh[B][b.c].receiver("q", 1);
            mesh.pass(500);

            assert_eq!(b.xa(mesh, "start", "1"), "declared");
            let txn = mesh[B][b.c].links[b.control].declared[0].clone();
            mesh[B][b.c].decide_in(
                &txn,
                r,
                0,
                Some(packhorse_amqp10::codec::Outcome::Accepted),
                true,
            );
            mesh.run();
            assert_eq!(
                ["end", "prepare"].map(|verb| b.xa(mesh, verb, "1")),
                [OK; 2]
            );

            if crashes {
                mesh.crash(B)
            } else {
                mesh[B].kill(b.c)
            }
            assert_eq!(a.xa(mesh, "rollback", "1"), OK);
            mesh.pass(300);

            assert_eq!(mesh.depths("q"), [3, 0, 0]);
            assert_eq!(mesh.consume(next, "q", 300), [(0, 1), (1, 0), (2, 0)]);
        });
    }
}
