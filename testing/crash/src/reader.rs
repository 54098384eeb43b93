//! A blocking consumer with which a test receives messages one by one, and chooses the outcome of each.

use crate::books;
use crate::broker::Broker;
use crate::wire::{Broken, Wire, misuse};
use packhorse_client_core::{
    BodySection, Event, Joiner, Limits, LinkId, MessageView, ReceiverOptions, Verdict,
};
use std::time::{Duration, Instant};

/// Maximum wait for input in one turn.
const TURN: Duration = Duration::from_millis(20);
/// Timeout for a reply that the broker must send.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The message's number within its producer. Its body has been verified.
    pub number: u64,
    /// The number of earlier deliveries, from the message header.
    pub deliveries: u32,
    /// The dead-letter reason, if the message is a dead letter.
    pub reason: Option<String>,
    /// The delivery id.
    pub delivery: u32,
}

/// A connection with one consuming link. Dropping it looks to the broker like a killed client.
pub struct Reader {
    wire: Wire,
    link: LinkId,
    joiner: Joiner,
    /// Messages that have arrived and that `take` has not yet returned.
    came: Vec<Read>,
    /// Number of settlements that the broker has not yet confirmed.
    open: usize,
}

impl Reader {
    /// Connects, and attaches to a queue with this initial credit.
    ///
    /// # Errors
    /// The broker is unreachable or refuses the connection.
    pub fn open(broker: &Broker, queue: &str, credit: u32) -> Result<Reader, Broken> {
        let (mut wire, session) = Wire::open(broker.amqp(), "reader")?;
        let options = ReceiverOptions {
            name: "in",
            address: queue,
            presettled: false,
            credit,
            token: 0,
        };

        let link = wire
            .client
            .careful_receiver(session, &options)
            .map_err(misuse)?;
        Ok(Reader {
            wire,
            link,
            joiner: Joiner::default(),
            came: Vec::new(),
            open: 0,
        })
    }

    /// Waits for the next `count` messages, and returns them.
    ///
    /// # Errors
    /// The connection breaks, or a minute passes.
    pub fn take(&mut self, count: usize) -> Result<Vec<Read>, Broken> {
        self.turns(|reader| reader.came.len() >= count)?;
        Ok(self.came.drain(..count).collect())
    }

    /// Gives a message an outcome, and asks the broker to confirm it.
    ///
    /// # Errors
    /// The message was not delivered to this reader.
    pub fn decide(&mut self, message: &Read, verdict: Verdict<'_>) -> Result<(), Broken> {
        self.wire
            .client
            .decide(self.link, message.delivery, verdict)
            .map_err(misuse)?;
        self.open += 1;
        Ok(())
    }

    /// Waits until the broker has confirmed all outcomes.
    ///
    /// # Errors
    /// The connection breaks, or a minute passes.
    pub fn answered(&mut self) -> Result<(), Broken> {
        self.turns(|reader| reader.open == 0)
    }

    /// Sets the link's credit, so that `credit` more messages may arrive.
    ///
    /// # Errors
    /// The link is gone.
    pub fn grant(&mut self, credit: u32) -> Result<(), Broken> {
        self.wire.client.grant(self.link, credit).map_err(misuse)
    }

    fn turns(&mut self, done: impl Fn(&Reader) -> bool) -> Result<(), Broken> {
        let until = Instant::now() + TIMEOUT;
        while !done(self) {
            if Instant::now() > until {
                return Err(Broken::Lost(format!(
                    "nothing for a minute; {} came, {} open",
                    self.came.len(),
                    self.open
                )));
            }

            let Reader {
                wire,
                joiner,
                came,
                open,
                ..
            } = self;
            wire.turn(TURN, |client, event| {
                match event {
                    Event::Message(transfer) => {
                        if let Some(bytes) = joiner.push(&transfer) {
                            came.push(read(bytes, transfer.delivery_id).map_err(Broken::Refused)?);
                        }
                    }
                    Event::Confirmed => *open -= client.outcomes().len(),
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn read(message: &[u8], delivery: u32) -> Result<Read, String> {
    let view = MessageView::parse(message, &Limits::default())
        .map_err(|error| format!("not a message: {error}"))?;
    let data = view.body().find_map(|section| match section {
        BodySection::Data(bytes) => Some(bytes),
        _ => None,
    });
    let (_, number) = books::read_body(data.ok_or("a message without data")?)?;
    let reason = view
        .message_annotations()
        .and_then(|map| map.get("x-opt-packhorse-reason"));
    let reason = reason.and_then(|value| value.as_str()).map(str::to_owned);
    Ok(Read {
        number,
        deliveries: view.header().delivery_count.unwrap_or(0),
        reason,
        delivery,
    })
}
