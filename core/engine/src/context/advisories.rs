//! Reports what happens to messages, while a client wants advisories about that.

use super::Context;
use crate::mail::{Advisory, AdvisoryKind, AgentMail, REGISTRY};
use bytes::Bytes;
use packhorse_content::fields_length;
use packhorse_model::{EntryKey, Head, QueueKind, Sequence};
use packhorse_queue::Queue;

/// Maximum advisories for the messages that one dispatch has discarded.
const MAX_DISCARDS: u64 = 1024;

fn about(kind: AdvisoryKind, queue: &Queue, sequence: Sequence) -> Advisory {
    let (name, id) = (queue.name().as_str(), queue.id());
    let topic = name
        .rsplit_once("::")
        .filter(|_| id.kind() == QueueKind::Subscription);
    let (destination, is_topic) = (
        topic.map_or(name, |(topic, _)| topic).into(),
        id.kind() != QueueKind::Queue,
    );
    Advisory {
        kind,
        key: (id.0, sequence),
        destination,
        is_topic,
        ..Advisory::default()
    }
}

impl Context {
    /// Sends an advisory to the agent, which distributes it.
    pub fn advise(&mut self, advisory: Advisory) {
        self.outbox.send(
            REGISTRY,
            AgentMail::Events(self.advisories.period, vec![advisory], false).into(),
        );
    }

    /// Reports a message that has moved to the entry `to`. `content` is `None` if it is not in memory.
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
            ..about(kind, from, 0)
        };
        let fields =
            content.map(|it| Bytes::copy_from_slice(&it[..fields_length(it).unwrap_or(it.len())]));
        match fields {
            _ if !self.advisories.includes(kind) => {}
            Some(fields) => self.advise(Advisory {
                message: Some((head, fields)),
                ..advisory
            }),
            None => self.send_when_durable(
                REGISTRY,
                AgentMail::Unread(advisory, to.queue, to.sequence).into(),
            ),
        }
    }

    #[cold]
    pub(crate) fn advise_discarded(&mut self, queue: &Queue, count: u64) {
        (0..count.min(MAX_DISCARDS))
            .for_each(|_| self.advise(about(AdvisoryKind::Expired, queue, 0)));
    }

    /// As in ActiveMQ Classic, a persistent message is not reported.
    #[cold]
    pub(crate) fn advise_no_consumer(&mut self, queue: &Queue, head: Head, content: Option<&[u8]>) {
        if !head.persistent() && queue.consumer_demand().0 == 0 {
            let message = content.map(|content| (head, Bytes::copy_from_slice(content)));
            self.advise(Advisory {
                message,
                ..about(AdvisoryKind::NoConsumer, queue, queue.next_sequence())
            });
        }
    }
}
