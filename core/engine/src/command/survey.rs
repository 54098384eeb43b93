//! A ranking of all queues, for metrics and the console. Each shard ranks its own, so the answer
//! stays small.

use super::Counters;
use packhorse_model::{QueueId, SortedMap, sort_by};
use packhorse_queue::{Latency, MatchingStats};

/// Age from which a ready message counts as waiting, in milliseconds.
const WAITING_MS: u64 = 10_000;
/// Age from which an unacknowledged delivery is a symptom, in milliseconds.
const HELD_MS: u64 = 30_000;

/// Which queues to report, and in which order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurveyQuery {
    /// The queues to consider.
    pub filter: QueueFilter,
    /// What to sort by. Ties are in name order.
    pub order: QueueOrder,
    /// Reverses the order.
    pub reverse: bool,
    /// Maximum number of queues in the answer.
    pub limit: usize,
    /// Leaves out temporary destinations and their subscriptions.
    pub hides_temporary: bool,
    /// With [`QueueFilter::Named`], looks only at the named queue. The sums over all queues in the
    /// answer are then incomplete.
    pub skips_others: bool,
}

impl SurveyQuery {
    /// Asks for the first `limit` queues that pass `filter`.
    pub fn new(filter: QueueFilter, order: QueueOrder, limit: usize) -> SurveyQuery {
        SurveyQuery {
            filter,
            order,
            reverse: false,
            limit,
            hides_temporary: false,
            skips_others: false,
        }
    }

    /// Sorts items by rank and name, and keeps the first `limit`.
    pub fn keep_first<T>(&self, items: &mut Vec<T>, key: impl Fn(&T) -> (Rank, &str)) {
        let compare = |a: &T, b: &T| {
            let (rank_a, name_a) = key(a);
            let (rank_b, name_b) = key(b);
            let order = rank_b.cmp(&rank_a).then_with(|| name_a.cmp(name_b));
            if self.reverse { order.reverse() } else { order }
        };

        if items.len() > self.limit {
            items.select_nth_unstable_by(self.limit, compare);
            items.truncate(self.limit);
        }
        sort_by(items, compare);
    }
}

/// A subset of the queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum QueueFilter {
    /// All but temporary queues, whose names never repeat.
    #[default]
    Lasting,
    /// The queue with this name.
    Named(String),
    /// Queues whose lowercase name contains this text.
    Containing(String),
    /// Queues that have a [`QueueStatistics::symptom`].
    Stuck,
}

/// An order of queues. Names ascend and numbers descend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueOrder {
    /// By name.
    #[default]
    Name,
    /// Queues with blocked producers, then the rest, each by name.
    BlockedFirst,
    /// Queues with blocked producers, then those with dead letters, then stuck queues by age, then
    /// the rest by the messages that they have received.
    Attention,
    /// By depth.
    Depth,
    /// By ready messages.
    Ready,
    /// By unacknowledged messages.
    Unacknowledged,
    /// By consumers.
    Consumers,
    /// By size.
    Bytes,
    /// By the age of the oldest message.
    Age,
    /// By the messages that they have received.
    Enqueued,
}

/// The sort key of a queue: a class of urgency, and a value that orders the queues within that
/// class. Higher ranks come first.
pub(crate) type Rank = (u8, u64);

// The classes of urgency.
const NORMAL: u8 = 0;
const STUCK: u8 = 1;
const DEAD_LETTERS: u8 = 2;
const BLOCKED: u8 = 3;

impl QueueOrder {
    /// Returns the value by which this order sorts a queue.
    pub fn rank(self, queue: &QueueStatistics) -> Rank {
        let counters = &queue.counters;
        match self {
            QueueOrder::BlockedFirst | QueueOrder::Attention if counters.blocked_producers > 0 => {
                (BLOCKED, 0)
            }
            QueueOrder::Name | QueueOrder::BlockedFirst => (NORMAL, 0),
            QueueOrder::Attention if queue.dead_letters && counters.depth > 0 => (DEAD_LETTERS, 0),
            QueueOrder::Attention if queue.symptom().is_some() => (STUCK, queue.oldest_age_ms),
            QueueOrder::Attention => (NORMAL, counters.enqueued_total),
            QueueOrder::Depth => (NORMAL, counters.depth),
            QueueOrder::Ready => (NORMAL, counters.ready),
            QueueOrder::Unacknowledged => (NORMAL, counters.acquired),
            QueueOrder::Consumers => (NORMAL, counters.consumers),
            QueueOrder::Bytes => (NORMAL, counters.bytes),
            QueueOrder::Age => (NORMAL, queue.oldest_age_ms),
            QueueOrder::Enqueued => (NORMAL, counters.enqueued_total),
        }
    }
}

/// The statistics of one queue or of several. For several queues, the counters are sums and the
/// ages are maxima.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStatistics {
    /// Counts by state, and totals.
    pub counters: Counters,
    /// Age of the oldest message in milliseconds, or 0.
    pub oldest_age_ms: u64,
    /// Time since the oldest unacknowledged delivery in milliseconds, or 0.
    pub oldest_unacknowledged_ms: u64,
    /// Selectors, groups and last values.
    pub matching: MatchingStats,
    /// The queue has reached a limit.
    pub full: bool,
    /// An operator has paused deliveries.
    pub paused: bool,
    /// The queue receives dead letters, which are not expected to move.
    pub dead_letters: bool,
    /// Consumers work steadily on the queue's backlog, and keep up with its producers.
    pub keeps_up: bool,
    /// Part of `counters.moved_total`: messages that went to other nodes of the cluster.
    pub transferred_total: u64,
    /// Retained and restorable messages. A shard leaves this 0, because it may not have those of a
    /// restored queue; see [`RetainedCommand::Retaining`](super::RetainedCommand::Retaining).
    pub retained: u64,
    /// Their size.
    pub retained_bytes: u64,
}

impl QueueStatistics {
    /// Returns a short label for the most serious sign that the queue is stuck, if there is any. It
    /// looks only at the statistics, so it cannot tell the cause.
    pub fn symptom(&self) -> Option<&'static str> {
        let Counters {
            damaged,
            prepared_in,
            prepared_out,
            ready,
            consumers,
            moving,
            removing,
            ..
        } = self.counters;
        let should_move = !self.dead_letters;
        let has_old_backlog = ready + moving + removing > 0 && self.oldest_age_ms >= WAITING_MS;

        if self.counters.blocked_producers > 0 {
            Some("producers blocked")
        } else if damaged > 0 {
            Some("damaged")
        } else if self.paused {
            Some("paused")
        } else if self.full {
            Some("full")
        } else if prepared_in + prepared_out > 0 && !self.keeps_up {
            Some("in doubt")
        } else if should_move && ready > 0 && consumers + moving == 0 {
            Some("no consumer")
        } else if self.keeps_up {
            None
        } else if self.oldest_unacknowledged_ms >= HELD_MS {
            Some("unacknowledged")
        } else if should_move && has_old_backlog {
            Some("backlog")
        } else {
            None
        }
    }

    /// Adds another queue's counts, and keeps the greater ages.
    pub fn add(&mut self, other: &QueueStatistics) {
        self.counters.add(&other.counters);
        self.transferred_total += other.transferred_total;
        self.retained += other.retained;
        self.retained_bytes += other.retained_bytes;
        self.matching.selector_consumers += other.matching.selector_consumers;
        self.matching.groups += other.matching.groups;
        self.matching.examined_total += other.matching.examined_total;
        self.matching.superseded_total += other.matching.superseded_total;
        self.oldest_unacknowledged_ms = self
            .oldest_unacknowledged_ms
            .max(other.oldest_unacknowledged_ms);
        // Dead letters are expected to stay, so their age would hide that of waiting messages.
        if !other.dead_letters {
            self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        }
    }
}

/// One queue of a [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyedQueue {
    /// The queue's id.
    pub id: QueueId,
    /// The queue's name.
    pub name: String,
    /// Its statistics.
    pub statistics: QueueStatistics,
    /// Its histograms.
    pub latency: Latency,
}

/// The answer to a [`SurveyQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The first queues in the requested order.
    pub queues: Vec<SurveyedQueue>,
    /// The number of queues that pass the filter.
    pub matching: u64,
    /// Statistics over all queues. Totals include deleted queues, so they never fall.
    pub all: QueueStatistics,
    /// The part of those totals that deleted queues contribute.
    pub deleted: Counters,
    /// Histograms over all queues, including deleted ones.
    pub latency: Latency,
    /// Messages in dead-letter queues.
    pub dead_letters: u64,
}

impl Survey {
    /// Adds the statistics of another node's queues to the local queues of the same names. A queue
    /// that exists only on the other node is appended with the id 0.
    pub fn add_node(&mut self, mut queues: SortedMap<String, QueueStatistics>) {
        for SurveyedQueue {
            name, statistics, ..
        } in &mut self.queues
        {
            let Some(other) = queues.remove(name) else {
                continue;
            };
            statistics.add(&other);
            // `add` skips the age of a dead-letter queue, but that queue's own row must show it.
            statistics.oldest_age_ms = statistics.oldest_age_ms.max(other.oldest_age_ms);
            statistics.full |= other.full;
            statistics.keeps_up |= other.keeps_up;
            statistics.paused |= other.paused;
            statistics.dead_letters |= other.dead_letters;
        }

        for (name, statistics) in queues {
            self.queues.push(SurveyedQueue {
                id: QueueId(0),
                name,
                statistics,
                latency: Latency::default(),
            });
        }
    }

    /// Adds another shard's answer to the same query.
    pub fn merge(&mut self, other: Survey, query: &SurveyQuery) {
        self.matching += other.matching;
        self.dead_letters += other.dead_letters;
        self.deleted.add(&other.deleted);
        self.all.add(&other.all);
        self.latency.add(&other.latency);
        self.queues.extend(other.queues);
        query.keep_first(&mut self.queues, |queue| {
            (query.order.rank(&queue.statistics), &queue.name)
        });
    }
}
