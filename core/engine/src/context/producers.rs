//! The records of the producers whose messages a trace can attribute (`docs/formats/producers.md`).
//!
//! A message's head has only a [`ProducerKey`]. Every shard has all records, because any shard may
//! have to send one to another node. They share the bytes.

use super::Context;
use crate::mail::{Body, REGISTRY, StoredProducer};
use bytes::Bytes;
use packhorse_access::Principal;
use packhorse_model::{ConnectionId, Head, ProducerKey, ProducerRecord, SortedMap, SortedSet};
use packhorse_store::{Meta, MetaKind, Op};
use std::cmp::Reverse;
use std::hash::BuildHasher;
use std::sync::Arc;

/// Maximum records of a node.
const MAX_RECORDS: usize = 50_000;
/// Maximum length of a record from another node, which may have fields that this version lacks.
const MAX_RECORD_BYTES: usize = 4096;

/// The connection on which a producer sends. Cloning it does not allocate.
#[derive(Clone, Debug)]
pub struct ProducerConnection {
    /// The protocol's name in reports.
    pub protocol: &'static str,
    /// The peer's network address.
    pub peer: Arc<str>,
    /// `None` for a request to the management API.
    pub id: Option<ConnectionId>,
    /// The name that the client has given itself.
    pub client: Arc<str>,
}

impl ProducerConnection {
    /// Returns the connection of a request to the management API.
    pub fn http(peer: Option<Arc<str>>) -> ProducerConnection {
        ProducerConnection {
            protocol: "http",
            peer: peer.unwrap_or_default(),
            id: None,
            client: Arc::default(),
        }
    }
}

fn store_op(key: ProducerKey, value: Option<Bytes>) -> Op {
    let key = Bytes::copy_from_slice(&key.get().to_be_bytes());
    Op::meta(MetaKind::ProducerRecord, key, value)
}

/// The records of this node's producers.
#[derive(Debug, Default)]
pub struct Producers {
    is_enabled: bool,
    records: SortedMap<ProducerKey, StoredProducer>,
    /// The records of each user, by the time at which they were written.
    by_user: SortedMap<Bytes, SortedSet<(u64, ProducerKey)>>,
    /// The users by their number of records, most first.
    ranking: SortedSet<(Reverse<usize>, Bytes)>,
}

impl Producers {
    /// Returns whether some queue has had retention since the start. Until then, no send looks any
    /// further.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns whether a key still has its record.
    pub fn contains(&self, key: ProducerKey) -> bool {
        self.records.contains_key(&key)
    }

    /// Returns the encoded [`ProducerRecord`] of a key.
    pub fn get(&self, key: ProducerKey) -> Option<&str> {
        self.records.get(&key).map(StoredProducer::text)
    }

    /// Returns the encoded record of a message's producer.
    #[inline]
    pub fn of(&self, head: &Head) -> Option<&str> {
        self.get(head.producer()?)
    }

    /// Returns the key that a record has, or would get. `hash` is that of its text.
    fn key_for(&self, text: &str, hash: u32) -> ProducerKey {
        (0..)
            .filter_map(|step| ProducerKey::new(hash.wrapping_add(step)))
            .find(|key| self.get(*key).is_none_or(|known| known == text))
            .expect("most keys are free")
    }

    /// Adds a record. Returns the key of the one that was dropped to stay within `limit`.
    fn insert(&mut self, record: StoredProducer, limit: usize) -> Option<ProducerKey> {
        if self.contains(record.key) {
            return None;
        }

        // The user with the most records loses one, so that a flood of connections cannot erase
        // what is known of other users.
        let mut dropped = None;
        if self.records.len() >= limit
            && let Some((_, user)) = self.ranking.first().cloned()
            && let Some((_, oldest)) = self.change_user(user, SortedSet::pop_first)
        {
            self.records.remove(&oldest);
            dropped = Some(oldest);
        }

        self.change_user(record.user(), |own| {
            own.insert((record.written_ms, record.key))
        });
        self.records.insert(record.key, record);
        dropped
    }

    /// Changes the records of one user, and updates the ranking.
    fn change_user<T>(
        &mut self,
        user: Bytes,
        change: impl FnOnce(&mut SortedSet<(u64, ProducerKey)>) -> T,
    ) -> T {
        let own = self.by_user.entry(user.clone()).or_default();
        self.ranking.remove(&(Reverse(own.len()), user.clone()));
        let result = change(own);

        if own.is_empty() {
            self.by_user.remove(&user);
        } else {
            self.ranking.insert((Reverse(own.len()), user));
        }
        result
    }
}

impl Context {
    /// Returns who has sent the messages whose heads have a producer's key.
    #[inline]
    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Has all further sends record their producer.
    pub(crate) fn enable_attribution(&mut self) {
        self.producers.is_enabled = true;
    }

    /// Returns the record of a user who sends on a connection to this node.
    pub fn describe_producer(
        &self,
        user: &Principal,
        connection: &ProducerConnection,
    ) -> ProducerRecord {
        let mut record = ProducerRecord {
            protocol: connection.protocol.into(),
            peer: connection.peer.to_string(),
            client: connection.client.to_string(),
            ..ProducerRecord::default()
        };

        if let Some(name) = user.user() {
            record.user = name.to_string();
        } else if let Principal::Guest(Some(name)) = user {
            record.unverified_user = name.to_string();
        }
        if let Some(id) = connection.id {
            record.connection = id.0.to_string();
        }
        if self.network.cluster.is_some() {
            record.node = self.config.broker_name.clone();
        }
        record
    }

    /// Returns the key of a producer on this node, and stores its record if that is new.
    pub fn record_producer(
        &mut self,
        user: &Principal,
        connection: &ProducerConnection,
    ) -> Option<ProducerKey> {
        let text = self.describe_producer(user, connection).encode();
        self.intern_producer(&text)
    }

    /// Returns a head from another node with this node's key for its producer's encoded record.
    #[cold]
    pub fn attribute(&mut self, head: Head, record: &str) -> Head {
        head.with_producer(self.intern_producer(record))
    }

    /// Returns the key of an encoded record. A new one joins this turn's batch, so it is durable no
    /// later than the first message with its key.
    fn intern_producer(&mut self, text: &str) -> Option<ProducerKey> {
        if text.len() > MAX_RECORD_BYTES {
            return None;
        }

        // The seed is secret, so no client can choose its key.
        let hash = self.seed.hash_one(text) as u32;
        let key = self.producers.key_for(text, hash);
        if self.producers.contains(key) {
            return Some(key);
        }

        let written_ms = self.broker_ms();
        let value = Bytes::from([&written_ms.to_be_bytes(), text.as_bytes()].concat());
        let record = StoredProducer {
            key,
            written_ms,
            text: value.slice(StoredProducer::TIME_BYTES..),
        };

        self.storage.batch().push(store_op(key, Some(value)));
        self.outbox
            .send_to_others(|| Body::Producer(Box::new(record.clone())));
        self.add_producer(record);
        Some(key)
    }

    /// Takes a record that some shard has stored.
    pub fn add_producer(&mut self, record: StoredProducer) {
        // All shards drop the same records, so one of them is enough to tell the store.
        if let Some(dropped) = self.producers.insert(record, MAX_RECORDS)
            && self.shard() == REGISTRY
        {
            self.storage.batch().push(store_op(dropped, None));
        }
    }

    /// Restores a record after a start.
    pub fn recover_producer(&mut self, meta: &Meta) {
        if let Some(record) = StoredProducer::decode(meta) {
            self.add_producer(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: u32, user: &str) -> StoredProducer {
        StoredProducer {
            key: ProducerKey::new(number).unwrap(),
            written_ms: number.into(),
            text: format!("{user}\n\namqp-1.0\n10.0.0.1:{number}\n").into(),
        }
    }

    #[test]
    fn a_flood_of_connections_displaces_only_its_own_oldest_records() {
        let mut producers = Producers::default();
        for (number, user) in [(1, "ann"), (2, "bob"), (3, "ann")] {
            assert_eq!(producers.insert(record(number, user), 8), None);
        }
        for number in 4..=100 {
            producers.insert(record(number, "eve"), 8);
        }

        let kept = Vec::from_iter(producers.records.keys().map(|key| key.get()));
        assert_eq!(kept, [1, 2, 3, 96, 97, 98, 99, 100]);
        assert_eq!((producers.by_user.len(), producers.ranking.len()), (3, 3));
    }

    #[test]
    fn records_with_the_same_hash_get_different_keys() {
        let mut producers = Producers::default();
        let known = record(1, "ann");
        producers.insert(known.clone(), 8);

        assert_eq!(producers.key_for(known.text(), u32::MAX / 2 + 1), known.key);
        assert_eq!(producers.key_for("bob\n", 1).get(), 2);
    }
}
