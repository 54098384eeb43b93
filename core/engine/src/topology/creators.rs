//! Which user created each queue. Every shard has its own copy, and the registry stores the
//! changes.

use super::Topology;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Body, Principal, REGISTRY, TopologyMail};
use packhorse_access::Role;
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, SortedMap};
use packhorse_store::{Meta, MetaKind};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Creators {
    by_queue: SortedMap<QueueId, Arc<str>>,
    counts: SortedMap<Arc<str>, u32>,
}

impl Creators {
    /// Records the creator in the batch that creates the queue.
    pub(super) fn record(&mut self, cx: &mut Context, id: QueueId, user: Arc<str>) {
        store(cx, id, Some(&user));
        cx.outbox.send_to_others(|| {
            Body::Topology(TopologyMail::Creator {
                id,
                user: user.clone(),
            })
        });
        self.insert(id, user);
    }

    /// Restores a stored creator, and returns its queue.
    pub(super) fn recover(&mut self, meta: &Meta) -> Option<QueueId> {
        let queue = QueueId(u64::from_be_bytes(meta.key[..].try_into().ok()?));
        let user = str::from_utf8(meta.value.as_ref()?).ok()?;
        self.insert(queue, user.into());
        Some(queue)
    }

    pub(super) fn insert(&mut self, queue: QueueId, user: Arc<str>) {
        *self.counts.entry(user.clone()).or_default() += 1;
        self.by_queue.insert(queue, user);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, queue: QueueId) {
        let Some(user) = self.by_queue.remove(&queue) else {
            return;
        };
        if cx.shard() == REGISTRY {
            store(cx, queue, None);
        }
        // Keep an entry only for users who still have queues.
        if let Some(count @ 2..) = self.counts.remove(&user) {
            self.counts.insert(user, count - 1);
        }
    }

    pub(super) fn of(&self, queue: QueueId) -> Option<&Arc<str>> {
        self.by_queue.get(&queue)
    }

    pub(super) fn count(&self, user: &str) -> u32 {
        self.counts.get(user).copied().unwrap_or(0)
    }
}

impl Topology {
    /// Fails if `name` is an exclusive queue, unless `user` has declared it or is an administrator.
    pub fn check_exclusive_user(
        &self,
        cx: &Context,
        user: &Principal,
        name: &str,
    ) -> Result<(), Error> {
        if !self.exchanges.is_exclusive(name) || cx.access.role(user) == Some(Role::Admin) {
            return Ok(());
        }

        let creator = self
            .directory
            .by_name(name)
            .and_then(|queue| self.creators.of(queue.id));
        if creator.is_some() && creator == user.user() {
            return Ok(());
        }

        let text = format!(
            "\"{name}\" is an exclusive queue; only its user and administrators can read or manage it"
        );
        Err(Error::new(ErrorKind::Unauthorized, text))
    }
}

fn store(cx: &mut Context, queue: QueueId, user: Option<&str>) {
    if !queue.is_transient() {
        cx.storage
            .set_meta(MetaKind::Creator, queue.encode(), user.map(Vec::from));
    }
}
