//! The failure: a rollback deadlocks a listener, or reorders its messages.
//!
//! In Qpid's Java client, a rollback waited for the dispatcher thread. A listener runs on that
//! thread, so one that rolled back waited for itself. Another rollback path raced with prefetched
//! messages and changed their order.
//!
//! Packhorse's Rust client has no dispatcher: a listener runs in the application's own task.
//! This scenario drives the client's sessions on a single thread, so a rollback that waited for
//! anything but the broker would hang. `testing/client/tests/it/listeners.rs` repeats it with the
//! async API.

use crate::application::Application;

#[test]
fn a_rollback_during_a_delivery_neither_deadlocks_nor_reorders() {
    let mut application = Application::connect_to_new_broker();
    application.send("orders", &["a", "b", "c"]);
    let consumer = application.transacted_consumer("orders");

    assert_eq!(application.receive(consumer), "a");
    application.commit(consumer);

    // The application rolls back twice while it handles "b".
    for _ in 0..2 {
        assert_eq!(application.receive(consumer), "b");
        application.rollback(consumer);
    }

    // The prefetched "c" has not overtaken "b".
    for expected in ["b", "c"] {
        assert_eq!(application.receive(consumer), expected);
        application.commit(consumer);
    }
}
