//! Whole nodes on their log: acknowledgements, reports, alarms and what stays behind.

use super::fairness::clusters;
use super::{A, B, C};
use crate::amqp091::client::Rabbit;
use crate::world::{Mesh, mesh};
use packhorse_broker::{Command, LogMember, Lost, QueuePatch, RefusalKind, Reply};

fn declare(name: &str) -> Command {
    Command::QueuePut {
        name: name.into(),
        patch: QueuePatch::default(),
    }
}

fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated = vec![node];
    mesh.cut(node);
}

/// Returns the names of the members that match in node a's report.
fn members(mesh: &mut Mesh, matches: impl Fn(&LogMember) -> bool) -> String {
    let members = mesh.cluster(A).log.members;
    members
        .into_iter()
        .filter(matches)
        .map(|member| member.name)
        .collect()
}

#[test]
fn a_node_that_is_cut_off_says_so_and_the_others_report_its_lag() {
    clusters(|mesh| {
        assert_eq!(
            members(mesh, |member| member.is_voter
                && member.is_current
                && member.lag == 0),
            "abc"
        );
        assert_eq!(mesh.cluster(B).log.leader.as_deref(), Some("a"));

        isolate(mesh, C);
        assert!(matches!(
            mesh.execute(A, declare("q")),
            Reply::Created { .. }
        ));
        assert_eq!(
            members(mesh, |member| !member.is_current && member.lag > 0),
            "c"
        );
        let report = mesh.cluster(C).log;
        assert!(!report.is_current && !report.has_majority);

        let Reply::Refused(refusal) = mesh.execute(C, declare("refused")) else {
            panic!("a node without a majority changes nothing");
        };
        assert_eq!(refusal.kind, RefusalKind::Unavailable);
        assert!(mesh[C].alarms().contains(&"no-majority"));

        mesh.isolated.clear();
        mesh.pass(20_000);
        assert_eq!(
            members(mesh, |member| member.is_current && member.lag == 0),
            "abc"
        );
        assert!(mesh[C].exists("q") && !mesh[C].exists("refused"));
        assert!(mesh[C].alarms().is_empty());
    });
}

#[test]
fn a_reply_waits_until_a_node_with_a_stalled_disk_is_no_longer_current() {
    clusters(|mesh| {
        mesh[C].hold_store();
        let id = mesh[A].command(0, declare("q"));
        mesh.pass(1_500);
        assert!(mesh[A].reply(id).is_none());

        mesh.pass(1_100);
        assert!(matches!(mesh[A].reply(id), Some(Reply::Created { .. })));
        assert_eq!(members(mesh, |member| member.is_current), "ab");
        mesh.pass(3_000);
        assert!(mesh[C].alarms().contains(&"not-current"));

        mesh[C].free_store();
        mesh.pass(500);
        assert_eq!(members(mesh, |member| member.is_current), "abc");
    });
}

#[test]
fn lanes_work_between_nodes_that_cannot_catch_up() {
    clusters(|mesh| {
        mesh.execute(A, declare("q"));
        mesh.fill(A, "q", 0..3);
        mesh.run();
        mesh.without_log = vec![B];
        mesh.execute(A, declare("missed"));

        mesh.without_log = vec![A, B, C];
        mesh.cut(B);
        assert_eq!(mesh.consume(B, "q", 6_000), super::fresh(0..3));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn short_lived_exclusive_queues_leave_nothing_behind_while_a_node_is_down() {
    let scenario = |mesh: &mut Mesh| {
        for node in [A, B, C] {
            mesh.join(node, "main", "correct horse battery");
        }
        mesh.pass(1_000);
        isolate(mesh, C);
        mesh.pass(8_000);

        let mut churn = |numbers: std::ops::Range<u32>| {
            for number in numbers {
                let client = Rabbit::connect(&mut mesh[A]);
                client.write(
                    &mut mesh[A],
                    &format!("queue q{number} +exclusive; bind amq.direct q{number} k"),
                );
                mesh.run();
                assert!(mesh[B].exists(&format!("q{number}")));
                mesh[A].cut_pipe(client.pipe, Lost::Eof);
                mesh.run();
            }

            mesh.pass(2_000);
            let snapshot_bytes = mesh.log().state(A).unwrap().encode().len();
            (
                snapshot_bytes,
                [A, B].map(|node| (mesh[node].stored_items(), mesh[node].table_sizes())),
            )
        };
        assert_eq!(churn(0..2), churn(2..50));
    };
    mesh(0, 3, |_, _| {}, scenario);
}

#[test]
fn the_waiting_requests_of_a_suspended_node_never_apply() {
    clusters(|mesh| {
        let mut client = Rabbit::connect(&mut mesh[A]);
        client.write(&mut mesh[A], "queue q; bind amq.direct q k");
        mesh.pass(500);

        mesh.without_log = vec![C];
        mesh.pass(3_000);
        for request in ["unbind amq.direct q k", "delete q"] {
            Rabbit::connect(&mut mesh[C]).write(&mut mesh[C], request);
        }
        mesh[C].command(0, declare("late"));
        mesh.pass(1_000);

        mesh[C].suspend();
        mesh.pass(500);
        mesh.without_log.clear();
        mesh.pass(2_000);

        client.write(&mut mesh[A], "send amq.direct k x; consume q");
        mesh.pass(500);
        client.expect(&mut mesh[A], "", "x");
        assert!(!mesh[A].exists("late"));
    });
}
