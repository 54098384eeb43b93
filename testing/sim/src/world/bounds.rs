//! Bounds that the history does not show: the limits of queues, and the broker's internal tables.

use super::World;
use crate::host::Host;
use crate::matching::Matching;
use crate::plan::Topology;
use crate::verdict::Breach;
use packhorse_broker::{Command, LaneFilter, NetworkCommand, NetworkReply, Reply};
use packhorse_model::{OnFull, QueueLimits, ShardId};
use packhorse_workload::Protocol;
use std::collections::BTreeMap;

/// The previous reading of each queue with limits, by broker, start and name: its limits, message count and time.
pub(super) type Readings = BTreeMap<(usize, u32, String), (QueueLimits, u64, u64)>;

/// How long after the last consumer a lane, or a proxy for replies, may still have a timer running.
const LANE_TIMERS_US: u64 = 45_000_000;

/// Returns whether another node may have lent or returned a message to a queue since `since_us`.
fn may_have_borrowed(world: &mut World, host: usize, queue: &str, since_us: u64) -> bool {
    if world.topology != Some(Topology::Cluster) || world.press.matching == Matching::None {
        return false;
    }
    let (mut filter, elapsed_ms) = (LaneFilter::default(), (world.now_us - since_us).div_ceil(1_000));
    filter.queue = Some(queue.to_owned());
    // There is no reply within the turn if mail between shards is slow.
    let Some(reply) = world.ask(host, 0, Command::Network(NetworkCommand::LaneList(filter))) else { return true };
    let Reply::Network(NetworkReply::Lanes { lanes, .. }) = reply else { panic!("not a list of lanes: {reply:?}") };
    lanes.iter().any(|lane| !lane.outgoing && lane.traffic.last_progress_ms.is_some_and(|ms| ms <= elapsed_ms))
}

impl World {
    /// Checks that no queue has grown to more than twice its limit. A queue may already hold more when the limit is
    /// set, and the limit does not apply to lent messages.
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
            let grew_from = previous.get(&key).filter(|(then, before, _)| *then == limits && count > *before);
            let is_bounded = limits.on_full == OnFull::Reject || limits.on_full == OnFull::Block && !overflows;
            if let Some(&(.., since_us)) = grew_from
                && is_bounded
                && limits.max_messages.is_some_and(|max| count > 2 * max)
                && !may_have_borrowed(self, host, &name, since_us)
            {
                self.breaches
                    .push(Breach::new("audit", format!("queue {name} grew to {count} messages under {limits:?}")));
            }
            self.operators.readings.insert(key, (limits, count, self.now_us));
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
