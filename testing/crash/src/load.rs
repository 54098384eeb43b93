//! A producer and a consumer that record their messages across restarts of a broker.

use crate::books::{self, Receipt};
use crate::client::{self, next_confirm};
use crate::wire::Broken;
use packhorse_client::{
    Connection, ConsumerOptions, Delivery, Error, Message, Numbering, Outcome, ProducerOptions,
};
use packhorse_client_core::{Limits, MessageView};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longest time until a client notices new credit or a request to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How the broker recognizes a resent message.
#[derive(Debug)]
pub enum Again {
    /// Messages are never resent. Those unconfirmed when a connection broke keep an unknown outcome.
    Never,
    /// Each message has its producer and number as its duplicate id, so a producer that has lost its state may resend
    /// all of them. Each connection begins with the first unconfirmed message.
    ByIds,
    /// The link numbers its messages (`docs/formats/amqp-dedup.md`). Those unconfirmed when a connection broke are
    /// resent on the next one.
    ByNumbers(Numbering),
}

/// Sends numbered persistent messages, with a bounded number unconfirmed. The numbering continues across connections.
#[derive(Debug)]
pub struct Producer {
    /// The producer's id in message bodies.
    pub id: u32,
    /// The target queue.
    pub queue: &'static str,
    /// Maximum number of unconfirmed messages.
    pub window: usize,
    /// Size of a body in bytes.
    pub size: usize,
    /// Whether each sent message was confirmed, indexed by message number.
    pub sent: Vec<bool>,
    /// Number of messages after which the producer stops.
    pub most: usize,
    /// Pause before sending more once all messages are confirmed. `None` sends at full speed.
    pub pace: Option<Duration>,
    /// Whether and how messages are resent.
    pub again: Again,
}

impl Producer {
    /// Creates a producer that has sent nothing.
    pub fn new(id: u32, queue: &'static str, window: usize, size: usize) -> Producer {
        Producer {
            id,
            queue,
            window,
            size,
            sent: Vec::new(),
            most: usize::MAX,
            pace: None,
            again: Again::Never,
        }
    }

    /// Sends until `stop` is set and all messages are confirmed, or until the connection breaks. Counts the confirms in
    /// `confirmed`.
    pub fn run(
        &mut self,
        to: SocketAddr,
        stop: &AtomicBool,
        confirmed: &AtomicU64,
    ) -> Result<(), Broken> {
        let name = format!("books-producer-{}", self.id);
        client::run(to, &name, async |connection| {
            self.send(connection, stop, confirmed).await
        })
    }

    async fn send(
        &mut self,
        connection: &Connection,
        stop: &AtomicBool,
        confirmed: &AtomicU64,
    ) -> Result<(), Broken> {
        let mut options = ProducerOptions::new()
            .link_name("books-out")
            .send_timeout(Duration::MAX)
            .buffer_bytes(usize::MAX);
        let mut next = self.sent.len();
        let mut pending = VecDeque::new();
        match &self.again {
            Again::Never => {}
            Again::ByIds => next = self.sent.iter().take_while(|confirmed| **confirmed).count(),
            Again::ByNumbers(numbering) => {
                options = options.numbering(numbering);
                next = numbering
                    .unconfirmed()
                    .next()
                    .map_or(next, |number| number as usize);
            }
        }

        let producer = connection
            .session()
            .await?
            .producer_with(self.queue, options)
            .await?;

        loop {
            let status = producer.status();
            let is_stopped = stop.load(Ordering::Relaxed);
            let is_sending = !is_stopped && next < self.most.max(self.sent.len());

            // On a failed link the send returns the reason.
            let has_credit =
                status.queued < status.credit as usize || !status.is_attached && pending.is_empty();
            if is_sending && has_credit && pending.len() < self.window {
                pending.push_back((next, producer.send_pipelined(self.message(next)).await?));
                self.on_sent(next);
                next += 1;
            } else if !is_sending && pending.is_empty() {
                return Ok(connection.close().await?);
            } else if is_stopped && status.credit == 0 && status.queued == pending.len() {
                // The broker has taken its credit back, and a close would wait for the queued messages.
                return Ok(());
            } else if let Ok((number, result)) =
                timeout(POLL_INTERVAL, next_confirm(&mut pending)).await
            {
                self.on_confirm(number, result, confirmed)?;
                while let Some((number, confirm)) =
                    pending.pop_front_if(|(_, confirm)| confirm.is_done())
                {
                    self.on_confirm(number, confirm.await, confirmed)?;
                }
                if let Some(pace) = self.pace.filter(|_| pending.is_empty()) {
                    sleep(pace).await;
                }
            }
        }
    }

    fn message(&self, number: usize) -> Message {
        let message = Message::new(books::body(self.id, number as u64, self.size));
        match self.again {
            Again::ByIds => message.with_duplicate_id(&format!("{}/{number}", self.id)),
            _ => message,
        }
    }

    fn on_sent(&mut self, number: usize) {
        if number == self.sent.len() {
            self.sent.push(false);
            if let Again::ByNumbers(numbering) = &mut self.again {
                assert_eq!(numbering.draw(), number as u64, "both count from 0");
            }
        }
    }

    fn on_confirm(
        &mut self,
        number: usize,
        result: Result<(), Error>,
        confirmed: &AtomicU64,
    ) -> Result<(), Broken> {
        result.map_err(|error| match error.into() {
            Broken::Refused(why) => Broken::Refused(format!("message {number} ({why}): Rejected")),
            broken => broken,
        })?;
        self.sent[number] = true;
        if let Again::ByNumbers(numbering) = &mut self.again {
            numbering.done(number as u64);
        }
        confirmed.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Receives and accepts all messages, and waits for the broker to confirm each acknowledgement as durable.
#[derive(Debug)]
pub struct Consumer {
    /// The source queue.
    pub queue: &'static str,
    /// The link's credit.
    pub window: u32,
    /// The deliveries, in order of arrival.
    pub received: Vec<Receipt>,
    /// The number of broker restarts so far, which is copied into each receipt.
    pub life: u32,
}

impl Consumer {
    /// Creates a consumer that has received nothing.
    pub fn new(queue: &'static str, window: u32) -> Consumer {
        Consumer {
            queue,
            window,
            received: Vec::new(),
            life: 0,
        }
    }

    /// Receives until `stop` is set or the connection breaks. Counts the deliveries in `received`.
    pub fn run(
        &mut self,
        to: SocketAddr,
        stop: &AtomicBool,
        received: &AtomicU64,
    ) -> Result<(), Broken> {
        let name = format!("books-consumer-{}", self.queue);
        client::run(to, &name, async |connection| {
            self.receive(connection, stop, received).await
        })
    }

    async fn receive(
        &mut self,
        connection: &Connection,
        stop: &AtomicBool,
        received: &AtomicU64,
    ) -> Result<(), Broken> {
        let options = ConsumerOptions::new()
            .link_name("books-in")
            .prefetch(self.window);
        let consumer = client::consumer(connection, self.queue, options).await?;
        let mut pending = VecDeque::<(usize, _)>::new();

        while !stop.load(Ordering::Relaxed) || !pending.is_empty() {
            tokio::select! {
                biased;
                (index, result) = next_confirm(&mut pending) => {
                    result?;
                    self.received[index].acknowledged = true;
                }
                delivery = consumer.receive(), if !stop.load(Ordering::Relaxed) => {
                    let (delivery, index) = (delivery?, self.received.len());
                    self.received.push(receipt(&delivery, self.life)?);
                    pending.push_back((index, delivery.settle_confirmed(Outcome::Accept)?));
                    received.fetch_add(1, Ordering::Relaxed);
                }
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(connection.close().await?)
    }
}

pub(crate) fn receipt(delivery: &Delivery, life: u32) -> Result<Receipt, Broken> {
    let (producer, number, deliveries) = read(delivery.encoded()).map_err(Broken::Refused)?;
    Ok(Receipt {
        producer,
        number,
        deliveries,
        life,
        acknowledged: false,
    })
}

/// Returns a message's producer, number and delivery count.
pub(crate) fn read(message: &[u8]) -> Result<(u32, u64, u32), String> {
    let view = MessageView::parse(message, &Limits::default())
        .map_err(|error| format!("not a message: {error}"))?;
    let data = view.body().find_map(|section| match section {
        packhorse_client_core::BodySection::Data(bytes) => Some(bytes),
        _ => None,
    });
    let (producer, number) = books::read_body(data.ok_or("a message without data")?)?;
    Ok((producer, number, view.header().delivery_count.unwrap_or(0)))
}
