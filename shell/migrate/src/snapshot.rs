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

/// Returns whether `item` is a fact about the node whose key starts with `prefix`.
fn is_node_fact(item: &Recovered, prefix: &str) -> bool {
    let Recovered::Meta(meta) = item else {
        return false;
    };
    meta.kind == MetaKind::NodeFlag as u8 && meta.key.starts_with(prefix.as_bytes())
}

/// A store's state, without the contents of its messages.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) entries: BTreeMap<QueueId, Vec<RecoveredEntry>>,
    /// The operations of prepared branches.
    pub(crate) work: BTreeMap<(TxnId, QueueId), Vec<RecoveredWork>>,
    /// Everything else, in the order of recovery.
    pub(crate) facts: Vec<Recovered>,
}

impl Snapshot {
    pub(crate) fn read(session: &mut Session) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let mut page = Vec::new();
        let mut has_more = true;
        while has_more {
            has_more = session.store().recover(4096, &mut page);
            for item in page.drain(..) {
                snapshot.add(item);
            }
        }
        snapshot
    }

    fn add(&mut self, item: Recovered) {
        match item {
            // These end with the run that created them.
            Recovered::Queue { id, .. } | Recovered::DuplicateId { queue: id, .. }
                if id.is_transient() => {}
            Recovered::Entry(entry) => {
                let entries = self.entries.entry(entry.key.queue).or_default();
                entries.push(RecoveredEntry {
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

    /// Keeps the move to another database from counting as a restore, unless the source is a
    /// `backup` that was never served.
    ///
    /// `docs/formats/node-life-cycle.md` describes the keys.
    pub(crate) fn prepare_move(&mut self, backup: Option<&str>) {
        self.facts.retain(|fact| !is_node_fact(fact, "database:"));

        if let Some(id) = backup
            && !self
                .facts
                .iter()
                .any(|fact| is_node_fact(fact, &format!("backup:{id}")))
        {
            let value = Some(1_u16.to_be_bytes().to_vec().into());
            let meta = Meta {
                kind: MetaKind::NodeFlag as u8,
                key: "database:backup".into(),
                value,
            };
            self.facts.push(Recovered::Meta(Box::new(meta)));
        }
    }

    /// Counts the entries and the messages that prepared branches add.
    pub(crate) fn messages(&self) -> u64 {
        let queued: usize = self.entries.values().map(Vec::len).sum();
        let prepared = self
            .work
            .values()
            .flatten()
            .filter(|work| matches!(work, RecoveredWork::Enqueue { .. }));
        (queued + prepared.count()) as u64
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
