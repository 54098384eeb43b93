//! Ends a replay: fills the live index, and lists what each shard recovers.

use super::ReplayState;
use crate::index::{Index, QueueFacts, QueueIndex};
use crate::page::Paged;
use crate::record::transactions::Work;
use crate::transactions::{Branch, BranchFacts, Session, StoredWork};
use packhorse_model::{QueueId, TxnId};
use packhorse_store::{
    PartTotals, Recovered, RecoveredBranch, RecoveredOp, RecoveredPage, RecoveredProducer,
    RecoveredSession, RecoveredWork, Retain,
};
use std::mem::take;

pub(super) fn recovered_queue(id: QueueId, queue: &QueueIndex) -> Recovered {
    let QueueFacts {
        name,
        settings,
        next,
        reserved,
        ..
    } = queue.facts.clone();
    Recovered::Queue {
        id,
        name,
        settings: (*settings).clone(),
        next,
        reserved,
    }
}

impl ReplayState {
    /// Fills the empty `live` index at broker time `now_ms`. Returns what each shard recovers,
    /// queues first, and the number of entries.
    pub(crate) fn finish(
        mut self,
        live: &mut Index,
        shards: u16,
        now_ms: u64,
    ) -> (Vec<Vec<Recovered>>, u64) {
        self.index.transactions.expire_all(now_ms);
        self.prune_origins();
        let waiting = self
            .index
            .queues()
            .filter(|(id, queue)| !Retain::is_hidden(*id, &queue.facts.settings));
        let total = waiting.map(|(_, queue)| queue.entry_count()).sum();
        let next_queue = self.index.next_queue();

        // Every shard learns of all queues.
        let queues = self
            .index
            .queues()
            .map(|(id, queue)| recovered_queue(id, queue));
        let directory: Vec<_> = queues
            .chain([Recovered::NextQueueId(QueueId(next_queue))])
            .collect();
        let mut recovered = vec![directory; usize::from(shards)];
        let (ops, for_first_shard) = self.recovered_transactions(shards);
        let lanes = self.recovered_lanes(shards);

        live.restore_next_queue(next_queue);
        live.lanes = take(&mut self.index.lanes);
        live.values = take(&mut self.index.values);

        // A queue with more than `max_listed` entries is reported in summaries. Lower that limit if
        // the index is large, because a listed entry takes several times the memory of an indexed
        // one.
        let rules = live.pager.rules;
        let resident = self
            .index
            .queues()
            .map(|(_, queue)| queue.resident())
            .sum::<usize>();
        let max_listed = if resident > rules.resident_entries {
            rules.min_entries().min(4)
        } else {
            rules.min_entries()
        };

        for id in self.index.queue_ids() {
            self.finish_queue(
                id,
                max_listed,
                live,
                &mut recovered[usize::from(id.owner(shards).0)],
            );
        }

        live.restore_transactions(self.index.transactions);
        for (out, ops) in recovered.iter_mut().zip(ops) {
            out.extend(ops);
        }
        recovered[0].extend(for_first_shard);
        for (out, lanes) in recovered.iter_mut().zip(lanes) {
            out.extend(lanes);
        }
        (recovered, total)
    }

    /// Moves a queue into the live index, and appends its entries to `out` for the queue's shard.
    /// If summaries are enabled and more than `max_listed` entries are in memory, ordinary entries
    /// are reported in page-sized summaries instead of one by one.
    fn finish_queue(
        &mut self,
        id: QueueId,
        max_listed: usize,
        live: &mut Index,
        out: &mut Vec<Recovered>,
    ) {
        let mut queue = self.index.take_queue(id).expect("it was just listed");
        let (notes, origins) = queue
            .contents()
            .map(|contents| (take(&mut contents.notes), take(&mut contents.origins)))
            .unwrap_or_default();

        let rules = live.pager.rules;
        let moving = live.lanes.moving(id);
        let summarize = self.summarize && queue.resident() > max_listed;
        live.restore_queue(id, queue.facts.clone(), origins);
        for page in queue.pages.iter() {
            live.add_page(id, page.clone());
        }

        let paged = self.paged.remove(&id).unwrap_or_default();
        let mut listed: Vec<_> = paged
            .into_iter()
            .map(|paged| Box::new(paged.recovered(id)))
            .collect();
        let mut summaries: Vec<RecoveredPage> = Vec::new();
        let mut notes = notes.into_iter().peekable();
        for &entry in queue.entries_from(0, None) {
            while notes.next_if(|(at, _)| *at < entry.sequence).is_some() {}
            let note = notes.next_if(|(at, _)| *at == entry.sequence);
            let paged = Paged {
                entry,
                note: note.map(|(_, note)| note),
            };

            let is_pageable = paged
                .note
                .as_ref()
                .is_none_or(|note| note.is_pageable(usize::MAX));
            // The shard must know held and moving entries individually.
            let is_special =
                queue.held.contains(&entry.sequence) || moving.contains(&entry.sequence);

            if summarize && is_pageable && !is_special {
                // Continue the last summary unless it is full.
                let open = summaries.pop_if(|page| page.count() < rules.page_entries as u64);
                let mut page = open.unwrap_or_else(|| RecoveredPage::new(id));
                page.push(entry.sequence, &entry.head, entry.length.into());
                summaries.push(page);
            } else {
                listed.push(Box::new(paged.clone().recovered(id)));
            }
            live.restore(id, paged);
        }

        listed.sort_by_cached_key(|entry| entry.key.sequence);
        out.extend(
            summaries
                .into_iter()
                .map(|page| Recovered::Page(Box::new(page))),
        );
        out.extend(listed.into_iter().map(Recovered::Entry));
    }

    /// Drops the origins that have no entry, such as those of volatile messages.
    pub(super) fn prune_origins(&mut self) {
        for id in self.index.queue_ids() {
            let Some(queue) = self
                .index
                .queue(id)
                .filter(|queue| !queue.origins.is_empty())
            else {
                continue;
            };

            let mut live: Vec<_> = queue
                .entries_from(0, None)
                .map(|entry| (entry.sequence, entry.sequence))
                .collect();
            live.extend(queue.pages.iter().flat_map(|page| page.members.ranges()));
            live.sort_unstable();

            // Remove the origins before, between and after the ranges of live sequences.
            let mut gap_start = 0;
            for (first, last) in live {
                if gap_start < first {
                    queue.origins.remove(gap_start..first);
                }
                gap_start = last.saturating_add(1);
            }
            queue.origins.remove(gap_start..u64::MAX);
        }
    }

    /// The origins, lanes and keyed values for each shard.
    pub(super) fn recovered_lanes(&self, shards: u16) -> Vec<Vec<Recovered>> {
        let mut by_shard = vec![Vec::new(); usize::from(shards)];
        let owner = |queue: QueueId| usize::from(queue.owner(shards).0);

        for (queue, contents) in self.index.queues() {
            let runs = contents.origins.iter_from(0).cloned();
            by_shard[owner(queue)].extend(runs.map(|run| Recovered::Origins { queue, run }));
        }
        for lane in self.index.lanes.iter_after(None) {
            by_shard[owner(lane.id.queue)].push(Recovered::Lane(Box::new(lane)));
        }
        for out in &mut by_shard {
            out.extend(
                self.index
                    .values
                    .iter_after(None)
                    .map(|meta| Recovered::Meta(Box::new(meta.clone()))),
            );
        }
        by_shard
    }

    /// Returns for each shard the operations of branches, the producers and the duplicate ids. The
    /// second result is for shard 0: the branches themselves, completed branches and client
    /// sessions.
    pub(super) fn recovered_transactions(
        &self,
        shards: u16,
    ) -> (Vec<Vec<Recovered>>, Vec<Recovered>) {
        let transactions = &self.index.transactions;
        let owner = |queue: QueueId| usize::from(queue.owner(shards).0);
        let mut by_shard = vec![Vec::new(); usize::from(shards)];
        let mut for_first_shard = Vec::new();

        for (&txn, branch) in transactions.branches.iter() {
            let mut parts = Vec::with_capacity(branch.parts.len());
            for (&queue, part) in &branch.parts {
                let out = &mut by_shard[owner(queue)];
                let mut survived = PartTotals::default();
                for work in part.works() {
                    let op = recovered_work(work, &mut survived);
                    out.push(Recovered::BranchOp(Box::new(RecoveredOp {
                        txn,
                        queue,
                        op,
                    })));
                }
                if survived != PartTotals::default() {
                    parts.push((queue, survived));
                }
            }
            for_first_shard.push(recovered_branch(txn, branch, parts));
        }

        for (&(queue, producer), known) in transactions.producers.entries.iter() {
            let recovered = RecoveredProducer {
                queue,
                producer,
                floor: known.floor,
                runs: runs_of(known),
                used_ms: known.used_ms,
            };
            by_shard[owner(queue)].push(Recovered::Producer(Box::new(recovered)));
        }
        for (&(queue, id), &at_ms) in transactions.ids.entries.iter() {
            by_shard[owner(queue)].push(Recovered::DuplicateId { queue, id, at_ms });
        }

        for (xid, outcome) in transactions.completed.by_time() {
            for_first_shard.push(Recovered::Completed {
                xid: xid.clone(),
                committed: outcome.committed,
                at_ms: outcome.at_ms,
            });
        }
        for (id, session) in transactions.sessions.entries.iter() {
            for_first_shard.push(Recovered::Session(Box::new(RecoveredSession {
                session: *id,
                floor: session.floor,
                runs: runs_of(session),
                used_ms: session.used_ms,
            })));
        }

        (by_shard, for_first_shard)
    }
}

/// Describes an operation of a branch for its shard, and counts it in `survived`.
fn recovered_work(work: &StoredWork, survived: &mut PartTotals) -> RecoveredWork {
    match work.clone() {
        Work::Add {
            index,
            head,
            content,
        } => {
            let content = content.content();
            survived.adds += 1;
            survived.bytes += content.length();
            RecoveredWork::Enqueue {
                index,
                head,
                content,
            }
        }

        Work::Remove {
            sequence,
            deliveries,
            attempts,
            redelivery,
        } => {
            survived.removes += 1;
            RecoveredWork::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            }
        }

        Work::Number {
            producer,
            number,
            floor,
        } => RecoveredWork::Number {
            producer,
            number,
            floor,
        },
        Work::DuplicateId(id) => RecoveredWork::DuplicateId(id),
    }
}

fn recovered_branch(txn: TxnId, branch: &Branch, parts: Vec<(QueueId, PartTotals)>) -> Recovered {
    let BranchFacts {
        xid,
        client,
        wall_ms,
        at_ms,
    } = &*branch.facts;
    Recovered::Branch(Box::new(RecoveredBranch {
        txn,
        xid: xid.clone(),
        client: client.clone(),
        wall_ms: *wall_ms,
        at_ms: *at_ms,
        parts,
        lost: branch.lost.clone(),
        volatile: branch.volatile,
        decided: branch.decided.clone(),
    }))
}

fn runs_of(session: &Session) -> Vec<(u64, u64)> {
    session
        .runs
        .iter()
        .map(|(first, last)| (*first, *last))
        .collect()
}
