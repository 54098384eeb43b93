//! The auto-delete queues of a cluster that have had a consumer.
//!
//! Such a queue is normally deleted by the node that its last consumer leaves. That node may end
//! with the consumer, or be unable to delete the queue. So the nodes tell each other of these queues,
//! and all count the consumers again a grace period after either event. No client has asked for such
//! a deletion, so the messages become dead letters.
//!
//! An empty queue waits too. Its producers reconnect together with its consumer, and a deletion
//! would take what they send at that moment.
//!
//! A client that declares the queue while it has no consumer would get a new one from RabbitMQ,
//! which stays until a consumer has come and gone. So such a declaration suspends the grace period.
//!
//! Nothing is stored: as on a single broker, a queue survives a restart of all nodes. A node that is
//! cut off cannot announce a declaration, and forgets it at a restart. So a durable queue does not end
//! while a node is silent, and counts as declared again if a node starts with some of its messages.

use super::broadcast::Call;
use super::grace_periods::GRACE_MS;
use packhorse_catalog::{Kind, Mode};
use packhorse_engine::context::Context;
use packhorse_engine::mail::Service;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, QueueName, SortedMap, SortedSet};
use std::ops::Bound;

pub(super) const TIMER: u64 = 4;
/// The delay before a grace period begins. By then this node knows of an announced queue, and so
/// can forget one that does not exist.
const CATCH_UP_MS: u64 = 5_000;
const ANNOUNCEMENT_TIMEOUT_MS: u64 = 5_000;
/// The token of calls whose response is not needed.
const NO_TASK: u64 = 0;

wire_struct! {
    /// The revisions of a queue's declaration at its latest uses. They order the uses on all nodes.
    #[derive(Copy, Default)]
    pub(super) struct LatestUses {
        /// When a consumer began, or 0 if none is known.
        consumed: u64,
        /// When a client declared the queue, and it had no consumer.
        declared: u64,
    }
}

impl LatestUses {
    /// Stands for the uses that an older release announces, which names no revisions.
    pub(super) const UNKNOWN_CONSUMER: LatestUses = LatestUses {
        consumed: 1,
        declared: 0,
    };

    /// Returns whether the queue must wait for a consumer without end. It does if the order is open.
    fn is_redeclared(self) -> bool {
        self.declared >= self.consumed
    }

    fn merge(self, other: LatestUses) -> LatestUses {
        LatestUses {
            consumed: self.consumed.max(other.consumed),
            declared: self.declared.max(other.declared),
        }
    }
}

struct Consumed {
    generation: u64,
    uses: LatestUses,
    /// The latest use here was a declaration while this node was not current. Its revision may be
    /// older than that of an earlier consumer, so it is noted again once the node has caught up.
    has_stale_declaration: bool,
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

fn revision_of(cx: &Context, name: &QueueName) -> u64 {
    let declaration = cx.catalog.get(Kind::DeclaredQueue, name.as_str());
    declaration.map_or(0, |record| record.revision)
}

fn announce(cx: &mut Context, node: BrokerId, name: &QueueName, queue: &Consumed) {
    // To an older release, any announcement means that the queue has had a consumer.
    if queue.uses.consumed == 0 {
        return;
    }

    let request = ((name.clone(), Call::NoteConsumer), Some(queue.generation));
    let payload = (request, queue.uses).encode();
    cx.call(
        node,
        Service::Declarations,
        NO_TASK,
        ANNOUNCEMENT_TIMEOUT_MS,
        payload,
    );
}

impl ConsumedQueues {
    /// Returns whether a use of the present generation of a queue is known.
    pub(super) fn contains(&self, cx: &Context, name: &QueueName) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|queue| Some(queue.generation) == generation_of(cx, name))
    }

    /// Notes that a queue has a consumer here.
    pub(super) fn on_local_consumer(
        &mut self,
        cx: &mut Context,
        name: &QueueName,
        generation: u64,
    ) {
        if cx.mode() != Mode::Log {
            return;
        }

        // A use during an outage of the log has no revision of its own.
        let known = self.uses_of(name, generation);
        let uses = LatestUses {
            consumed: revision_of(cx, name).max(known.declared + 1),
            ..known
        };
        self.on_local_use(cx, name, generation, uses);
    }

    /// Notes that a client has declared a queue here, and that no node had a consumer of it. A node
    /// that is away may be the only one to know of an earlier consumer.
    pub(super) fn on_local_declaration(&mut self, cx: &mut Context, name: &QueueName) {
        let Some(generation) = generation_of(cx, name) else {
            return;
        };

        let known = self.uses_of(name, generation);
        let uses = LatestUses {
            declared: revision_of(cx, name).max(known.consumed),
            ..known
        };
        self.on_local_use(cx, name, generation, uses);
    }

    /// Notes a use, and tells all nodes if it changes what becomes of the queue.
    fn on_local_use(
        &mut self,
        cx: &mut Context,
        name: &QueueName,
        generation: u64,
        uses: LatestUses,
    ) {
        let known = self.uses_of(name, generation);

        self.insert(cx, name, generation, uses);
        if let Some(queue) = self.by_name.get_mut(name) {
            queue.has_stale_declaration = uses.is_redeclared() && !cx.is_current();
        }

        if uses.is_redeclared() != known.is_redeclared() {
            self.announce_to_all(cx, name);
        }
    }

    /// Notes the uses that another node knows, and tells all nodes if later ones overrule them.
    pub(super) fn on_announcement(
        &mut self,
        cx: &mut Context,
        name: &QueueName,
        generation: u64,
        uses: LatestUses,
    ) {
        self.insert(cx, name, generation, uses);

        let queue = &self.by_name[name];
        if queue.generation == generation && queue.uses.is_redeclared() != uses.is_redeclared() {
            self.announce_to_all(cx, name);
        }
    }

    fn uses_of(&self, name: &QueueName, generation: u64) -> LatestUses {
        match self.by_name.get(name) {
            Some(queue) if queue.generation == generation => queue.uses,
            _ => LatestUses::default(),
        }
    }

    /// Notes the uses of a generation. This node may not have its record yet.
    fn insert(&mut self, cx: &mut Context, name: &QueueName, generation: u64, uses: LatestUses) {
        let queue = self.by_name.entry(name.clone()).or_insert(Consumed {
            generation,
            uses,
            has_stale_declaration: false,
            check_at_ms: 0,
            ends_grace_period: false,
        });
        if generation > queue.generation {
            queue.generation = generation;
            queue.uses = uses;
            queue.has_stale_declaration = false;
        } else if generation == queue.generation {
            queue.uses = queue.uses.merge(uses);
        }
        self.schedule(cx, name, CATCH_UP_MS);
    }

    fn announce_to_all(&self, cx: &mut Context, name: &QueueName) {
        for node in Vec::from_iter(cx.members.others.keys().copied()) {
            announce(cx, node, name, &self.by_name[name]);
        }
    }

    /// Repeats all announcements for a node that may have missed or forgotten them.
    pub(super) fn announce_to(&self, cx: &mut Context, node: BrokerId) {
        for (name, queue) in self.by_name.iter() {
            announce(cx, node, name, queue);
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
            if self.by_name[&name].has_stale_declaration {
                self.on_local_declaration(cx, &name);
            }
            if self.by_name[&name].uses.is_redeclared() {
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
