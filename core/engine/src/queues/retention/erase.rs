//! Erases the messages that a query has named, one bucket at a time.

use super::directory::bucket_of;
use super::forwarded::record_as_forwarded;
use super::io::{Reply, Wait};
use super::list::List;
use super::removal::{check_in, check_out, remove};
use crate::context::Context;
use packhorse_model::{Sequence, SortedSet};
use packhorse_queue::{Actor, Section};
use packhorse_store::RecoveredEntry;

pub(super) struct Erase {
    sequences: SortedSet<Sequence>,
    /// The buckets to visit. The first one is being read.
    buckets: SortedSet<(Section, Sequence)>,
    /// The bridge that has forwarded the messages. The history then keeps them with that outcome.
    bridge: Option<Actor>,
    pub(super) erased: u64,
}

impl Erase {
    pub(super) fn new(sequences: Vec<Sequence>, bridge: Option<Actor>) -> Erase {
        let buckets = sequences
            .iter()
            .flat_map(|sequence| Section::ALL.map(|section| (section, bucket_of(*sequence))))
            .collect();
        Erase {
            buckets,
            sequences: sequences.into_iter().collect(),
            bridge,
            erased: 0,
        }
    }

    pub(super) fn step(
        &mut self,
        list: &mut List,
        cx: &mut Context,
        reply: Reply<'_>,
    ) -> Option<Wait> {
        if let Reply::Entries(entries) = reply {
            let (section, bucket) = self.buckets.pop_first()?;
            let (mut removed, mut kept): (Vec<_>, Vec<_>) = entries
                .into_iter()
                .partition(|entry| self.sequences.contains(&entry.key.sequence));

            if let Some(bridge) = &self.bridge {
                let is_history = |entry: &mut RecoveredEntry| list.history_keeps(cx, &entry.head);
                for entry in Vec::from_iter(removed.extract_if(.., is_history)) {
                    record_as_forwarded(list, cx, section, &entry, bridge);
                    if section == Section::History {
                        kept.push(entry);
                    }
                }
            }

            self.erased += removed.len() as u64;
            remove(list, cx, section, &mut removed);
            check_in(list, cx, section, bucket, &kept);
        }

        while let Some(&(section, bucket)) = self.buckets.first() {
            if let Some(wait) = check_out(list, section, bucket) {
                return Some(wait);
            }
            self.buckets.pop_first();
        }
        None
    }
}
