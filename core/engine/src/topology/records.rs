//! The catalog's records of queues, topics and durable subscriptions. Registry only.

use super::{Topology, check_new_name, check_not_temporary, policies};
use crate::context::Context;
use crate::error::Error;
use crate::mail::{
    Binding, Definer, Origin, Principal, QueueDefinition, REGISTRY, SettingAuthors, SubscriptionKey,
};
use bytes::Bytes;
use packhorse_catalog::{Key, Kind};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_model::{
    Address, PolicyPatch, QueueId, QueueKind, QueueName, REROUTING_QUEUE, SettingKind,
};
use std::sync::Arc;

/// The catalog's value for a queue, a topic or a durable subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The definition of a subscription. `None` for a queue or a topic.
    pub binding: Option<Binding>,
    /// The own settings of a declared queue, as they are stored.
    settings: Option<Bytes>,
    pub(crate) creator: Option<String>,
}

impl Wire<'_> for Record {
    fn put(&self, out: &mut Vec<u8>) {
        self.binding.put(out);
        self.settings.put(out);
        self.creator.put(out);
        if let Some(binding) = &self.binding {
            binding.origin.put_trailing(out);
        }
    }

    fn get(input: &mut &[u8]) -> Result<Record, Malformed> {
        let mut record = Record {
            binding: Wire::get(input)?,
            settings: Wire::get(input)?,
            creator: Wire::get(input)?,
        };
        if let Some(binding) = &mut record.binding {
            binding.origin = Origin::get_trailing(input)?;
        }
        Ok(record)
    }
}

impl Record {
    /// Returns the record of a destination without settings.
    pub fn plain(creator: Option<&Arc<str>>) -> Record {
        Record {
            creator: creator.map(ToString::to_string),
            ..Record::default()
        }
    }

    /// Looks a record up in the catalog.
    pub fn find(cx: &Context, key: &Key) -> Option<Record> {
        Record::decode(cx.catalog.value(key.kind, &key.name)?).ok()
    }

    /// Replaces the own settings. A dead-letter or expiry queue without an author gets the creator.
    pub fn set_settings(&mut self, own: &PolicyPatch, authors: &SettingAuthors) {
        let mut recorded = SettingAuthors::default();
        for (setting, _) in own.iter() {
            if let Some(user) = authors.get(setting.name) {
                recorded.insert(setting.name, user.clone());
            } else if setting.kind == SettingKind::Queue {
                recorded.insert(
                    setting.name,
                    self.creator.as_deref().unwrap_or_default().into(),
                );
            }
        }
        self.settings = Some(policies::encode(own, &recorded).into());
    }

    /// Decodes the settings, and who has chosen them.
    pub fn settings(&self) -> Option<(PolicyPatch, SettingAuthors)> {
        policies::decode_settings(self.settings.as_ref()?)
    }

    /// Returns whether the record is of a subscription that takes the same messages.
    pub fn has_filters_of(&self, binding: &Binding) -> bool {
        self.binding
            .as_ref()
            .is_some_and(|own| own.takes_same_messages(binding))
    }
}

impl SubscriptionKey {
    /// Returns the key in the catalog, whose name is `CLIENT/NAME`, or `NAME` without a client id.
    pub fn record_key(&self) -> Key {
        let parts = self.client_id.iter().chain([&self.name]);
        let escaped = parts.map(|part| part.replace('%', "%25").replace('/', "%2F"));
        Key::new(Kind::Subscription, &Vec::from_iter(escaped).join("/"))
    }

    /// Parses the name of a subscription's record in the catalog.
    pub fn from_record_name(text: &str) -> SubscriptionKey {
        // Split from the end, because the name comes last and the client id may be missing.
        let mut parts = text
            .rsplit('/')
            .map(|part| part.replace("%2F", "/").replace("%25", "%"));
        SubscriptionKey {
            name: parts.next().unwrap_or_default(),
            client_id: parts.next(),
            durable: true,
        }
    }
}

/// Returns the key of a queue or topic in the catalog.
pub(super) fn key_of_address(address: &Address) -> Key {
    match address {
        Address::Queue(name) => Key::new(Kind::Queue, name.as_str()),
        Address::Topic(name) => Key::new(Kind::Topic, name.as_str()),
    }
}

impl Topology {
    /// Returns the key of a queue's record, unless the queue is deleted or belongs to one node.
    pub fn key_of(&self, id: QueueId) -> Option<Key> {
        if id.is_transient() || self.is_terminating(id) {
            return None;
        }

        let kind = match id.kind() {
            QueueKind::Queue => Kind::Queue,
            QueueKind::Topic => Kind::Topic,
            _ => return Some(self.subscriptions.by_id(id)?.key.as_ref()?.record_key()),
        };
        Some(Key::new(kind, self.directory.by_id(id)?.name.as_str()))
    }

    /// Checks the name and the limits for a queue that `user` declares, and returns its record.
    pub fn new_queue_record(
        &self,
        cx: &Context,
        user: &Principal,
        name: &QueueName,
        own: &PolicyPatch,
    ) -> Result<Vec<u8>, Error> {
        check_new_name(name)?;
        check_not_temporary(name)?;
        self.check_creation(cx, user.user(), QueueKind::Queue, name)?;

        let mut record = Record::plain(user.user());
        record.set_settings(own, &SettingAuthors::default());
        Ok(record.encode())
    }

    /// Builds the catalog record for a queue from its current definition on this node.
    pub fn record(&self, cx: &Context, queue: &QueueDefinition) -> Record {
        let mut record = Record::plain(self.creators.of(queue.id));
        record.binding = self
            .subscriptions
            .by_id(queue.id)
            .map(|binding| Binding::clone(binding));

        let own = self.own_settings(&cx.config, queue);
        if self.is_declared(queue.id) || own != PolicyPatch::default() {
            record.set_settings(&own, &self.authors(queue.id));
        }
        record
    }

    /// Returns the kind, name and value of the record that registers a provisional queue.
    pub fn registration(&self, cx: &Context, id: QueueId) -> Option<(Kind, String, Vec<u8>)> {
        if self.stored_generation(id).is_some() {
            return None;
        }
        let Key { kind, name } = self.key_of(id)?;
        let mut record = self.record(cx, self.directory.by_id(id)?);

        // A queue that has outlived its declaration has no dead-letter exchange any more.
        if cx.catalog.get(Kind::DeclaredQueue, &name).is_none()
            && let Some((own, authors)) = record.settings()
        {
            let mut kept = PolicyPatch::default();
            for (setting, value) in own.iter().filter(|(_, value)| *value != REROUTING_QUEUE) {
                kept.set(setting.name, value)
                    .expect("the value was valid before");
            }
            record.set_settings(&kept, &authors);
        }
        Some((kind, name, record.encode()))
    }

    /// Returns the record that a queue brings to its broker's first cluster. It leaves out details
    /// without effect, so that brokers do not conflict over them.
    pub fn first_record(&self, cx: &Context, queue: &QueueDefinition) -> Vec<u8> {
        let mut record = self.record(cx, queue);
        if record.settings.as_ref().is_some_and(Bytes::is_empty)
            && !self.address_policy(&cx.config, queue.address()).auto_delete
        {
            record.settings = None;
        }
        record.creator = None;
        if let Some(binding) = &mut record.binding
            && binding.origin.definer == Definer::Client
        {
            binding.origin.definer = Definer::Unknown;
        }
        record.encode()
    }

    /// Copies a queue's definition, or its deletion, to the catalog of a broker that has left its
    /// cluster. Its next cluster would otherwise start from outdated records.
    pub fn record_outside_cluster(&mut self, cx: &mut Context, id: QueueId, exists: bool) {
        if cx.shard() != REGISTRY || cx.network.cluster.is_some() || !cx.has_catalog() {
            return;
        }
        let (Some(key), Some(queue)) = (self.key_of(id), self.directory.by_id(id)) else {
            return;
        };

        let value = exists.then(|| self.record(cx, queue).encode().into());
        cx.catalog.record_done(cx.storage.batch(), key, value);
        self.set_generation(cx, id, None);
    }
}
