//! Remembers how generations ended, for nodes that catch up by a snapshot and so skip the command.

use crate::command::get_list;
use crate::{Disposal, Key};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// A record's key, and one of its generations.
type Generation = (Key, u64);

wire_struct! {
    pub(super) struct Deletion {
        pub(super) position: u64,
        pub(super) disposal: Disposal,
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Deletions {
    /// The deletions that each member has yet to apply.
    unapplied: SortedMap<BrokerId, SortedMap<Generation, Deletion>>,
    /// The deleted generations that the log was founded with. Their numbers do not show that the
    /// log knew them, so a restored node would otherwise register them again.
    inherited: SortedSet<Generation>,
}

impl Deletions {
    pub(super) fn insert(&mut self, node: BrokerId, generation: Generation, deletion: Deletion) {
        self.unapplied
            .entry(node)
            .or_default()
            .insert(generation, deletion);
    }

    pub(super) fn insert_inherited(&mut self, generation: Generation) {
        self.inherited.insert(generation);
    }

    /// Forgets a node's deletions up to a position.
    pub(super) fn forget(&mut self, node: BrokerId, through: u64) {
        let Some(deletions) = self.unapplied.get_mut(&node) else {
            return;
        };
        deletions.retain(|_, deletion| deletion.position > through);
        if deletions.is_empty() {
            self.unapplied.remove(&node);
        }
    }

    pub(super) fn find(&self, node: BrokerId, key: &Key, generation: u64) -> Option<Disposal> {
        let deletion = self.unapplied.get(&node)?.get(&(key.clone(), generation))?;
        Some(deletion.disposal)
    }

    pub(super) fn was_inherited(&self, key: &Key, generation: u64) -> bool {
        self.inherited.contains(&(key.clone(), generation))
    }

    pub(super) fn count(&self, node: BrokerId) -> usize {
        self.unapplied.get(&node).map_or(0, SortedMap::len)
    }
}

impl Wire<'_> for Deletions {
    fn put(&self, out: &mut Vec<u8>) {
        let count: usize = self.unapplied.values().map(SortedMap::len).sum();
        (count as u32).put(out);
        for (node, deletions) in &self.unapplied {
            for (generation, deletion) in deletions {
                node.put(out);
                generation.put(out);
                deletion.put(out);
            }
        }

        Vec::from_iter(self.inherited.iter().cloned()).put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Deletions, Malformed> {
        let mut deletions = Deletions::default();
        for (node, (generation, deletion)) in get_list(input)? {
            deletions.insert(node, generation, deletion);
        }

        deletions.inherited.extend(get_list::<Generation>(input)?);
        Ok(deletions)
    }
}
