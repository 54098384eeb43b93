//! Tracks when queues with `x-expires` have been unused for too long. Each use by a client of this
//! node renews the queue's *lease*.

use crate::links::Broker;
use packhorse_catalog::DeclaredQueue;
use packhorse_engine::mail::Service;
use packhorse_model::{QueueName, SortedMap, SortedSet};

/// A queue that was not deleted is examined at most this often.
const MIN_INTERVAL_MS: u64 = 1_000;

/// How long a queue counts as used. Times are monotonic milliseconds.
#[derive(Clone, Copy, Default)]
struct Lease {
    used_until: u64,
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
}

impl Leases {
    /// Restarts a queue's lease because the queue was used. Drops the lease if the queue has no
    /// `x-expires`.
    pub(super) fn renew(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        let had_consumers = false;
        self.restart(broker, name, had_consumers);
    }

    /// Restarts all leases, because a node may have ended whose latest uses only it knew.
    pub(super) fn renew_all(&mut self, broker: &mut Broker<'_>) {
        for name in Vec::from_iter(self.by_name.keys().cloned()) {
            let had_consumers = self.by_name[&name].had_consumers;
            self.restart(broker, &name, had_consumers);
        }
    }

    /// Begins a new lease of `x-expires`. A queue that `had_consumers` is not examined again before
    /// [`MIN_INTERVAL_MS`].
    fn restart(&mut self, broker: &mut Broker<'_>, name: &QueueName, had_consumers: bool) {
        let duration = broker
            .topology
            .exchanges()
            .queues()
            .get(name.as_str())
            .and_then(DeclaredQueue::expires_ms);
        let now = broker.mono_ms();
        let least = if had_consumers { MIN_INTERVAL_MS } else { 0 };
        let lease = duration.map(|duration_ms| Lease {
            used_until: now + duration_ms,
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
        if has_consumers || lease.had_consumers {
            self.restart(broker, name, has_consumers);
        }
        !self.is_recent(broker, name)
    }

    pub(super) fn is_recent(&self, broker: &Broker<'_>, name: &QueueName) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|lease| lease.used_until > broker.mono_ms())
    }

    /// Returns a queue that is due for a check, and schedules another check in case the queue
    /// survives.
    pub(super) fn pop_due(&mut self, broker: &mut Broker<'_>) -> Option<QueueName> {
        let (due_ms, name) = self.by_time.first()?;
        if *due_ms > broker.mono_ms() {
            return None;
        }

        let name = name.clone();
        let postponed = Lease {
            examined_at: broker.mono_ms() + MIN_INTERVAL_MS,
            ..self.by_name[&name]
        };
        self.set(broker, &name, Some(postponed));
        Some(name)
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
