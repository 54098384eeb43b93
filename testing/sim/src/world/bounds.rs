//! Bounds that the history does not show: the limits of queues, and the broker's internal tables.

use super::World;
use crate::matching::Matching;
use crate::plan::Topology;
use crate::verdict::Breach;
use packhorse_broker::{Command, LaneFilter, NetworkCommand, NetworkReply, Reply};
use packhorse_model::{OnFull, QueueLimits, ShardId};
use packhorse_workload::Protocol;
use std::collections::BTreeMap;

/// The previous reading of each queue with limits, by broker, start and name.
pub(super) type Readings = BTreeMap<(usize, u32, String), Reading>;

/// The state of a queue at a periodic check.
pub(super) struct Reading {
    limits: QueueLimits,
    count: u64,
    /// The count at the first check under these limits.
    first_count: u64,
    at_us: u64,
}

/// How long after the last consumer a lane, or a proxy for replies, may still have a timer running.
const LANE_TIMERS_US: u64 = 45_000_000;

/// How long after the last client a separated node may still wait for its log.
const LOG_TIMERS_US: u64 = 15_000_000;

/// Returns whether another node may have lent or returned a message to a queue since `since_us`.
fn may_have_borrowed(world: &mut World, host: usize, queue: &str, since_us: u64) -> bool {
    let is_plainly_spread =
        crate::plan::is_spread(world.seed, queue) && world.press.matching == Matching::None;
    if world.topology != Some(Topology::Cluster) || is_plainly_spread {
        return false;
    }
    let filter = LaneFilter {
        queue: Some(queue.to_owned()),
        ..LaneFilter::default()
    };
    let elapsed_ms = (world.now_us - since_us).div_ceil(1_000);

    // There is no reply within the turn if mail between shards is slow.
    let Some(reply) = world.ask(host, 0, Command::Network(NetworkCommand::LaneList(filter))) else {
        return true;
    };
    let Reply::Network(NetworkReply::Lanes { lanes, .. }) = reply else {
        panic!("not a list of lanes: {reply:?}")
    };

    lanes.iter().any(|lane| {
        !lane.outgoing
            && lane
                .traffic
                .last_progress_ms
                .is_some_and(|ms| ms <= elapsed_ms)
    })
}

impl World {
    /// Checks that no queue has grown to more than twice its limit. A queue may already hold more when the limit is
    /// set, and lent messages may add as many as its consumers hold or can take.
    pub(super) fn check_ceilings(&mut self) {
        let previous = std::mem::take(&mut self.operators.readings);
        // Producers of protocols without credit can overfill a blocking queue, up to an allowance that no world
        // reaches.
        let overflows = self
            .people
            .iter()
            .any(|person| person.protocol != Protocol::Amqp);

        for (host, name) in self.operators.limited.clone() {
            // A graceful shutdown stores waiting pre-settled messages regardless of the limit.
            if self.hosts[host]
                .process
                .as_ref()
                .is_none_or(|process| process.stopping.is_some())
            {
                continue;
            }

            let key = (host, self.hosts[host].starts, name.clone());
            let Some(queue) = self.queue(host, &name) else {
                continue;
            };

            let limits = queue.settings.limits;
            let count = queue.counters.depth + queue.counters.staged;
            let before = previous
                .get(&key)
                .filter(|reading| reading.limits == limits);
            let first_count = before.map_or(count, |reading| reading.first_count);
            let is_bounded =
                limits.on_full == OnFull::Reject || limits.on_full == OnFull::Block && !overflows;

            if let (Some(before), Some(max)) = (before, limits.max_messages)
                && is_bounded
                && count > before.count.max(2 * max)
            {
                let capacity = queue.counters.acquired
                    + queue.counters.removing
                    + self
                        .people
                        .iter()
                        .map(|person| person.role.capacity(&name))
                        .sum::<u64>();
                if count > first_count.max(2 * max) + capacity
                    || !may_have_borrowed(self, host, &name, before.at_us)
                {
                    let text = format!(
                        "queue {name} grew to {count} messages under {limits:?}; consumers take {capacity}"
                    );
                    self.breaches.push(Breach::new("audit", text));
                }
            }

            let reading = Reading {
                limits,
                count,
                first_count,
                at_us: self.now_us,
            };
            self.operators.readings.insert(key, reading);
        }
    }

    /// Returns whether the check of idle tables must wait for a timer of a lane, or for a request to the log to time out.
    pub(super) fn awaits_lane_timers(&self) -> bool {
        if self.now_us >= self.phase_since + LANE_TIMERS_US {
            return false;
        }
        let may_await_log =
            self.books.cluster.exists && self.now_us < self.phase_since + LOG_TIMERS_US;

        for host in &self.hosts {
            let Some(process) = &host.process else {
                continue;
            };
            for shard in 0..host.setup.shards {
                for (name, size) in process.node.shard(ShardId(shard)).table_sizes() {
                    if size > 0 && (name == "lane visit schedule" || may_await_log) {
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Checks that a broker without clients and messages has emptied its tables.
    pub(super) fn check_idle_tables(&mut self, host: usize) {
        let host = &self.hosts[host];
        let Some(process) = &host.process else { return };
        for shard in 0..host.setup.shards {
            let mut tables = process.node.shard(ShardId(shard)).table_sizes();
            tables.retain(|(_, size)| *size > 0);
            if !tables.is_empty() {
                self.breaches.push(Breach::new(
                    "audit",
                    format!("idle shard {shard} of {} keeps {tables:?}", host.name),
                ));
            }
        }
    }
}
