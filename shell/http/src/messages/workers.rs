//! Compares the consumers of a queue, and names the one that holds it up.

use super::rates::per_second;
use super::sentences::{NO_ACTION, STUCK_MS, duration, finding, quoted};
use packhorse_api::messages::{ConsumerRate, Finding};
use packhorse_api::nodes::split_id;
use packhorse_broker::ConsumerReport;
use packhorse_model::sort_by;

pub(crate) const SLOW_WORKER: &str = "slow-worker";

/// A slow worker needs this many times as long for a message as a typical one,
const SLOW_FACTOR: f64 = 20.0;
/// and at least this long, because shorter times are mostly those of the network.
const MIN_SLOW_MS: f64 = 50.0;
/// A worker is judged only after it has been busy for this long.
const MIN_BUSY_MS: u64 = 2_000;
/// A worker sets the standard only after it has settled this many messages.
const MIN_SETTLED: u64 = 5;

/// `may_list_links` says whether the user may know who the consumer is.
pub(super) fn shape(report: &ConsumerReport, may_list_links: bool) -> ConsumerRate {
    let selector = report.selector.as_deref();
    ConsumerRate {
        link: report.link.to_string(),
        client: may_list_links.then(|| report.client.clone()),
        selector: selector.map(|text| if may_list_links { text } else { "(hidden)" }.into()),
        settled: report.pace.settled,
        per_second: report.pace.per_second,
        busy_ms: report.pace.busy_ms,
        held_ms: report.pace.held_ms,
    }
}

fn ms_per_message(consumer: &ConsumerRate) -> f64 {
    consumer.busy_ms as f64 / consumer.settled.max(1) as f64
}

/// Returns whether a consumer takes any kind of message, and has recently settled or received one.
pub(crate) fn is_working(consumer: &ConsumerRate) -> bool {
    let is_active = consumer.per_second > 0.0 || consumer.held_ms.is_some_and(|ms| ms < STUCK_MS);
    is_active && consumer.selector.is_none()
}

fn name(consumer: &ConsumerRate) -> String {
    let link = &consumer.link;
    let name = match &consumer.client {
        Some(client) => format!("{} (link {link})", quoted(client)),
        None => format!("link {link}"),
    };
    match split_id(link) {
        Some((_, node)) => format!("{name} on node {node}"),
        None => name,
    }
}

/// Returns the consumer that needs the longest for a message, among those that are at work.
fn slowest(consumers: &[ConsumerRate]) -> Option<&ConsumerRate> {
    let at_work = consumers
        .iter()
        .filter(|consumer| consumer.held_ms.is_some() || consumer.per_second > 0.0);
    at_work.max_by(|a, b| ms_per_message(a).total_cmp(&ms_per_message(b)))
}

/// Describes a consumer that is far slower than others that take the same kind of messages.
pub(crate) fn slow_worker(consumers: &[ConsumerRate]) -> Option<Finding> {
    let slow = slowest(consumers)?;
    let slow_ms = ms_per_message(slow);
    if slow_ms < MIN_SLOW_MS || slow.busy_ms < MIN_BUSY_MS {
        return None;
    }

    let peers = consumers.iter().filter(|other| {
        other.link != slow.link && other.selector == slow.selector && other.settled >= MIN_SETTLED
    });
    let mut times = Vec::from_iter(peers.map(ms_per_message));
    sort_by(&mut times, f64::total_cmp);
    let typical_ms = times[times.len().checked_sub(1)? / 2].max(1.0);
    if slow_ms < SLOW_FACTOR * typical_ms {
        return None;
    }

    let pace = if slow.settled == 0 {
        format!("has settled nothing for {}", duration(slow.busy_ms))
    } else {
        format!("needs {slow_ms:.0} ms for a message")
    };
    let why = format!(
        "Consumer {} is slow: it {pace}, while the others need {typical_ms:.0} ms",
        name(slow)
    );
    let remedy = format!(
        "check that worker or lower its prefetch, or `packhorse link close {}` gives its messages \
         to the others",
        slow.link
    );
    Some(finding(SLOW_WORKER, true, why, &remedy))
}

/// Adds the slowest consumer to a finding about the consumers' speed, unless it names one.
pub(crate) fn name_slowest(finding: &mut Finding, consumers: &[ConsumerRate]) {
    let is_about_speed = matches!(
        &*finding.cause,
        "slow-consumer" | "delivering" | "no-credit"
    );
    if is_about_speed
        && !finding.explanation.contains("link ")
        && let Some(slow) = slowest(consumers)
    {
        let which = if consumers.len() > 1 {
            "The slowest consumer"
        } else {
            "The consumer"
        };
        finding.explanation += &format!(
            " {which} is {}, with {}.",
            name(slow),
            per_second(slow.per_second)
        );
    }
}

/// Removes the advice to do nothing, for a queue that another finding calls stuck.
pub(crate) fn withdraw_reassurance(finding: &mut Finding) {
    for joint in ["; ", ", so "] {
        finding.explanation = finding
            .explanation
            .replace(&format!("{joint}{NO_ACTION}."), ".");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(link: &str, settled: u64, busy_ms: u64) -> ConsumerRate {
        ConsumerRate {
            link: link.into(),
            client: None,
            selector: None,
            settled,
            per_second: settled as f64 / 10.0,
            busy_ms,
            held_ms: Some(1),
        }
    }

    #[test]
    fn only_a_worker_that_needs_far_longer_than_its_peers_is_slow() {
        let judge = |other| slow_worker(&[worker("1-1", 2_000, 10_000), other]);
        let slow = judge(worker("2-1@b", 10, 10_000)).unwrap();
        assert!(
            slow.explanation
                .contains("link 2-1@b on node b is slow: it needs 1000 ms")
        );

        let mut specialist = worker("2-1", 10, 10_000);
        specialist.selector = Some("kind = 'video'".into());
        let underused = worker("2-1", 10, 50);
        let newcomer = worker("2-1", 0, 500);
        for healthy in [specialist, underused, newcomer, worker("2-1", 500, 10_000)] {
            assert!(judge(healthy).is_none());
        }
        assert!(slow_worker(&[worker("1-1", 10, 10_000)]).is_none());
    }
}
