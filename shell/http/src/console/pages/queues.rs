//! The list of queues.

use super::retention::Offers;
use super::table::Table;
use crate::console::format::{Number, Timestamp};
use crate::console::layout::Page;
use crate::console::meters;
use crate::console::snapshot::{QueueRow, Snapshot};
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;

#[derive(Template)]
#[template(path = "queues.html")]
struct Queues<'a> {
    visit: &'a Visit,
    table: Table<'a>,
    snapshot: &'a Snapshot,
    queues: Vec<&'a QueueRow>,
    offers: Offers,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let snapshot = visit.console.snapshots.get(visit).await?;
    let symptom = visit.query.get("symptom");
    let is_listed = |queue: &&QueueRow| {
        (symptom.is_empty() || queue.symptom == Some(symptom)) && table.matches(&[&queue.name])
    };
    let listed = snapshot.queues.iter().filter(is_listed).collect();

    // The column is matched once and not for each row, because there may be very many rows.
    let sort_key: fn(&QueueRow) -> u64 = match table.sort {
        "" => |queue| queue.statistics.counters.blocked_producers.min(1),
        // By severity, and then by age.
        "state" => |queue| queue.severity << 48 | queue.statistics.oldest_age_ms,
        "depth" => |queue| queue.statistics.counters.depth,
        "ready" => |queue| queue.statistics.counters.ready,
        "unacknowledged" => |queue| queue.statistics.counters.acquired,
        "consumers" => |queue| queue.statistics.counters.consumers,
        "size" => |queue| queue.statistics.counters.bytes,
        "retained" => |queue| queue.statistics.retained_bytes,
        "age" => |queue| queue.statistics.oldest_age_ms,
        "in" => |queue| meters::rank(queue.rates, "in"),
        "out" => |queue| meters::rank(queue.rates, "out"),
        _ => |_| 0,
    };

    // The highest bit puts the broker's own queues last, in either direction.
    let is_reversed = table.reverse;
    let queues = table.sorted_page(listed, |queue: &&QueueRow, _| {
        let ranks_high = queue.is_brokers_own() == is_reversed;
        u64::from(ranks_high) << 63 | sort_key(queue).min(u64::MAX >> 1)
    });
    let content = Queues {
        visit,
        table,
        snapshot: &snapshot,
        offers: super::retention::offers(visit, None).await,
        queues,
    };
    Ok(Page::new("Queues", &content))
}
