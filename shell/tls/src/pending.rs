//! Unfinished handshakes, and which of them to drop when there are too many.

use core::net::{IpAddr, Ipv6Addr};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

struct Entry<T> {
    /// The peer's IPv4 address or IPv6 /64 network.
    source: IpAddr,
    value: T,
}

/// Connections that a server has not admitted yet. The caller's ids must ascend with the time of
/// arrival.
///
/// Refusing new connections at a limit would let stalled ones lock everybody out, so a server
/// evicts instead.
pub struct Pending<T> {
    entries: BTreeMap<usize, Entry<T>>,
    /// The ids of each source's entries.
    by_source: HashMap<IpAddr, BTreeSet<usize>>,
}

impl<T> Default for Pending<T> {
    fn default() -> Pending<T> {
        Pending {
            entries: BTreeMap::new(),
            by_source: HashMap::new(),
        }
    }
}

impl<T> Pending<T> {
    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Adds an entry. An IPv6 /64 network counts as one source.
    pub fn insert(&mut self, id: usize, peer: IpAddr, value: T) {
        let source = match peer.to_canonical() {
            IpAddr::V6(address) => {
                let network = address.to_bits() >> 64 << 64;
                Ipv6Addr::from_bits(network).into()
            }
            address => address,
        };

        self.entries.insert(id, Entry { source, value });
        self.by_source.entry(source).or_default().insert(id);
    }

    /// Returns an entry.
    pub fn get_mut(&mut self, id: usize) -> Option<&mut T> {
        self.entries.get_mut(&id).map(|entry| &mut entry.value)
    }

    /// Returns the oldest entry and its id.
    pub fn oldest(&self) -> Option<(usize, &T)> {
        let (id, entry) = self.entries.first_key_value()?;
        Some((*id, &entry.value))
    }

    /// Removes an entry.
    pub fn remove(&mut self, id: usize) -> Option<T> {
        let Entry { source, value } = self.entries.remove(&id)?;

        let ids = self
            .by_source
            .get_mut(&source)
            .expect("every entry is indexed");
        ids.remove(&id);
        if ids.is_empty() {
            self.by_source.remove(&source);
        }
        Some(value)
    }

    /// Returns the id of the oldest entry of the source that has the most.
    pub fn next_to_evict(&self) -> Option<usize> {
        // Among sources with equally many entries, the one with the oldest entry loses.
        let busiest = self
            .by_source
            .values()
            .max_by_key(|ids| (ids.len(), Reverse(ids.first())))?;
        busiest.first().copied()
    }

    /// Removes the entry that [`Pending::next_to_evict`] names.
    pub fn evict(&mut self) -> Option<T> {
        self.remove(self.next_to_evict()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_source_loses_its_oldest_entry() {
        let mut pending = Pending::default();
        let peers = [
            "192.0.2.1",
            "2001:db8::1",
            "2001:db8::2",
            "2001:db8::3",
            "192.0.2.2",
        ];
        for (id, peer) in peers.iter().enumerate() {
            pending.insert(id, peer.parse().unwrap(), id);
        }

        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| pending.evict())),
            [1, 2, 0, 3, 4]
        );
        assert!(pending.by_source.is_empty());
    }
}
