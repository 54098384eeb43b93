//! A queue and its bindings leave a cluster together, or stay together.

use super::fairness::clusters;
use super::{A, B, C};
use crate::amqp091::client::Rabbit;
use crate::amqp091::virtual_hosts::put_host;
use crate::coordinator::controlled;
use crate::world::{Mesh, number};
use packhorse_amqp10::transaction::{Request, XaEnd, XaPrepare, XaRollback, XaStart, flags};
use packhorse_broker::{Command, Reply, RoutingCommand, TopicCommand};

/// Runs commands on a new connection, and returns what it has received a second later.
fn run(mesh: &mut Mesh, node: usize, commands: &str) -> String {
    let mut client = Rabbit::connect(&mut mesh[node]);
    client.write(&mut mesh[node], commands);
    mesh.pass(1_000);
    client.exchange(&mut mesh[node], "")
}

fn delete_on_one_node(mesh: &mut Mesh, node: usize) {
    mesh.execute(
        node,
        Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        },
    );
}

#[test]
fn a_queue_that_another_node_keeps_has_its_bindings_and_arguments() {
    for (is_cut_off, crashes) in [(false, false), (true, false), (false, true)] {
        clusters(|mesh| {
            run(
                mesh,
                A,
                "exchange outer fanout +auto-delete; exchange e direct +auto-delete; chain outer e -",
            );
            run(
                mesh,
                A,
                "queue q x-max-length=50; bind e q k; bind amq.direct q k",
            );
            run(mesh, B, "send e k old");
            if is_cut_off {
                mesh.isolated = vec![B];
                mesh.cut(B);
            }

            delete_on_one_node(mesh, A);
            if crashes {
                mesh.crash(B);
            }
            mesh.isolated.clear();
            mesh.pass(15_000);

            assert_eq!(
                run(mesh, A, "send e k 1 +mandatory; send outer k 1 +mandatory"),
                ""
            );
            assert_eq!(
                run(
                    mesh,
                    C,
                    "send amq.direct k 1 +mandatory; queue q x-max-length=50"
                ),
                ""
            );
            assert_eq!(mesh.depths("q").iter().sum::<u64>(), 4);
        });
    }
}

#[test]
fn the_bindings_of_a_deleted_queue_do_not_return_with_its_successor() {
    clusters(|mesh| {
        run(mesh, A, "queue q; bind amq.direct q k");
        delete_on_one_node(mesh, A);
        run(mesh, A, "queue q");
        run(mesh, B, "send - q kept");

        delete_on_one_node(mesh, A);
        mesh.pass(5_000);

        assert_eq!(
            run(mesh, C, "send amq.direct k x +mandatory; count q"),
            "returned:x 1/0"
        );
    });
}

#[test]
fn a_deletion_that_one_node_must_refuse_changes_nothing_on_the_others() {
    clusters(|mesh| {
        run(mesh, A, "queue q; bind amq.direct q k; send - q x");
        let format_id = 1;
        let global_id = &b"g"[..];
        let branch_qualifier = &b"b"[..];
        let (c, control) = controlled(&mut mesh[B], "manager");
        let ask = |mesh: &mut Mesh, request| {
            mesh[B][c].request(control, &request);
            mesh.run();
        };
        let sender = mesh[B][c].sender("q");
        ask(
            mesh,
            Request::Start(XaStart {
                format_id,
                global_id,
                branch_qualifier,
                flags: flags::NONE,
                timeout: 0,
            }),
        );
        let txn = mesh[B][c].links[control].declared[0].clone();
        mesh[B][c].send_in(&txn, sender, number(1), false);
        mesh.run();
        ask(
            mesh,
            Request::End(XaEnd {
                format_id,
                global_id,
                branch_qualifier,
                flags: flags::SUCCESS,
            }),
        );
        ask(
            mesh,
            Request::Prepare(XaPrepare {
                format_id,
                global_id,
                branch_qualifier,
            }),
        );

        assert_eq!(run(mesh, A, "delete q"), "406");
        assert_eq!(mesh.depths("q"), [1, 0, 0]);

        assert_eq!(run(mesh, C, "send amq.direct k y +mandatory"), "");
        assert_eq!(mesh.depths("q"), [1, 0, 1]);
        ask(
            mesh,
            Request::Rollback(XaRollback {
                format_id,
                global_id,
                branch_qualifier,
            }),
        );
    });
}

#[test]
fn a_virtual_host_is_not_deleted_while_a_node_may_hold_its_messages() {
    clusters(|mesh| {
        let delete = || {
            Command::Topics(TopicCommand::Routing(RoutingCommand::HostDelete(
                "shop".into(),
            )))
        };
        mesh.execute(A, put_host("shop", None));
        mesh.isolated = vec![C];
        mesh.cut(C);
        mesh.pass(15_000);

        let reply = mesh.execute(A, delete());
        assert!(
            matches!(&reply, Reply::Refused(refusal) if refusal.code == "node-unreachable"),
            "{reply:?}"
        );

        mesh.isolated.clear();
        mesh.pass(15_000);
        let reply = mesh.execute(A, delete());
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    });
}
