//! Listeners: a loop of `receive` in the application's task.
//!
//! Only `close` and `stop` wait for a listener, never for the one that calls them, and at most for
//! the request timeout.

use crate::consumer::{AutoAck, Receive};
use crate::session::SessionInner;
use crate::shared::DETACHED;
use crate::{AckMode, Connection, Consumer, Delivery, Error, ErrorKind, Outcome, Result};
use packhorse_client_core::session::DeliveryKey;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::{MutexGuard, RwLockWriteGuard};

/// What a listener's handler returns.
pub type HandlerResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

tokio::task_local! {
    /// The session whose handler is being polled.
    static HANDLING: Arc<SessionInner>;
}

impl Consumer {
    /// Calls `handler` for each message, until the consumer, its session or its connection is
    /// closed.
    ///
    /// The handlers of one session run one at a time. A handler may commit, roll back, recover and
    /// close its consumer. In [`AckMode::Auto`] its message is acknowledged when it returns `Ok`.
    /// If it fails, panics or is cancelled, the message is redelivered until the broker's delivery
    /// limit: a transacted session rolls back, one in [`AckMode::Individual`] retries that message,
    /// and the others recover, which keeps the order.
    ///
    /// ```
    /// # packhorse_client_tests::example(async |url| {
    /// # let session = packhorse_client::connect(url).await?.session().await?;
    /// # session.producer("jobs").await?.send_all(["resize", "quit"]).await?;
    /// let jobs = &session.consumer("jobs").await?;
    /// jobs.listen(|job| async move {
    ///     match job.text()? {
    ///         "quit" => jobs.close().await?,
    ///         name => println!("running {name}"),
    ///     }
    ///     Ok(())
    /// })
    /// .await
    /// # });
    /// ```
    ///
    /// # Errors
    /// As [`Consumer::receive`], except that malformed messages are skipped.
    /// [`IllegalState`](ErrorKind::IllegalState) in an XA session, and inside a handler of the same
    /// session.
    pub async fn listen<F: Future<Output = HandlerResult>>(
        &self,
        mut handler: impl FnMut(Delivery) -> F,
    ) -> Result<()> {
        let session = &self.link.session;
        if session.is_xa() || is_inside(|current| Arc::ptr_eq(current, session)) {
            let text = "a listener cannot run in an XA session or inside another listener of its session; use receive";
            return Err(Error::new(ErrorKind::IllegalState, text));
        }

        let mut receive = Receive::default();
        loop {
            // Holding both locks marks a handler as running, for the connection and for the
            // session.
            let turn = (
                session.connection.0.listeners.read().await,
                session.turn.lock().await,
            );
            // Poll only once, because the locks must not be held while waiting for a message.
            match poll_fn(|cx| Poll::Ready(receive.poll(&self.link, AutoAck::Later, cx))).await {
                Poll::Ready(Ok(delivery)) => {
                    let mut attempt = Attempt {
                        session,
                        key: delivery.key,
                        has_succeeded: false,
                    };
                    let result = HANDLING
                        .scope(session.clone(), async { handler(delivery).await })
                        .await;
                    attempt.has_succeeded = result.is_ok();
                    if !attempt.has_succeeded {
                        event!(
                            warn,
                            ?result,
                            "a listener failed; its message will be redelivered"
                        );
                    }
                }
                Poll::Ready(Err(error)) => match error.kind() {
                    ErrorKind::Closed => return Ok(()),
                    ErrorKind::Decode => {}
                    _ => return Err(error),
                },
                Poll::Pending => {
                    drop(turn);
                    next_wake().await;
                }
            }
        }
    }
}

/// Returns when the task is polled again. The caller has registered its waker.
async fn next_wake() {
    let mut was_polled = false;
    poll_fn(|_| {
        if std::mem::replace(&mut was_polled, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// One call of a handler. Dropping it settles the message, so that panics and cancellation count as
/// failures.
struct Attempt<'a> {
    session: &'a SessionInner,
    key: DeliveryKey,
    has_succeeded: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let session = self.session.owned.key;

        // An error means that the broker has already taken the message back, or that the handler
        // has settled it.
        let _ = self.session.shared().with(|state| {
            let machine = &mut state.machine;
            match self.session.mode {
                Some(AckMode::Auto) if self.has_succeeded => {
                    machine.settle(self.key, Outcome::Accept, None)
                }
                _ if self.has_succeeded => Ok(()),
                Some(AckMode::Transacted) => machine.rollback(session, DETACHED),
                Some(AckMode::Individual) => machine.settle(self.key, Outcome::RETRY, None),
                _ => machine.recover(session, DETACHED),
            }
        });
    }
}

/// Returns whether the caller runs inside a handler whose session passes `is_own`.
fn is_inside(is_own: impl FnOnce(&Arc<SessionInner>) -> bool) -> bool {
    HANDLING.try_with(is_own).unwrap_or(false)
}

/// Refuses a close that would take the current message away from the calling handler.
pub(crate) fn forbid_inside(
    what: &str,
    is_own: impl FnOnce(&Arc<SessionInner>) -> bool,
) -> Result<()> {
    if !is_inside(is_own) {
        return Ok(());
    }
    let text = format!(
        "a listener must not close its own {what}; close the consumer, and the {what} once listen returns"
    );
    Err(Error::new(ErrorKind::IllegalState, text))
}

/// Waits until no handler of the session runs, unless the caller is one.
pub(crate) async fn exclude_session(
    session: &Arc<SessionInner>,
) -> Result<Option<MutexGuard<'_, ()>>> {
    let is_held = is_inside(|own| Arc::ptr_eq(own, session));
    exclude(&session.connection, is_held, session.turn.lock()).await
}

/// Waits until no handler of the connection runs, unless the caller is one.
pub(crate) async fn exclude_connection(
    connection: &Connection,
) -> Result<Option<RwLockWriteGuard<'_, ()>>> {
    let is_held = is_inside(|own| Arc::ptr_eq(&own.connection.0, &connection.0));
    exclude(connection, is_held, connection.0.listeners.write()).await
}

/// Awaits `lock` for at most the request timeout, unless the caller's own listener holds it.
async fn exclude<G>(
    connection: &Connection,
    is_held: bool,
    lock: impl Future<Output = G>,
) -> Result<Option<G>> {
    if is_held {
        return Ok(None);
    }

    let limit = connection.0.request_timeout;
    let timed_out = |_| {
        Error::new(
            ErrorKind::Timeout,
            format!("a listener has not returned within {limit:?}"),
        )
    };
    tokio::time::timeout(limit, lock)
        .await
        .map(Some)
        .map_err(timed_out)
}
