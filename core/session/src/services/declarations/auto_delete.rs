//! The auto-delete queues of a cluster that have had a consumer.
//!
//! Such a queue is normally deleted by the node that its last consumer leaves. That node may end
//! with the consumer, or give way to a client that declares the queue and then never consumes. So
//! the nodes tell each other of these queues, and all count the consumers again a grace period after
//! either event. No client has asked for such a deletion, so the messages become dead letters.
//!
//! An empty queue waits too. Its producers reconnect together with its consumer, and a deletion
//! would take what they send at that moment.
//!
//! Nothing is stored: as on a single broker, a queue survives a restart of all nodes.

use super::broadcast::Call;
use super::grace_periods::GRACE_MS;
use packhorse_catalog::{Kind, Mode};
use packhorse_engine::context::Context;
use packhorse_engine::mail::Service;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueName, SortedMap, SortedSet};
use std::ops::Bound;

pub(super) const TIMER: u64 = 4;
/// The delay before a grace period begins. By then this node knows of an announced queue, and so
/// can forget one that does not exist.
const CATCH_UP_MS: u64 = 5_000;
const ANNOUNCEMENT_TIMEOUT_MS: u64 = 5_000;
/// The token of calls whose response is not needed.
const NO_TASK: u64 = 0;

struct Consumed {
    generation: u64,
    /// The monotonic time of the latest check that was scheduled.
    check_at_ms: u64,
    /// Whether the scheduled check ends the grace period, or only begins it.
    ends_grace_period: bool,
}

/// A restart of the grace periods of all queues, in the order of their names.
struct Sweep {
    /// The monotonic time of the next queue's check.
    due_ms: u64,
    /// Where the remaining names begin.
    from: Bound<QueueName>,
}

#[derive(Default)]
pub(super) struct ConsumedQueues {
    by_name: SortedMap<QueueName, Consumed>,
    checks: SortedSet<(u64, QueueName)>,
    sweep: Option<Sweep>,
}

fn generation_of(cx: &Context, name: &QueueName) -> Option<u64> {
    Some(cx.catalog.get(Kind::Queue, name.as_str())?.generation)
}

fn announce(cx: &mut Context, node: BrokerId, name: &QueueName, generation: u64) {
    let payload = ((name.clone(), Call::NoteConsumer), Some(generation)).encode();
    cx.call(
        node,
        Service::Declarations,
        NO_TASK,
        ANNOUNCEMENT_TIMEOUT_MS,
        payload,
    );
}

impl ConsumedQueues {
    /// Returns whether the present generation of a queue has had a consumer.
    pub(super) fn contains(&self, cx: &Context, name: &QueueName) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|queue| Some(queue.generation) == generation_of(cx, name))
    }

    /// Tells all nodes that a queue has a consumer here, unless that is known.
    pub(super) fn on_local_consumer(
        &mut self,
        cx: &mut Context,
        name: &QueueName,
        generation: u64,
    ) {
        if cx.mode() != Mode::Log || self.contains(cx, name) {
            return;
        }

        self.insert(cx, name, generation);
        for node in Vec::from_iter(cx.members.others.keys().copied()) {
            announce(cx, node, name, generation);
        }
    }

    /// Notes that a generation has had a consumer. This node may not have its record yet.
    pub(super) fn insert(&mut self, cx: &mut Context, name: &QueueName, generation: u64) {
        let queue = self.by_name.entry(name.clone()).or_insert(Consumed {
            generation,
            check_at_ms: 0,
            ends_grace_period: false,
        });
        queue.generation = queue.generation.max(generation);
        self.schedule(cx, name, CATCH_UP_MS);
    }

    /// Repeats all announcements for a node that may have missed or forgotten them.
    pub(super) fn announce_to(&self, cx: &mut Context, node: BrokerId) {
        for (name, queue) in self.by_name.iter() {
            announce(cx, node, name, queue.generation);
        }
    }

    /// Restarts the grace period of a queue that was touched, deleted, or may have lost its consumer.
    pub(super) fn restart_grace_period(&mut self, cx: &mut Context, name: &QueueName) {
        self.schedule(cx, name, CATCH_UP_MS);
    }

    /// Restarts the grace period of each queue, a millisecond apart, because a node may have ended.
    pub(super) fn schedule_all(&mut self, cx: &mut Context) {
        if !self.by_name.is_empty() {
            self.sweep = Some(Sweep {
                due_ms: cx.now.mono_ms() + CATCH_UP_MS,
                from: Bound::Unbounded,
            });
            self.set_timer(cx);
        }
    }

    /// Schedules the sweep's next queue, unless its grace period is about to begin anyway.
    fn continue_sweep(&mut self, cx: &mut Context) {
        let now_ms = cx.now.mono_ms();
        let Some(sweep) = self.sweep.take_if(|sweep| sweep.due_ms <= now_ms) else {
            return;
        };
        let Some((name, queue)) = self
            .by_name
            .range::<QueueName>((sweep.from, Bound::Unbounded))
            .next()
        else {
            return;
        };

        let name = name.clone();
        if queue.ends_grace_period || queue.check_at_ms <= now_ms {
            self.schedule(cx, &name, 0);
        }
        self.sweep = Some(Sweep {
            due_ms: now_ms + 1,
            from: Bound::Excluded(name),
        });
    }

    fn schedule(&mut self, cx: &mut Context, name: &QueueName, delay_ms: u64) {
        let Some(queue) = self.by_name.get_mut(name) else {
            return;
        };

        self.checks.remove(&(queue.check_at_ms, name.clone()));
        queue.check_at_ms = cx.now.mono_ms() + delay_ms;
        queue.ends_grace_period = false;
        self.checks.insert((queue.check_at_ms, name.clone()));
        self.set_timer(cx);
    }

    fn begin_grace_period(&mut self, cx: &mut Context, name: &QueueName) {
        self.schedule(cx, name, GRACE_MS);
        if let Some(queue) = self.by_name.get_mut(name) {
            queue.ends_grace_period = true;
        }
    }

    /// Returns the queues whose consumers must be counted now, and forgets those that have ended.
    /// A node that is not current skips its checks, and schedules all when it is current again.
    pub(super) fn take_due(&mut self, cx: &mut Context) -> Vec<QueueName> {
        self.continue_sweep(cx);

        let now_ms = cx.now.mono_ms();
        let mut due = Vec::new();
        while self
            .checks
            .first()
            .is_some_and(|(at_ms, _)| *at_ms <= now_ms)
            && let Some((_, name)) = self.checks.pop_first()
        {
            if !cx.is_current() {
                continue;
            }
            if !self.contains(cx, &name) {
                self.by_name.remove(&name);
                continue;
            }

            // A sweep means that a node may just have ended, and a new consumer with it.
            if self.by_name[&name].ends_grace_period && self.sweep.is_none() {
                due.push(name);
            } else {
                self.begin_grace_period(cx, &name);
            }
        }

        self.set_timer(cx);
        due
    }

    fn set_timer(&self, cx: &mut Context) {
        let check_ms = self.checks.first().map(|(at_ms, _)| *at_ms);
        let sweep_ms = self.sweep.as_ref().map(|sweep| sweep.due_ms);
        let next_ms = check_ms.into_iter().chain(sweep_ms).min();
        cx.set_timer(Service::Declarations, TIMER, next_ms);
    }
}
