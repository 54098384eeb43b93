//! XA branches.

use super::client::*;
use crate::world::{World, each};
use packhorse_artemis::Packet;
use packhorse_txn::Code;

/// Returns a session in the branch `x`, which has taken 1 from `in` and sent 2 to `out`.
fn working(world: &mut World) -> Core {
    world.fill("in", [1]);
    let mut core = Core::connect_in(world, Mode::Xa);
    core.consume(world, "in");
    core.xa_start(world, "x").ok();
    assert_eq!(core.events(world), "1");
    core.acknowledge(world, 1).ok();
    core.fill(world, "out", [2]);
    core
}

fn prepared(world: &mut World) -> Core {
    let mut core = working(world);
    core.xa_end(world, "x").ok();
    core.xa_prepare(world, "x").ok();
    core
}

fn depths(world: &mut World) -> [u64; 2] {
    ["in", "out"].map(|queue| world.queue(queue).counters.depth)
}

fn result(code: Code) -> Response {
    Response::Xa(code.wire())
}

#[track_caller]
fn assert_rolled_back(response: Response) {
    assert!(matches!(response, Response::Xa(100..=107)), "{response:?}");
}

#[test]
fn a_prepared_branch_takes_effect_at_its_commit() {
    each(|world| {
        let mut core = prepared(world);
        assert_eq!(peek(world, "out"), "");
        core.xa_commit(world, "x", false).ok();
        assert_eq!(depths(world), [0, 1]);
    });
}

#[test]
fn a_branch_commits_in_one_phase() {
    each(|world| {
        let mut core = working(world);
        core.xa_end(world, "x").ok();
        core.xa_commit(world, "x", true).ok();
        assert_eq!(depths(world), [0, 1]);
    });
}

#[test]
fn a_rollback_redelivers_what_the_branch_has_received() {
    each(|world| {
        let mut core = prepared(world);
        core.xa_roll_back(world, "x").ok();
        assert_eq!(core.events(world), "1*");
        assert_eq!(depths(world), [1, 0]);
    });
}

#[test]
fn a_prepare_is_answered_when_it_is_durable() {
    each(|world| {
        let mut core = working(world);
        core.xa_end(world, "x").ok();
        world.hold_store();
        assert_eq!(core.xa_prepare(world, "x"), Response::Pending);
        world.free_store();
        core.response(world).ok();
    });
}

#[test]
fn a_prepared_branch_is_recovered_and_decided_after_a_crash() {
    for commits in [true, false] {
        each(|world| {
            prepared(world);
            world.crash(5);
            assert_eq!([peek(world, "in"), peek(world, "out")], ["", ""]);

            let mut core = Core::connect_in(world, Mode::Xa);
            assert_eq!(
                core.call(world, Packet::XaRecover),
                Response::Xids(vec!["x".into()])
            );
            if commits {
                core.xa_commit(world, "x", false).ok();
                assert_eq!(depths(world), [0, 1]);
            } else {
                core.xa_roll_back(world, "x").ok();
                assert_eq!(depths(world), [1, 0]);
            }
            assert_eq!(
                core.call(world, Packet::XaRecover),
                Response::Xids(Vec::new())
            );
        });
    }
}

#[test]
fn another_connection_decides_a_prepared_branch_whose_connection_is_lost() {
    each(|world| {
        prepared(world).cut(world);
        Core::connect_in(world, Mode::Xa)
            .xa_commit(world, "x", false)
            .ok();
        assert_eq!(depths(world), [0, 1]);
    });
}

#[test]
fn an_active_branch_is_rolled_back_when_its_connection_is_lost() {
    each(|world| {
        working(world).cut(world);
        assert_eq!([peek(world, "in"), peek(world, "out")], ["1*", ""]);
        assert_ne!(
            Core::connect_in(world, Mode::Xa).xa_prepare(world, "x"),
            Response::Done
        );
    });
}

#[test]
fn a_branch_that_has_ended_with_a_failure_cannot_prepare() {
    each(|world| {
        let mut core = working(world);
        core.call(
            world,
            Packet::XaEnd {
                xid: xid("x"),
                fails: true,
            },
        );
        assert_rolled_back(core.xa_prepare(world, "x"));
        assert_eq!(depths(world), [1, 0]);
    });
}

#[test]
fn a_failed_send_fails_its_branch() {
    each(|world| {
        let mut core = working(world);
        core.write_message(world, &message("activemq.management", 3), false);
        core.xa_end(world, "x");
        assert_rolled_back(core.xa_commit(world, "x", true));
        assert_eq!(depths(world), [1, 0]);
    });
}

#[test]
fn a_session_is_not_transacted_while_its_branch_is_suspended() {
    each(|world| {
        let mut core = working(world);
        core.call(world, Packet::XaSuspend).ok();
        core.fill(world, "out", [3]);
        core.call(world, Packet::XaResume { xid: xid("x") }).ok();
        core.fill(world, "out", [4]);
        assert_eq!(peek(world, "out"), "3");

        core.xa_end(world, "x").ok();
        core.xa_commit(world, "x", true).ok();
        assert_eq!(world.queue("out").counters.depth, 3);
    });
}

#[test]
fn a_second_connection_joins_a_branch() {
    each(|world| {
        let mut first = working(world);
        let mut second = Core::connect_in(world, Mode::Xa);
        second.call(world, Packet::XaJoin { xid: xid("x") }).ok();
        second.fill(world, "out", [3]);
        second.xa_end(world, "x").ok();
        first.xa_end(world, "x").ok();

        first.xa_commit(world, "x", true).ok();
        assert_eq!(depths(world), [0, 2]);
    });
}

#[test]
fn requests_out_of_order_get_the_codes_of_the_standard() {
    each(|world| {
        let mut core = working(world);
        assert_eq!(core.xa_start(world, "x"), result(Code::Duplicate));
        assert_eq!(core.xa_start(world, "y"), result(Code::Protocol));
        assert_eq!(core.xa_prepare(world, "x"), result(Code::Protocol));
        assert_eq!(core.xa_commit(world, "unknown", false), Response::Xa(-4));
        assert_eq!(
            core.xa_prepare(world, &"x".repeat(65)),
            result(Code::Invalid)
        );

        core.xa_end(world, "x").ok();
        assert_eq!(core.xa_commit(world, "x", false), result(Code::Protocol));
        core.xa_commit(world, "x", true).ok();
    });
}

#[test]
fn local_transactions_and_branches_do_not_mix() {
    each(|world| {
        assert_eq!(
            Core::connect_in(world, Mode::Transacted).xa_start(world, "y"),
            result(Code::Outside)
        );
        working(world)
            .commit(world)
            .fails(ILLEGAL_STATE, "XA branch");
    });
}

#[test]
fn a_branch_is_rolled_back_after_the_timeout_of_its_session() {
    each(|world| {
        let mut core = Core::connect_in(world, Mode::Xa);
        core.call(world, Packet::XaSetTimeout { seconds: 2 });
        assert_eq!(
            core.call(world, Packet::XaGetTimeout),
            Response::Other("XaTimeout { seconds: 2 }".into())
        );
        core.xa_start(world, "x").ok();
        core.fill(world, "q", [1]);
        core.xa_end(world, "x").ok();

        world.pass(3_000);
        assert_eq!(core.xa_prepare(world, "x"), result(Code::RolledBackTimeout));
        assert_eq!(peek(world, "q"), "");
    });
}

#[test]
fn work_in_a_branch_that_a_reconnect_has_interrupted_takes_no_effect() {
    each(|world| {
        world.fill("in", [1]);
        world.declare("out");
        let mut core = Core::connect_in(world, Mode::Xa);
        core.consume(world, "in");
        core.tell(world, Packet::XaInterrupted { xid: xid("x") });

        core.acknowledge(world, 1).ok();
        core.send(world, &message("out", 2))
            .fails(ROLLED_BACK, "connection was lost");
        assert_eq!(
            core.xa_end(world, "x"),
            result(Code::RolledBackCommunication)
        );
        assert_eq!(depths(world), [1, 0]);
    });
}
