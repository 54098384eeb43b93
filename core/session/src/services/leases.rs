//! When the queues with `x-expires` are due, as far as this node's clients are concerned.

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
    examined_at: u64,
    /// The latest census found consumers. Those of other protocols leave unannounced, so the next
    /// one renews the lease.
    had_consumers: bool,
}

#[derive(Default)]
pub(super) struct Leases {
    by_name: SortedMap<QueueName, Lease>,
    by_time: SortedSet<(u64, QueueName)>,
}

impl Leases {
    /// Notes a use of the queue, or forgets one that does not expire.
    pub(super) fn renew(&mut self, broker: &mut Broker<'_>, name: &QueueName, had_consumers: bool) {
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

    /// Takes in the result of a census. Returns whether the lease is over.
    pub(super) fn review(
        &mut self,
        broker: &mut Broker<'_>,
        name: &QueueName,
        has_consumers: bool,
    ) -> bool {
        let Some(lease) = self.by_name.get(name) else {
            return false;
        };
        if has_consumers || lease.had_consumers {
            self.renew(broker, name, has_consumers);
        }
        !self.is_recent(broker, name)
    }

    pub(super) fn is_recent(&self, broker: &Broker<'_>, name: &QueueName) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|lease| lease.used_until > broker.mono_ms())
    }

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

        if old.or(new).is_some() {
            broker.cx.set_timer(
                Service::Declarations,
                0,
                self.by_time.first().map(|(at, _)| *at),
            );
        }
    }
}
