//! The failure: a crash loses a message that is being delivered or returned.
//!
//! A broker that stores waiting and delivered messages apart must move each message between the
//! two. If it crashes after the removal and before the insertion, the message is in neither.
//!
//! In Packhorse a delivery only changes the state of the message's entry. The message stays in the
//! store until it is acknowledged.

use crate::support::{SEED, SHARDS, crash_and_restart, numbers, send_confirmed};
use packhorse_client_core::Verdict;
use packhorse_sim::{Death, Script};

#[test]
fn a_crash_loses_no_message_that_is_being_delivered() {
    for crash in Death::ALL {
        let mut script = Script::new(SEED, SHARDS, &["orders"]);
        send_confirmed(&mut script, "orders", 5);

        // A consumer receives three messages. It acknowledges 0, returns 1 and keeps 2.
        let client = script.client();
        let consumer = script.consumer(client, "orders", 3);
        let received = script.receive(consumer, 0, 3);
        script.decide(consumer, received[0].delivery, Verdict::Accept);
        script.decide(consumer, received[1].delivery, Verdict::Release);
        script.rest();

        crash_and_restart(&mut script, crash);

        // Only the acknowledged message is gone, and the others have kept their order.
        let remaining = script.drain("orders");
        assert_eq!(numbers(&remaining), [1, 2, 3, 4]);
        assert!(remaining[1].deliveries > 0, "2 is flagged as redelivered");
        script.finish();
    }
}
