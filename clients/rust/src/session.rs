//! The handle of a session.

use crate::shared::{Owned, Shared};
use crate::{
    AckMode, Address, Browser, Connection, Consumer, ConsumerOptions, Producer, ProducerOptions,
    Result, listener,
};
use packhorse_client_core::session::{LinkKey, Machine, Origin, SessionKey};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Producers and consumers that share an acknowledgement mode and, if transacted, one transaction
/// at a time.
///
/// ```
/// # use packhorse_client::AckMode;
/// # packhorse_client_tests::example(async |url| {
/// # let connection = packhorse_client::connect(url).await?;
/// # connection.session().await?.producer("orders").await?.send_all(["first", "second"]).await?;
/// let session = connection.session_with(AckMode::Transacted).await?;
/// let orders = session.consumer("orders").await?;
/// let invoices = session.producer("invoices").await?;
/// assert_eq!(orders.receive().await?.text()?, "first");
/// session.rollback().await?;
///
/// let order = orders.receive().await?;
/// assert_eq!((order.text()?, order.delivery_count()), ("first", 2));
/// invoices.send(format!("invoice for {}", order.text()?)).await?;
/// session.commit().await
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    pub(crate) inner: Arc<SessionInner>,
    /// Closes a transactional session with its last handle, because nothing could commit its work
    /// any more.
    _rollback_on_drop: Option<Arc<Owned<SessionKey>>>,
}

#[derive(Debug)]
pub(crate) struct SessionInner {
    pub(crate) owned: Owned<SessionKey>,
    pub(crate) connection: Connection,
    /// `None` for an XA session.
    pub(crate) mode: Option<AckMode>,
    /// Held by the session's running listener.
    pub(crate) turn: Mutex<()>,
}

impl SessionInner {
    pub(crate) fn is_transactional(&self) -> bool {
        self.is_xa() || self.mode == Some(AckMode::Transacted)
    }

    pub(crate) fn is_xa(&self) -> bool {
        self.mode.is_none()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.owned.shared
    }
}

/// A producer's or consumer's link, which keeps its session open.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) owned: Owned<LinkKey>,
    pub(crate) session: Arc<SessionInner>,
}

impl Session {
    pub(crate) fn new(
        connection: &Connection,
        owned: Owned<SessionKey>,
        mode: Option<AckMode>,
    ) -> Session {
        let inner = Arc::new(SessionInner {
            owned,
            connection: connection.clone(),
            mode,
            turn: Mutex::new(()),
        });

        let mut rollback_on_drop = None;
        if inner.is_transactional() {
            rollback_on_drop = Some(Arc::new(Owned {
                shared: inner.shared().clone(),
                key: inner.owned.key,
            }));
        }
        Session {
            inner,
            _rollback_on_drop: rollback_on_drop,
        }
    }

    async fn open_link(
        &self,
        open: impl FnOnce(&mut Machine, SessionKey, u64) -> Result<LinkKey>,
    ) -> Result<Arc<Link>> {
        let owned = self
            .inner
            .shared()
            .open(|machine, ticket| open(machine, self.inner.owned.key, ticket))
            .await?;
        Ok(Arc::new(Link {
            owned,
            session: self.inner.clone(),
        }))
    }

    async fn open_receiver(&self, origin: Origin, options: ConsumerOptions) -> Result<Consumer> {
        self.open_link(|machine, key, ticket| machine.open_consumer(key, origin, options, ticket))
            .await
            .map(Consumer::new)
    }

    async fn call(&self, command: fn(&mut Machine, SessionKey, u64) -> Result<()>) -> Result<()> {
        self.inner
            .shared()
            .call(|machine, ticket| command(machine, self.inner.owned.key, ticket))
            .await
            .map(drop)
    }

    /// Opens a producer with default options. See [`Session::producer_with`].
    pub async fn producer(&self, address: impl Into<Address>) -> Result<Producer> {
        self.producer_with(address, ProducerOptions::new()).await
    }

    /// Opens a producer for a queue or topic.
    ///
    /// # Errors
    /// The broker's refusal, such as [`NotFound`](crate::ErrorKind::NotFound) or
    /// [`Unauthorized`](crate::ErrorKind::Unauthorized).
    pub async fn producer_with(
        &self,
        address: impl Into<Address>,
        options: ProducerOptions,
    ) -> Result<Producer> {
        let address = address.into();
        self.open_link(|machine, key, ticket| machine.open_producer(key, address, options, ticket))
            .await
            .map(Producer)
    }

    /// Opens a consumer with default options. See [`Session::consumer_with`].
    pub async fn consumer(&self, address: impl Into<Address>) -> Result<Consumer> {
        self.consumer_with(address, ConsumerOptions::new()).await
    }

    /// Opens a consumer for a queue or topic. It starts to prefetch at once.
    ///
    /// # Errors
    /// As [`Session::producer_with`], and [`Unsupported`](crate::ErrorKind::Unsupported) if the
    /// broker lacks selectors or the kind of subscription.
    pub async fn consumer_with(
        &self,
        address: impl Into<Address>,
        options: ConsumerOptions,
    ) -> Result<Consumer> {
        self.open_receiver(Origin::Consume(address.into()), options)
            .await
    }

    /// Opens a consumer on a new queue that ends with it. [`Consumer::address`] returns the queue's
    /// name.
    ///
    /// # Errors
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if the broker has no temporary queues.
    pub async fn temporary_consumer(&self) -> Result<Consumer> {
        self.open_receiver(Origin::Temporary, ConsumerOptions::new())
            .await
    }

    /// Opens a browser with default options. See [`Session::browser_with`].
    pub async fn browser(&self, queue: impl Into<Address>) -> Result<Browser> {
        self.browser_with(queue, ConsumerOptions::new()).await
    }

    /// Opens a browser, which reads a queue without removing messages. Errors are as for
    /// [`Session::consumer_with`].
    pub async fn browser_with(
        &self,
        queue: impl Into<Address>,
        options: ConsumerOptions,
    ) -> Result<Browser> {
        self.open_receiver(Origin::Browse(queue.into()), options)
            .await
            .map(Browser)
    }

    /// Deletes a durable subscription and its messages. Close its consumers first.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound) if the connection's client id has no such
    /// subscription.
    pub async fn unsubscribe(&self, name: &str) -> Result<()> {
        // Closing a consumer of this kind deletes the subscription.
        let origin = Origin::Unsubscribe(name.into());
        let options = ConsumerOptions::new().prefetch(0);
        let consumer = self.open_receiver(origin, options).await?;
        consumer.link.owned.close().await
    }

    /// Commits all sends and receives since the last commit or rollback. Once started, it proceeds
    /// even if cancelled; calling it again before any other work then returns its result.
    ///
    /// # Errors
    /// * [`TransactionRolledBack`](crate::ErrorKind::TransactionRolledBack) if the connection was
    ///   lost during the transaction, a send failed or the broker refused. The received messages
    ///   come again, from the first.
    /// * [`InDoubt`](crate::ErrorKind::InDoubt) if the reply was lost and no broker could tell the
    ///   outcome in time.
    /// * [`IllegalState`](crate::ErrorKind::IllegalState) if the session is not transacted.
    pub async fn commit(&self) -> Result<()> {
        let result = self.call(Machine::commit).await;
        self.inner
            .shared()
            .with(|state| state.machine.clear_commit_error(self.inner.owned.key));
        event!(debug, session = ?self.inner.owned.key, ?result, "commit");
        result
    }

    /// Discards the transaction's sends. Its received messages come again, flagged and in their
    /// original order.
    ///
    /// # Errors
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if the session is not transacted.
    pub async fn rollback(&self) -> Result<()> {
        event!(debug, session = ?self.inner.owned.key, "rollback");
        self.call(Machine::rollback).await
    }

    /// Has all unacknowledged messages delivered again, flagged and in their original order.
    ///
    /// # Errors
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if the session is transacted.
    pub async fn recover(&self) -> Result<()> {
        event!(debug, session = ?self.inner.owned.key, "recover");
        self.call(Machine::recover).await
    }

    /// Waits for a running listener and for pending sends, then closes the session with its
    /// producers and consumers.
    ///
    /// An open transaction is rolled back, and unacknowledged messages return to their queues.
    ///
    /// # Errors
    /// [`IllegalState`](crate::ErrorKind::IllegalState) from one of the session's own listeners.
    /// [`InDoubt`](crate::ErrorKind::InDoubt) if the connection is lost before the broker has
    /// confirmed the latest acknowledgements.
    pub async fn close(&self) -> Result<()> {
        listener::forbid_inside("session", |session| Arc::ptr_eq(session, &self.inner))?;
        let _turn = listener::exclude_session(&self.inner).await?;
        self.inner.owned.close().await
    }
}
