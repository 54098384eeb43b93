//! Which user created each queue. Every shard has its own copy, and the registry stores the
//! changes.

use super::{Record, Topology};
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
        self.replace(cx, id, Some(user));
    }

    /// Registry only: stores a queue's creator, and tells all shards.
    pub(super) fn replace(&mut self, cx: &mut Context, id: QueueId, user: Option<Arc<str>>) {
        store(cx, id, user.as_deref());
        cx.outbox.send_to_others(|| {
            Body::Topology(TopologyMail::Creator {
                id,
                user: user.clone(),
            })
        });
        self.set(id, user);
    }

    /// Restores a stored creator, and returns its queue.
    pub(super) fn recover(&mut self, meta: &Meta) -> Option<QueueId> {
        let queue = QueueId(u64::from_be_bytes(meta.key[..].try_into().ok()?));
        let user = str::from_utf8(meta.value.as_ref()?).ok()?;
        self.set(queue, Some(user.into()));
        Some(queue)
    }

    /// Changes only this shard's copy.
    pub(super) fn set(&mut self, queue: QueueId, user: Option<Arc<str>>) {
        // Keep a count only for users who still have queues.
        if let Some(old) = self.by_queue.remove(&queue)
            && let Some(count @ 2..) = self.counts.remove(&old)
        {
            self.counts.insert(old, count - 1);
        }

        if let Some(user) = user {
            *self.counts.entry(user.clone()).or_default() += 1;
            self.by_queue.insert(queue, user);
        }
    }

    pub(super) fn remove(&mut self, cx: &mut Context, queue: QueueId) {
        if self.of(queue).is_none() {
            return;
        }

        if cx.shard() == REGISTRY {
            store(cx, queue, None);
        }
        self.set(queue, None);
    }

    pub(super) fn of(&self, queue: QueueId) -> Option<&Arc<str>> {
        self.by_queue.get(&queue)
    }

    pub(super) fn count(&self, user: &str) -> u32 {
        self.counts.get(user).copied().unwrap_or(0)
    }
}

impl Topology {
    /// Registry only: gives a queue the creator of its record. The user who has created a provisional
    /// queue must not become the owner of another user's queue of that name.
    pub fn adopt_creator(&mut self, cx: &mut Context, id: QueueId, record: &Record) {
        // The records that a broker brings to its first cluster name no creator.
        let is_from_log = cx.catalog.state().log_id() != 0 && !cx.catalog.has_local_changes();
        let is_provisional = is_from_log && self.stored_generation(id).is_none();
        if record.creator.is_none() && !is_provisional {
            return;
        }

        let creator = record.creator.as_deref().map(Arc::from);
        if self.creators.of(id) != creator.as_ref() {
            self.creators.replace(cx, id, creator);
        }
    }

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
