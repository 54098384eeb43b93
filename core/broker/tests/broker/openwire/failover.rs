//! What a `failover:` client replays on a new socket.

mod interruptions;
mod lost_acks;
mod partitions;
mod restarts;
pub(super) mod roaming;

use super::client::*;
use super::consuming::consuming;
use super::transactions::work;
use crate::world::{World, each};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

pub(super) fn reconnect(world: &mut World) -> Jms {
    Jms::connect_with(
        world,
        "c",
        ConnectionInfo {
            fault_tolerant: true,
            failover_reconnect: true,
            ..login("c")
        },
    )
}

/// Covers ARTEMIS-4523.
#[test]
fn a_reconnect_fences_the_old_socket() {
    each(|world| {
        let mut old = consuming(world, 2, 9);
        work(world, &mut old, local(1));
        world.run();
        let mut new = reconnect(world);
        new.ok(world, consume("q", 0));
        assert!(old.is_closed(world) && new.events(world).is_empty());
        new.tell(
            world,
            ConsumerControl {
                consumer_id: consumer(1),
                prefetch: 9,
                ..ConsumerControl::default()
            },
        );
        assert_eq!(new.events(world), "1* 2*");
        work(world, &mut new, local(1));
        new.ok(world, txn(CommitOnePhase, local(1)));
        new.ok(world, close_consumer(2));
        assert_eq!([peek(world, "q"), peek(world, "out")], ["2*", "9"]);
    });
}

#[test]
fn a_resent_message_is_confirmed_and_not_stored_again() {
    each(|world| {
        let mut jms = Jms::connect_with(
            world,
            "c",
            ConnectionInfo {
                fault_tolerant: true,
                ..login("c")
            },
        );
        jms.fill(world, "a", [1]);
        jms.fill(world, "a,b", [2]);
        world.crash(1);
        let mut jms = reconnect(world);
        jms.fill(world, "a", [1]);
        jms.fill(world, "a,b", [2, 3]);
        assert_eq!([peek(world, "a"), peek(world, "b")], ["1 2 3", "2 3"]);
    });
}

#[test]
fn a_replayed_branch_is_answered_from_what_the_broker_knows() {
    let steps = [End, Prepare, CommitTwoPhase];

    for (done, crashes) in [
        (0, false),
        (1, false),
        (2, false),
        (2, true),
        (3, false),
        (3, true),
    ] {
        each(|world| {
            let mut old = consuming(world, 1, 9);
            work(world, &mut old, branch("x"));
            steps[..done]
                .iter()
                .for_each(|step| old.tell(world, txn(*step, branch("x"))));
            world.run();

            if crashes {
                world.crash(1);
            }

            let mut new = reconnect(world);
            new.tell(world, txn(Begin, branch("x")));
            new.tell(
                world,
                Message {
                    transaction_id: branch("x"),
                    ..message("out", 9)
                },
            );
            let results = steps
                .map(|step| new.call(world, txn(step, branch("x"))))
                .join(", ");

            let expected = if done < 2 {
                ["ok, xa 101, xa -4", "1*", ""]
            } else {
                ["ok, vote 0, ok", "", "9"]
            };
            assert_eq!(
                [results, peek(world, "q"), peek(world, "out")],
                expected,
                "after {done} steps"
            );
        });
    }
}

#[test]
fn a_replay_during_the_commits_flush_begins_no_second_branch() {
    each(|world| {
        let mut old = consuming(world, 1, 9);
        work(world, &mut old, branch("x"));
        old.ok(world, txn(End, branch("x")));
        old.call(world, txn(Prepare, branch("x")));

        world.hold_store();
        assert_eq!(old.call(world, txn(CommitTwoPhase, branch("x"))), PENDING);

        let mut new = reconnect(world);
        new.tell(world, txn(Begin, branch("x")));
        new.tell(
            world,
            Message {
                transaction_id: branch("x"),
                ..message("out", 9)
            },
        );
        let [.., commit] =
            [End, Prepare, CommitTwoPhase].map(|step| new.request(world, txn(step, branch("x"))));
        assert_eq!(new.result(world, commit), PENDING);

        world.free_store();
        assert_eq!(new.result(world, commit), OK);
        assert_eq!(peek(world, "out"), "9");
    });
}

/// Covers ARTEMIS-3323 and ARTEMIS-3776.
#[test]
fn converted_messages_have_distinct_stable_and_small_ids() {
    each(|world| {
        let [before, after] = [(); 2].map(|()| {
            world.restart();
            world.fill("q", [1, 2]);
            let mut jms = consuming(world, 0, 9);
            jms.close(world);

            let id = |message: &Message<'_>| {
                (
                    format!("{:?}", message.message_id.producer_id),
                    i32::try_from(message.message_id.producer_sequence_id).unwrap(),
                )
            };
            jms.messages().iter().map(id).collect::<Vec<_>>()
        });

        assert_eq!(before, after[..2]);
        assert_eq!(
            after
                .iter()
                .collect::<std::collections::BTreeSet<_>>()
                .len(),
            4
        );
    });
}

#[test]
fn a_consumer_whose_prefetch_the_client_never_restores_gets_messages() {
    for (own_prefetch, expected) in [(0, "1 2"), (1000, "")] {
        each(|world| {
            let own = ConsumerInfo {
                consumer_id: ConsumerId {
                    session_id: -1,
                    ..consumer(1)
                },
                ..consume("topic://ActiveMQ.Advisory.TempQueue", own_prefetch)
            };
            let mut jms = reconnect(world);
            jms.fill(world, "q", [1, 2]);
            jms.ok(world, consume("q", 0));
            jms.ok(world, own);
            assert_eq!(jms.events(world), "");

            world.pass(5_100);
            assert_eq!(jms.events(world), expected);
        });
    }
}
