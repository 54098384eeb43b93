//! Helpers for the harnesses that use `packhorse-client`.

use crate::Broken;
use packhorse_client::{
    AckMode, Confirm, ConnectOptions, Connection, Consumer, ConsumerOptions, Delivery, Error,
    ErrorKind,
};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// Runs `future` and its connections on this thread, so no byte is read or written while `future` is being polled.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(future)
}

/// Returns options for a connection that does not reconnect, and that tolerates a loaded machine.
pub(crate) fn options(to: SocketAddr, name: &str) -> ConnectOptions {
    let options = ConnectOptions::new(to.to_string()).expect("a socket address is a valid URL");
    options
        .client_id(name)
        .reconnect(false)
        .connect_timeout(Duration::from_secs(60))
        .idle_timeout(Duration::from_secs(120))
}

/// Runs `work` on a new connection. Unless `work` closes that, it ends as if the client had crashed.
pub(crate) fn run<T>(
    to: SocketAddr,
    name: &str,
    work: impl AsyncFnOnce(&Connection) -> Result<T, Broken>,
) -> Result<T, Broken> {
    block_on(async { work(&options(to, name).connect().await?).await })
}

/// Returns options with which a consumer gets exactly the credit that it is given, and hides no damaged message.
pub(crate) fn exact_credit() -> ConsumerOptions {
    ConsumerOptions::new()
        .prefetch(0)
        .prefetch_bytes(usize::MAX)
        .accept_undecodable(true)
}

/// Opens a consumer in a session of its own, with individual acknowledgements.
pub(crate) async fn consumer(
    connection: &Connection,
    queue: &str,
    options: ConsumerOptions,
) -> Result<Consumer, Error> {
    connection
        .session_with(AckMode::Individual)
        .await?
        .consumer_with(queue, options)
        .await
}

/// Receives up to `count` of the messages that are ready.
pub(crate) async fn fetch(consumer: &Consumer, count: u32) -> Result<Vec<Delivery>, Error> {
    consumer.set_credit(count)?;
    consumer.drain().await?;
    std::iter::from_fn(|| consumer.try_receive().transpose()).collect()
}

/// Removes the oldest entry once its confirm has resolved. This is cancel-safe, and never returns if there is none.
pub(crate) async fn next_confirm<T>(
    pending: &mut VecDeque<(T, Confirm)>,
) -> (T, Result<(), Error>) {
    let Some((_, confirm)) = pending.front_mut() else {
        return std::future::pending().await;
    };
    let result = confirm.await;
    (
        pending.pop_front().expect("the entry that was awaited").0,
        result,
    )
}

impl From<Error> for Broken {
    fn from(error: Error) -> Broken {
        use ErrorKind::{ConnectionLost, InDoubt, Timeout, Unreachable};
        let why = error.to_string();
        match (error.kind(), error.condition()) {
            (ConnectionLost | Unreachable | InDoubt | Timeout, None) => Broken::Lost(why),
            (ConnectionLost | Unreachable, Some(condition))
            | (InDoubt, Some(condition @ "amqp:connection:forced")) => Broken::Closed {
                condition: Some(condition.into()),
                why,
            },
            _ => Broken::Refused(why),
        }
    }
}
