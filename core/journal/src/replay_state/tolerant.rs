//! Applies records whose predecessors may be missing from the log.

use super::{ReadPage, ReplayState};
use crate::index::{BatchSpan, Place};
use crate::page::Paged;
use crate::record::transactions::{Part, TxnRecord};
use crate::record::{Record, Records};
use crate::transactions::ApplyError;
use packhorse_model::{Map, QueueId, QueueName, QueueSettings, Sequence, SortedSet, TxnId};
use packhorse_store::{Numbers, Retain};
use std::sync::Arc;

/// What a replay with gaps keeps beside its replay state.
#[derive(Default)]
pub(crate) struct Tolerance {
    /// The number of gaps so far.
    gaps: usize,
    /// What the gaps have done to queues and transactions.
    pub(crate) problems: Vec<String>,
    deleted: SortedSet<QueueId>,
    /// Queues whose definition was in a gap.
    pub(super) undefined: SortedSet<QueueId>,
    /// For each queue, the sequence after its latest message and the number of gaps before that
    /// message.
    latest: Map<QueueId, (Sequence, usize)>,
    /// The last sequence of each queue in the checkpoint.
    checkpointed: Vec<(QueueId, Sequence)>,
    skipped: Vec<(QueueId, Sequence, Option<Sequence>)>,
}

impl Tolerance {
    /// Starts tracking gaps from the state in `replay_state`, which holds the checkpoint or
    /// nothing.
    pub(crate) fn new(replay_state: &ReplayState) -> Tolerance {
        let checkpointed = replay_state.index.queues().filter_map(|(id, queue)| {
            let paged = queue.pages.iter().map(|page| page.members.last());
            let resident = queue.entries_from(0, None).map(|entry| entry.sequence);
            let last = paged.chain(resident).max()?;
            Some((id, last))
        });

        let latest = replay_state
            .index
            .queues()
            .map(|(id, queue)| (id, (queue.facts.next, 0)))
            .collect();
        Tolerance {
            latest,
            checkpointed: checkpointed.collect(),
            ..Tolerance::default()
        }
    }

    /// Records a gap in the log.
    ///
    /// `follows_checkpoint` means that the gap lies after all blocks that the checkpoint reflects.
    /// It can then hold only sequences above those in the checkpoint.
    pub(crate) fn on_gap(&mut self, follows_checkpoint: bool) {
        let checkpointed = std::mem::take(&mut self.checkpointed);
        if follows_checkpoint {
            for (id, last) in checkpointed {
                if let Some((next, _)) = self.latest.get_mut(&id) {
                    *next = last.saturating_add(1).max(*next);
                }
            }
        }
        self.gaps += 1;
    }

    /// The inclusive ranges of sequences that queues skip across gaps. A range has no end if no
    /// message follows it.
    pub(crate) fn skipped_sequences(
        &self,
        replay_state: &ReplayState,
    ) -> Vec<(QueueId, Sequence, Option<Sequence>)> {
        let mut skipped = self.skipped.clone();
        for id in replay_state
            .queue_ids()
            .filter(|id| !id.is_retention_queue())
        {
            let (next, gaps) = self.latest.get(&id).copied().unwrap_or_default();
            if gaps < self.gaps {
                skipped.push((id, next, None));
            }
        }
        skipped.sort_unstable();
        skipped
    }

    /// Advances a queue's latest sequence, and records those that it has skipped across a gap.
    fn on_added(&mut self, queue: QueueId, Numbers { first, count }: Numbers) {
        let (next, gaps) = self.latest.entry(queue).or_default();
        let follows_gap = *gaps < self.gaps;
        if follows_gap && *next < first && !queue.is_retention_queue() {
            self.skipped.push((queue, *next, Some(first - 1)));
        }

        *gaps = self.gaps;
        *next = first.saturating_add(count.into()).max(*next);
    }
}

/// The name of a queue whose own name is lost or taken.
pub(super) fn substitute_name(id: QueueId) -> QueueName {
    QueueName::new(&format!("salvaged.{}", id.serial())).expect("the name is valid")
}

/// The sequences that a record gives to the messages of a transaction.
fn committed_sequences(record: &Record<'_>) -> Vec<(QueueId, Numbers)> {
    let Record::Transaction(record) = record else {
        return Vec::new();
    };
    match &**record {
        TxnRecord::Commit(commit) => commit
            .parts
            .iter()
            .filter_map(|part| Some((part.queue, part.numbers?)))
            .collect(),
        TxnRecord::Decide(decide) => decide.numbers.clone(),
        TxnRecord::Heuristic(heuristic) => heuristic.numbers.clone(),
        _ => Vec::new(),
    }
}

impl ReplayState {
    /// Like [`ReplayState::apply_with`], but defines missing queues, accepts incomplete
    /// transactions and skips records that contradict the state.
    pub(crate) fn apply_tolerantly(
        &mut self,
        meta: &[u8],
        content: Place,
        read: ReadPage<'_>,
        tolerance: &mut Tolerance,
    ) -> Result<(), ApplyError> {
        let mut records = Records::new(meta);
        let mut batch = BatchSpan::new(content);
        while let Some(mut record) = records.next()? {
            let one = |first| Some(Numbers { first, count: 1 });
            let committed = if tolerance.gaps > 0 {
                committed_sequences(&record)
            } else {
                Vec::new()
            };

            match &mut record {
                Record::Enqueue {
                    queue, sequence, ..
                } => self.admit(*queue, one(*sequence), tolerance)?,
                Record::Relocate { to, .. } => self.admit(to.queue, one(to.sequence), tolerance)?,
                Record::Reinsert { entry, .. } => self.admit(entry.queue, None, tolerance)?,
                Record::QueueCreate { id, .. } => {
                    tolerance.undefined.remove(id);
                    tolerance.latest.insert(*id, (0, tolerance.gaps));
                }
                Record::QueueDelete { id } => {
                    tolerance.deleted.insert(*id);
                }
                Record::Transaction(record) => self.admit_transaction(record, tolerance)?,
                _ => {}
            }

            match self.replay(record, &mut batch, read) {
                Err(ApplyError::Missing(what)) => tolerance
                    .problems
                    .push(format!("a record cannot be applied: {what}")),
                result => result?,
            }

            for (id, numbers) in committed {
                self.note_missing_sequences(id, numbers, tolerance);
            }
        }
        Ok(())
    }

    /// Records the sequences of a commit that have no entry. Their messages were in a gap.
    fn note_missing_sequences(&self, id: QueueId, numbers: Numbers, tolerance: &mut Tolerance) {
        let Some(queue) = self.index.get(id) else {
            return;
        };

        let end = numbers.first.saturating_add(numbers.count.into());
        let mut missing = (numbers.first..end).filter(|sequence| !queue.contains(*sequence));
        if let Some(first) = missing.next() {
            let last = missing.next_back().unwrap_or(first);
            tolerance.skipped.push((id, first, Some(last)));
        }
    }

    /// Applies a block of a cold segment. An entry that is known keeps all but its location.
    pub(crate) fn apply_copies(
        &mut self,
        meta: &[u8],
        content: Place,
        tolerance: &mut Tolerance,
    ) -> Result<(), ApplyError> {
        let mut records = Records::new(meta);
        while let Some(record) = records.next()? {
            let Record::Enqueue {
                queue,
                sequence,
                content: body,
                volatile: false,
                ..
            } = record
            else {
                continue;
            };

            self.define_if_missing(queue, tolerance)?;
            match self
                .index
                .queue(queue)
                .and_then(|queue| queue.take(sequence))
            {
                Some(Paged { entry, mut note }) => {
                    if let Some(note) = &mut note {
                        Arc::make_mut(note).large = None;
                    }
                    self.index.restore(
                        queue,
                        Paged::new(sequence, entry.head, body.at(content)?, note),
                    );
                }
                None => self.replay(record, &mut BatchSpan::new(content), &mut |_| None)?,
            }
        }
        Ok(())
    }

    /// Creates a queue under a substitute name if the record of its creation is lost. Transient and
    /// deleted queues are left out.
    fn define_if_missing(
        &mut self,
        id: QueueId,
        tolerance: &mut Tolerance,
    ) -> Result<(), ApplyError> {
        if !id.is_transient() && !self.has_queue(id) && !tolerance.deleted.contains(&id) {
            let name = if id.is_retention_queue() {
                Retain::name_of(id)
            } else {
                tolerance.undefined.insert(id);
                substitute_name(id)
            };
            let settings = QueueSettings::default();
            let create = Record::QueueCreate {
                id,
                name,
                settings,
                reserved: 0,
            };
            self.replay(create, &mut BatchSpan::new(Place::default()), &mut |_| None)?;
        }
        Ok(())
    }

    /// Prepares for a record that adds messages to a queue: creates the queue if a gap has
    /// swallowed its definition, and notes the sequences in `numbers` as used.
    fn admit(
        &mut self,
        id: QueueId,
        numbers: Option<Numbers>,
        tolerance: &mut Tolerance,
    ) -> Result<(), ApplyError> {
        if tolerance.gaps > 0 {
            self.define_if_missing(id, tolerance)?;
        }
        if let Some(numbers) = numbers
            && numbers.count > 0
        {
            tolerance.on_added(id, numbers);
        }
        Ok(())
    }

    /// Prepares for a record of a transaction whose earlier records may be lost. Reports a commit
    /// or prepare that has lost work, and changes it so that the rest can be applied.
    fn admit_transaction(
        &mut self,
        record: &mut TxnRecord,
        tolerance: &mut Tolerance,
    ) -> Result<(), ApplyError> {
        let (txn, parts, what) = match record {
            TxnRecord::TxOps(ops) => {
                // Record 0 begins a part anew. Drop any earlier operations, because the record that
                // discarded them may be in a gap.
                if ops.record == 0 && tolerance.gaps > 0 {
                    self.index.transactions.drop_open(&(ops.txn, ops.queue));
                }
                return self.admit(ops.queue, None, tolerance);
            }
            TxnRecord::Decide(decide) => {
                for (queue, numbers) in decide.numbers.iter() {
                    tolerance.on_added(*queue, *numbers);
                }
                return Ok(());
            }
            TxnRecord::Commit(commit) => (
                commit.txn,
                &mut commit.parts,
                format!("committed transaction {}", commit.txn),
            ),
            TxnRecord::Prepare(prepare) => (
                prepare.txn,
                &mut prepare.parts,
                format!("branch {}", prepare.xid),
            ),
            _ => return Ok(()),
        };

        for part in parts {
            self.admit(part.queue, part.numbers, tolerance)?;
            if self.has_queue(part.queue) && self.accept_what_is_left(txn, part) {
                let queue = self.queue_name(part.queue).as_str();
                tolerance.problems.push(format!(
                    "{what} has lost some of its work in queue {queue:?}"
                ));
            }
        }
        Ok(())
    }

    /// Makes a part expect exactly the written-ahead operations that survive. Returns whether it
    /// expected others.
    fn accept_what_is_left(&mut self, txn: TxnId, part: &mut Part) -> bool {
        if part.ahead.records == 0 {
            // Whatever went ahead was discarded in a gap.
            self.index.transactions.drop_open(&(txn, part.queue));
        }

        let open = self.index.transactions.open.get(&(txn, part.queue));
        let records = open.map_or(0, |open| open.records);
        let ops = open.map_or(0, |open| open.ops);
        let differs = records != part.ahead.records || ops != part.ahead.ops;

        part.ahead.records = records;
        part.ahead.ops = ops;
        differs
    }
}
