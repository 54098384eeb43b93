//! The failure: a message is stranded between two brokers.
//!
//! JBoss Messaging acknowledged a message at its source before the target had queued it. If the
//! second step failed, neither node delivered the message until a restart (JBMESSAGING-1822).
//!
//! In Packhorse the source keeps a message until the target has stored it. After a failure, the
//! target reports what it has, and the source sends the rest again.

use crate::support::{
    SECOND_US, SOURCE, TARGET, await_ready, bridged_brokers, numbers, send_confirmed,
};
use packhorse_sim::{BatchKind, Death, Point};

const ORDERS: &str = "net.orders";

#[test]
fn a_failed_transfer_strands_no_message_between_brokers() {
    // The source gets no answer in either case, but must resend only in the first.
    for crash_point in [Point::BeforeSync, Point::AfterSync] {
        let mut script = bridged_brokers(&[ORDERS]);
        script.partition(SOURCE, TARGET);
        script.wait(SECOND_US);
        send_confirmed(script.at(SOURCE), ORDERS, 5);

        // The target is killed while it stores the first messages that arrive.
        script
            .at(TARGET)
            .machine()
            .arm(BatchKind::Arrive, crash_point, 1, Death::Kill);
        script.reconnect(SOURCE, TARGET);
        script.until("the target dies", |script| !script.machine().is_running());

        // When the target is back, each message arrives once and in order, without an operator.
        await_ready(script.at(TARGET), ORDERS, 5);
        assert_eq!(numbers(&script.drain(ORDERS)), [0, 1, 2, 3, 4]);
        script.finish();
    }
}
