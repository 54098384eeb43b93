//! The client replays a transaction's sends but not its acks, and may keep copies of messages from
//! its old socket.

use super::reconnect;
use crate::openwire::client::*;
use crate::openwire::consuming::consuming;
use crate::world::{World, each, each_with};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

/// Sends message 9 in a transaction whose command ids have a gap of `lost`. Returns the result of
/// its commit.
fn replay(world: &mut World, jms: &mut Jms, id: Option<TransactionId<'_>>, lost: i32) -> String {
    let send = Message {
        transaction_id: id,
        ..message("out", 9)
    };
    jms.ok(world, txn(Begin, id));
    jms.ok(world, send);
    jms.last_command += lost;

    if let Some(TransactionId::Xa(_)) = id {
        jms.call(world, txn(End, id));
    }
    jms.call(world, txn(CommitOnePhase, id))
}

fn consuming_again(world: &mut World) -> Jms {
    consuming(world, 2, 9).cut(world);
    let mut jms = reconnect(world);
    jms.ok(world, consume("q", 9));
    assert_eq!(jms.events(world), "1* 2*");
    jms
}

#[test]
fn a_replayed_transaction_that_may_have_lost_an_ack_does_not_commit() {
    for (id, expected) in [(local(1), ROLLED_BACK), (branch("x"), "xa 101")] {
        each(|world| {
            let mut jms = consuming_again(world);

            assert_eq!(replay(world, &mut jms, id, 1), expected);
            assert_eq!(peek(world, "out"), "");

            // Threads can reorder command ids, so a gap after the replay means nothing.
            assert_eq!(replay(world, &mut jms, local(2), 1), OK);
        });
    }
}

#[test]
fn a_replayed_transaction_commits_if_it_is_whole_or_had_no_consumer() {
    each(|world| {
        let mut jms = consuming_again(world);
        assert_eq!(replay(world, &mut jms, local(1), 0), OK);
    });
    each(|world| {
        let mut jms = reconnect(world);
        assert_eq!(replay(world, &mut jms, local(1), 1), OK);
    });
}

/// Returns an ack for the old socket's copy of message 1, followed by both new deliveries.
fn ack_with_old_copy(jms: &Jms, kind: AckKind) -> MessageAck<'static> {
    MessageAck {
        last_message_id: Some(jms.latest_id(2)),
        message_count: 3,
        ..ack(kind, 1, 2)
    }
}

#[test]
fn an_old_copy_takes_no_message_of_its_batch_to_the_dead_letter_queue() {
    each(|world| {
        let mut jms = consuming_again(world);

        for _ in 0..6 {
            jms.ok(world, ack_with_old_copy(&jms, AckKind::Redelivered));
        }
        jms.ok(world, ack_with_old_copy(&jms, AckKind::Poison));

        assert_eq!(jms.events(world).replace('*', ""), "1 2");
        assert_eq!(peek(world, "DLQ"), "");
    });
}

#[test]
fn a_client_that_retries_an_old_copy_is_made_to_reconnect() {
    each(|world| {
        let mut jms = consuming_again(world);

        for number in 1..=2 {
            assert!(!jms.is_closed(world));
            let ack = MessageAck {
                transaction_id: local(number),
                ..ack_with_old_copy(&jms, AckKind::Standard)
            };
            jms.tell(world, txn(Begin, local(number)));
            jms.tell(world, ack);
            assert_ne!(jms.call(world, txn(CommitOnePhase, local(number))), OK);
        }

        assert!(jms.is_closed(world));
    });
}

#[test]
fn an_old_copy_inside_a_batch_charges_and_rejects_none_of_its_neighbours() {
    for report in [AckKind::Redelivered, AckKind::Poison] {
        each_with(
            // The first lost connection uses one attempt.
            |config| config.delivery_limit = 2,
            |world| {
                let mut jms = consuming_again(world);
                let old_copy = ack(AckKind::Individual, 1, 1);
                let [first, second] =
                    [1, 2].map(|number| jms.ack(AckKind::Individual, number, number));

                jms.tell(world, txn(Begin, local(1)));
                for mut ack in [first, old_copy, second] {
                    ack.transaction_id = local(1);
                    jms.tell(world, ack);
                }
                assert_eq!(jms.call(world, txn(CommitOnePhase, local(1))), ROLLED_BACK);

                let mut batch = jms.ack(report, 1, 2);
                batch.message_count = 3;
                jms.call(world, batch);
                jms.cut(world);

                assert_eq!(peek(world, "q").replace('*', ""), "1 2");
            },
        );
    }
}
