//! Describes a backlog that consumers are working on: the two rates, and where they lead.

use super::sentences::{NO_ACTION, duration, finding, quoted};
use packhorse_api::messages::Finding;
use packhorse_broker::{QueueReport, Rates};

/// A queue whose messages are all younger has no backlog worth the name, in milliseconds.
const BACKLOG_MS: u64 = 1_000;

pub(super) fn describe(
    queue: &QueueReport,
    measured @ Rates {
        enqueued,
        acknowledged,
    }: Rates,
) -> Finding {
    let name = &queue.name;
    let depth = queue.counters.depth;
    let growth = enqueued - acknowledged;
    let rates = format!(
        "Queue {} receives {} and its consumers take {}",
        quoted(name),
        per_second(enqueued),
        per_second(acknowledged)
    );

    let slow = |outlook: &str| {
        finding(
            "slow-consumer",
            true,
            format!("{rates}, {outlook}"),
            "add consumers or make them faster",
        )
    };
    let fine = |outlook: &str| {
        finding(
            "delivering",
            false,
            format!("{rates}, {outlook}"),
            NO_ACTION,
        )
    };

    if queue.full.is_some() || queue.counters.blocked_producers > 0 {
        slow("and it is full now")
    } else if queue.oldest_age_ms < Some(BACKLOG_MS) {
        fine("and no message has waited for a second")
    } else if measured.is_falling_behind() {
        slow(&match free_messages(queue) {
            Some(free) => format!("so it will be full in about {}", time_for(free, growth)),
            None => format!(
                "so it grows by {} until the disk is full, because it has no limit",
                per_second(growth)
            ),
        })
    } else if measured.is_catching_up() {
        fine(&format!(
            "so it will be empty in about {}",
            time_for(depth, -growth)
        ))
    } else {
        fine(&format!("so its depth stays near {depth}"))
    }
}

/// Returns how many more messages of the current mean size fit, or `None` without a limit.
fn free_messages(
    QueueReport {
        settings, counters, ..
    }: &QueueReport,
) -> Option<u64> {
    let mean_bytes = (counters.bytes / counters.depth.max(1)).max(1);
    let by_count = settings
        .limits
        .max_messages
        .map(|max| max.saturating_sub(counters.depth + counters.staged));
    let by_size = settings
        .limits
        .max_bytes
        .map(|max| max.saturating_sub(counters.bytes) / mean_bytes);
    by_count.into_iter().chain(by_size).min()
}

fn time_for(messages: u64, rate: f64) -> String {
    duration(((messages as f64 / rate).ceil() * 1000.0) as u64)
}

pub(super) fn per_second(rate: f64) -> String {
    let decimals = if rate == 0.0 || rate >= 10.0 {
        0
    } else if rate < 1.0 {
        2
    } else {
        1
    };
    format!("{rate:.decimals$} messages/s")
}
