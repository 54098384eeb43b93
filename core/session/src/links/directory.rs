//! Tells connections about destinations that begin and end, for wildcard consumers and advisories.

use super::{Broker, Event, TemporaryService};
use packhorse_access::{Right, Role};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{LinkRef, Principal, QueueDefinition};
use packhorse_model::{ConnectionId, Pattern, QueueId, QueueKind, QueueName, SortedMap};
use std::sync::Arc;

/// A temporary destination of this broker or of another node.
#[derive(Clone, Debug)]
pub struct TemporaryInfo {
    pub is_topic: bool,
    /// The name that its creator chose, or else the broker's.
    pub alias: Arc<str>,
    pub(super) name: QueueName,
    /// The user who created the destination, or `None` for a client without an account.
    pub(crate) creator: Option<Arc<str>>,
    /// The wall-clock time of creation. If another node has a destination of the same name, this is
    /// raised above that one's time, so that the newer one wins even if the clocks differ.
    pub(super) created_ms: u64,
}

/// A destination has been created or deleted.
#[derive(Clone, Debug)]
pub enum DirectoryEvent {
    /// A queue or topic that is not temporary.
    Ordinary {
        /// The destination's name.
        name: QueueName,
        /// The destination is a topic.
        is_topic: bool,
        /// True for a creation, false for a deletion.
        exists: bool,
    },
    /// A temporary queue or topic.
    Temporary {
        /// The destination.
        about: TemporaryInfo,
        /// True for a creation, false for a deletion.
        exists: bool,
    },
}

/// Which destinations a connection wants to hear of.
#[derive(Clone, Copy, Debug)]
pub enum Watch<'a> {
    /// The existing queues that match a pattern. Unless the connection only browses, it also hears
    /// of all later changes, which it must match itself.
    Queues {
        /// The patterns of the names to watch.
        patterns: &'a [Pattern],
        /// The watcher only browses.
        browses: bool,
    },
    /// The temporary destinations that its user may see.
    Temporaries,
    /// The queues and topics on which its user has a right.
    Ordinary,
}

#[derive(Debug, Default)]
pub(super) struct DirectoryWatch {
    of_ordinary: SortedMap<ConnectionId, Principal>,
    of_temporaries: SortedMap<ConnectionId, Principal>,
    /// The temporary destinations of all shards.
    temporaries: SortedMap<QueueId, TemporaryInfo>,
}

impl DirectoryWatch {
    pub(super) fn len(&self) -> usize {
        self.of_ordinary.len() + self.of_temporaries.len() + self.temporaries.len()
    }

    pub(super) fn watches_ordinary(&self, connection: ConnectionId) -> bool {
        self.of_ordinary.contains_key(&connection)
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.of_ordinary.remove(&connection);
        self.of_temporaries.remove(&connection);
    }
}

/// Returns the event for a queue or topic, or `None` if it is temporary or internal.
fn ordinary_event(id: QueueId, name: &QueueName, exists: bool) -> Option<DirectoryEvent> {
    let is_topic = id.kind() == QueueKind::Topic;
    let is_ordinary = (is_topic || id.kind() == QueueKind::Queue)
        && !id.is_transient()
        && !packhorse_model::is_system_queue(name.as_str())
        && !packhorse_model::holds_private_letters(name.as_str());
    is_ordinary.then(|| DirectoryEvent::Ordinary {
        name: name.clone(),
        is_topic,
        exists,
    })
}

fn creation_event(queue: &QueueDefinition) -> Option<DirectoryEvent> {
    let exists = true;
    ordinary_event(queue.id, &queue.name, exists)
}

impl Broker<'_> {
    /// Subscribes a connection to [`Event::Directory`] until it logs out. Returns a creation event
    /// for each destination that already exists.
    pub fn watch_directory(
        &mut self,
        connection: ConnectionId,
        user: &Principal,
        what: Watch<'_>,
    ) -> Result<Vec<DirectoryEvent>, Error> {
        match what {
            Watch::Ordinary => Ok(self.watch_ordinary(connection, user)),
            Watch::Temporaries => Ok(self.watch_temporaries(connection, user)),
            Watch::Queues { patterns, browses } => {
                self.watch_queues(connection, user, patterns, browses)
            }
        }
    }

    fn watch_ordinary(
        &mut self,
        connection: ConnectionId,
        user: &Principal,
    ) -> Vec<DirectoryEvent> {
        self.links
            .directory
            .of_ordinary
            .insert(connection, user.clone());

        let directory = self.topology.directory();
        let all = directory
            .queues()
            .chain(directory.topics(None))
            .filter_map(creation_event);
        all.filter(|event| self.may_see(user, event)).collect()
    }

    fn watch_temporaries(
        &mut self,
        connection: ConnectionId,
        user: &Principal,
    ) -> Vec<DirectoryEvent> {
        self.links
            .directory
            .of_temporaries
            .insert(connection, user.clone());

        let events = self
            .all_temporaries()
            .cloned()
            .map(|about| DirectoryEvent::Temporary {
                about,
                exists: true,
            });
        events.filter(|event| self.may_see(user, event)).collect()
    }

    fn all_temporaries(&self) -> impl Iterator<Item = &TemporaryInfo> {
        let elsewhere = self
            .links
            .temporaries
            .index
            .except(self.cx.storage.broker_id());
        self.links.directory.temporaries.values().chain(elsewhere)
    }

    /// Ends the watch of temporary destinations for a connection that leaves this shard. Returns
    /// those that it has heard of, or `None` if it did not watch.
    pub(super) fn suspend_watch(&mut self, connection: ConnectionId) -> Option<Vec<TemporaryInfo>> {
        let user = self.links.directory.of_temporaries.remove(&connection)?;
        let visible = self
            .all_temporaries()
            .filter(|about| self.may_see_temporary(&user, about));
        Some(visible.cloned().collect())
    }

    /// Continues a watch that another shard has suspended. Returns the changes since then.
    pub(super) fn resume_watch(
        &mut self,
        connection: ConnectionId,
        user: &Principal,
        known: Vec<TemporaryInfo>,
    ) -> Vec<DirectoryEvent> {
        let key = |about: &TemporaryInfo| (about.is_topic, about.alias.clone());
        let mut missing: SortedMap<_, _> = known
            .into_iter()
            .map(|about| (key(&about), about))
            .collect();

        let mut changes = Vec::new();
        for event in self.watch_temporaries(connection, user) {
            if let DirectoryEvent::Temporary { about, .. } = &event
                && missing.remove(&key(about)).is_none()
            {
                changes.push(event);
            }
        }
        for about in missing.values().cloned() {
            changes.push(DirectoryEvent::Temporary {
                about,
                exists: false,
            });
        }
        changes
    }

    fn watch_queues(
        &mut self,
        connection: ConnectionId,
        user: &Principal,
        patterns: &[Pattern],
        browses: bool,
    ) -> Result<Vec<DirectoryEvent>, Error> {
        let right = if browses {
            Right::Browse
        } else {
            Right::Receive
        };
        for pattern in patterns {
            self.addresses().authorize(user, right, pattern.as_name())?;
        }

        if !browses {
            self.links
                .directory
                .of_ordinary
                .insert(connection, user.clone());
        }

        let queues = self.topology.directory().queues();
        let matching = queues.filter(|queue| {
            patterns
                .iter()
                .any(|pattern| pattern.matches(queue.name.as_str()))
        });
        Ok(matching.filter_map(creation_event).collect())
    }

    /// Returns whether a user may hear of a destination. An ordinary one needs any right on it, and
    /// a temporary one is shown only to its creator and to administrators.
    fn may_see(&self, user: &Principal, event: &DirectoryEvent) -> bool {
        match event {
            DirectoryEvent::Ordinary { name, is_topic, .. } => {
                let scope = self.topology.scope(name.as_str(), *is_topic);
                self.topology.allows_any(&self.cx.access, user, scope)
            }
            DirectoryEvent::Temporary { about, .. } => self.may_see_temporary(user, about),
        }
    }

    fn may_see_temporary(&self, user: &Principal, temporary: &TemporaryInfo) -> bool {
        let is_own = temporary.creator.as_ref() == user.user()
            && self.cx.may_use_temporary(user, &temporary.name);
        is_own || self.cx.access.role(user) == Some(Role::Admin)
    }

    /// Returns the temporary destination with this name, if it exists and belongs to the user of
    /// `consumer`.
    pub fn own_temporary(&self, consumer: LinkRef, name: &QueueName) -> Option<&TemporaryInfo> {
        let temporary = if self.cx.members.others.is_empty() {
            self.links
                .directory
                .temporaries
                .get(&self.topology.temporary(name)?)?
        } else {
            // During a partition, two users can choose the same alias. The alias is then ambiguous,
            // so return nothing and leave the caller with the full name.
            let mut same_named = self.links.temporaries.index.same_named(name);
            let found = self.addresses().locate_temporary(name)?;
            if same_named.any(|other| other.creator != found.creator) {
                return None;
            }
            found
        };

        let user = || self.links.grants.get(&consumer)?.user.user();
        (self.cx.access.is_open() || temporary.creator.as_ref() == user()).then_some(temporary)
    }

    pub(super) fn on_queue_created(&self, id: QueueId) -> Option<DirectoryEvent> {
        creation_event(self.topology.directory().by_id(id)?)
    }

    /// Records a new temporary destination of this node, and returns the event for watchers.
    pub(super) fn on_temporary_created(
        &mut self,
        id: QueueId,
        alias: Option<Arc<str>>,
    ) -> Option<DirectoryEvent> {
        let name = self.topology.directory().by_id(id)?.name.clone();
        let alias = alias.unwrap_or_else(|| name.as_str().into());
        let creator = self.topology.creator(id).cloned();

        // The new destination must be younger than those of the same name on other nodes, even if
        // the clocks differ.
        let earlier = self
            .links
            .temporaries
            .index
            .same_named(&name)
            .map(|other| other.created_ms.saturating_add(1));
        let created_ms = earlier.fold(self.cx.wall_ms(), u64::max);
        let info = TemporaryInfo {
            is_topic: id.kind() == QueueKind::Topic,
            alias,
            name,
            creator,
            created_ms,
        };

        self.links.temporaries.index.insert(info.clone());
        TemporaryService(self).on_changed(&info.name);
        self.links.directory.temporaries.insert(id, info.clone());
        Some(DirectoryEvent::Temporary {
            about: info,
            exists: true,
        })
    }

    /// Forgets a deleted destination. Returns the event for watchers, unless it is temporary and
    /// its client has created it again.
    pub(super) fn on_queue_deleted(
        &mut self,
        id: QueueId,
        name: &QueueName,
    ) -> Option<DirectoryEvent> {
        let Some(info) = self.links.directory.temporaries.remove(&id) else {
            let exists = false;
            return ordinary_event(id, name, exists);
        };
        // A reconnected client may already have created a new destination under this name.
        if self.topology.temporary(&info.name).is_some() {
            return None;
        }

        self.links.temporaries.index.remove(&info.name);
        TemporaryService(self).on_changed(&info.name);

        // If the same user has the name on another node, the destination lives on for watchers.
        let has_moved = self
            .links
            .temporaries
            .index
            .same_named(&info.name)
            .any(|other| other.creator == info.creator);
        if has_moved {
            return None;
        }
        Some(DirectoryEvent::Temporary {
            about: info,
            exists: false,
        })
    }

    /// Passes an event to the connections that watch such destinations and may see this one.
    pub(super) fn announce(
        &mut self,
        event: Option<DirectoryEvent>,
        mut deliver: impl FnMut(&mut Self, ConnectionId, Event),
    ) {
        let Some(event) = event else { return };
        let watchers = match &event {
            DirectoryEvent::Ordinary { .. } => &self.links.directory.of_ordinary,
            DirectoryEvent::Temporary { .. } => &self.links.directory.of_temporaries,
        };

        let told = watchers
            .iter()
            .filter(|(_, user)| self.may_see(user, &event));
        for connection in told.map(|(connection, _)| *connection).collect::<Vec<_>>() {
            deliver(self, connection, Event::Directory(event.clone()));
        }
    }
}
