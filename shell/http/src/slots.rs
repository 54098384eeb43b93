//! The connection limit. At the limit, a new connection replaces one that has had time to log in
//! and has not.

use packhorse_tls::Pending;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long a new connection is safe from eviction. Without this, a flood would evict every client
/// before its login.
const GRACE: Duration = Duration::from_millis(250);
/// How long a connection that has sent credentials is safe from eviction.
const LOGIN_GRACE: Duration = Duration::from_secs(1);
/// How long a connection is safe while its password may still be waiting to be hashed.
const BACKLOG_GRACE: Duration = Duration::from_secs(5);
const RECHECK: Duration = Duration::from_millis(2);

struct Candidate {
    accepted: Instant,
    sent_credentials: bool,
    evict: Arc<Notify>,
}

/// The connections that can be evicted.
#[derive(Clone, Default)]
struct Candidates(Arc<Mutex<Pending<Candidate>>>);

impl Candidates {
    fn lock(&self) -> MutexGuard<'_, Pending<Candidate>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Evicts a connection if its grace has ended. Returns when to try again, or `None` without
    /// candidates.
    fn evict(&self, now: Instant, has_backlog: bool) -> Option<Instant> {
        let mut pending = self.lock();
        let id = pending.next_to_evict()?;
        let candidate = pending.get_mut(id)?;
        let grace = match (candidate.sent_credentials, has_backlog) {
            (false, _) => GRACE,
            (true, false) => LOGIN_GRACE,
            (true, true) => BACKLOG_GRACE,
        };
        if now < candidate.accepted + grace {
            return Some(now + RECHECK);
        }

        pending.remove(id)?.evict.notify_one();
        Some(now + GRACE)
    }
}

pub(crate) struct Slots {
    limit: usize,
    free: Arc<Semaphore>,
    candidates: Candidates,
    last_id: usize,
}

impl Slots {
    pub(crate) fn new(limit: usize) -> Slots {
        Slots {
            limit,
            free: Arc::new(Semaphore::new(limit)),
            candidates: Candidates::default(),
            last_id: 0,
        }
    }

    /// Waits for a slot. Returns `None` if all are taken by connections that cannot be evicted.
    pub(crate) async fn take(
        &mut self,
        peer: IpAddr,
        has_backlog: impl Fn() -> bool,
    ) -> Option<Slot> {
        let mut permit = Arc::clone(&self.free).try_acquire_owned().ok();
        while permit.is_none() {
            let retry_at = self.candidates.evict(Instant::now(), has_backlog())?;
            let freed = tokio::time::timeout_at(retry_at, Arc::clone(&self.free).acquire_owned());
            permit = freed.await.ok().and_then(Result::ok);
        }

        self.last_id += 1;
        let evicted = Arc::default();
        let candidate = Candidate {
            accepted: Instant::now(),
            sent_credentials: false,
            evict: Arc::clone(&evicted),
        };
        self.candidates.lock().insert(self.last_id, peer, candidate);

        Some(Slot {
            id: self.last_id,
            candidates: self.candidates.clone(),
            evicted,
            _permit: permit?,
        })
    }

    /// Waits until every connection has ended.
    pub(crate) async fn drain(self) {
        let _ = self
            .free
            .acquire_many(u32::try_from(self.limit).unwrap_or(u32::MAX))
            .await;
    }
}

/// One connection's share of the limit.
pub(crate) struct Slot {
    id: usize,
    candidates: Candidates,
    evicted: Arc<Notify>,
    _permit: OwnedSemaphorePermit,
}

impl Slot {
    /// Completes when the connection must close.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }

    pub(crate) fn begin_login(&self) {
        if let Some(candidate) = self.candidates.lock().get_mut(self.id) {
            candidate.sent_credentials = true;
        }
    }

    /// Exempts the connection from eviction.
    pub(crate) fn keep(&self) {
        self.candidates.lock().remove(self.id);
    }

    /// Returns whether the connection can no longer be chosen for eviction.
    pub(crate) fn is_kept(&self) -> bool {
        self.candidates.lock().get_mut(self.id).is_none()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.candidates.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_is_safe_while_it_logs_in_and_afterwards() {
        let mut slots = Slots::new(1);
        let peer = IpAddr::from([127, 0, 0, 1]);
        for (logs_in, has_backlog, grace) in [
            (false, true, GRACE),
            (true, false, LOGIN_GRACE),
            (true, true, BACKLOG_GRACE),
        ] {
            let slot = slots.take(peer, || false).await.unwrap();
            if logs_in {
                slot.begin_login();
            }
            let due = slots.candidates.lock().get_mut(slot.id).unwrap().accepted + grace;
            for (now, left) in [(due - RECHECK, 1), (due, 0)] {
                slots.candidates.evict(now, has_backlog);
                assert_eq!(slots.candidates.lock().count(), left);
            }
            slot.evicted().await;
        }

        let slot = slots.take(peer, || false).await.unwrap();
        slot.keep();
        assert!(slots.take(peer, || false).await.is_none());
    }
}
