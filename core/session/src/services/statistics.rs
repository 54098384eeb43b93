//! The map messages of ActiveMQ Classic's statistics plugin. The statistics cover what the asking
//! user may see.

use super::Sender;
use crate::links::Broker;
use packhorse_access::Role;
use packhorse_content::classic::{Primitive, map_message};
use packhorse_engine::mail::{AdvisoryKind, Inventory, Principal, Query, Row, ServiceRequest, hex};
use packhorse_engine::topology::Scope;
use packhorse_model::{Pattern, QueueId, QueueKind, QueueName, SortedMap, is_system_queue};
use packhorse_queue::Queue;

/// The names of the statistics that are summed over shards and nodes. In a row's numbers, they
/// follow the age of the oldest message, which is merged by taking the maximum.
const SUMS: [&str; 9] = [
    "size",
    "memoryUsage",
    "enqueueCount",
    "dequeueCount",
    "dispatchCount",
    "expiredCount",
    "inflightCount",
    "consumerCount",
    "producerCount",
];
const DESTINATION: &str = "destinationName";

/// Returns whether a user may know of a destination. A temporary one is private to its creator.
pub(super) fn is_visible(broker: &Broker<'_>, user: &Principal, scope: Scope<'_>) -> bool {
    let name = scope.name;
    let access = &broker.cx.access;
    if name.starts_with('$')
        && let Ok(name) = QueueName::new(name)
        && name.is_temporary()
    {
        let is_own = broker
            .links
            .temporaries
            .index
            .get(&name)
            .is_some_and(|temporary| temporary.creator.as_ref() == user.user());
        return is_own || access.role(user) == Some(Role::Admin);
    }
    broker.topology.allows_any(access, user, scope)
}

/// Returns whether a user may know the details of another one's connection.
pub(super) fn may_inspect(broker: &Broker<'_>, user: &Principal, other: Option<&str>) -> bool {
    other == user.user().map(|name| &**name)
        || matches!(
            broker.cx.access.role(user),
            Some(Role::Admin | Role::Viewer)
        )
}

/// Merges a row into `rows`. A row's texts, such as the destination's name, are its key.
fn add(rows: &mut SortedMap<Vec<(String, String)>, Vec<u64>>, (texts, numbers): Row) {
    let sums = rows.entry(texts).or_default();
    sums.resize(numbers.len(), 0);
    for (index, (sum, number)) in sums.iter_mut().zip(numbers).enumerate() {
        let is_oldest_age = index == 0;
        *sum = if is_oldest_age {
            number.max(*sum)
        } else {
            number.saturating_add(*sum)
        };
    }
}

/// Adds the statistics of this shard to an inventory.
pub(super) fn add_rows(broker: &Broker<'_>, inventory: &mut Inventory) {
    let Inventory {
        query, user, rows, ..
    } = inventory;
    let wanted = match query {
        Query::Destinations {
            pattern, is_topic, ..
        } => Some((Pattern::of_topic(pattern), *is_topic)),
        Query::Subscriptions => {
            for row in subscriptions(broker, user) {
                add(rows, row);
            }
            return;
        }
        _ => {
            // The broker's totals are one row without texts, which must exist even without queues.
            add(rows, (Vec::new(), vec![0; SUMS.len() + 1]));
            None
        }
    };

    // Returns the texts that identify a queue's row, or `None` if the queue does not count.
    let row_of = |id: QueueId| {
        let name = broker.topology.directory().by_id(id)?.address();
        let is_topic = id.kind() != QueueKind::Queue;
        if is_system_queue(name) || id.kind() == QueueKind::Forwarder {
            return None;
        }

        let mut texts = Vec::new();
        if let Some((pattern, of_topics)) = &wanted {
            if *of_topics != is_topic || !pattern.matches(name) {
                return None;
            }
            let destination = if is_topic {
                broker.topology.directory().topic(name)?.id
            } else {
                id
            };
            if destination.is_transient() {
                return None;
            }

            let scheme = if is_topic { "topic" } else { "queue" };
            texts.push((DESTINATION.into(), format!("{scheme}://{name}")));
        }
        is_visible(broker, user, broker.topology.scope(name, is_topic)).then_some(texts)
    };

    for queue in broker.queues.iter() {
        let Some(texts) = row_of(queue.id()) else {
            continue;
        };

        add(rows, (texts, numbers_of(broker, queue)));
    }

    let producers = broker
        .links
        .producers
        .iter()
        .filter(|(_, link)| !broker.links.temporaries.is_owner(*link));
    for texts in producers.filter_map(|(queue, _)| row_of(*queue)) {
        // The count of producers is the last number of a row.
        let mut numbers = vec![0; SUMS.len() + 1];
        numbers[SUMS.len()] = 1;
        add(rows, (texts, numbers));
    }
}

/// Returns the age of a queue's oldest message, followed by its values in the order of [`SUMS`].
/// The count of producers is 0, because each shard adds its own.
fn numbers_of(broker: &Broker<'_>, queue: &Queue) -> Vec<u64> {
    let stats = queue.stats();
    let enqueued = match queue.id().kind() {
        QueueKind::Queue => stats.enqueued_total - stats.transferred_in_total,
        _ => broker
            .queues
            .topics()
            .topic_report(queue.id())
            .map_or(0, |topic| topic.published_total),
    };
    let first_deliveries: u64 = queue
        .capacity()
        .latency()
        .delivery
        .buckets()
        .map(|(_, count)| count)
        .sum();

    vec![
        stats
            .oldest_arrived_ms
            .map_or(0, |at_ms| broker.cx.broker_ms().saturating_sub(at_ms)),
        stats.depth,
        stats.bytes,
        enqueued,
        stats.acknowledged_total + stats.expired_total + stats.dead_lettered_total,
        first_deliveries + stats.redelivered_total,
        stats.expired_total,
        stats.acquired + stats.removing,
        stats.consumers,
        0,
    ]
}

/// Returns a row, without numbers, for each consumer of this shard that the user may see.
fn subscriptions(broker: &Broker<'_>, user: &Principal) -> impl Iterator<Item = Row> {
    let consumers = broker
        .links
        .presence
        .all()
        .filter(|link| link.kind == AdvisoryKind::Consumer);

    consumers
        .filter(|link| {
            may_inspect(broker, user, link.user.as_deref())
                && is_visible(
                    broker,
                    user,
                    broker.topology.scope(&link.destination, link.is_topic),
                )
        })
        .map(|link| {
            let connection = link
                .connection_id
                .clone()
                .unwrap_or_else(|| format!("ID:{}-{}", hex(broker.env().id), link.key.0));

            let texts = [
                (DESTINATION, Some(link.shown_destination())),
                ("clientId", Some(link.client_id)),
                ("connectionId", Some(connection)),
                ("sessionId", Some(link.link_id.0.cast_signed().to_string())),
                ("subscriptionId", Some(link.link_id.1.to_string())),
                ("selector", link.selector),
            ];
            (
                texts
                    .into_iter()
                    .filter_map(|(name, text)| Some((name.into(), text?)))
                    .collect(),
                Vec::new(),
            )
        })
}

/// Sends a message for each row, summed over the nodes.
pub(super) fn reply(
    broker: &mut Broker<'_>,
    replies: &mut Sender,
    request: &ServiceRequest,
    rows: Vec<Row>,
) {
    let mut sums = SortedMap::new();
    for row in rows {
        add(&mut sums, row);
    }

    let config = broker.cx.config.clone();
    let id = format!("ID:packhorse-{}", hex(broker.env().id));
    let wall_ms = broker.cx.wall_ms();
    let mut send = |entries: Vec<(&str, Primitive<'_>)>| {
        let to = &request.reply_to;
        let correlation_id = request.correlation_id.as_deref();
        replies.reply(broker, to, |stamp| {
            Some(map_message(stamp, to, correlation_id, entries.into_iter()))
        });
    };

    for (texts, numbers) in sums.iter() {
        let texts = texts
            .iter()
            .map(|(name, text)| (name.as_str(), text))
            .chain([("brokerName", &config.broker_name), ("brokerId", &id)]);
        let mut entries = Vec::from_iter(
            texts.map(|(name, text)| (name, Primitive::String(text.as_str().into()))),
        );
        // The rows of subscriptions have no numbers.
        if let [age_ms, size, bytes, ..] = numbers[..] {
            let derived = [
                ("averageMessageSize", bytes / size.max(1)),
                ("memoryLimit", config.memory_bytes),
            ];
            let first =
                (size > 0).then(|| ("firstMessageTimestamp", wall_ms.saturating_sub(age_ms)));
            let all = SUMS
                .into_iter()
                .zip(numbers[1..].iter().copied())
                .chain(derived)
                .chain(first);
            entries.extend(all.map(|(name, number)| (name, Primitive::Long(number.cast_signed()))));
            entries.push((
                "memoryPercentUsage",
                Primitive::Int((bytes / config.memory_bytes.div_ceil(100)).min(100) as i32),
            ));
        }
        send(entries);
    }

    if let Query::Destinations {
        marks_end: true, ..
    } = request.query
    {
        send(Vec::new());
    }
}
