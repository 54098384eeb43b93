//! Everything that a store recovers, in a form that does not depend on the kind of store.

use crate::session::Session;
use packhorse_model::{QueueId, QueueName, TxnId};
use packhorse_store::{Meta, MetaKind, Recovered, RecoveredEntry, RecoveredWork};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;

/// A hash of a set of items. It is never stored, so it can rely on their `Debug` form.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Digest(u128);

impl Digest {
    pub(crate) fn add(&mut self, item: impl Debug, content: &[u8]) {
        let mut hasher = SipHasher13::new();
        (format!("{item:?}"), content).hash(&mut hasher);
        self.0 = self.0.wrapping_add(hasher.finish128().as_u128());
    }
}

#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) entries: BTreeMap<QueueId, Vec<RecoveredEntry>>,
    pub(crate) work: BTreeMap<(TxnId, QueueId), Vec<RecoveredWork>>,
    /// Everything else, in the order of recovery.
    pub(crate) facts: Vec<Recovered>,
}

impl Snapshot {
    pub(crate) fn read(session: &mut Session) -> Snapshot {
        let (mut snapshot, mut page, mut more) = (Snapshot::default(), Vec::new(), true);
        while more {
            more = session.store().recover(4096, &mut page);
            page.drain(..).for_each(|item| snapshot.add(item));
        }
        snapshot
    }

    fn add(&mut self, item: Recovered) {
        match item {
            // These end with the run that created them.
            Recovered::Queue { id, .. } | Recovered::DuplicateId { queue: id, .. }
                if id.is_transient() => {}
            Recovered::Entry(entry) => {
                self.entries
                    .entry(entry.key.queue)
                    .or_default()
                    .push(RecoveredEntry {
                        suspect: None,
                        ..*entry
                    });
            }
            Recovered::BranchOp(op) => self.work.entry((op.txn, op.queue)).or_default().push(op.op),
            Recovered::Session(session) => self
                .facts
                .extend(session.latest_commits().map(Recovered::Session)),
            fact => self.facts.push(fact),
        }
    }

    /// Keeps the move to another database from counting as a restore, unless the source is a `backup` that was never served.
    ///
    /// `docs/formats/node-life-cycle.md` describes the keys.
    pub(crate) fn prepare_move(&mut self, backup: Option<&str>) {
        let has_key = |fact: &Recovered, prefix: &str| matches!(fact, Recovered::Meta(meta) if meta.kind == MetaKind::NodeFact as u8 && meta.key.starts_with(prefix.as_bytes()));
        self.facts.retain(|fact| !has_key(fact, "database:"));

        if let Some(id) = backup
            && !self
                .facts
                .iter()
                .any(|fact| has_key(fact, &format!("backup:{id}")))
        {
            let value = Some(1_u16.to_be_bytes().to_vec().into());
            let meta = Meta {
                kind: MetaKind::NodeFact as u8,
                key: "database:backup".into(),
                value,
            };
            self.facts.push(Recovered::Meta(Box::new(meta)));
        }
    }

    pub(crate) fn messages(&self) -> u64 {
        let prepared = self
            .work
            .values()
            .flatten()
            .filter(|work| matches!(work, RecoveredWork::Enqueue { .. }));
        (self.entries.values().map(Vec::len).sum::<usize>() + prepared.count()) as u64
    }

    pub(crate) fn queue_name(&self, queue: QueueId) -> &str {
        let name = self.facts.iter().find_map(|fact| match fact {
            Recovered::Queue { id, name, .. } if *id == queue => Some(name),
            _ => None,
        });
        name.map_or("", QueueName::as_str)
    }

    pub(crate) fn digest_of_facts(&self) -> Digest {
        let mut digest = Digest::default();
        for fact in &self.facts {
            // The `Debug` form hides this value.
            let value = if let Recovered::Meta(meta) = fact {
                meta.value.as_deref()
            } else {
                None
            };
            digest.add(fact, value.unwrap_or_default());
        }
        digest
    }
}
