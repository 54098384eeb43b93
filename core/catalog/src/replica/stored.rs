//! The catalog's values in the node's own store. They let a node start without its log, and are
//! written in the same batch as the first effects of a change.

use crate::state::{Change, Header};
use crate::{Disposal, Key, Record, State};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::wire_struct;
use packhorse_model::{SortedMap, SortedSet};
use packhorse_store::{Batch, Meta, MetaKind, Op};

wire_struct! {
    /// What a node stores about its copy of the state.
    #[derive(Default)]
    pub(crate) struct Flags {
        /// The position up to which no other node holds back an acknowledgement.
        pub(crate) acknowledged: u64,
        pub(crate) has_unlimited_lease: bool,
        pub(crate) has_local_changes: bool,
    }
}

/// The disposal of a deletion that may not be in force yet.
#[derive(Debug)]
struct PendingDisposal {
    disposal: Disposal,
    /// The key in the store.
    revision: u64,
    /// The catalog's version with the deletion.
    version: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Stored {
    pub(crate) flags: Flags,
    /// By key and generation.
    disposals: SortedMap<(Key, u64), PendingDisposal>,
    /// The disposals up to this version have been dropped.
    dropped_version: u64,
}

/// Returns whether a change is written to the store. A lock is not, because only the log can
/// grant one, and a connection should cost no flush.
pub(super) fn is_stored(change: &Change) -> bool {
    !change.key.kind.is_lock()
}

impl Stored {
    /// Stores the changes that have led to `state`.
    pub(super) fn write(
        &mut self,
        batch: &mut Batch,
        state: &State,
        changes: &[Change],
        version: u64,
    ) {
        // A record is stored under its revision, which a record from another log may have too. So
        // all old values are deleted before the first new one is written.
        let mut keys = SortedSet::new();
        for change in changes.iter().filter(|change| is_stored(change)) {
            keys.insert(&change.key);
            let Some(old) = &change.old else {
                continue;
            };
            set(batch, MetaKind::CatalogRecord, old.revision, None);

            if let Some(disposal) = change.disposal
                && change.key.kind.has_messages()
            {
                let pending = PendingDisposal {
                    disposal,
                    revision: old.revision,
                    version,
                };
                self.write_disposal(batch, (change.key.clone(), old.generation), pending);
            }
        }

        for key in keys {
            if let Some(record) = state.get(key.kind, &key.name) {
                let mut value = key.encode();
                record.put(&mut value);
                set(batch, MetaKind::CatalogRecord, record.revision, Some(value));
            }
        }
        self.write_header(batch, state);
    }

    fn write_disposal(
        &mut self,
        batch: &mut Batch,
        generation: (Key, u64),
        pending: PendingDisposal,
    ) {
        if let Some(replaced) = self.disposals.get(&generation) {
            set(batch, MetaKind::CatalogDisposal, replaced.revision, None);
        }

        let mut value = generation.encode();
        pending.disposal.put(&mut value);
        set(
            batch,
            MetaKind::CatalogDisposal,
            pending.revision,
            Some(value),
        );
        self.disposals.insert(generation, pending);
    }

    pub(super) fn write_header(&self, batch: &mut Batch, state: &State) {
        let mut value = state.header().encode();
        self.flags.put(&mut value);
        set(batch, MetaKind::CatalogHeader, 0, Some(value));
    }

    pub(super) fn disposal(&self, key: &Key, generation: u64) -> Option<Disposal> {
        Some(self.disposals.get(&(key.clone(), generation))?.disposal)
    }

    /// Forgets the disposals of the deletions that are in force.
    pub(super) fn drop_disposals(&mut self, batch: &mut Batch, version_in_force: u64) {
        if std::mem::replace(&mut self.dropped_version, version_in_force) == version_in_force {
            return;
        }

        for (_, done) in self
            .disposals
            .extract_if(.., |_, pending| pending.version <= version_in_force)
        {
            set(batch, MetaKind::CatalogDisposal, done.revision, None);
        }
    }

    /// Recovers a stored value. A record is returned instead.
    pub(super) fn recover(
        &mut self,
        meta: &Meta,
        state: &mut State,
    ) -> Result<Option<(Key, Record)>, Malformed> {
        let value = meta.value.as_deref().unwrap_or_default();
        match MetaKind::from_number(meta.kind) {
            Some(MetaKind::CatalogRecord) => return Wire::decode(value).map(Some),
            Some(MetaKind::CatalogHeader) => {
                let (header, flags) = <(Header, Flags)>::decode(value)?;
                state.restore_header(header);
                self.flags = flags;
            }
            Some(MetaKind::CatalogDisposal) => {
                let (generation, disposal) = Wire::decode(value)?;
                let pending = PendingDisposal {
                    disposal,
                    revision: u64::decode(&meta.key)?,
                    version: 1,
                };
                self.disposals.insert(generation, pending);
            }
            _ => {}
        }
        Ok(None)
    }
}

fn set(batch: &mut Batch, kind: MetaKind, key: u64, value: Option<Vec<u8>>) {
    batch.push(Op::meta(kind, key.encode().into(), value.map(Into::into)));
}
