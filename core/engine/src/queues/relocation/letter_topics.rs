//! Dead letters that an address rule sends to a topic, as Artemis does for a multicast address.
//!
//! Such a letter moves into the topic's own queue, which passes it on to the subscriptions.

use crate::context::Context;
use crate::topology::{Topology, virtual_topic_of};
use packhorse_model::{PRIVATE_DEAD_LETTER_QUEUE, Pattern, QueueId, QueueKind, QueueName, Reason};

/// Where a dead letter goes whose configured target is a topic.
pub(super) enum TopicTarget<'a> {
    Topic(QueueId),
    /// The topic would lose the letter or bring it back, so this queue keeps it.
    Fallback(&'a str),
}

/// Returns the topics that the rules of the configuration file name as targets.
fn letter_topics(topology: &Topology) -> impl Iterator<Item = &str> {
    let targets = topology
        .rules()
        .iter()
        .flat_map(|rule| rule.settings.targets());
    targets.filter_map(|target| target.strip_prefix("topic://"))
}

/// Returns `None` unless `target` names such a topic. Users can choose other settings, but must not
/// publish to a topic by naming it there.
pub(super) fn find<'a>(
    cx: &'a Context,
    topology: &Topology,
    source: QueueId,
    target: &str,
    reason: Reason,
) -> Option<TopicTarget<'a>> {
    let name = target.strip_prefix("topic://")?;
    if !letter_topics(topology).any(|topic| topic == name) {
        return None;
    }

    // An operator must find these letters, whether or not the topic has a subscription.
    let is_for_operators = matches!(reason, Reason::BrokerCrash | Reason::Refused);
    if let Some(topic) = topology.directory().topic(name)
        && !is_for_operators
        && !gets_letters(topology, source)
    {
        return Some(TopicTarget::Topic(topic.id));
    }

    let default = cx.config.dead_letter_queue.as_str();
    if topology.is_taken_by_application(&cx.config, default) {
        return Some(TopicTarget::Fallback(PRIVATE_DEAD_LETTER_QUEUE));
    }
    Some(TopicTarget::Fallback(default))
}

/// Returns whether a queue gets the messages of any topic for dead letters. Its own dead letters
/// could circle.
fn gets_letters(topology: &Topology, source: QueueId) -> bool {
    let Some(queue) = topology.directory().by_id(source) else {
        return false;
    };

    let topics = if source.kind() == QueueKind::Queue {
        virtual_topic_of(&queue.name)
    } else {
        let address = QueueName::new(queue.address());
        address.ok().map(|name| Pattern::of_topic(&name))
    };
    topics.is_some_and(|pattern| letter_topics(topology).any(|topic| pattern.matches(topic)))
}
