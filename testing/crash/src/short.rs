//! A client with minimal sessions: each logs in, sends one message, receives and accepts one, and closes.

use crate::books::{self, Books};
use crate::load::receipt;
use crate::{Broken, client};
use packhorse_client::{AckMode, Connection, Outcome, ProducerOptions};
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for a session whose connection is not disturbed.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Size of a body in bytes.
const BODY_BYTES: usize = 40;

/// A client that runs minimal sessions, and records their sends and deliveries.
#[derive(Debug)]
pub struct Short {
    /// The producer id in message bodies.
    pub id: u32,
    /// The queue that it sends to and receives from.
    pub queue: &'static str,
    /// The records of all sessions. Each session has its own [`Receipt::life`](crate::Receipt::life).
    pub books: Books,
    sessions: u32,
}

impl Short {
    /// Creates a client that has run no session.
    pub fn new(id: u32, queue: &'static str) -> Short {
        Short {
            id,
            queue,
            books: Books::default(),
            sessions: 0,
        }
    }

    /// Runs one session to its end, or until its connection breaks. `books` records how far it got.
    ///
    /// # Errors
    /// The connection broke, or the broker refused something.
    pub fn session(&mut self, to: SocketAddr) -> Result<(), Broken> {
        self.sessions += 1;
        self.books.sent.entry(self.id).or_default();
        client::run(to, &format!("short-{}", self.id), async |connection| {
            let finished = tokio::time::timeout(TIMEOUT, self.exchange(connection)).await;
            finished.map_err(|_| Broken::Refused(format!("stuck for {TIMEOUT:?}")))?
        })
    }

    async fn exchange(&mut self, connection: &Connection) -> Result<(), Broken> {
        let session = connection.session_with(AckMode::Individual).await?;
        let (consumer, producer) = tokio::try_join!(
            session.consumer_with(self.queue, client::exact_credit().link_name("short-in")),
            session.producer_with(self.queue, ProducerOptions::new().link_name("short-out")),
        )?;
        consumer.set_credit(1)?;

        let sent = self.books.sent.entry(self.id).or_default();
        let received = &mut self.books.received;
        let number = sent.len();
        let index = received.len();
        sent.push(false);
        producer
            .send(books::body(self.id, number as u64, BODY_BYTES))
            .await?;
        sent[number] = true;

        let delivery = consumer.receive().await?;
        received.push(receipt(&delivery, self.sessions)?);
        delivery.settle_confirmed(Outcome::Accept)?.await?;
        received[index].acknowledged = true;
        Ok(connection.close().await?)
    }
}
