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
        let topics = &mut around.books.topics;
        match event {
            Event::Attached { .. } => {
                let listener = &mut topics.listeners[self.index];
                listener.is_subscribed = true;
                if listener.is_durable {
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
            }
            Event::Delivered(delivery) if !conn.closing => {
                match delivery.body().strip_prefix(PROBE) {
                    Some(&[host]) => drop(
                        topics.listeners[self.index]
                            .reached_from
                            .insert(host.into()),
                    ),
                    _ => {
                        topics
                            .oracle
                            .receive(self.index, delivery.body(), delivery.count > 0);
                        around.put(&history::Event::Copy {
                            message: published(FanOut::number(delivery.body())),
                            queue: &self.name(),
                        });
                    }
                }

                conn.wire
                    .settle(LINK, delivery.number, Verdict::Accept, None)?;
                if conn
                    .wire
                    .credit(LINK)
                    .is_some_and(|credit| credit <= self.credit / 2)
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
