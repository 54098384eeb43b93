//! Tracks when queues with `x-expires` have been unused for too long. Each use by a client of this
//! node renews the queue's lease.

use crate::links::Broker;
use packhorse_engine::mail::Service;
use packhorse_model::{QueueName, SortedMap, SortedSet};

/// A queue that was not deleted is examined at most this often.
const MIN_INTERVAL_MS: u64 = 1_000;

/// How long a queue counts as used. Times are monotonic milliseconds.
#[derive(Clone, Copy, Default)]
struct Lease {
    used_at: u64,
    /// When a client was last known to use the queue, if that was in this run.
    seen_at: Option<u64>,
    duration_ms: u64,
    /// When to check next whether the queue has expired.
    examined_at: u64,
    /// The latest check found consumers. Consumers of other protocols do not report when they
    /// leave, so the next check renews the lease once more.
    had_consumers: bool,
}

#[derive(Default)]
pub(super) struct Leases {
    by_name: SortedMap<QueueName, Lease>,
    by_time: SortedSet<(u64, QueueName)>,
    /// Every queue counts as used at this time.
    all_used_at: u64,
}

impl Leases {
    /// Restarts a queue's lease because the queue was used. Drops the lease if the queue has no
    /// `x-expires`.
    pub(super) fn renew(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        let had_consumers = false;
        self.restart(broker, name, had_consumers);
    }

    /// Begins a queue's lease at the broker's start, which is no use by a client.
    pub(super) fn resume(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        self.renew(broker, name);
        if let Some(lease) = self.by_name.get_mut(name) {
            lease.seen_at = None;
        }
    }

    /// Restarts all leases, because a node may have ended whose latest uses only it knew.
    pub(super) fn renew_all(&mut self, broker: &Broker<'_>) {
        self.all_used_at = broker.mono_ms();
    }

    fn used_until(&self, lease: &Lease) -> u64 {
        lease.used_at.max(self.all_used_at) + lease.duration_ms
    }

    /// Begins a new lease of `x-expires`. A queue that `had_consumers` is not examined again before
    /// [`MIN_INTERVAL_MS`].
    fn restart(&mut self, broker: &mut Broker<'_>, name: &QueueName, had_consumers: bool) {
        let duration = broker.topology.expires_ms(&broker.cx.config, name);
        let now = broker.mono_ms();
        let least = if had_consumers { MIN_INTERVAL_MS } else { 0 };
        let lease = duration.map(|duration_ms| Lease {
            used_at: now,
            seen_at: Some(now),
            duration_ms,
            examined_at: now + duration_ms.max(least),
            had_consumers,
        });
        self.set(broker, name, lease);
    }

    /// Records whether a check of all nodes has found consumers. Returns whether the lease has run
    /// out.
    pub(super) fn review(
        &mut self,
        broker: &mut Broker<'_>,
        name: &QueueName,
        has_consumers: bool,
    ) -> bool {
        let Some(lease) = self.by_name.get(name) else {
            return false;
        };
        // The consumers that the previous check found may have left only just now.
        let seen_at = lease.seen_at;
        if has_consumers || lease.had_consumers {
            self.restart(broker, name, has_consumers);
        }
        if !has_consumers && let Some(lease) = self.by_name.get_mut(name) {
            lease.seen_at = seen_at;
        }
        !self.is_recent(broker, name)
    }

    /// Returns whether a node has failed since the queue's last known use, so that its consumer may
    /// not have left by itself.
    pub(super) fn was_interrupted(&self, name: &QueueName) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|lease| lease.seen_at < Some(self.all_used_at))
    }

    pub(super) fn is_recent(&self, broker: &Broker<'_>, name: &QueueName) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|lease| self.used_until(lease) > broker.mono_ms())
    }

    /// Returns whether a queue is known to be unused. Just after a start, it has no lease yet.
    pub(super) fn has_run_out(&self, broker: &Broker<'_>, name: &QueueName) -> bool {
        self.by_name.contains_key(name) && !self.is_recent(broker, name)
    }

    /// Examines up to `limit` leases that are due, and returns the queues whose lease has run out.
    /// Schedules another check of each, in case the queue survives.
    pub(super) fn take_due(&mut self, broker: &mut Broker<'_>, limit: usize) -> Vec<QueueName> {
        let now_ms = broker.mono_ms();
        let due = self
            .by_time
            .iter()
            .take_while(|(at_ms, _)| *at_ms <= now_ms);

        let mut unused = Vec::new();
        for (_, name) in Vec::from_iter(due.take(limit).cloned()) {
            let mut lease = self.by_name[&name];
            lease.examined_at = self.used_until(&lease);
            if lease.examined_at <= now_ms {
                lease.examined_at = now_ms + MIN_INTERVAL_MS;
                unused.push(name.clone());
            }
            self.set(broker, &name, Some(lease));
        }
        unused
    }

    fn set(&mut self, broker: &mut Broker<'_>, name: &QueueName, new: Option<Lease>) {
        let old = self.by_name.remove(name);
        if let Some(old) = old {
            self.by_time.remove(&(old.examined_at, name.clone()));
        }
        if let Some(new) = new {
            self.by_name.insert(name.clone(), new);
            self.by_time.insert((new.examined_at, name.clone()));
        }

        if old.is_some() || new.is_some() {
            broker.cx.set_timer(
                Service::Declarations,
                0,
                self.by_time.first().map(|(at, _)| *at),
            );
        }
    }
}
