//! Temporary queues and topics. Each ends with the link that created it, and only that link's connection consumes.

use super::{Addresses, Broker};
use crate::error::{Error, ErrorKind};
use crate::mail::{Body, LinkRef, NewTemporary, Principal, QueuesMail, REGISTRY};
use packhorse_access::Role;
use packhorse_model::{ConnectionId, QueueName, ShardId, SortedMap, Temporary};
use std::sync::Arc;

/// The temporary destinations of this shard's connections.
#[derive(Debug, Default)]
pub(super) struct Temporaries {
    /// The name of each, the shard that holds it, and the name that its client chose.
    by_creator: SortedMap<LinkRef, (QueueName, ShardId, Option<Arc<str>>)>,
    owners: SortedMap<QueueName, ConnectionId>,
}

impl Temporaries {
    pub(super) fn insert(&mut self, link: LinkRef, name: QueueName, shard: ShardId, alias: Option<Arc<str>>) {
        self.by_creator.insert(link, (name.clone(), shard, alias));
        self.owners.insert(name, link.connection);
    }

    pub(super) fn len(&self) -> usize {
        self.by_creator.len().max(self.owners.len())
    }
}

impl Addresses<'_> {
    /// Fails if `name` is a temporary destination of another user, unless `user` is an administrator.
    pub(super) fn check_temporary_creator(&self, user: &Principal, name: &QueueName) -> Result<(), Error> {
        let Some(id) = self.topology.temporary(name).filter(|_| name.is_temporary()) else { return Ok(()) };
        let is_creator = self.topology.creator(id).is_some_and(|creator| Some(creator) == user.user());
        if is_creator || self.cx.access.role(user) == Some(Role::Admin) {
            return Ok(());
        }
        let text = format!("\"{name}\" is a temporary destination; only its creator and administrators can delete it");
        Err(Error::new(ErrorKind::Unauthorized, text))
    }
}

impl Broker<'_> {
    /// Names a new temporary destination, which is created when `link` opens with that address.
    /// If the open fails, even at once, call [`Broker::cancel_open`].
    pub(crate) fn name_temporary(&mut self, link: LinkRef, is_topic: bool) -> QueueName {
        let name = Temporary::name(is_topic, self.cx.storage.broker_id(), u128::from_be_bytes(self.nonce()));
        self.links.temporaries.insert(link, name.clone(), if is_topic { REGISTRY } else { link.shard }, None);
        name
    }

    /// Begins to create the destination that was named for `link`. Returns whether there is one.
    pub(super) fn create_temporary(&mut self, link: LinkRef, user: &Principal) -> bool {
        let Some((name, shard, alias)) = self.links.temporaries.by_creator.get(&link).cloned() else { return false };
        let mail = QueuesMail::CreateTemporary(NewTemporary { name, alias, creator: link, user: user.user().cloned() });
        self.cx.outbox.send(shard, Body::Queues(mail));
        true
    }

    /// Deletes the destination that `link` has created, if there is one.
    pub(super) fn delete_temporary(&mut self, link: LinkRef) {
        if let Some((name, shard, _)) = self.links.temporaries.by_creator.remove(&link) {
            self.links.temporaries.owners.remove(&name);
            self.cx.outbox.send(shard, Body::Queues(QueuesMail::DeleteTemporary(name)));
        }
    }

    /// Fails if `name` is a temporary destination of another connection.
    pub(super) fn check_temporary_consumer(&self, link: LinkRef, name: &QueueName) -> Result<(), Error> {
        if !name.is_temporary() || self.links.temporaries.owners.get(name) == Some(&link.connection) {
            return Ok(());
        }
        self.topology.temporary(name).ok_or_else(|| Error::temporary_missing(name))?;
        let text = format!("only the connection that created the temporary destination \"{name}\" may consume from it");
        Err(Error::new(ErrorKind::Unauthorized, text))
    }
}
