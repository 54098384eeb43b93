//! A client that acknowledges every delivery of one subscription and reports it to the topic oracle.

use super::{Around, ClientConnection, Lost};
use crate::connection::{Event, Receiver};
use crate::topics::{Listener, PROBE, TOPIC, published, subscription_name};
use packhorse_client_core::Verdict;
use packhorse_history::{self as history, FanOut};

const LINK: u64 = 0;

/// A client of one subscription.
pub struct Subscriber {
    /// The subscription's position in [`Topics::listeners`](crate::topics::Topics::listeners).
    pub index: usize,
    credit: u32,
    is_attached: bool,
}

impl Subscriber {
    /// Returns a client with this credit or prefetch size.
    pub fn new(index: usize, credit: u32) -> Subscriber {
        Subscriber {
            index,
            credit,
            is_attached: false,
        }
    }

    /// Returns the name of the subscription, which is also the client id where the protocol needs one.
    pub(super) fn name(&self) -> String {
        subscription_name(self.index)
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            Event::Attached { .. } => self.record_subscription(around),
            Event::Delivered(delivery) if !conn.closing => {
                self.record_delivery(delivery.body(), delivery.count > 0, around);
                conn.wire
                    .settle(LINK, delivery.number, Verdict::Accept, None)?;

                if let Some(credit) = conn.wire.credit(LINK)
                    && credit <= self.credit / 2
                {
                    conn.wire.grant(LINK, self.credit)?;
                }
            }
            Event::LinkEnded { .. } | Event::SessionEnded { .. } => {
                return Err("the broker ended a subscriber".into());
            }
            _ => {}
        }
        Ok(())
    }

    fn record_subscription(&self, around: &mut Around<'_>) {
        let listener = &mut around.books.topics.listeners[self.index];
        listener.is_subscribed = true;
        if !listener.is_durable {
            return;
        }

        let priority = if listener.is_selective {
            FanOut::SELECTED_PRIORITY
        } else {
            0
        };
        around.put(&history::Event::Subscribed {
            queue: &subscription_name(self.index),
            topic: TOPIC,
            priority,
        });
    }

    fn record_delivery(&self, body: &[u8], is_redelivery: bool, around: &mut Around<'_>) {
        let topics = &mut around.books.topics;

        // A probe only shows that the subscription is known at the publisher's host.
        if let Some(&[host]) = body.strip_prefix(PROBE) {
            topics.listeners[self.index]
                .reached_from
                .insert(host.into());
            return;
        }

        topics.oracle.receive(self.index, body, is_redelivery);
        around.put(&history::Event::Copy {
            message: published(FanOut::number(body)),
            queue: &self.name(),
        });
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if leaving {
            return conn.close(around);
        }
        if std::mem::replace(&mut self.is_attached, true) {
            return Ok(());
        }

        let name = self.name();
        let Listener {
            address,
            is_durable,
            is_selective,
            ..
        } = &around.books.topics.listeners[self.index];

        let selector = is_selective.then_some(FanOut::SELECTOR);
        let subscription = is_durable.then_some(name.as_str());
        conn.wire.open_receiver(
            LINK,
            &Receiver {
                address,
                credit: self.credit,
                selector,
                subscription,
                ..Receiver::default()
            },
        )
    }

    pub(super) fn lost(&mut self) {
        self.is_attached = false;
    }
}
