//! The handle of a consumer. `receive`, the stream and listeners all take messages through
//! [`Receive`].

use crate::session::Link;
use crate::shared::{DETACHED, State, Waiter};
use crate::{AckMode, ConsumerStatus, Delivery, ErrorKind, Outcome, Result, listener};
use futures_core::{FusedStream, Stream};
use packhorse_client_core::session::Incoming;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Artemis completes a drain asynchronously, which can cancel the credit of the next one. So an
/// empty result is checked again after this pause.
const ARTEMIS_DRAIN_PAUSE: Duration = Duration::from_millis(100);

/// Receives messages from one address.
///
/// As a [`Stream`] it yields the results of [`Consumer::receive`]. The stream ends when the
/// consumer is closed, and after any error except [`Decode`](ErrorKind::Decode).
///
/// ```
/// # use {packhorse_client::AckMode, std::time::Duration};
/// # packhorse_client_tests::example(async |url| {
/// # let connection = packhorse_client::connect(url).await?;
/// let session = connection.session_with(AckMode::Individual).await?;
/// # session.producer("jobs").await?.send("resize").await?;
/// let jobs = session.consumer("jobs").await?;
/// while let Some(job) = jobs.receive_timeout(Duration::from_millis(100)).await? {
///     println!("{}", job.text()?);
///     job.ack()?;
/// }
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Consumer {
    pub(crate) link: Arc<Link>,
    /// `None` once the stream has ended.
    stream: Option<Receive>,
}

/// When a session in [`AckMode::Auto`] acknowledges.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AutoAck {
    Now,
    Later,
}

/// A wait for the next message. It holds no message, so dropping it loses none.
#[derive(Debug, Default)]
pub(crate) struct Receive {
    waiter: Waiter,
    /// The link, if this wait has issued credit for a consumer without prefetch.
    pulled: Option<Arc<Link>>,
}

impl Receive {
    pub(crate) fn poll(
        &mut self,
        link: &Arc<Link>,
        ack: AutoAck,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Delivery>> {
        // A loop over a full buffer must let the connection's task send acknowledgements and
        // credit.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));

        let poll = self
            .waiter
            .poll(&link.owned.shared, link.owned.key, cx, |state| {
                let poll = take(state, link, ack);
                if poll.is_pending() && !state.is_stopped && state.machine.pull(link.owned.key) {
                    self.pulled.get_or_insert_with(|| link.clone());
                }
                poll
            });
        let incoming = ready!(poll);

        budget.made_progress();
        self.pulled = None;
        Poll::Ready(incoming.map(|incoming| Delivery::new(incoming, &link.session)))
    }
}

impl Drop for Receive {
    fn drop(&mut self) {
        if let Some(link) = &self.pulled {
            // Unused credit would keep a later message from other consumers.
            let link = &link.owned;
            let _ = link
                .shared
                .with(|state| state.machine.drain(link.key, DETACHED));
        }
    }
}

/// Takes the next buffered message unless the connection is stopped, and acknowledges it if that is
/// due now.
fn take(state: &mut State, link: &Link, ack: AutoAck) -> Poll<Result<Incoming>> {
    if state.is_stopped {
        state.machine.watch_consumer(link.owned.key)?;
        return Poll::Pending;
    }

    let incoming = ready!(state.machine.poll_receive(link.owned.key))?;
    if ack == AutoAck::Now && link.session.mode == Some(AckMode::Auto) {
        state.machine.settle(incoming.key, Outcome::Accept, None)?;
    }
    Poll::Ready(Ok(incoming))
}

impl Consumer {
    pub(crate) fn new(link: Arc<Link>) -> Consumer {
        Consumer {
            link,
            stream: Some(Receive::default()),
        }
    }

    /// Waits for the next message, also across reconnects.
    ///
    /// This is cancel-safe: a message leaves the buffer only in the poll that returns it.
    ///
    /// # Errors
    /// * [`Decode`](ErrorKind::Decode) for a malformed message. It is rejected, and the consumer
    ///   stays usable.
    /// * [`TooLarge`](ErrorKind::TooLarge) above
    ///   [`max_message_bytes`](crate::ConsumerOptions::max_message_bytes).
    /// * [`NotFound`](ErrorKind::NotFound) if the queue was deleted.
    pub async fn receive(&self) -> Result<Delivery> {
        let mut receive = Receive::default();
        poll_fn(|cx| receive.poll(&self.link, AutoAck::Now, cx)).await
    }

    /// As [`Consumer::receive`], but returns `None` after `timeout`.
    pub async fn receive_timeout(&self, timeout: Duration) -> Result<Option<Delivery>> {
        match tokio::time::timeout(timeout, self.receive()).await {
            Ok(result) => result.map(Some),
            Err(_) => self.try_receive(),
        }
    }

    /// As [`Consumer::receive`], but returns `None` if the broker confirms that it has no message
    /// ready.
    pub async fn receive_available(&self) -> Result<Option<Delivery>> {
        if let Some(delivery) = self.try_receive()? {
            return Ok(Some(delivery));
        }

        let next = self.receive_after_drain().await?;
        let is_artemis = |state: &mut State| {
            let product = state.machine.broker().product.as_ref();
            product.is_some_and(|name| name.contains("artemis"))
        };
        if next.is_some() || !self.link.owned.shared.with(is_artemis) {
            return Ok(next);
        }

        tokio::time::sleep(ARTEMIS_DRAIN_PAUSE).await;
        self.receive_after_drain().await
    }

    async fn receive_after_drain(&self) -> Result<Option<Delivery>> {
        let link = &self.link.owned;
        link.shared.with(|state| state.machine.pull(link.key));
        self.drain().await?;

        // A buffered message is held back while the connection is stopped or the session commits.
        let next = link.until(|state| match take(state, &self.link, AutoAck::Now) {
            Poll::Pending if state.machine.consumer_status(link.key).buffered == 0 => {
                Poll::Ready(Ok(None))
            }
            poll => poll.map_ok(Some),
        });
        let incoming = next.await?;
        Ok(incoming.map(|incoming| Delivery::new(incoming, &self.link.session)))
    }

    /// As [`Consumer::receive`], but returns `None` at once if no message is buffered.
    pub fn try_receive(&self) -> Result<Option<Delivery>> {
        let shared = &self.link.owned.shared;
        match shared.with(|state| take(state, &self.link, AutoAck::Now))? {
            Poll::Ready(incoming) => Ok(Some(Delivery::new(incoming, &self.link.session))),
            Poll::Pending => Ok(None),
        }
    }

    /// Lets the broker send exactly `count` more messages, in place of the current credit.
    ///
    /// # Errors
    /// [`IllegalState`](ErrorKind::IllegalState) unless the consumer's prefetch is 0.
    pub fn set_credit(&self, count: u32) -> Result<()> {
        let link = &self.link.owned;
        link.shared
            .with(|state| state.machine.set_credit(link.key, count))
    }

    /// Waits until the messages that the broker has ready are buffered, as far as credit and buffer
    /// allow.
    ///
    /// The rest of the credit from [`Consumer::set_credit`] expires.
    pub async fn drain(&self) -> Result<()> {
        let link = &self.link.owned;
        link.shared
            .call(|machine, ticket| machine.drain(link.key, ticket))
            .await?;
        Ok(())
    }

    /// Returns the credit and the state of the buffer.
    pub fn status(&self) -> ConsumerStatus {
        let link = &self.link.owned;
        link.shared
            .with(|state| state.machine.consumer_status(link.key))
    }

    /// Returns the address as the broker names it. That of a temporary queue changes with each
    /// reconnect.
    pub async fn address(&self) -> Result<String> {
        let link = &self.link.owned;
        link.until(|state| state.machine.poll_address(link.key).map_ok(String::from))
            .await
    }

    /// Closes the consumer, and returns its prefetched messages to the queue.
    ///
    /// Messages that the application has received stay with the session, and can still be
    /// acknowledged or committed. Waits for the session's running listener, unless it is called
    /// from that listener.
    ///
    /// # Errors
    /// [`InDoubt`](ErrorKind::InDoubt) if the connection is lost before the broker has confirmed
    /// the latest acknowledgements.
    pub async fn close(&self) -> Result<()> {
        let _turn = listener::exclude_session(&self.link.session).await?;
        self.link.owned.close().await
    }
}

impl Clone for Consumer {
    fn clone(&self) -> Consumer {
        Consumer::new(self.link.clone())
    }
}

impl Stream for Consumer {
    type Item = Result<Delivery>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Consumer { link, stream } = self.get_mut();
        let Some(receive) = stream else {
            return Poll::Ready(None);
        };

        let result = ready!(receive.poll(link, AutoAck::Now, cx));
        if let Err(error) = &result
            && error.kind() != ErrorKind::Decode
        {
            *stream = None;
            if error.kind() == ErrorKind::Closed {
                return Poll::Ready(None);
            }
        }
        Poll::Ready(Some(result))
    }
}

impl FusedStream for Consumer {
    fn is_terminated(&self) -> bool {
        self.stream.is_none()
    }
}
