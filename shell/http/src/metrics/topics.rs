//! Metrics of topics. The queue metrics cover each subscription.

use super::{labeled, metric};
use crate::api::App;
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply, TopicReport, TopicTotals};
use packhorse_model::ShardId;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

/// Maximum number of topics that get series of their own, in name order.
const MAX_LABELED: usize = 100;

/// Name, help and value.
type Statistic = (&'static str, &'static str, fn(&TopicReport) -> u64);

const BY_TOPIC: [Statistic; 5] = [
    (
        "topic_subscriptions",
        "Subscriptions that match the topic",
        |topic| topic.subscriptions,
    ),
    (
        "topic_published_total",
        "Messages published to the topic",
        |topic| topic.published_total,
    ),
    (
        "topic_unrouted_total",
        "Messages of the topic that no subscription took",
        |topic| topic.unrouted_total,
    ),
    (
        "topic_pending",
        "Messages of the topic that have not reached its subscriptions yet",
        |topic| topic.pending,
    ),
    (
        "topic_forwarding",
        "Copies of the topic's messages that wait for other brokers",
        |topic| topic.forwarding,
    ),
];

/// The values of one scrape.
#[derive(Debug, Default)]
pub(crate) struct Topics(TopicTotals);

impl Topics {
    pub(crate) async fn gather(app: &App) -> Option<Topics> {
        // A gateway that is embedded without the runtime may not know topics.
        app.node.accounts()?;
        let command = Command::Topics(TopicCommand::Totals(MAX_LABELED));
        match app.gateway.ask(ShardId(0), command).await {
            Ok(Reply::Topics(TopicReply::Totals(totals))) => Some(Topics(totals)),
            _ => None,
        }
    }
}

pub(super) fn encode(out: &mut DescriptorEncoder<'_>, Topics(totals): &Topics) -> fmt::Result {
    metric(out, "topics", "Number of topics", totals.topics)?;
    metric(
        out,
        "temporary_destinations",
        "Number of temporary queues and topics",
        totals.temporary_destinations,
    )?;
    metric(
        out,
        "subscriptions",
        "Number of subscriptions",
        totals.subscriptions,
    )?;
    metric(
        out,
        "subscriptions_durable",
        "Number of durable subscriptions",
        totals.durable_subscriptions,
    )?;
    metric(
        out,
        "subscription_messages",
        "Unacknowledged messages in subscriptions",
        totals.subscription_messages,
    )?;

    for (name, help, value) in BY_TOPIC {
        labeled(
            out,
            name,
            help,
            "topic",
            &mut totals
                .first
                .iter()
                .map(|topic| (&*topic.name, value(topic))),
        )?;
    }
    Ok(())
}
