//! Ages and latencies over all queues, and the series of individual queues.
//!
//! Those series have names of their own, so that `sum()` over any metric counts each message once.

use super::metric;
use packhorse_broker::{Histogram, Latency, QueueStatistics, Survey, SurveyedQueue};
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::fmt;

/// Name, help and value.
type Statistic<Source, Value> = (&'static str, &'static str, fn(&Source) -> Value);

const GAUGES: &[Statistic<QueueStatistics, u64>] = &[
    (
        "depth",
        "Queued messages in any state except staged",
        |queue| queue.counters.depth,
    ),
    ("ready", "Messages ready for delivery", |queue| {
        queue.counters.ready
    }),
    (
        "scheduled",
        "Messages waiting for their delivery time",
        |queue| queue.counters.scheduled,
    ),
    (
        "acquired",
        "Messages delivered to consumers and not yet settled",
        |queue| queue.counters.acquired,
    ),
    ("moving", "Messages being moved to another queue", |queue| {
        queue.counters.moving
    }),
    (
        "damaged",
        "Messages set aside because they cannot be read",
        |queue| queue.counters.damaged,
    ),
    ("bytes", "Size of queued messages in bytes", |queue| {
        queue.counters.bytes
    }),
    (
        "retained_messages",
        "Messages kept for replay or undo",
        |queue| queue.retained,
    ),
    (
        "retained_bytes",
        "Size of the messages kept for replay or undo, in bytes",
        |queue| queue.retained_bytes,
    ),
    ("consumers", "Attached consumers", |queue| {
        queue.counters.consumers
    }),
    ("credit", "Unused link credit of consumers", |queue| {
        queue.counters.credit
    }),
    ("full", "1 while the queue is at a limit", |queue| {
        queue.full.into()
    }),
    ("paused", "1 while deliveries are paused", |queue| {
        queue.paused.into()
    }),
];

const COUNTERS: &[Statistic<QueueStatistics, u64>] = &[
    ("enqueued", "Messages enqueued", |queue| {
        queue.counters.enqueued_total
    }),
    (
        "acknowledged",
        "Messages acknowledged by consumers",
        |queue| queue.counters.acknowledged_total,
    ),
    ("redelivered", "Repeated deliveries of messages", |queue| {
        queue.counters.redelivered_total
    }),
    ("expired", "Messages expired", |queue| {
        queue.counters.expired_total
    }),
    (
        "dead_lettered",
        "Messages moved to a dead-letter queue",
        |queue| queue.counters.dead_lettered_total,
    ),
    (
        "moved",
        "Messages moved by an operator or to another broker",
        |queue| queue.counters.moved_total,
    ),
    (
        "transferred",
        "Transfers of messages to other nodes of the cluster",
        |queue| queue.transferred_total,
    ),
];

const AGES: &[Statistic<QueueStatistics, u64>] = &[
    (
        "oldest_age_seconds",
        "Age of the oldest message in seconds",
        |queue| queue.oldest_age_ms,
    ),
    (
        "oldest_unacknowledged_age_seconds",
        "Seconds since the oldest unacknowledged delivery",
        |queue| queue.oldest_unacknowledged_ms,
    ),
];

const HISTOGRAMS: &[Statistic<Latency, Histogram>] = &[
    (
        "delivery_latency_seconds",
        "Seconds from a message's arrival to its first delivery",
        |latency| latency.delivery,
    ),
    (
        "acknowledgement_latency_seconds",
        "Seconds from a message's arrival to its acknowledgement",
        |latency| latency.acknowledgement,
    ),
];

pub(super) fn encode(out: &mut DescriptorEncoder<'_>, survey: &Survey) -> fmt::Result {
    let omitted = survey.matching - survey.queues.len() as u64;
    metric(
        out,
        "queues_omitted",
        "Queues without series of their own because of metrics.max_queues",
        omitted,
    )?;
    metric(
        out,
        "dead_letters",
        "Messages in dead-letter queues",
        survey.dead_letters,
    )?;

    let matching = survey.all.matching;
    metric(
        out,
        "selector_consumers",
        "Queue consumers with a selector",
        matching.selector_consumers,
    )?;
    metric(
        out,
        "message_groups",
        "Message groups that have an owner",
        matching.groups,
    )?;
    metric(
        out,
        "messages_examined_total",
        "Reads of messages for selectors, groups and last values",
        matching.examined_total,
    )?;
    metric(
        out,
        "messages_superseded_total",
        "Messages replaced in last-value queues",
        matching.superseded_total,
    )?;

    for (name, help, ms) in AGES {
        metric(
            out,
            &format!("queue_{name}"),
            &format!("{help}, over all queues"),
            seconds(ms(&survey.all)),
        )?;
        by_queue(survey, out, name, help, MetricType::Gauge, |out, queue| {
            out.encode_gauge(&seconds(ms(&queue.statistics)))
        })?;
    }

    for (name, help, value) in GAUGES {
        by_queue(survey, out, name, help, MetricType::Gauge, |out, queue| {
            out.encode_gauge(&value(&queue.statistics))
        })?;
    }

    for (name, help, value) in COUNTERS {
        by_queue(
            survey,
            out,
            name,
            help,
            MetricType::Counter,
            |out, queue| out.encode_counter::<NoLabelSet, _, f64>(&value(&queue.statistics), None),
        )?;
    }

    for (name, help, value) in HISTOGRAMS {
        let sum_name = format!("queue_{name}");
        let sum_help = format!("{help}, over all queues");
        let mut sum = out.encode_descriptor(&sum_name, &sum_help, None, MetricType::Histogram)?;
        histogram(&mut sum, &value(&survey.latency))?;
        by_queue(
            survey,
            out,
            name,
            help,
            MetricType::Histogram,
            |out, queue| histogram(out, &value(&queue.latency)),
        )?;
    }
    Ok(())
}

fn by_queue(
    survey: &Survey,
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    kind: MetricType,
    encode: impl Fn(&mut MetricEncoder<'_>, &SurveyedQueue) -> fmt::Result,
) -> fmt::Result {
    let name = format!("queue_detail_{name}");
    let help = format!("{help}, by queue");
    let mut family = out.encode_descriptor(&name, &help, None, kind)?;
    for queue in &survey.queues {
        let role = if queue.statistics.dead_letters {
            "dead-letter"
        } else {
            "work"
        };
        let labels = [("queue", queue.name.as_str()), ("role", role)];
        encode(&mut family.encode_family(&labels)?, queue)?;
    }
    Ok(())
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

fn histogram(out: &mut MetricEncoder<'_>, histogram: &Histogram) -> fmt::Result {
    let buckets: Vec<_> = histogram
        .buckets()
        .map(|(ms, count)| (ms.map_or(f64::INFINITY, seconds), count))
        .collect();
    let count = buckets.iter().map(|(_, count)| count).sum();
    out.encode_histogram::<NoLabelSet>(seconds(histogram.sum_ms()), count, &buckets, None)
}
