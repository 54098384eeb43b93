//! The failure: a restart forgets a prepared XA transaction.
//!
//! Qpid's SQL store kept a prepared branch in an open database transaction. A restart rolled that
//! back, although the broker had promised that it could commit (QPID-2420).
//!
//! Packhorse flushes a branch's sends and acknowledgements before it answers the prepare.

use crate::support::{SEED, SHARDS, crash_and_restart, numbers, ready, send_confirmed};
use packhorse_client_core::transaction::flags;
use packhorse_sim::{Branch, Death, Script};

const XA_OK: Option<i32> = Some(0);

#[test]
fn a_crash_loses_no_prepared_transaction() {
    for crash in Death::ALL {
        let mut script = Script::new(SEED, SHARDS, &["orders", "invoices"]);
        send_confirmed(&mut script, "orders", 1);
        let branch = prepare_invoice(&mut script);

        crash_and_restart(&mut script, crash);

        // The branch is still in doubt, so consumers get neither the order nor the invoice.
        let manager = script.manager();
        let in_doubt = script.coordinator(manager).recover();
        assert_eq!(in_doubt, std::slice::from_ref(&branch));
        assert_eq!(ready(&mut script, "orders"), 0);
        assert_eq!(ready(&mut script, "invoices"), 0);

        // The transaction manager can commit it, and both halves take effect.
        assert_eq!(script.coordinator(manager).commit(&branch), XA_OK);
        script.rest();
        assert_eq!(script.queue("orders").unwrap().counters.depth, 0);
        assert_eq!(numbers(&script.drain("invoices")), [0]);
        script.finish();
    }
}

/// Prepares a branch that consumes one order and sends one invoice.
fn prepare_invoice(script: &mut Script) -> Branch {
    let client = script.client();
    let control = script.control(client);
    let invoices = script.producer(client, "invoices");
    let orders = script.consumer(client, "orders", 1);
    let order = script.receive(orders, 0, 1).remove(0);

    let branch = script.branch();
    let transaction = script.coordinator(control).begin(&branch);
    script.accept_in(&transaction, orders, order.delivery);
    script.send_in(&transaction, invoices, 1);

    let mut coordinator = script.coordinator(control);
    assert_eq!(coordinator.end(&branch, flags::SUCCESS), XA_OK);
    assert_eq!(coordinator.prepare(&branch), XA_OK);
    branch
}
