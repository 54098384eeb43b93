//! The failure: one full queue blocks a whole bridge.
//!
//! ActiveMQ's flow control could stop a bridge's connection when one queue at the target was full,
//! and with it the messages for all other queues (AMQ-3331).
//!
//! In Packhorse each queue has its own credit on a bridge.

use crate::support::{
    SOURCE, TARGET, await_ready, bridged_brokers, numbers, ready, send_confirmed,
};
use packhorse_broker::{Command, QueuePatch};
use packhorse_client_core::Verdict;
use packhorse_model::QueueLimits;
use packhorse_sim::{Script, Shape};

const REPORTS: &str = "net.reports";
const ORDERS: &str = "net.orders";

#[test]
fn a_full_queue_blocks_no_other_queue_on_a_bridge() {
    // In ActiveMQ, it was non-persistent messages that blocked the bridge.
    for persistent in [false, true] {
        let mut script = bridged_brokers(&[REPORTS, ORDERS]);
        create_limited_queue(script.at(TARGET), REPORTS, 3);

        // Three reports fill the target's queue, and two must wait at the source.
        let client = script.at(SOURCE).client();
        let producer = script.producer(client, REPORTS);
        for _ in 0..5 {
            script.send_shaped(
                producer,
                Shape {
                    persistent,
                    ..Shape::default()
                },
            );
        }
        await_ready(script.at(TARGET), REPORTS, 3);

        // Orders that are sent later pass the waiting reports on the same bridge.
        send_confirmed(script.at(SOURCE), ORDERS, 100);
        await_ready(script.at(TARGET), ORDERS, 100);
        assert_eq!(ready(script.at(SOURCE), REPORTS), 2);

        // The waiting reports follow when a consumer makes space.
        let client = script.at(TARGET).client();
        let consumer = script.consumer(client, REPORTS, 5);
        for report in script.receive(consumer, 0, 3) {
            script.decide(consumer, report.delivery, Verdict::Accept);
        }
        assert_eq!(numbers(&script.receive(consumer, 0, 5)), [0, 1, 2, 3, 4]);
        script.finish();
    }
}

fn create_limited_queue(script: &mut Script, queue: &str, max_messages: u64) {
    script.operate(Command::QueuePut {
        name: queue.into(),
        patch: QueuePatch::default(),
    });
    script.operate(Command::QueueChange {
        name: queue.into(),
        limits: QueueLimits {
            max_messages: Some(max_messages),
            ..QueueLimits::default()
        },
    });
}
