//! The failure: a rollback deadlocks a listener, or reorders its messages.
//!
//! In Qpid's Java client, a rollback waited for the dispatcher thread. A listener runs on that
//! thread, so one that rolled back waited for itself. Another rollback path raced with prefetched
//! messages and changed their order.
//!
//! Packhorse's Rust client has no dispatcher: a listener runs in the application's own task.

use crate::simulated::Simulated;
use crate::support::{SEED, SHARDS};
use packhorse_client::{AckMode, ConnectOptions, Connection, Result};
use packhorse_sim::Standalone;
use std::cell::RefCell;
use std::future::ready;
use std::sync::Mutex;
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::timeout;

#[tokio::test(start_paused = true)]
async fn a_rollback_in_a_listener_neither_deadlocks_nor_reorders() -> Result<()> {
    // The clock is virtual, so a deadlock would reach this timeout at once.
    let scenario = timeout(Duration::from_secs(60), listen_and_roll_back());
    let seen = LocalSet::new()
        .run_until(scenario)
        .await
        .expect("the listener does not deadlock")?;

    // The prefetched "c" has not overtaken "b".
    assert_eq!(seen, ["a", "b", "b", "b", "c"]);
    Ok(())
}

/// Consumes three messages, rolls the second back twice, and returns what the listener saw.
async fn listen_and_roll_back() -> Result<Vec<String>> {
    let connection = connect_to_new_broker().await?;
    let producer = connection.session().await?.producer("orders").await?;
    producer.send_all(["a", "b", "c"]).await?;

    let session = &connection.session_with(AckMode::Transacted).await?;
    let consumer = &session.consumer("orders").await?;
    let seen = &RefCell::new(Vec::new());
    let listener = consumer.listen(|message| async move {
        let text = message.text()?;
        seen.borrow_mut().push(text.to_owned());
        if text == "b" && message.delivery_count() <= 2 {
            session.rollback().await?;
            return Ok(());
        }

        session.commit().await?;
        if text == "c" {
            consumer.close().await?;
        }
        Ok(())
    });

    listener.await?;
    Ok(seen.take())
}

/// Starts a simulated broker, and connects to it through a pipe in memory.
async fn connect_to_new_broker() -> Result<Connection> {
    let delivery_limit = 10;
    let broker = Simulated::start(Standalone::new(SEED, SHARDS, delivery_limit));
    let pipe = Mutex::new(Some(broker.connect()));

    let options = ConnectOptions::new("amqp://simulated")?.dialer(move |_host, _port| {
        let pipe = pipe.lock().unwrap().take();
        ready(Ok(pipe.expect("the client connects only once")))
    });
    options.connect().await
}
