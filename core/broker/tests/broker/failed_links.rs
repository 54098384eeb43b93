//! `end` and `close` are answered after a link has failed, whether or not the peer answers our
//! `detach`.

use crate::world::{P, World, each, number};
use packhorse_amqp10::codec::{
    Attach, Coordinator, DeliveryState, Discharge, Role, Source, Symbols, TransactionalState,
    Transfer,
};
use packhorse_amqp10::transaction::Request;
use packhorse_broker::Command;

/// Runs `fail`, which must make the broker detach handle 0, before each way of leaving.
fn leaves_after(fail: impl Fn(&mut World, P)) {
    each(|world| {
        for (detaches, ends) in [(false, false), (false, true), (true, false), (true, true)] {
            let p = world.peer_open("peer");
            fail(world, p);
            world.run();
            let said = world[p].said();
            assert!(
                said.iter()
                    .any(|frame| frame.starts_with("detach") && frame.contains("amqp:")),
                "{said:?}"
            );

            if detaches {
                world[p].detach(0, true);
            }
            if ends {
                world[p].end();
                world.run();
                assert_eq!(world[p].said(), ["end"]);
            }

            world[p].close();
            world.run();
            assert_eq!(world[p].said(), ["close"]);
        }
    });
}

/// Attaches a coordinator link that cannot be told `rejected`.
fn attach_coordinator(world: &mut World, p: P) {
    world[p].attach(&Attach {
        name: "control",
        role: Role::Sender,
        source: Some(Source {
            outcomes: Symbols::from_slice(&["amqp:accepted:list"]),
            ..Source::default()
        }),
        target: Some(Coordinator::default().into()),
        initial_delivery_count: Some(0),
        ..Attach::default()
    });
    world.run();
}

fn transfer(id: u32, settled: bool) -> Transfer<'static> {
    Transfer {
        delivery_id: Some(id),
        delivery_tag: Some(b"tag"),
        message_format: Some(0),
        settled: Some(settled),
        ..Transfer::default()
    }
}

fn in_txn(txn_id: &[u8]) -> Option<DeliveryState<'_>> {
    Some(DeliveryState::Transactional(TransactionalState {
        txn_id,
        outcome: None,
    }))
}

#[test]
fn after_the_discharge_of_an_unknown_transaction() {
    leaves_after(|world, p| {
        attach_coordinator(world, p);
        world[p].request(
            0,
            0,
            &Request::Discharge(Discharge {
                txn_id: b"unknown",
                fail: false,
            }),
        );
    });
}

#[test]
fn after_a_malformed_or_settled_request_behind_a_declare() {
    for settled in [false, true] {
        leaves_after(|world, p| {
            attach_coordinator(world, p);
            world[p].request(0, 0, &Request::Declare);
            world[p].transfer_as(&transfer(1, settled), b"nonsense");
        });
    }
}

#[test]
fn after_a_refused_settled_message_behind_an_unconfirmed_one() {
    for state in [None, in_txn(b"unknown")] {
        leaves_after(|world, p| {
            world[p].attach_sender("s", 0, "q");
            world.run();
            world[p].transfer(0, 0, &number(0));
            world[p].transfer_as(
                &Transfer {
                    state,
                    ..transfer(1, true)
                },
                b"nonsense",
            );
        });
    }
}

#[test]
fn after_a_refused_attach() {
    leaves_after(|world, p| world[p].attach_sender("s", 0, "$management"));
}

#[test]
fn after_the_deletion_of_a_consumers_queue() {
    leaves_after(|world, p| {
        world.fill("q", 0..2);
        world[p].attach_receiver("r", 0, "q");
        world[p].flow(0, 0, 5, false);
        world.run();
        world.ask(Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
    });
}
