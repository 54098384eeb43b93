//! I15: a durable subscription gets every confirmed message that was published after the broker
//! acknowledged it.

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

    /// Records that the broker has acknowledged a subscription. Resuming it later changes nothing.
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
        if self.publications.insert(message, publication).is_some() {
            return Err(format!("message {message} is published twice"));
        }
        Ok(())
    }

    pub(crate) fn confirm(&mut self, message: MessageId, confirmed: Moment) -> Result<(), String> {
        let Some(publication) = self.publications.get_mut(&message) else {
            return Err(format!(
                "confirm for message {message}, which was not published"
            ));
        };
        publication.confirmed = Some(confirmed);
        Ok(())
    }

    pub(crate) fn receive(&mut self, message: MessageId, queue: u32) {
        self.copies.insert((message, queue));
    }

    /// Notes that the harness has damaged a message. Returns whether that was published to a topic.
    pub(crate) fn excuse(&mut self, message: MessageId) -> bool {
        let Some(publication) = self.publications.get_mut(&message) else {
            return false;
        };
        publication.is_damaged = true;
        true
    }
}

/// Reports each message that a subscription was owed, and had not delivered when it was seen empty.
pub(super) fn judge(record: &Record, report: &mut Report) {
    let Subscriptions {
        topics,
        publications,
        copies,
        ..
    } = &record.subscriptions;
    let slack = record.options.slack_ns;

    for (&message, publication) in publications {
        let Some(confirmed) = publication.confirmed else {
            continue;
        };
        if publication.is_damaged {
            continue;
        }

        for (&queue, subscription) in &topics[publication.topic] {
            let is_owed = publication.priority >= subscription.least_priority
                && subscription
                    .acknowledged
                    .certainly_precedes(publication.sent, slack);
            let Some(drained) = record.queues.get(queue).drained.last().copied() else {
                continue;
            };
            if !is_owed || !confirmed.certainly_precedes(drained, slack) {
                continue;
            }

            report.count_checked(Invariant::Subscription, 1);
            if copies.contains(&(message, queue)) {
                continue;
            }

            let events = [
                ("subscribed", subscription.acknowledged.place),
                ("published", publication.sent.place),
                ("confirmed", confirmed.place),
                ("seen empty", drained.place),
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
