//! Frames that race with the end of a link, session or transaction never apply partly or to another
//! message.

use crate::coordinator::{controlled, end, rollback, start};
use crate::transactions::{raw, ready, received};
use crate::world::{P, ReceiverTerms, World, each, four_shards, number};
use packhorse_amqp10::codec::{
    Attach, Begin, DeliveryState, Detach, Discharge, Outcome, Role, Source, Symbols,
    TransactionalState, Transfer,
};
use packhorse_amqp10::transaction::{Request, flags};
use packhorse_broker::Command;

fn in_txn<'a>(txn_id: &'a [u8], outcome: Option<Outcome<'a>>) -> Option<DeliveryState<'a>> {
    Some(DeliveryState::Transactional(TransactionalState {
        txn_id,
        outcome,
    }))
}

/// Sends a message to `q` in the transaction, commits, and checks that this fails.
fn assert_commit_fails(world: &mut World, p: P, txn: &[u8]) {
    let transfer = Transfer {
        handle: 1,
        delivery_id: Some(1),
        delivery_tag: Some(b"t"),
        state: in_txn(txn, None),
        ..Transfer::default()
    };
    world[p].transfer_as(&transfer, &number(9));

    world[p].request(
        0,
        2,
        &Request::Discharge(Discharge {
            txn_id: txn,
            fail: false,
        }),
    );
    world.run();

    let said = world[p].said();
    assert!(
        said.iter()
            .any(|line| line.starts_with("disp(2") && line.contains("amqp:transaction:rollback")),
        "{said:?}"
    );
    assert_eq!(ready(world, &["q"]), [0]);
}

#[test]
fn a_late_accept_of_a_rolled_back_acquisition_acknowledges_nothing() {
    each(|world| {
        world.fill("in", 1..=2);
        let (p, txn) = raw(world);
        world[p].attach_receiver("r", 2, "in");
        world[p].flow_in(&txn, 2, 0, 2);
        world.run();

        world[p].request(
            0,
            1,
            &Request::Discharge(Discharge {
                txn_id: &txn,
                fail: true,
            }),
        );
        world.run();
        assert_eq!(
            ready(world, &["in"]),
            [2],
            "credit that is pipelined behind the attach acquires too"
        );

        world[p].flow(2, 2, 2, false);
        world.run();
        for (first, last, depth) in [(0, 1, 2), (2, 3, 0)] {
            world[p].dispose(first, last, Some(DeliveryState::Accepted), true);
            world.run();
            assert_eq!(world.queue("in").counters.depth, depth);
        }
    });
}

/// Acknowledges one delivery per turn in branches that have timed out. The names spread the homes
/// over the shards.
fn assert_refused_acknowledgements_return(world: &mut World, settled: bool) {
    let (c, control) = controlled(world, "c");
    for round in 0..16 {
        let queue = format!("q{}", round % 4);
        let xid = [round];
        let r = received(world, c, &queue, 1..=6, 6);

        assert_eq!(start(world, c, control, &xid, flags::NONE), "declared");
        let txn = world[c].links[control]
            .declared
            .last()
            .expect("the branch has started")
            .clone();

        (0..31).for_each(|_| world.pass(10_000));
        for at in 0..6 {
            world[c].decide_in(&txn, r, at, Some(Outcome::Accepted), settled);
            world.turn();
        }
        world.run();

        assert_eq!(end(world, c, control, &xid, flags::SUCCESS), "xa 106");
        assert_eq!(rollback(world, c, control, &xid), "xa 0");
        assert_eq!(
            world.take(&queue),
            [1, 2, 3, 4, 5, 6].map(|number| (number, 1)),
            "round {round}"
        );
        assert!(
            settled || world[c].links[r].got.iter().all(|got| got.settled_later),
            "round {round}"
        );
    }
}

#[test]
fn acknowledgements_that_a_rollback_overtakes_return_their_messages_flagged() {
    each(|world| assert_refused_acknowledgements_return(world, true));
    four_shards(|world| assert_refused_acknowledgements_return(world, true));
}

#[test]
fn unsettled_acknowledgements_in_a_failed_branch_return_their_messages_and_are_settled() {
    each(|world| assert_refused_acknowledgements_return(world, false));
    four_shards(|world| assert_refused_acknowledgements_return(world, false));
}

#[test]
fn an_outcome_right_behind_the_rollback_of_its_acquisition_returns_the_message_flagged() {
    for settled in [false, true] {
        each(|world| {
            world.fill("in", [1]);
            let (p, txn) = raw(world);
            world[p].attach_receiver("r", 2, "in");
            world[p].flow_in(&txn, 2, 0, 1);
            world.run();
            world[p].request(
                0,
                1,
                &Request::Discharge(Discharge {
                    txn_id: &txn,
                    fail: true,
                }),
            );
            world[p].dispose(0, 0, Some(DeliveryState::Accepted), settled);
            world.run();
            assert_eq!(world.take("in"), [(1, 1)], "settled: {settled}");
        });
    }
}

#[test]
fn the_failure_of_another_session_fails_the_transaction() {
    each(|world| {
        let (p, txn) = raw(world);
        world[p].frame(1, |out| Begin::default().encode(out));
        world[p].frame(1, |out| {
            Detach {
                handle: 7,
                ..Detach::default()
            }
            .encode(out)
        });
        assert_commit_fails(world, p, &txn);
    });
}

#[test]
fn an_outcome_that_the_source_does_not_allow_fails_the_transaction() {
    each(|world| {
        world.fill("in", [1]);
        let (p, txn) = raw(world);
        let source = Source {
            address: Some("in"),
            outcomes: Symbols::one("amqp:released:list"),
            ..Source::default()
        };
        world[p].attach(&Attach {
            name: "r",
            handle: 2,
            role: Role::Receiver,
            source: Some(source),
            ..Attach::default()
        });
        world[p].flow(2, 0, 1, false);
        world.run();
        world[p].dispose(0, 0, in_txn(&txn, Some(Outcome::Accepted)), true);
        assert_commit_fails(world, p, &txn);
    });
}

#[test]
fn a_range_that_covers_an_ended_link_fails_the_transaction() {
    for stolen in [false, true] {
        each(|world| {
            let (p, txn) = raw(world);
            for (handle, queue) in [(2, "a"), (3, "b")] {
                world[p].attach_receiver(queue, handle, queue);
                world[p].flow(handle, 0, 1, false);
                world.fill(queue, [1]);
            }

            if stolen {
                let thief = world.client("raw");
                world[thief].receiver_with(0, "a", "a", ReceiverTerms::default());
                world.run();
            } else {
                world.ask(Command::QueueDelete {
                    name: "a".into(),
                    force: true,
                    by: None,
                });
            }

            world[p].dispose(0, 1, in_txn(&txn, Some(Outcome::Accepted)), true);
            assert_commit_fails(world, p, &txn);
        });
    }
}
