//! Creates the advisories about messages that expire, are dead-lettered or have no consumer. An
//! *advisory* is an event that ActiveMQ clients receive on an `ActiveMQ.Advisory.*` topic.

use super::Context;
use crate::mail::{Advisory, AdvisoryKind, AgentMail, Interest, REGISTRY};
use bytes::Bytes;
use packhorse_content::fields_length;
use packhorse_model::{EntryKey, Head, QueueKind, Sequence};
use packhorse_queue::Queue;

/// Maximum advisories for the messages that one dispatch has discarded.
const MAX_DISCARDS: u64 = 1024;

/// Stands in for the sequence number of a message that has already left its queue.
const NO_SEQUENCE: Sequence = 0;

/// Returns an advisory about the entry `sequence` of `queue`, without the message itself.
fn about(kind: AdvisoryKind, queue: &Queue, sequence: Sequence) -> Advisory {
    let name = queue.name().as_str();
    let id = queue.id();

    // The queue of a subscription is named `TOPIC::SUFFIX`, and clients know only the topic.
    let destination = match name.rsplit_once("::") {
        Some((topic, _)) if id.kind() == QueueKind::Subscription => topic,
        _ => name,
    };

    Advisory {
        kind,
        key: (id.0, sequence),
        destination: destination.into(),
        is_topic: id.kind() != QueueKind::Queue,
        ..Advisory::default()
    }
}

impl Context {
    /// Returns the advisories that somebody subscribes to.
    #[inline]
    pub fn advisory_interest(&self) -> &Interest {
        &self.advisories
    }

    /// Replaces [`Context::advisory_interest`] with what the agent has announced.
    pub fn set_advisory_interest(&mut self, interest: Interest) {
        self.advisories = interest;
    }

    /// Sends an advisory to the agent, which distributes it.
    pub fn advise(&mut self, advisory: Advisory) {
        let events = AgentMail::Events {
            period: self.advisories.period,
            advisories: vec![advisory],
            is_snapshot: false,
        };
        self.outbox.send(REGISTRY, events.into());
    }

    /// Sends an advisory about a message that has moved to the entry `to` of a dead-letter or
    /// expiry queue. `content` is `None` if the message is not in memory.
    #[cold]
    pub(crate) fn advise_relocation(
        &mut self,
        kind: AdvisoryKind,
        from: &Queue,
        to: EntryKey,
        head: Head,
        content: Option<&[u8]>,
    ) {
        let advisory = Advisory {
            key: (to.queue.0, to.sequence),
            ..about(kind, from, NO_SEQUENCE)
        };

        // The advisory carries the message's headers and properties, but not its body.
        let fields = content.map(|content| {
            let length = fields_length(content).unwrap_or(content.len());
            Bytes::copy_from_slice(&content[..length])
        });
        if !self.advisories.includes(kind) {
            return;
        }

        match fields {
            Some(fields) => self.advise(Advisory {
                message: Some((head, fields)),
                ..advisory
            }),
            // The agent reads the message from its new queue, once the move is durable.
            None => self.send_when_durable(
                REGISTRY,
                AgentMail::Unread(advisory, to.queue, to.sequence).into(),
            ),
        }
    }

    /// Sends an advisory for each of `count` expired messages that `queue` has discarded.
    #[cold]
    pub(crate) fn advise_discarded(&mut self, queue: &Queue, count: u64) {
        for _ in 0..count.min(MAX_DISCARDS) {
            self.advise(about(AdvisoryKind::Expired, queue, NO_SEQUENCE));
        }
    }

    /// Sends an advisory if a new message finds no consumer on `queue`. As in ActiveMQ Classic,
    /// only non-persistent messages are reported.
    #[cold]
    pub(crate) fn advise_no_consumer(&mut self, queue: &Queue, head: Head, content: Option<&[u8]>) {
        let (consumers, _) = queue.indexed().consumer_demand();
        if !head.persistent() && consumers == 0 {
            let message = content.map(|content| (head, Bytes::copy_from_slice(content)));
            self.advise(Advisory {
                message,
                ..about(
                    AdvisoryKind::NoConsumer,
                    queue,
                    queue.entries().next_sequence(),
                )
            });
        }
    }
}
