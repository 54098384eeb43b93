//! The duplicate audit of a `failover:` client, which also hides messages that its application has
//! never seen.

use super::client::*;
use super::consuming::consuming;
use super::failover::reconnect;
use crate::world::{World, each};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

/// Reports the latest delivery of a message as a duplicate.
pub(super) fn hide(world: &mut World, jms: &mut Jms, number: i64) {
    let cause = Throwable {
        class: "java.lang.Throwable".into(),
        message: Some("Suppressing duplicate delivery on connection, consumer ID:test:1:1".into()),
    };
    let report = MessageAck {
        poison_cause: Some(cause),
        ..jms.ack(AckKind::Poison, number, number)
    };
    jms.ok(world, report);
}

/// Asserts that the application sees one id, and that the audit sees two.
#[track_caller]
fn assert_renumbered(earlier: MessageId<'_>, later: MessageId<'_>) {
    assert_eq!(later.to_string(), earlier.to_string());
    assert_ne!(later.producer_id, earlier.producer_id);
}

#[test]
fn a_duplicate_report_removes_nothing() {
    let restart: fn(&mut Jms, &mut World) = |_, world| {
        world.stop();
        world.pass(3_000);
        world.restart();
    };

    for interrupt in [restart, |_, world| world.crash(1), Jms::cut] {
        each(|world| {
            let mut jms = reconnect(world);
            jms.fill(world, "q", 1..=3);
            jms.ok(world, consume("q", 9));
            jms.ok(world, jms.ack(AckKind::Standard, 1, 1));
            interrupt(&mut jms, world);

            let mut jms = reconnect(world);
            jms.ok(world, consume("q", 9));
            hide(world, &mut jms, 2);
            jms.ok(world, jms.ack(AckKind::Standard, 3, 3));
            jms.close(world);

            assert_eq!([peek(world, "q"), peek(world, "DLQ")], ["2*", ""]);
        });
    }
}

#[test]
fn an_idle_consumer_gets_a_hidden_message_again_each_time() {
    each(|world| {
        consuming(world, 1, 9).cut(world);
        let mut jms = reconnect(world);
        jms.ok(world, consume("q", 9));
        assert_eq!(jms.events(world), "1*");

        for _ in 0..12 {
            let hidden = jms.latest_id(1);
            hide(world, &mut jms, 1);

            assert_eq!(jms.events(world), "1*");
            assert_renumbered(hidden, jms.latest_id(1));
        }
    });
}

#[test]
fn a_transaction_does_not_acknowledge_a_hidden_message_in_its_range() {
    each(|world| {
        consuming(world, 3, 9).cut(world);
        let mut jms = reconnect(world);
        jms.ok(world, consume("q", 9));
        hide(world, &mut jms, 2);

        let ack = MessageAck {
            transaction_id: local(1),
            ..jms.ack(AckKind::Standard, 1, 3)
        };
        jms.tell(world, txn(Begin, local(1)));
        jms.tell(world, ack);
        jms.ok(world, txn(CommitOnePhase, local(1)));
        jms.close(world);

        assert_eq!(peek(world, "q"), "2*");
    });
}

#[test]
fn redeliveries_pass_the_audit_in_order_after_each_reconnect() {
    each(|world| {
        let mut jms = consuming(world, 3, 9);

        for _ in 0..3 {
            let earlier = jms.latest_id(2);
            jms.cut(world);
            world.pass(10);
            jms = reconnect(world);
            jms.ok(world, consume("q", 9));

            assert!(jms.events(world).ends_with("* 2* 3*"));
            assert_renumbered(earlier, jms.latest_id(2));
        }
    });
}

#[test]
fn the_prefetch_of_a_closed_consumer_passes_the_audit_of_its_connection() {
    each(|world| {
        let mut jms = reconnect(world);
        jms.fill(world, "q", [1]);
        jms.ok(world, consume("q", 9));
        let first = jms.latest_id(1);
        assert_eq!(first.producer_id, producer(1));

        jms.ok(world, close_consumer(-1));
        jms.ok(world, consume("q", 9));

        assert_eq!(jms.events(world), "1 1");
        assert_renumbered(first, jms.latest_id(1));
    });
}
