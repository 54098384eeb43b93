//! The table of records, with the indexes that cascades and leases need.

use crate::{ExchangeBinding, Key, Kind, Record, hex, parse_hex};
use bytes::Bytes;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use std::ops::Bound;

/// The role of a queue or exchange in a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Source,
    TargetQueue,
    TargetExchange,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BindingEnd {
    end: End,
    /// The queue or exchange.
    name: String,
    /// The name of the binding's record.
    binding: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Records {
    by_kind: SortedMap<Kind, SortedMap<String, Record>>,
    binding_ends: SortedSet<BindingEnd>,
    claims: SortedSet<(BrokerId, Key)>,
    /// The value of each member's record.
    members: SortedMap<BrokerId, Bytes>,
}

impl Records {
    pub(super) fn get(&self, kind: Kind, name: &str) -> Option<&Record> {
        self.by_kind.get(&kind)?.get(name)
    }

    pub(super) fn list<'a>(
        &'a self,
        kind: Kind,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Record)> {
        self.by_kind
            .get(&kind)
            .into_iter()
            .flat_map(move |table| table.range::<str>((Bound::Included(prefix), Bound::Unbounded)))
            .take_while(move |(name, _)| name.starts_with(prefix))
            .map(|(name, record)| (name.as_str(), record))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Kind, &str, &Record)> {
        self.by_kind.iter().flat_map(|(&kind, table)| {
            table
                .iter()
                .map(move |(name, record)| (kind, name.as_str(), record))
        })
    }

    pub(super) fn members(&self) -> &SortedMap<BrokerId, Bytes> {
        &self.members
    }

    /// Returns the bindings in which the queue or exchange `name` has this role.
    pub(super) fn bindings<'a>(&'a self, end: End, name: &'a str) -> impl Iterator<Item = Key> {
        self.ends_from(end, name)
            .take_while(move |entry| entry.name == name)
            .map(|entry| Key::new(Kind::Binding, &entry.binding))
    }

    /// Returns the bindings of the virtual host with this prefix.
    pub(super) fn bindings_in<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Key> {
        self.ends_from(End::Source, prefix)
            .take_while(move |entry| entry.name.starts_with(prefix))
            .map(|entry| Key::new(Kind::Binding, &entry.binding))
    }

    fn ends_from<'a>(&'a self, end: End, name: &'a str) -> impl Iterator<Item = &'a BindingEnd> {
        let first = BindingEnd {
            end,
            name: name.to_owned(),
            binding: String::new(),
        };
        self.binding_ends
            .range(first..)
            .take_while(move |entry| entry.end == end)
    }

    pub(super) fn claims_of(&self, node: BrokerId) -> impl Iterator<Item = &Key> {
        let lowest_key = Key::new(Kind::Node, "");
        self.claims
            .range((node, lowest_key)..)
            .take_while(move |(holder, _)| *holder == node)
            .map(|(_, key)| key)
    }

    /// Returns the record that was replaced.
    pub(super) fn insert(&mut self, key: &Key, record: Record) -> Option<Record> {
        let old = self.remove(key);

        if let Some(ends) = binding_ends(key, &record) {
            self.binding_ends.extend(ends);
        }
        if let Some(holder) = record.holder {
            self.claims.insert((holder.node, key.clone()));
        }
        if let Some(member) = member_of(key) {
            self.members.insert(member, record.value.clone());
        }

        self.by_kind
            .entry(key.kind)
            .or_default()
            .insert(key.name.clone(), record);
        old
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Record> {
        let table = self.by_kind.get_mut(&key.kind)?;
        let record = table.remove(&key.name)?;
        if table.is_empty() {
            self.by_kind.remove(&key.kind);
        }

        for end in binding_ends(key, &record).iter().flatten() {
            self.binding_ends.remove(end);
        }
        if let Some(holder) = record.holder {
            self.claims.remove(&(holder.node, key.clone()));
        }
        if let Some(member) = member_of(key) {
            self.members.remove(&member);
        }
        Some(record)
    }
}

/// Returns the node that a record makes a member. The other records of that kind are marks.
fn member_of(key: &Key) -> Option<BrokerId> {
    if key.kind != Kind::Node {
        return None;
    }
    parse_hex(&key.name).filter(|node| hex(*node) == key.name)
}

/// Returns the index entries of a record, if it is a binding.
fn binding_ends(key: &Key, record: &Record) -> Option<[BindingEnd; 2]> {
    if key.kind != Kind::Binding {
        return None;
    }

    let binding = ExchangeBinding::decode(&record.value).ok()?;
    let target = if binding.to_exchange {
        End::TargetExchange
    } else {
        End::TargetQueue
    };
    let entry = |end, name| BindingEnd {
        end,
        name,
        binding: key.name.clone(),
    };
    Some([
        entry(End::Source, binding.source),
        entry(target, binding.destination),
    ])
}
