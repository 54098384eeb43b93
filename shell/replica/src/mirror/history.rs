//! Which leader has written which of the committed entries.
//!
//! A log is purged, and records a commit only with a later flush. This record is written before a
//! confirm, and reaches further back. Two members whose histories contradict each other have
//! committed different entries, which happens only if a disk has lost flushed ones.
//!
//! Nothing else depends on it: a missing or damaged part only proves less.

use crate::disk::{Disk, Name};
use crate::lock;
use bytes::Bytes;
use openraft::EntryPayload;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use packhorse_consensus::types::{Entry, EntryId, LeaderId};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

const MAX_TERMS: usize = 1024;
const SLOT_BYTES: usize = 64;
const FILE_BYTES: usize = MAX_TERMS * SLOT_BYTES;
const FORMAT: u32 = 1;

/// Consecutive committed entries of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Term {
    leader: LeaderId,
    first: u64,
    last: u64,
    /// The checksum of the leader's first proposal, which is random. A member that has forgotten its
    /// election can win the same term again, and its entries then have the same ids.
    fingerprint: Option<u32>,
}
struct_codec!(Term {
    leader,
    first,
    last,
    fingerprint
});

impl Term {
    /// Returns whether one log cannot have both these entries and `entry`.
    pub(crate) fn excludes(&self, entry: EntryId) -> bool {
        (self.leader > entry.leader_id && self.first <= entry.index)
            || (self.leader < entry.leader_id && self.last >= entry.index)
    }

    pub(crate) fn is_after(&self, entry: EntryId) -> bool {
        self.leader > entry.leader_id
    }

    fn is_repeated_by(&self, other: &Term) -> bool {
        let fingerprints = self.fingerprint.zip(other.fingerprint);
        self.leader == other.leader && fingerprints.is_some_and(|(own, other)| own != other)
    }

    fn to_slot(self) -> Vec<u8> {
        let mut slot = self.to_bytes().to_vec();
        slot.resize(SLOT_BYTES - 4, 0);
        crc32c::crc32c_append(FORMAT, &slot).encode(&mut slot);
        slot
    }

    fn from_slot(slot: &[u8]) -> Option<Term> {
        let term = Term::decode(&mut Bytes::copy_from_slice(slot))?;
        (term.to_slot() == slot).then_some(term)
    }
}

fn fingerprint(entry: &Entry) -> Option<u32> {
    match &entry.payload {
        EntryPayload::Normal(proposal) if proposal.0.starts_with(&0u64.to_le_bytes()) => {
            Some(crc32c::crc32c(&proposal.0))
        }
        _ => None,
    }
}

pub(crate) struct History {
    disk: Arc<dyn Disk>,
    /// Oldest first. Heartbeats read it, so it is not held during a write.
    terms: Mutex<Vec<Term>>,
    /// Whether the file has each term in the slot of its position. Held throughout a change.
    is_laid_out: Mutex<bool>,
}

impl History {
    pub(super) fn open(disk: Arc<dyn Disk>) -> History {
        let content = disk.read(Name::History, 0, FILE_BYTES as u32);
        let content = content.unwrap_or_default();
        let terms = content.chunks(SLOT_BYTES).filter_map(Term::from_slot);

        let mut terms = Vec::from_iter(terms);
        terms.sort_by_key(|term| term.first);
        History {
            disk,
            terms: Mutex::new(terms),
            is_laid_out: Mutex::new(false),
        }
    }

    pub(crate) fn terms(&self) -> Vec<Term> {
        self.latest(MAX_TERMS)
    }

    pub(crate) fn latest(&self, count: usize) -> Vec<Term> {
        let terms = lock(&self.terms);
        terms[terms.len().saturating_sub(count)..].to_vec()
    }

    pub(crate) fn last(&self) -> Option<EntryId> {
        let term = *lock(&self.terms).last()?;
        Some(EntryId::new(term.leader, term.last))
    }

    /// Returns whether another member has seen a leader win one of these terms a second time.
    pub(crate) fn is_repeated_by(&self, others: &[Term]) -> bool {
        let terms = lock(&self.terms);
        let repeats = |other: &Term| terms.iter().any(|own| own.is_repeated_by(other));
        others.iter().any(repeats)
    }

    /// Notes committed entries. The write is not flushed, so it survives a kill but not a power cut.
    pub(crate) fn record(&self, entries: &[Entry]) {
        let mut is_laid_out = lock(&self.is_laid_out);
        let mut terms = lock(&self.terms);
        let first_changed = terms.len().saturating_sub(1);

        for entry in entries {
            while terms.pop_if(|term| term.excludes(entry.log_id)).is_some() {
                *is_laid_out = false;
            }
            add(&mut terms, entry);
        }

        let written = if *is_laid_out && terms.len() <= MAX_TERMS {
            let changed = slots(&terms[first_changed..]);
            drop(terms);
            let offset = (first_changed * SLOT_BYTES) as u64;
            self.disk.write(Name::History, offset, &changed)
        } else {
            self.write_all(terms)
        };
        *is_laid_out = written.is_ok();
    }

    /// Takes the history of the member whose files this one copies.
    pub(crate) fn adopt(&self, others: Vec<Term>) {
        let Some(oldest) = others.first() else { return };
        let mut is_laid_out = lock(&self.is_laid_out);
        let mut terms = lock(&self.terms);

        terms.retain(|term| term.leader < oldest.leader);
        terms.extend(others);
        *is_laid_out = self.write_all(terms).is_ok();
    }

    fn write_all(&self, mut terms: MutexGuard<'_, Vec<Term>>) -> io::Result<()> {
        let excess = terms.len().saturating_sub(MAX_TERMS);
        terms.drain(..excess);
        let mut content = slots(&terms);
        drop(terms);

        content.resize(FILE_BYTES, 0);
        self.disk.allocate(Name::History, FILE_BYTES as u64)?;
        self.disk.write(Name::History, 0, &content)
    }
}

fn add(terms: &mut Vec<Term>, entry: &Entry) {
    let id = entry.log_id;
    match terms.last_mut() {
        Some(term) if term.leader == id.leader_id => {
            term.last = term.last.max(id.index);
            term.fingerprint = term.fingerprint.or_else(|| fingerprint(entry));
        }
        // A start applies entries again.
        Some(term) if term.leader > id.leader_id => {}
        _ => terms.push(Term {
            leader: id.leader_id,
            first: id.index,
            last: id.index,
            fingerprint: fingerprint(entry),
        }),
    }
}

fn slots(terms: &[Term]) -> Vec<u8> {
    terms.iter().flat_map(|term| term.to_slot()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{Change, Numbered, Path};
    use crate::disk::simulated::SimulatedDisk;
    use crate::tests::entry;

    fn history_of(disk: &Arc<SimulatedDisk>, terms: &[u64], salt: &str) -> History {
        let proposal = Numbered {
            number: 0,
            changes: vec![Change::Unlink(Path(salt.into()))],
        };
        let history = History::open(disk.clone());
        for (term, index) in terms.iter().zip(1..) {
            history.record(&[entry(*term, index, &proposal)]);
        }
        History::open(disk.clone())
    }

    #[test]
    fn only_an_entry_of_another_log_is_excluded() {
        let history = history_of(&Arc::default(), &[1, 1, 3, 3], "");
        let excludes = |term, index| {
            let id = EntryId::new(crate::tests::leader(term), index);
            history.terms().iter().any(|term| term.excludes(id))
        };

        for (term, index) in [(1, 1), (1, 2), (3, 3), (3, 9), (4, 5)] {
            assert!(!excludes(term, index), "{term} {index}");
        }
        for (term, index) in [(1, 3), (2, 3), (2, 2), (4, 4)] {
            assert!(excludes(term, index), "{term} {index}");
        }
    }

    #[test]
    fn a_term_that_was_won_twice_is_recognized() {
        let [own, same, other] =
            ["one", "one", "two"].map(|salt| history_of(&Arc::default(), &[1, 2], salt));

        assert!(!own.is_repeated_by(&same.terms()));
        assert!(own.is_repeated_by(&other.terms()));
    }

    #[test]
    fn a_replay_changes_nothing_and_damage_costs_one_term() {
        let disk = Arc::default();
        let first = history_of(&disk, &[1, 2, 2], "").terms();
        assert_eq!(history_of(&disk, &[1, 2], "").terms(), first);

        disk.sync(Name::History).unwrap();
        disk.flip_bit(Name::History, 3);
        assert_eq!(History::open(disk).terms(), first[1..]);
    }

    #[test]
    fn a_slot_of_format_1_is_read() {
        let slot = include_bytes!("../../fixtures/history-1");
        let expected = Term {
            leader: crate::tests::leader(7),
            first: 10,
            last: 20,
            fingerprint: Some(5),
        };
        assert_eq!(Term::from_slot(slot), Some(expected));
    }
}
