//! Makes the undo record of a queue that an operator deletes. Registry only.

use super::exchange_changes::record_name;
use super::{FIRST_RESERVE, Rule, Scope, Topology, default_settings};
use crate::context::Context;
use crate::mail::{Account, Principal, RemovalIntent, UndoRecord};
use bytes::Bytes;
use packhorse_access::Right;
use packhorse_catalog::{Key, Kind};
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, QueueKind, QueueName, SortedSet, is_system_queue};
use packhorse_queue::Keep;
use packhorse_store::Op;

/// Maximum users that an undo record names as readers. Any other needs an administrator's help.
const MAX_READERS: usize = 256;

impl UndoRecord {
    /// Returns the address that an anycast rule had put the queue on.
    pub fn anycast_address(&self) -> Option<QueueName> {
        let (key, value) = self
            .routes
            .iter()
            .find(|(key, _)| key.kind == Kind::Forward)?;
        let rule = Rule::decode(&key.name, value)?;
        Some(rule.as_anycast()?.address.clone())
    }
}

impl Topology {
    /// Returns `None` unless an operator deletes a stored queue or a durable subscription.
    pub fn undo_record(
        &self,
        cx: &Context,
        id: QueueId,
        intent: &RemovalIntent,
    ) -> Option<UndoRecord> {
        let key = self.key_of(id)?;
        let queue = self.directory.by_id(id)?;
        let name = queue.name.as_str();
        if intent.keep == Keep::ByPolicy || key.kind == Kind::Topic || is_system_queue(name) {
            return None;
        }

        let mut undo = UndoRecord {
            id: intent.id,
            name: queue.name.clone(),
            address: queue.address().into(),
            key,
            record: Bytes::new(),
            routes: Vec::new(),
            host_generation: self.hosts.generation(name),
            is_exclusive: self.exchanges.is_exclusive(name) || self.was_exclusive(id),
            is_permanent: intent.keep == Keep::Never,
            is_paused: false,
            deleted_ms: cx.wall_ms(),
            undo_ms: 0,
            creator: self.creator_account(cx, id),
            deleter: Account::of(&intent.user),
            readers: Vec::new(),
        };
        if undo.is_permanent {
            return Some(undo);
        }

        undo.undo_ms = self.initial_policy(&cx.config, queue).undo_ms;
        undo.record = self.record(cx, queue).encode().into();
        if !undo.is_exclusive {
            undo.routes = self.routes_to(cx, name);
            undo.readers = readers(cx, self, self.scope_of(queue), &intent.user);
        }
        Some(undo)
    }

    /// Returns the user who has created a queue.
    pub fn creator_account(&self, cx: &Context, id: QueueId) -> Option<Account> {
        let name = self.creator(id)?;
        Some(Account {
            name: name.to_string(),
            id: cx.access.user(name).map(|user| user.id),
        })
    }

    /// Returns the records that the deletion of a queue may take with it.
    fn routes_to(&self, cx: &Context, queue: &str) -> Vec<(Key, Bytes)> {
        // Keys sort by their kind, which puts exchanges before bindings.
        let mut keys = SortedSet::new();
        keys.insert(Key::new(Kind::DeclaredQueue, queue));
        if self.forwarding.anycast_queue(queue).is_some() {
            keys.insert(Key::new(Kind::Forward, queue));
        }

        let mut pending = Vec::from_iter(self.exchanges.bindings_to(queue, false));
        while let Some(binding) = pending.pop() {
            keys.insert(Key::new(Kind::Binding, &record_name(binding)));

            let source = binding.source.as_str();
            let exchange = self.exchanges.all().get(source);
            if exchange.is_some_and(|exchange| exchange.auto_delete)
                && keys.insert(Key::new(Kind::Exchange, source))
            {
                pending.extend(self.exchanges.bindings_to(source, true));
            }
        }

        let with_value =
            |key: &Key| Some((key.clone(), cx.catalog.value(key.kind, &key.name)?.clone()));
        keys.iter().filter_map(with_value).collect()
    }

    /// Returns an id that no queue will get, once this turn's batch is durable. It identifies the
    /// retained list of a queue that was deleted on another node.
    pub fn reserve_id(&mut self, cx: &mut Context, kind: QueueKind) -> QueueId {
        let id = self.allocate_id(kind);
        let name = QueueName::new(&format!("$retained.reserved.{id}")).expect("the name is valid");
        let settings = default_settings(&cx.config);

        // A store knows the used ids only from the queues that it has created.
        let batch = cx.storage.batch();
        batch.push(Op::QueueCreate {
            id,
            name,
            settings,
            reserved: FIRST_RESERVE,
        });
        batch.push(Op::QueueDelete { id });
        id
    }
}

/// Returns the users who can get at the messages of `scope`. The `deleter` may be a user of an
/// identity provider, which has no list of its users.
fn readers(
    cx: &Context,
    topology: &Topology,
    scope: Scope<'_>,
    deleter: &Principal,
) -> Vec<Account> {
    let accounts = cx.access.users().into_iter().flat_map(|users| users.iter());
    let others = accounts.filter_map(|(name, _)| cx.access.principal(name));
    let can_read = |user: &Principal| {
        let has = |right| topology.allows(&cx.access, user, right, scope);
        has(Right::Browse) || has(Right::Manage)
    };

    std::iter::once(deleter.clone())
        .chain(others)
        .filter(can_read)
        .filter_map(|user| Account::of(&user))
        .take(MAX_READERS)
        .collect()
}
