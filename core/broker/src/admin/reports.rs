//! Statistics and alarms of queues and transactions.

use super::{Executor, Step, conflict, queue_missing};
use packhorse_access::Right;
use packhorse_engine::command::{
    Alarm, Counters, ListPage, QueueInDoubt, QueueReport, Reply, ShardReport, TxStatistics,
};
use packhorse_engine::mail::{CommandStep, Principal, REGISTRY, ReportAs};
use packhorse_engine::queues::QueueSet;
use packhorse_model::{QueueId, QueueKind, Reason};
use packhorse_network::lanes::node_name;
use packhorse_queue::{Gate, Queue, Stats};

const DAMAGED: &str = "messages are damaged and set aside: their bodies failed their checksums or could not be read. \
                       Each queue's `damaged` count says how many; other messages are still delivered. Restore the \
                       files from a backup to recover them, or remove them with `packhorse message delete`";

impl Executor<'_> {
    /// Returns the shard's report, without connections and the store.
    pub(crate) fn shard_report(&self) -> ShardReport {
        let mut report = ShardReport {
            queues: self.queues.iter().filter(|queue| is_listed(queue)).count() as u64,
            totals: totals(self.queues),
            discards: self.cx.discards().clone(),
            memory_bytes: self.cx.storage.cache().bytes(),
            transactions: TxStatistics(self.transactions.coordinator().stats(self.cx.broker_ms())),
            ..ShardReport::default()
        };

        if report.totals.damaged > 0 {
            report.alarms.push(Alarm {
                code: "damaged",
                text: DAMAGED.into(),
            });
        }

        for queue in self.queues.iter().chain(self.queues.terminating()) {
            add_queue_to_report(&mut report, queue);
        }
        QueueInDoubt::keep_most(&mut report.in_doubt);

        let stats = report.transactions.0;
        let alarm_ms = self.cx.config.transactions.in_doubt_alarm_ms;
        if alarm_ms > 0 && stats.in_doubt > 0 && stats.in_doubt_age_ms >= alarm_ms {
            let text = format!(
                "in doubt: {} branches, the oldest for {} s; check their transaction manager, or decide them manually \
                 (packhorse tx list --state in-doubt)",
                stats.in_doubt,
                stats.in_doubt_age_ms / 1000
            );
            report.alarms.push(Alarm {
                code: "transactions-in-doubt",
                text,
            });
        }

        if self.cx.shard() == REGISTRY {
            report.alarms.extend(self.topology.alarm());
        }
        report
    }

    pub(super) fn list_queues(&self, user: &Principal, after: Option<&str>, limit: usize) -> Reply {
        let owned = self.topology.directory().owned(self.cx.shard(), after);
        let visible = owned.filter(|queue| self.is_visible(user, queue.name.as_str()));
        let mut live = visible.filter_map(|queue| self.queues.get(queue.id));
        let queues = live
            .by_ref()
            .take(limit)
            .map(|queue| self.queue_report(queue))
            .collect();
        Reply::Queues(ListPage {
            queues,
            more: live.next().is_some(),
        })
    }

    pub(super) fn list_paused(&self, mut queues: Vec<QueueId>) -> Reply {
        queues.retain(|id| self.queues.get(*id).is_some_and(Queue::is_paused));
        Reply::Paused(queues)
    }

    pub(super) fn list_dead_letter_queues(&self, user: &Principal) -> Reply {
        let letter_queues = self.topology.letter_queues();
        let in_use = self.queues.iter().filter(|queue| {
            let has_letters =
                queue.entries().dead_letters() || letter_queues.contains(queue.name().as_str());
            has_letters && queue.stats().depth > 0
        });
        let readable = in_use.filter(|queue| {
            self.need(user, Right::Browse, queue.name().as_str())
                .is_ok()
        });
        Reply::Queues(ListPage {
            queues: readable.map(|queue| self.queue_report(queue)).collect(),
            more: false,
        })
    }

    /// Replies with a report on a queue of any shard.
    pub(super) fn report_queue(&mut self, id: u64, queue: QueueId, report: ReportAs) -> Step {
        if !self.cx.owns(queue) {
            return self.continue_on(
                self.cx.outbox.owner(queue),
                CommandStep::Report(queue, report).of(id),
            );
        }

        let found = self
            .queues
            .get(queue)
            .map(|queue| Box::new(self.queue_report(queue)));
        match (found, report) {
            (Some(queue), ReportAs::Queue) => Ok(Some(Reply::Queue(queue))),
            (Some(queue), ReportAs::Created { new }) => Ok(Some(Reply::Created { queue, new })),
            (Some(queue), ReportAs::Changed) => Ok(Some(Reply::Changed { queue })),
            // The name stays taken until the deletion is durable.
            (None, ReportAs::Created { .. }) => Err(conflict(
                "queue-in-use",
                format!("{} is being deleted; try again", self.describe(queue)),
            )),
            (None, _) => Err(queue_missing(format!(
                "there is no {}",
                self.describe(queue)
            ))),
        }
    }

    pub(super) fn queue_report(&self, queue: &Queue) -> QueueReport {
        let stats = queue.stats();
        let mut settings = match self.topology.policy(queue.id()) {
            // The queue acts by lifted limits for now. Report the configured ones.
            Some(policy) if self.topology.has_provisional_policies() => policy.queue.clone(),
            _ => queue.settings().clone(),
        };
        self.topology.correct_target(
            self.cx,
            queue.id(),
            Reason::Rejected,
            &mut settings.dead_letter,
        );

        let home = Gate::of(queue).and_then(|gate| gate.home);
        let has_other_nodes = !self.cx.members.others.is_empty();
        QueueReport {
            id: queue.id(),
            name: queue.name().to_string(),
            settings,
            shard: self.cx.shard().0,
            counters: Counters {
                blocked_producers: self.queues.count_blocked(queue.id()),
                ..counters(&stats)
            },
            oldest_age_ms: stats
                .oldest_arrived_ms
                .map(|at| self.cx.broker_ms().saturating_sub(at)),
            full: queue.capacity().full(),
            home_node: home.map(|node| node_name(self.cx, node)),
            transferred_total: has_other_nodes.then_some(stats.transferred_out_total),
        }
    }
}

/// Adds a queue's alarms and its in-doubt work to the report of its shard.
fn add_queue_to_report(report: &mut ShardReport, queue: &Queue) {
    let name = queue.name();
    if let waiting @ 1.. = queue.relocations().waiting_for_room() {
        let text = format!(
            "queue \"{name}\": {waiting} messages wait here because their dead-letter queue cannot take them"
        );
        report.alarms.push(Alarm {
            code: "dead-letter-queue-full",
            text,
        });
    }
    if let waiting @ 1.. = queue.relocations().waiting_for_expiry_queue() {
        let text = format!(
            "queue \"{name}\": {waiting} expired messages wait here for room in the expiry queue"
        );
        report.alarms.push(Alarm {
            code: "expiry-queue-full",
            text,
        });
    }

    // Leave out temporary queues. Their names are secret, and this list appears in the metrics.
    if queue.in_doubt() && !queue.id().is_transient() {
        let stats = queue.stats();
        report.in_doubt.push(QueueInDoubt {
            name: name.to_string(),
            prepared_in: stats.prepared_in,
            prepared_out: stats.prepared_out,
        });
    }
}

/// Returns whether operators see this queue in lists and counts.
pub(super) fn is_listed(queue: &Queue) -> bool {
    matches!(
        queue.id().kind(),
        QueueKind::Queue | QueueKind::Subscription
    )
}

/// Sums the counters of all queues.
pub(crate) fn totals(queues: &QueueSet) -> Counters {
    let mut totals = Counters::default();
    for queue in queues.iter() {
        let mut counters = counters(&queue.stats());
        if !is_listed(queue) {
            // Messages only pass through an unlisted queue, such as a topic. They are counted in
            // the queues that they reach.
            counters.enqueued_total = 0;
            counters.purged_total = 0;
            counters.moved_total = 0;
        }
        totals.add(&counters);
    }
    totals
}

pub(super) fn counters(stats: &Stats) -> Counters {
    Counters {
        ready: stats.ready,
        scheduled: stats.scheduled,
        acquired: stats.acquired,
        removing: stats.removing,
        moving: stats.moving,
        damaged: stats.damaged,
        staged: stats.staged,
        prepared_in: stats.prepared_in,
        prepared_out: stats.prepared_out,
        depth: stats.depth,
        bytes: stats.bytes,
        consumers: stats.consumers,
        credit: stats.credit,
        blocked_producers: 0,
        enqueued_total: stats.enqueued_total - stats.transferred_in_total,
        acknowledged_total: stats.acknowledged_total,
        redelivered_total: stats.redelivered_total,
        duplicates_total: stats.duplicates_total,
        expired_total: stats.expired_total,
        dead_lettered_total: stats.dead_lettered_total,
        purged_total: stats.purged_total,
        moved_total: stats.moved_total,
    }
}
