//! What the broker remembers of an operator's removal, so that it can be undone
//! (`docs/formats/replay.md`).

use crate::command::RemovalLimits;
use bytes::Bytes;
use packhorse_access::{Access, Principal};
use packhorse_catalog::Key;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{QueueId, QueueName};
use packhorse_queue::{Actor, Keep, Remover};

wire_struct! {
    /// A user. It does not match a later user with the same name.
    pub struct Account {
        pub name: String,
        /// `None` for a user of an identity provider.
        pub id: Option<u32>,
    }
}

impl Account {
    /// Returns `None` for a guest and for the broker itself.
    pub fn of(user: &Principal) -> Option<Account> {
        let id = match user {
            Principal::User { id, .. } => Some(*id),
            _ => None,
        };
        let name = user.user()?.to_string();
        Some(Account { name, id })
    }
}

/// Who runs a command that removes messages, and what becomes of them.
#[derive(Clone, Debug, Default)]
pub struct RemovalIntent {
    pub user: Principal,
    pub keep: Keep,
    /// Becomes the id of the undo records.
    pub id: u64,
    /// On a single broker, the queue that the command deletes. Its shard has no catalog to make the
    /// undo record from.
    pub undo: Option<(QueueId, Box<UndoRecord>)>,
    pub limits: RemovalLimits,
}

impl RemovalIntent {
    /// Appends the intent to a call, unless it says nothing.
    pub fn put_trailing(&self, out: &mut Vec<u8>) {
        let is_permanent = (self.keep != Keep::ByPolicy).then_some(self.keep == Keep::Never);
        let login = self.user.for_other_node();
        if is_permanent.is_some() || login.is_some() {
            self.id.put(out);
            is_permanent.put(out);
            login.put(out);
        }
    }

    pub fn get_trailing(access: &Access, mut input: &[u8]) -> Option<RemovalIntent> {
        let id = u64::get(&mut input).ok()?;
        let is_permanent = Option::<bool>::get(&mut input).ok()?;
        let login = Option::<&str>::get(&mut input).ok()?;

        let user = login
            .and_then(|login| access.principal_from_node(login))
            .unwrap_or_default();
        Some(match is_permanent {
            Some(is_permanent) => RemovalIntent::of_operator(user, id, is_permanent),
            None => RemovalIntent {
                user,
                ..RemovalIntent::default()
            },
        })
    }

    pub fn of_operator(user: Principal, id: u64, is_permanent: bool) -> RemovalIntent {
        RemovalIntent {
            user,
            keep: if is_permanent {
                Keep::Never
            } else {
                Keep::ForUndo
            },
            id,
            undo: None,
            limits: RemovalLimits::default(),
        }
    }

    pub fn remover(&self) -> Remover {
        Remover {
            actor: Actor::new(self.user.user().map_or("", |name| name), ""),
            keep: self.keep,
        }
    }
}

wire_struct! {
    /// A queue or durable subscription as it was when an operator deleted it.
    pub struct UndoRecord {
        /// With the name, identifies the deletion on all nodes. Never 0.
        pub id: u64,
        pub name: QueueName,
        /// The name that permissions apply to.
        pub address: String,
        pub key: Key,
        /// The catalog's value for `key`.
        pub record: Bytes,
        /// The queue's declaration, anycast rule and bindings, and the auto-delete exchanges that
        /// may end with these. An exchange precedes its bindings.
        pub routes: Vec<(Key, Bytes)>,
        pub host_generation: u64,
        pub is_exclusive: bool,
        pub is_permanent: bool,
        /// Each node sets this for its own part of the queue.
        pub is_paused: bool,
        /// In milliseconds since 1970.
        pub deleted_ms: u64,
        pub undo_ms: u64,
        pub creator: Option<Account>,
        pub deleter: Option<Account>,
        /// The users who could browse or manage the queue.
        pub readers: Vec<Account>,
    }
}

impl UndoRecord {
    /// Returns the name of the catalog's record that carries an undo record to all nodes.
    pub fn record_name(key: &Key, generation: u64) -> String {
        format!("{}/{generation}/{}", key.kind as u8, key.name)
    }

    /// Returns the generation in a [`UndoRecord::record_name`].
    pub fn generation_in(record_name: &str) -> Option<u64> {
        record_name.split('/').nth(1)?.parse().ok()
    }

    pub fn remover(&self) -> Remover {
        let user = self.deleter.as_ref().map_or("", |user| &user.name);
        let keep = if self.is_permanent {
            Keep::Never
        } else {
            Keep::ForUndo
        };
        Remover {
            actor: Actor::new(user, ""),
            keep,
        }
    }

    /// Returns until when the deletion can be undone, in milliseconds since 1970.
    pub fn until_ms(&self) -> u64 {
        self.deleted_ms.saturating_add(self.undo_ms)
    }
}

wire_struct! {
    /// An undo record on one node, where it belongs to the retained list of the deleted queue.
    pub struct DeletedQueue {
        pub undo: UndoRecord,
        /// The queue that a restore has put in its place.
        pub heir: Option<QueueId>,
    }
}
