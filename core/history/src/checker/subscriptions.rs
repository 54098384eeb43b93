//! I15: a durable subscription gets every confirmed message that was published after the broker acknowledged it.

use super::record::Record;
use super::transactions::Moment;
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::{SortedMap, SortedSet};

#[derive(Debug)]
struct Subscription {
    least_priority: u8,
    acknowledged: Moment,
}

#[derive(Debug)]
struct Publication {
    priority: u8,
    sent: Moment,
    confirmed: Option<Moment>,
    is_damaged: bool,
    topic: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    topic_indexes: SortedMap<String, usize>,
    /// For each topic, its subscriptions by the index of their queue.
    topics: Vec<SortedMap<u32, Subscription>>,
    publications: SortedMap<MessageId, Publication>,
    copies: SortedSet<(MessageId, u32)>,
}

impl Subscriptions {
    fn topic(&mut self, name: &str) -> usize {
        if let Some(index) = self.topic_indexes.get(name) {
            return *index;
        }
        self.topic_indexes
            .insert(name.to_owned(), self.topics.len());
        self.topics.push(SortedMap::new());
        self.topics.len() - 1
    }

    /// A subscription that is resumed keeps the time of its first acknowledgement.
    pub(crate) fn subscribe(
        &mut self,
        queue: u32,
        topic: &str,
        least_priority: u8,
        acknowledged: Moment,
    ) {
        let topic = self.topic(topic);
        self.topics[topic].entry(queue).or_insert(Subscription {
            least_priority,
            acknowledged,
        });
    }

    pub(crate) fn publish(
        &mut self,
        message: MessageId,
        topic: &str,
        priority: u8,
        sent: Moment,
    ) -> Result<(), String> {
        let publication = Publication {
            priority,
            sent,
            confirmed: None,
            is_damaged: false,
            topic: self.topic(topic),
        };
        self.publications
            .insert(message, publication)
            .map_or(Ok(()), |_| {
                Err(format!("message {message} is published twice"))
            })
    }

    pub(crate) fn confirm(&mut self, message: MessageId, confirmed: Moment) -> Result<(), String> {
        let publication = self.publications.get_mut(&message);
        publication
            .ok_or_else(|| format!("confirm for message {message}, which was not published"))?
            .confirmed = Some(confirmed);
        Ok(())
    }

    pub(crate) fn receive(&mut self, message: MessageId, queue: u32) {
        self.copies.insert((message, queue));
    }

    /// Notes that the harness has damaged a message. Returns whether that was published to a topic.
    pub(crate) fn excuse(&mut self, message: MessageId) -> bool {
        self.publications
            .get_mut(&message)
            .map(|publication| publication.is_damaged = true)
            .is_some()
    }
}

pub(super) fn judge(record: &Record, report: &mut Report) {
    let Subscriptions {
        topics,
        publications,
        copies,
        ..
    } = &record.subscriptions;
    let precedes =
        |(at, place): Moment, (later_at, later): Moment| match place.file() == later.file() {
            true => place < later,
            false => at.saturating_add(record.options.slack_ns) < later_at,
        };
    for (&message, publication) in publications {
        let Some(confirmed) = publication.confirmed.filter(|_| !publication.is_damaged) else {
            continue;
        };
        for (&queue, subscription) in &topics[publication.topic] {
            let is_owed = publication.priority >= subscription.least_priority
                && precedes(subscription.acknowledged, publication.sent);
            let drained = record.queues.get(queue).drained.last();
            let Some(drained) = drained.filter(|drained| is_owed && precedes(confirmed, **drained))
            else {
                continue;
            };
            report.count_checked(Invariant::Subscription, 1);
            if copies.contains(&(message, queue)) {
                continue;
            }
            let events = [
                ("subscribed", subscription.acknowledged.1),
                ("published", publication.sent.1),
                ("confirmed", confirmed.1),
                ("seen empty", drained.1),
            ];
            let what =
                "the subscription existed before this confirmed publish, but never delivered it";
            record.violation(
                report,
                Invariant::Subscription,
                Some(message),
                Some(queue),
                &events,
                what,
            );
        }
    }
}
