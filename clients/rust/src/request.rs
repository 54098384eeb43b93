//! Request and reply, matched by correlation id.

use crate::{
    Address, Connection, Consumer, Error, ErrorKind, Message, MessageId, Producer, Result, Session,
    invalid,
};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// Producers that a responder keeps open.
const CACHED_PRODUCERS: usize = 64;

/// Sends requests to one address and waits for their replies. Any number may be outstanding.
///
/// ```
/// # use std::time::Duration;
/// # packhorse_client_tests::example(async |url| {
/// # let connection = packhorse_client::connect(url).await?;
/// let session = connection.session().await?;
/// let requests = session.consumer("shout").await?;
/// let mut responder = session.responder();
/// tokio::spawn(async move {
///     let request = requests.receive().await?;
///     responder.reply(&request, request.text()?.to_uppercase()).await
/// });
///
/// let requester = connection.requester_with("shout", "shout.replies.1").await?;
/// assert_eq!(requester.request("hello", Duration::from_secs(30)).await?.text()?, "HELLO");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Requester {
    producer: Producer,
    replies: Consumer,
    waiting: Arc<Mutex<HashMap<MessageId, oneshot::Sender<Message>>>>,
    /// Held by the one request that receives for all.
    receiving: Arc<tokio::sync::Mutex<()>>,
}

impl Connection {
    /// Opens a requester whose replies come through a temporary queue. A reconnect loses the
    /// outstanding replies.
    ///
    /// # Errors
    /// As [`Session::temporary_consumer`] and [`Session::producer_with`].
    pub async fn requester(&self, address: impl Into<Address>) -> Result<Requester> {
        let session = self.session().await?;
        let producer = session.producer(address).await?;
        let replies = session.temporary_consumer().await?;
        Ok(Requester::new(producer, replies))
    }

    /// Opens a requester whose replies come through a named queue, which must have no other
    /// consumer.
    ///
    /// # Errors
    /// As [`Session::producer_with`].
    pub async fn requester_with(
        &self,
        address: impl Into<Address>,
        reply_queue: &str,
    ) -> Result<Requester> {
        let session = self.session().await?;
        let producer = session.producer(address).await?;
        let replies = session.consumer(reply_queue).await?;
        Ok(Requester::new(producer, replies))
    }
}

impl Requester {
    fn new(producer: Producer, replies: Consumer) -> Requester {
        Requester {
            producer,
            replies,
            waiting: Arc::default(),
            receiving: Arc::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<MessageId, oneshot::Sender<Message>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the message's id, correlation id and reply address, sends it, and returns the reply.
    ///
    /// # Errors
    /// As [`Producer::send`], and [`InDoubt`](ErrorKind::InDoubt) if no reply comes within
    /// `timeout`, since the request may still be carried out. A late reply is discarded.
    pub async fn request(&self, message: impl Into<Message>, timeout: Duration) -> Result<Message> {
        let (sender, reply) = oneshot::channel();
        let pending = PendingRequest {
            requester: self,
            id: format!("ID:{}", uuid::Uuid::new_v4()).into(),
        };
        self.waiting().insert(pending.id.clone(), sender);

        let message = message
            .into()
            .with_id(pending.id.clone())
            .with_correlation_id(pending.id.clone());
        let exchange = async {
            let reply_to = self.replies.address().await?;
            self.producer.send(message.with_reply_to(&reply_to)).await?;
            tokio::select! {
                biased;
                Ok(reply) = reply => Ok(reply),
                error = self.distribute_replies() => Err(error.context(ErrorKind::InDoubt, "no reply")),
            }
        };
        let timed_out = |_| Error::new(ErrorKind::InDoubt, format!("no reply within {timeout:?}"));
        tokio::time::timeout(timeout, exchange)
            .await
            .map_err(timed_out)?
    }

    /// Hands each reply to the request that waits for it, until the consumer fails.
    async fn distribute_replies(&self) -> Error {
        let _receiving = self.receiving.lock().await;
        loop {
            match self.replies.receive().await {
                Ok(reply) => {
                    if let Some(sender) = reply
                        .correlation_id()
                        .and_then(|id| self.waiting().remove(&id))
                    {
                        let _ = sender.send(reply.into_message());
                    }
                }
                Err(error) if error.kind() == ErrorKind::Decode => {}
                Err(error) => return error,
            }
        }
    }
}

/// Forgets a request when it ends or is cancelled.
struct PendingRequest<'a> {
    requester: &'a Requester,
    id: MessageId,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.requester.waiting().remove(&self.id);
    }
}

/// Sends replies in a session, and so in its transaction if it has one. See [`Requester`] for an
/// example.
#[derive(Debug)]
pub struct Responder {
    session: Session,
    /// Most recently used first.
    producers: VecDeque<(String, Producer)>,
}

impl Session {
    /// Returns a responder that sends in this session.
    pub fn responder(&self) -> Responder {
        Responder {
            session: self.clone(),
            producers: VecDeque::new(),
        }
    }
}

impl Responder {
    /// Sends `reply` to the request's reply address, with the request's correlation id or else its
    /// message id.
    ///
    /// # Errors
    /// As [`Producer::send`], and [`InvalidArgument`](ErrorKind::InvalidArgument) if the request
    /// has no reply address.
    pub async fn reply(&mut self, request: &Message, reply: impl Into<Message>) -> Result<()> {
        let address = request
            .reply_to()
            .ok_or_else(|| invalid("the request has no reply-to address"))?;
        let mut reply = reply.into();
        if let Some(id) = request.correlation_id().or_else(|| request.id()) {
            reply = reply.with_correlation_id(id);
        }

        let cached = self
            .producers
            .iter()
            .position(|(cached, _)| cached == address);
        let (address, producer) = match cached.and_then(|index| self.producers.remove(index)) {
            Some(entry) => entry,
            None => (address.into(), self.session.producer(address).await?),
        };

        producer.send(reply).await?;
        self.producers.push_front((address, producer));
        self.producers.truncate(CACHED_PRODUCERS);
        Ok(())
    }
}
