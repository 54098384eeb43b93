//! What an orderly close of a session or connection means for each of its consumers.

use super::client::*;
use super::consuming::consuming;
use super::transactions::work;
use crate::address_settings::declare;
use crate::world::{World, each};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

fn parents() -> [ObjectId<'static>; 2] {
    let session = SessionId {
        value: 1,
        ..SessionId::default()
    };
    [ObjectId::Session(session), ObjectId::default()]
}

/// Lets a second consumer see a later message, and closes the parent of both.
fn close_after_other_consumer(world: &mut World, jms: &mut Jms, object_id: ObjectId<'_>) {
    let other = ConsumerInfo {
        consumer_id: consumer(2),
        ..consume("other", 9)
    };
    jms.fill(world, "other", [7]);
    jms.ok(world, other);

    let close = RemoveInfo {
        object_id,
        last_delivered_sequence_id: jms.latest_id(7).broker_sequence_id,
    };
    jms.ok(world, close);
}

#[test]
fn another_consumers_progress_leaves_a_transacted_prefetch_unseen() {
    for parent in parents() {
        each(|world| {
            let mut jms = consuming(world, 3, 9);
            work(world, &mut jms, local(1));
            jms.ok(world, txn(CommitOnePhase, local(1)));

            close_after_other_consumer(world, &mut jms, parent);

            assert_eq!([peek(world, "q"), peek(world, "other")], ["2 3", "7*"]);
        });
    }
}

#[test]
fn another_consumers_progress_flags_any_other_prefetch_without_an_attempt() {
    for parent in parents() {
        each(|world| {
            declare(world, "q", "max_deliveries=1");
            let mut jms = consuming(world, 2, 9);

            close_after_other_consumer(world, &mut jms, parent);

            assert_eq!(peek(world, "q"), "1* 2*");
        });
    }
}

#[test]
fn a_message_that_expires_on_arrival_charges_none_before_it() {
    each(|world| {
        declare(world, "q", "max_deliveries=1");
        let mut jms = consuming(world, 3, 9);

        jms.ok(world, ack(AckKind::Expired, 3, 3));
        jms.ok(world, close_consumer(3));

        assert_eq!(peek(world, "q"), "1* 2*");
    });
}

#[test]
fn a_close_that_reports_no_progress_charges_nothing() {
    each(|world| {
        declare(world, "q", "max_deliveries=1");
        let mut jms = consuming(world, 2, 9);

        jms.ok(world, close_consumer(-2));

        assert_eq!(peek(world, "q"), "1* 2*");
    });
}
