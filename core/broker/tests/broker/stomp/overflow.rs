//! Full queues and producers without credit.

use super::{drain, sends};
use crate::world::{Stomp, World, each};
use packhorse_broker::{OnFull, Options, QueueLimits, QueuePatch};
use packhorse_store::Capacity;

/// The queue `full` takes two messages, and its allowance three more.
fn limited(world: &mut World, on_full: OnFull) -> Stomp {
    let options = Options {
        overflow_bytes: 3 * 256,
        ..Options::default()
    };
    world.set_options(&options);
    let limits = QueueLimits {
        max_messages: Some(2),
        max_bytes: None,
        on_full,
    };
    world.put(
        "full",
        QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        },
    );
    world.stomp("")
}

fn transaction(work: &str) -> String {
    format!("BEGIN transaction:t; {work} COMMIT transaction:t receipt:commit;")
}

#[test]
fn a_full_queue_withholds_only_its_own_receipts() {
    each(|world| {
        let c = limited(world, OnFull::Block);
        let frames: String = (1..=4)
            .map(|n| format!("SEND destination:full receipt:{n}|{n};"))
            .collect();
        c.expect(world, &frames, "RECEIPT 1, RECEIPT 2");
        c.expect(
            world,
            "SEND destination:full|5; SEND destination:other receipt:other",
            "RECEIPT other",
        );
        assert_eq!(world.alarms(), ["queue-overflow"]);
        let got = c.expect(
            world,
            "SUBSCRIBE id:0 destination:full ack:client",
            "1, 2, 3, 4, 5",
        );
        for (got, receipt) in got.iter().zip(["RECEIPT 3", "RECEIPT 4", ""]) {
            c.expect(world, &format!("ACK id:{}", got.get("ack")), receipt);
        }
        assert_eq!(world.alarms(), [""; 0]);
    });
}

#[test]
fn a_commit_above_the_limit_is_answered_later_unless_it_consumed() {
    each(|world| {
        let c = limited(world, OnFull::Block);
        let work = |bodies| sends("destination:full transaction:t", bodies);

        c.expect(world, &transaction(&work("12")), "RECEIPT commit");
        c.expect(world, &transaction(&work("3")), "");

        let got = c.expect(
            world,
            "SEND destination:other|x; SUBSCRIBE id:0 destination:other ack:client",
            "x",
        );
        c.expect(
            world,
            &transaction(&format!(
                "ACK id:{} transaction:t; {}",
                got[0].get("ack"),
                work("4")
            )),
            "RECEIPT commit",
        );

        world
            .stomp("")
            .expect(world, &transaction(&work("56")), "ERROR commit");

        drain(world, "full", "1, 2, 3, 4");
        c.expect(world, "", "RECEIPT commit");
    });
}

#[test]
fn an_open_transaction_delays_an_answer_only_while_there_is_something_to_consume() {
    each(|world| {
        let c = limited(world, OnFull::Block);
        let staged = sends("destination:full transaction:t", "12");
        c.expect(
            world,
            &format!("BEGIN transaction:t; {staged} SEND destination:full receipt:1|3"),
            "",
        );
        drain(world, "full", "3");
        c.expect(world, "", "RECEIPT 1");
    });
}

#[test]
fn beyond_the_allowance_a_send_is_refused_or_its_connection_paused() {
    each(|world| {
        limited(world, OnFull::Block).expect(world, &sends("destination:full", "12345"), "");
        world.restart();
        limited(world, OnFull::Block).expect_refusal(
            world,
            "SEND destination:full receipt:1|x",
            "limits.overflow_bytes",
        );
        let c = world.stomp("heart-beat:1000,0");
        c.expect(world, "SEND destination:full|6", "");
        c.expect(world, "SEND destination:full|7", "");
        world.pass(60_000);
        assert_eq!(
            (world.counts("full").0, world.alarms()),
            (6, vec!["queue-overflow-exhausted"])
        );
        drain(world, "full", "1, 2, 3, 4, 5, 6, 7");
        assert_eq!(world.alarms(), [""; 0]);
    });
}

#[test]
fn a_rejecting_queue_reports_every_kind_of_send() {
    each(|world| {
        limited(world, OnFull::Reject).expect_refusal(
            world,
            &sends("destination:full", "123"),
            "is full",
        );
        world
            .stomp("")
            .expect(world, "SEND destination:full receipt:1", "ERROR 1");
        world.stomp("").expect(
            world,
            "SEND destination:full; DISCONNECT receipt:1",
            "ERROR, RECEIPT 1",
        );
        world.stomp("").expect(
            world,
            &transaction("SEND destination:full transaction:t;"),
            "ERROR commit",
        );
        drain(world, "full", "1, 2");
    });
}

#[test]
fn a_full_disk_loses_no_asynchronous_send() {
    each(|world| {
        world.declare("q");
        world.memory.set_low_space(true);
        world.memory.set_capacity(Capacity {
            body_bytes: 0,
            ..Capacity::UNLIMITED
        });
        world
            .stomp("")
            .expect_refusal(world, "SEND destination:q receipt:1|x", "disk is full");
        let c = world.stomp("");
        c.expect(world, &sends("destination:q", "123"), "");
        assert!(world.pipes[c.pipe].paused);
        world.memory.set_capacity(Capacity::UNLIMITED);
        world.memory.set_low_space(false);
        drain(world, "q", "1, 2, 3");
    });
}

#[test]
fn unflushed_input_is_bounded() {
    each(|world| {
        world.declare("q");
        world.memory.set_capacity(Capacity {
            unflushed_bytes: 256 << 10,
            ..Capacity::UNLIMITED
        });
        world.hold_store();
        let c = world.stomp("");
        c.expect(
            world,
            &format!("SEND destination:q|{};", "x".repeat(50_000)).repeat(60),
            "",
        );
        assert!(world.pipes[c.pipe].paused && world.counts("q").2 < 40);
        world.free_store();
        world.pass(1000);
        assert_eq!(world.counts("q").0, 60);
    });
}
