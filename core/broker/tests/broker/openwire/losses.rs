//! Which lost connections charge a delivery attempt.

use super::client::*;
use super::consuming::consuming;
use super::failover::reconnect;
use crate::address_settings::declare;
use crate::world::{World, each};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

#[test]
fn cuts_under_an_idle_failover_consumer_do_not_add_up() {
    each(|world| {
        consuming(world, 3, 9).cut(world);
        for _ in 0..12 {
            let mut jms = reconnect(world);
            jms.ok(world, consume("q", 9));
            assert!(jms.probes > 0);
            // With two shards, the deliveries may arrive in several runs.
            for _ in 0..3 {
                jms.tell(world, Command::KeepAliveInfo);
                world.run();
            }
            jms.cut(world);
        }
        assert_eq!(peek(world, "q"), "1** 2* 3*");
    });
}

#[test]
fn a_message_that_kills_its_consumer_or_its_connection_is_dead_lettered() {
    let restart: fn(&mut World) -> Jms = |world| Jms::connect(world, "c");
    for connect in [restart, reconnect] {
        each(|world| {
            consuming(world, 2, 9).cut(world);
            for _ in 1..10 {
                let mut jms = connect(world);
                jms.ok(world, consume("q", 9));
                jms.cut(world);
            }
            assert_eq!([peek(world, "q"), peek(world, "DLQ")], ["2*", "1"]);
        });
    }
}

#[test]
fn losing_a_transacted_consumer_between_transactions_charges_nothing() {
    each(|world| {
        Jms::connect(world, "p").fill(world, "q", 1..=3);
        for number in 1..=2 {
            let mut jms = Jms::connect(world, "c");
            jms.ok(world, consume("q", 9));
            jms.tell(world, txn(Begin, local(1)));
            jms.tell(
                world,
                MessageAck {
                    transaction_id: local(1),
                    ..ack(AckKind::Standard, number, number)
                },
            );
            jms.ok(world, txn(CommitOnePhase, local(1)));
            jms.cut(world);
        }
        assert_eq!(peek(world, "q"), "3*");
    });
}

#[test]
fn a_transaction_that_the_brokers_stop_rolls_back_charges_nothing() {
    each(|world| {
        Jms::connect(world, "p").fill(world, "q", [1]);
        for _ in 0..12 {
            let mut jms = Jms::connect(world, "c");
            jms.ok(world, consume("q", 9));
            jms.tell(world, txn(Begin, local(1)));
            jms.ok(
                world,
                MessageAck {
                    transaction_id: local(1),
                    ..ack(AckKind::Standard, 1, 1)
                },
            );
            world.stop();
            world.pass(3_000);
            world.restart();
        }
        assert_eq!(peek(world, "q"), "1*");
    });
}

#[test]
fn unsent_deliveries_return_flagged_only_if_the_consumer_is_lost() {
    let ends: [fn(&mut Jms, &mut World); 2] = [Jms::close, Jms::cut];
    for (end, expected) in ends.into_iter().zip([["1", "2"], ["1*", "2*"]]) {
        each(|world| {
            let mut jms = Jms::connect(world, "c");
            jms.fill(world, "a", [1]);
            jms.fill(world, "b", [2]);
            // Each queue dispatches its message, and the prefetch lets only one of them reach the
            // client.
            jms.ok(world, consume("a,b", 1));
            let sent = jms.events(world);
            assert!(sent == "1" || sent == "2", "{sent}");
            end(&mut jms, world);
            assert_eq!([peek(world, "a"), peek(world, "b")], expected);
        });
    }
}

#[test]
fn an_unsent_delivery_of_a_lost_consumer_is_charged_no_attempt() {
    each(|world| {
        declare(world, "b", "max_deliveries=1");
        let mut jms = Jms::connect(world, "c");
        jms.fill(world, "a", [1]);
        jms.fill(world, "b", [2]);
        jms.ok(world, consume("a,b", 1));
        let is_unsent = jms.events(world) == "1";
        jms.cut(world);
        assert_eq!(
            [peek(world, "b"), peek(world, "DLQ")],
            if is_unsent { ["2*", ""] } else { ["", "2"] }
        );
    });
}
