//! The catalog's records of queues, topics and durable subscriptions. Registry only.

use super::{Topology, policies};
use crate::context::Context;
use crate::mail::{Binding, Choosers, Definer, Origin, QueueDefinition, REGISTRY, SubscriptionKey};
use bytes::Bytes;
use packhorse_catalog::{Change, Kind};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_model::{PolicyPatch, QueueId, QueueKind, SettingKind};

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
    /// Looks a record up in the catalog. If nodes have conflicting versions, returns this node's.
    pub(crate) fn find(cx: &Context, kind: Kind, name: &str) -> Option<Record> {
        Record::decode(cx.catalog.value(kind, name)?).ok()
    }

    /// Decodes the settings, and who has chosen them.
    pub fn settings(&self) -> Option<(PolicyPatch, Choosers)> {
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
    /// Returns `CLIENT/NAME`, or `NAME` without a client id.
    pub(crate) fn record_name(&self) -> String {
        let parts = self.client_id.iter().chain([&self.name]);
        Vec::from_iter(parts.map(|part| part.replace('%', "%25").replace('/', "%2F"))).join("/")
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

impl Topology {
    /// Returns the kind and the name of a queue's record in the catalog. Returns `None` if the
    /// queue is not shared with other nodes, and on shards other than the registry.
    pub fn record_key(&self, cx: &Context, queue: &QueueDefinition) -> Option<(Kind, String)> {
        if queue.id.is_transient() || cx.shard() != REGISTRY || !cx.has_catalog() {
            return None;
        }

        match queue.id.kind() {
            QueueKind::Queue => Some((Kind::Queue, queue.name.to_string())),
            QueueKind::Topic => Some((Kind::Topic, queue.name.to_string())),
            _ => {
                let key = self.subscriptions.by_id(queue.id)?.key.as_ref()?;
                Some((Kind::Subscription, key.record_name()))
            }
        }
    }

    /// Builds the catalog record for a queue from its current definition on this node.
    pub fn record(&self, cx: &Context, queue: &QueueDefinition) -> Record {
        let own = self.own_settings(&cx.config, queue);
        let mut choosers = Choosers::default();
        for (setting, _) in own.iter() {
            if setting.kind == SettingKind::Queue {
                choosers.insert(
                    setting.name,
                    self.chooser(queue.id, setting.name)
                        .cloned()
                        .unwrap_or_default(),
                );
            } else if self.is_chosen(queue.id, setting.name) {
                choosers.insert(setting.name, policies::NO_USER.into());
            }
        }

        let is_declared = self.is_declared(queue.id) || own != PolicyPatch::default();
        Record {
            binding: self
                .subscriptions
                .by_id(queue.id)
                .map(|binding| (**binding).clone()),
            settings: is_declared.then(|| policies::encode(&own, &choosers).into()),
            creator: self.creators.of(queue.id).map(ToString::to_string),
        }
    }

    /// Enters a queue in the catalog as it is on this node.
    pub fn write_record(&self, cx: &mut Context, queue: &QueueDefinition, change: Change) {
        let Some((kind, name)) = self.record_key(cx, queue) else {
            return;
        };

        let mut record = self.record(cx, queue);
        if change == Change::Imported {
            // Each node imports its own version of a queue that predates the catalog. Leave out the
            // details that have no effect, so that the versions do not conflict over them.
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
        }

        cx.define(kind, &name, Some(record.encode()), change);
    }

    /// Adds a new queue to the catalog, unless it is there already. A queue without own settings is
    /// recorded as an implicit change, so that a concurrent declaration on another node wins.
    pub(super) fn record_creation(&self, cx: &mut Context, queue: &QueueDefinition) {
        let Some((kind, name)) = self.record_key(cx, queue) else {
            return;
        };
        if cx.catalog.value(kind, &name).is_none() {
            let has_settings = self.own_settings(&cx.config, queue) != PolicyPatch::default();
            let change = if has_settings {
                Change::Explicit
            } else {
                Change::Implicit
            };
            self.write_record(cx, queue, change);
        }
    }

    pub(super) fn record_deletion(&mut self, cx: &mut Context, queue: &QueueDefinition) {
        let Some((kind, name)) = self.record_key(cx, queue) else {
            return;
        };
        let was_deleted_by_catalog = self.evicting.remove(&queue.id);
        if !was_deleted_by_catalog {
            cx.define(kind, &name, None, Change::Explicit);
        }
    }

    /// Sets whether the queue is being deleted because the catalog says so. Such a deletion is not
    /// recorded in the catalog again.
    pub fn set_evicting(&mut self, id: QueueId, is_evicting: bool) {
        if is_evicting {
            self.evicting.insert(id);
        } else {
            self.evicting.remove(&id);
        }
    }

    /// Records the end of a durable subscription as an implicit change. Other nodes then end it
    /// only if they have no messages for it.
    pub(crate) fn record_local_unsubscription(&self, cx: &mut Context, id: QueueId) {
        if let Some(binding) = self.subscriptions.by_id(id)
            && binding.is_durable()
        {
            record_unsubscription(cx, binding, Change::Implicit);
        }
    }

    /// Records a durable subscription in the catalog after a client or an operator has asked for
    /// it. If nodes have conflicting filters for the subscription, this version replaces them.
    pub(crate) fn record_subscription(&self, cx: &mut Context, id: QueueId) {
        let Some(binding) = self.subscriptions.by_id(id) else {
            return;
        };
        if !binding.is_durable() || !cx.has_catalog() {
            return;
        }

        let name = binding
            .key
            .as_ref()
            .map(SubscriptionKey::record_name)
            .unwrap_or_default();
        let current = Record::find(cx, Kind::Subscription, &name)
            .filter(|record| record.has_filters_of(binding));

        let is_recorded = current
            .as_ref()
            .is_some_and(|record| record.binding.as_ref() == Some(binding));
        if !is_recorded || !is_uniform(cx, binding) {
            let creator = self.creators.of(id).map(ToString::to_string);
            let record = Record {
                binding: Some((**binding).clone()),
                creator,
                ..current.unwrap_or_default()
            };
            cx.define(
                Kind::Subscription,
                &name,
                Some(record.encode()),
                Change::Explicit,
            );
        }
    }
}

/// Records the deletion of a subscription in the catalog, unless the catalog already has it as
/// deleted or with other filters.
pub(super) fn record_unsubscription(cx: &mut Context, binding: &Binding, change: Change) {
    let name = binding
        .key
        .as_ref()
        .map(SubscriptionKey::record_name)
        .unwrap_or_default();
    if Record::find(cx, Kind::Subscription, &name)
        .is_some_and(|record| record.has_filters_of(binding))
    {
        cx.define(Kind::Subscription, &name, None, change);
    }
}

/// Returns whether a subscription is durable, and the catalog has no version of it with other
/// filters. Every node with a catalog then has its own queue for it, and need not forward topic
/// messages to it.
pub fn is_uniform(cx: &Context, binding: &Binding) -> bool {
    let Some(key) = binding.key.as_ref().filter(|key| key.durable) else {
        return false;
    };
    if cx.catalog.conflicts().next().is_none() {
        return true;
    }
    let Some(definition) = cx.catalog.get(Kind::Subscription, &key.record_name()) else {
        return true;
    };

    let mut values = definition
        .values
        .iter()
        .filter_map(|(_, value)| value.as_ref());
    values.all(|value| Record::decode(value).is_ok_and(|record| record.has_filters_of(binding)))
}
