//! Writes the world's own history, in which the checker finds the events that no client observes.

use super::World;
use crate::books::{Books, SHARED_PREFIX, queue_name};
use crate::host::Host;
use crate::topics::{PUBLISHER, subscription_name};
use packhorse_history::{BrokerChange, Event, MessageId};

/// The writer of the world's history, returned by [`World::history`]. It cannot change the simulation.
pub(super) struct History<'a> {
    books: &'a mut Books,
    book: usize,
    hosts: &'a [Host],
}

impl World {
    pub(super) fn history(&mut self) -> History<'_> {
        History {
            books: &mut self.books,
            book: self.book,
            hosts: &self.hosts,
        }
    }
}

impl History<'_> {
    /// Records an event at the current time.
    pub(super) fn put(&mut self, event: &Event<'_>) {
        self.books.put(self.book, event);
    }

    /// Records which broker owns each unshared queue, so that the checker can tell brokers apart from the first event
    /// on.
    pub(super) fn queue_owners(&mut self) {
        for (number, host) in self.hosts.iter().enumerate() {
            for queue in host
                .queue_names()
                .iter()
                .filter(|name| !name.starts_with(SHARED_PREFIX))
            {
                let queue = queue_name(number, queue);
                self.put(&Event::Host {
                    queue: &queue,
                    broker: &host.name,
                });
            }
        }
    }

    /// Records that a broker has started, exited or been killed.
    pub(super) fn change(&mut self, host: usize, change: BrokerChange) {
        self.put(&Event::Node {
            broker: &self.hosts[host].name,
            change,
        });
    }

    /// Records a crash or failure. During a shutdown, which has already released unsent messages, it counts as an exit.
    pub(super) fn end(&mut self, host: usize, change: BrokerChange) {
        let is_stopping = self.hosts[host]
            .process
            .as_ref()
            .is_some_and(|process| process.stopping.is_some());
        self.change(
            host,
            if is_stopping {
                BrokerChange::Exit(None)
            } else {
                change
            },
        );
    }

    /// Records a measurement of a broker, which the checker compares with the bound `most`.
    pub(super) fn gauge(&mut self, kind: &str, host: usize, value: u64, most: u64) {
        let target = &self.hosts[host].name;
        self.put(&Event::Gauge {
            kind,
            target,
            value,
            most,
        });
    }

    /// Records that all subscriptions and queues are empty, dead-letter queues last.
    pub(super) fn drained(&mut self) {
        for index in 0..self.books.topics.listeners.len() {
            self.put(&Event::Drained {
                queue: &subscription_name(index),
            });
        }

        for host in 0..self.hosts.len() {
            for name in self.hosts[host].setup.queues.clone() {
                let queue = queue_name(host, &name);
                self.put(&Event::Drained { queue: &queue });
            }
        }

        for host in 0..self.hosts.len() {
            let queue = queue_name(host, "DLQ");
            self.put(&Event::Drained { queue: &queue });
        }
    }

    /// Records that the queues of one broker are empty.
    pub(super) fn drained_at(&mut self, host: usize) {
        for name in self.hosts[host].queue_names() {
            let queue = queue_name(host, &name);
            self.put(&Event::Drained { queue: &queue });
        }
    }

    /// Tells the checker that these messages are damaged, and so may be missing from now on.
    pub(super) fn damaged(&mut self, messages: &[MessageId]) {
        for message in messages {
            if message.producer == PUBLISHER {
                // The body of the first publication is eight zeros, with which other content may end too.
                if self.books.topics.oracle.sent() == 0 {
                    continue;
                }
                self.books.topics.oracle.note_damaged(message.sequence);
            }
            self.put(&Event::Damaged { message: *message });
        }
    }
}
