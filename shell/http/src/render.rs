//! Turns the reports of shards into the status and into queues. Ids become strings, because they
//! exceed what JSON numbers hold exactly in many languages.

use packhorse_api::queues::{Counts, Queue, QueueLimit};
use packhorse_api::status::Store;
use packhorse_broker::{Counters, Limit, QueueInDoubt, QueueReport, ShardReport};
use packhorse_model::SortedSet;
use packhorse_store::StoreStatus;

pub(crate) fn queue(paused: bool, report: QueueReport) -> Queue {
    Queue {
        paused,
        name: report.name,
        id: report.id.to_string(),
        shard: report.shard,
        counts: counts(&report.counters),
        oldest_age_ms: report.oldest_age_ms,
        full: report.full.is_some(),
        home_node: report.home_node,
        transferred_total: report.transferred_total,
        retained: None,
        retained_bytes: None,
        restorable: None,
        restorable_bytes: None,
        unretained_total: None,
        retained_since_ms: None,
        full_limit: report.full.map(|limit| match limit {
            Limit::Messages => QueueLimit::Messages,
            Limit::Bytes => QueueLimit::Bytes,
        }),
        settings: crate::settings::of_queue(report.settings),
        impact: None,
        warnings: Vec::new(),
    }
}

pub(crate) fn counts(counters: &Counters) -> Counts {
    Counts {
        ready: counters.ready,
        scheduled: counters.scheduled,
        acquired: counters.acquired,
        removing: counters.removing,
        moving: counters.moving,
        damaged: counters.damaged,
        staged: counters.staged,
        prepared_in: counters.prepared_in,
        prepared_out: counters.prepared_out,
        depth: counters.depth,
        bytes: counters.bytes,
        consumers: counters.consumers,
        credit: counters.credit,
        blocked_producers: counters.blocked_producers,
        enqueued_total: counters.enqueued_total,
        acknowledged_total: counters.acknowledged_total,
        redelivered_total: counters.redelivered_total,
        duplicates_total: counters.duplicates_total,
        expired_total: counters.expired_total,
        dead_lettered_total: counters.dead_lettered_total,
        purged_total: counters.purged_total,
        moved_total: counters.moved_total,
    }
}

pub(crate) fn store(status: StoreStatus) -> Store {
    Store {
        segments: status.segments,
        bytes: status.segment_bytes,
        last_durable_block: status.durable_block.to_string(),
        flushes: status.flushes,
        flush_latency_mean_us: status
            .flush_us_total
            .checked_div(status.flushes)
            .unwrap_or(0),
        flush_latency_max_us: status.flush_us_max,
        written_bytes: status.written_bytes,
        content_bytes: status.content_bytes,
    }
}

/// Sums the reports of all shards. They share the store, so its statistics are taken once.
pub(crate) fn sum(reports: Vec<ShardReport>) -> ShardReport {
    let mut all = ShardReport::default();
    let mut seen = SortedSet::new();
    for report in reports {
        all.connections += report.connections;
        all.sessions += report.sessions;
        all.links += report.links;
        all.queues += report.queues;
        all.memory_bytes += report.memory_bytes;
        all.totals.add(&report.totals);

        for (reason, count) in report.discards.iter() {
            all.discards.add(reason, count);
        }

        all.store = report.store;
        all.transactions.add(&report.transactions);
        all.blocked.extend(report.blocked);
        all.in_doubt.extend(report.in_doubt);

        for alarm in report.alarms {
            let is_new = seen.insert((alarm.code, alarm.text.clone()));
            if is_new {
                all.alarms.push(alarm);
            }
        }
    }

    QueueInDoubt::keep_most(&mut all.in_doubt);
    all
}
