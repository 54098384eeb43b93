//! Bounds that the history does not show: the limits of queues, and the broker's internal tables.

use super::World;
use crate::host::Host;
use crate::verdict::Breach;
use packhorse_model::{OnFull, QueueLimits, ShardId};
use packhorse_workload::Protocol;
use std::collections::BTreeMap;

/// The previous reading of each queue with limits, by broker, start and name: its limits and its message count.
pub(super) type Readings = BTreeMap<(usize, u32, String), (QueueLimits, u64)>;

/// How long after the last consumer a lane, or a proxy for replies, may still have a timer running.
const LANE_TIMERS_US: u64 = 45_000_000;

impl World {
    /// Checks that no queue has grown to more than twice its limit. A queue may already hold more when the limit is
    /// set.
    pub(super) fn check_ceilings(&mut self) {
        let previous = std::mem::take(&mut self.operators.readings);
        // Producers of protocols without credit can overfill a blocking queue, up to an allowance that no world
        // reaches.
        let overflows = self.people.iter().any(|person| person.protocol != Protocol::Amqp);
        for (host, name) in self.operators.limited.clone() {
            // A graceful shutdown stores waiting pre-settled messages regardless of the limit.
            if self.hosts[host].process.as_ref().is_none_or(|process| process.stopping.is_some()) {
                continue;
            }
            let key = (host, self.hosts[host].starts, name.clone());
            let Some(queue) = self.queue(host, &name) else { continue };
            let (limits, count) = (queue.settings.limits, queue.counters.depth + queue.counters.staged);
            let grew = previous.get(&key).is_some_and(|(then, before)| *then == limits && count > *before);
            let is_bounded = limits.on_full == OnFull::Reject || limits.on_full == OnFull::Block && !overflows;
            if grew && is_bounded && limits.max_messages.is_some_and(|max| count > 2 * max) {
                self.breaches
                    .push(Breach::new("audit", format!("queue {name} grew to {count} messages under {limits:?}")));
            }
            self.operators.readings.insert(key, (limits, count));
        }
    }

    /// Returns whether the check of idle tables must wait for a timer of a lane.
    pub(super) fn awaits_lane_timers(&self) -> bool {
        let has_timer = |host: &Host| {
            let shards = host
                .process
                .iter()
                .flat_map(|process| (0..host.setup.shards).map(|shard| process.node.shard(ShardId(shard))));
            shards.flat_map(|shard| shard.table_sizes()).any(|(name, size)| name == "lane agenda" && size > 0)
        };
        self.now_us < self.phase_since + LANE_TIMERS_US && self.hosts.iter().any(has_timer)
    }

    /// Checks that a broker without clients and messages has emptied its tables.
    pub(super) fn check_idle_tables(&mut self, host: usize) {
        let host = &self.hosts[host];
        let Some(process) = &host.process else { return };
        for shard in 0..host.setup.shards {
            let mut tables = process.node.shard(ShardId(shard)).table_sizes();
            tables.retain(|(_, size)| *size > 0);
            if !tables.is_empty() {
                self.breaches
                    .push(Breach::new("audit", format!("idle shard {shard} of {} keeps {tables:?}", host.name)));
            }
        }
    }
}
