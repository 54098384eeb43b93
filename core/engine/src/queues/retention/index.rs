//! The index of a list's message ids and correlation ids.
//!
//! New postings gather in memory, and are then stored as a [`Run`]. Eight runs of one *tier* merge
//! into one of the next, so a lookup, which reads one chunk of each run, grows only with the
//! logarithm of the list's length.
//!
//! The index is derived data. Messages that are missing from it, because their bodies were not
//! cached or their postings were lost in a crash, form gaps that are read from the store.

use super::chunk::{self, Position, Posting};
use super::directory::{BUCKET_SPAN, Directory, bucket_of};
use super::io::Wait;
use super::record::{IndexRecord, MAX_TIER, Merge, Run};
use crate::retained::RetainedScan;
use packhorse_content::{FIELDS_BYTES, for_each_id};
use packhorse_model::{
    ContentFormat, Head, HeadFlags, QueueId, RetentionQueue, Seed, Sequence, SortedMap,
};
use packhorse_queue::Section;
use packhorse_store::{Batch, Op, Retain, Stored};
use std::hash::{BuildHasher, Hasher};
use std::ops::Range;

/// The runs in a merge, and the factor between the sizes of two tiers.
const FAN_IN: u64 = 8;
/// Runs up to this tier, which have fewer than 16,384 postings, are a single chunk.
const LAST_UNSPLIT_TIER: u8 = 3;
/// Postings are stored after this many messages, or after [`PENDING_MS`]. That bounds their memory,
/// and what must be read again after a crash.
const PENDING_MESSAGES: u64 = 16_384;
const PENDING_MS: u64 = 5_000;

const CHUNK_HEAD: Head = Head {
    arrived_ms: 0,
    ttl_ms: 0,
    message_format: 0,
    priority: Retain::LEVEL,
    flags: HeadFlags::PERSISTENT,
    format: ContentFormat::DEFAULT,
};

impl Run {
    fn chunks(&self) -> u64 {
        FAN_IN.pow(
            self.tier
                .min(MAX_TIER)
                .saturating_sub(LAST_UNSPLIT_TIER)
                .into(),
        )
    }

    /// Returns the position in the run of the chunk for a hash.
    fn part_of(&self, hash: u32) -> u64 {
        (u64::from(hash) * self.chunks()) >> u32::BITS
    }
}

/// Messages of one bucket that may be missing from the index.
#[derive(Debug)]
struct Gap {
    sequences: Range<Sequence>,
    since_ms: u64,
}

/// The messages that were indexed since the last run was stored.
#[derive(Debug, Default)]
struct Pending {
    postings: Vec<Posting>,
    messages: u64,
    newest_ms: u64,
    due_ms: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Index {
    retention_queue: QueueId,
    pub(super) record: IndexRecord,
    pending: Pending,
    gaps: SortedMap<(Section, Sequence), Gap>,
}

impl Index {
    pub(super) fn new(queue: QueueId, key: (u64, u64)) -> Index {
        Index {
            retention_queue: queue.retention_queue(RetentionQueue::Index),
            record: IndexRecord {
                key,
                ..IndexRecord::default()
            },
            pending: Pending::default(),
            gaps: SortedMap::new(),
        }
    }

    /// Notes that the store has chunks below `end`, which the record may not know after a repair.
    pub(super) fn on_recovered(&mut self, end: Sequence) {
        self.record.next_chunk = self.record.next_chunk.max(end);
    }

    pub(super) fn hash(&self, id: &[u8]) -> u32 {
        let mut hasher = Seed(self.record.key.0, self.record.key.1).build_hasher();
        hasher.write(id);
        hasher.finish() as u32
    }

    /// Indexes a message whose content has `length` bytes and begins with `start`.
    pub(super) fn add(
        &mut self,
        position: Position,
        left_ms: u64,
        head: &Head,
        start: &[u8],
        length: u64,
    ) {
        for_each_id(head, start, length, &mut |id| {
            let hash = self.hash(id);
            self.pending.postings.push(Posting { hash, position });
        });
        self.pending.messages += 1;
        self.pending.newest_ms = self.pending.newest_ms.max(left_ms);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pending.postings.capacity() * size_of::<Posting>()
            + self.gaps.len() * 2 * size_of::<Gap>()
    }

    // Gaps.

    /// Notes that messages of one bucket, which left at or after `since_ms`, are not indexed.
    pub(super) fn add_gap(&mut self, section: Section, sequences: Range<Sequence>, since_ms: u64) {
        let Range { start, end } = sequences;
        let gap = self.gaps.entry((section, bucket_of(start))).or_insert(Gap {
            sequences,
            since_ms,
        });
        gap.sequences = gap.sequences.start.min(start)..gap.sequences.end.max(end);
        gap.since_ms = gap.since_ms.min(since_ms);
    }

    /// Adds gaps for all messages that the stored runs may lack.
    pub(super) fn find_gaps(&mut self, section: Section, directory: &Directory) {
        let indexed_ms = *self.record.indexed_ms(section);
        for (&first, bucket) in directory.buckets() {
            if bucket.newest_ms >= indexed_ms {
                self.add_gap(
                    section,
                    first..first + BUCKET_SPAN,
                    indexed_ms.max(bucket.oldest_ms),
                );
            }
        }
    }

    pub(super) fn remove_gap(&mut self, section: Section, bucket: Sequence) {
        self.gaps.remove(&(section, bucket));
    }

    /// Returns the `since_ms` and the bucket of a section's oldest gap.
    pub(super) fn oldest_gap(&self, section: Section) -> Option<(u64, Sequence)> {
        let gaps = self.gaps.range((section, 0)..=(section, Sequence::MAX));
        gaps.map(|(&(_, bucket), gap)| (gap.since_ms, bucket)).min()
    }

    /// Removes a section's oldest gap, and returns the scan that reads its messages.
    pub(super) fn take_gap(&mut self, section: Section) -> Option<RetainedScan> {
        let (_, bucket) = self.oldest_gap(section)?;
        let gap = self.gaps.remove(&(section, bucket))?;
        Some(RetainedScan {
            section: Some(section),
            from: gap.sequences.start,
            below: gap.sequences.end,
            since_ms: gap.since_ms,
            content_bytes: FIELDS_BYTES.into(),
            ..RetainedScan::default()
        })
    }

    // Runs.

    /// Returns when [`Index::store_pending`] is due.
    pub(super) fn pending_due_ms(&mut self, now_ms: u64) -> Option<u64> {
        match self.pending.messages {
            0 => None,
            PENDING_MESSAGES.. => Some(now_ms),
            _ => Some(*self.pending.due_ms.get_or_insert(now_ms + PENDING_MS)),
        }
    }

    /// Stores the pending postings. Every message that left before `reported_ms` must be indexed,
    /// or in a gap.
    pub(super) fn store_pending(&mut self, batch: &mut Batch, reported_ms: u64) {
        let Pending {
            postings,
            newest_ms,
            ..
        } = std::mem::take(&mut self.pending);
        if !postings.is_empty() {
            let tier = (postings.len() as u64 / 4).max(1).ilog(FAN_IN);
            let run = self.allocate(tier as u8, newest_ms);
            batch.push(Retain::create(self.retention_queue));
            self.write(batch, run, 0..run.chunks(), postings);
            self.record.runs.push(run);
        }

        for section in Section::ALL {
            let gap_ms = self
                .oldest_gap(section)
                .map_or(u64::MAX, |(since_ms, _)| since_ms);
            *self.record.indexed_ms(section) = reported_ms.min(gap_ms);
        }
    }

    fn allocate(&mut self, tier: u8, newest_ms: u64) -> Run {
        let run = Run {
            first_chunk: self.record.next_chunk,
            tier,
            newest_ms,
        };
        self.record.next_chunk += run.chunks();
        run
    }

    /// Writes some chunks of a run, even empty ones, so that a missing chunk means damage.
    fn write(&self, batch: &mut Batch, run: Run, parts: Range<u64>, postings: Vec<Posting>) {
        let mut chunks = vec![Vec::new(); (parts.end - parts.start) as usize];
        for posting in postings {
            let offset = run.part_of(posting.hash).wrapping_sub(parts.start);
            if let Some(chunk) = chunks.get_mut(offset as usize) {
                chunk.push(posting);
            }
        }

        for (part, postings) in parts.zip(chunks) {
            let body = batch.share_body(chunk::encode(postings).into());
            batch.push(Op::Enqueue {
                queue: self.retention_queue,
                sequence: run.first_chunk + part,
                head: CHUNK_HEAD,
                content: Stored::Body(body),
                volatile: false,
            });
        }
    }

    /// Deletes the runs that match. Returns whether there were any.
    fn delete_runs(&mut self, batch: &mut Batch, matches: impl Fn(&Run) -> bool) -> bool {
        let before = self.record.runs.len();
        for run in self.record.runs.extract_if(.., |run| matches(run)) {
            batch.push(Op::Acknowledge {
                queue: self.retention_queue,
                first: run.first_chunk,
                last: run.first_chunk + run.chunks() - 1,
            });
        }
        self.record.runs.len() < before
    }

    /// Deletes the runs whose messages all left before `oldest_ms`. Returns whether there were any.
    pub(super) fn trim(&mut self, batch: &mut Batch, oldest_ms: u64) -> bool {
        self.record.merge.is_none() && self.delete_runs(batch, |run| run.newest_ms < oldest_ms)
    }

    /// Deletes all chunks, including any that the record does not know.
    pub(super) fn clear(&mut self, batch: &mut Batch) {
        batch.push(Op::Acknowledge {
            queue: self.retention_queue,
            first: 0,
            last: Retain::RESERVED,
        });
        self.record = IndexRecord {
            key: self.record.key,
            next_chunk: self.record.next_chunk,
            ..IndexRecord::default()
        };
    }

    /// Returns the chunks that the next step of a merge needs, and begins a merge if one is due.
    pub(super) fn next_merge_step(&mut self) -> Option<Vec<Sequence>> {
        if self.record.merge.is_none() {
            self.record.merge = self.begin_merge();
        }
        let merge = self.record.merge.as_ref()?;
        Some(
            merge
                .inputs
                .iter()
                .map(|run| run.first_chunk + merge.done)
                .collect(),
        )
    }

    fn begin_merge(&mut self) -> Option<Merge> {
        let runs = &self.record.runs;
        let of_tier = |tier| {
            runs.iter()
                .filter(move |run| run.tier == tier)
                .take(FAN_IN as usize)
        };
        let tier = (0..MAX_TIER).find(|tier| of_tier(*tier).count() as u64 == FAN_IN)?;

        let inputs: Vec<Run> = of_tier(tier).copied().collect();
        let newest_ms = inputs.iter().map(|run| run.newest_ms).max()?;
        Some(Merge {
            inputs,
            output: self.allocate(tier + 1, newest_ms),
            done: 0,
        })
    }

    /// Writes the postings of the chunks that [`Index::next_merge_step`] has named.
    pub(super) fn finish_merge_step(&mut self, batch: &mut Batch, postings: Vec<Posting>) {
        let mut merge = self.record.merge.take().expect("a merge is running");
        let width = merge.output.chunks().min(FAN_IN);
        let end = (merge.done + 1) * width;
        self.write(batch, merge.output, end - width..end, postings);
        merge.done += 1;

        if end < merge.output.chunks() {
            self.record.merge = Some(merge);
        } else {
            self.delete_runs(batch, |run| merge.inputs.contains(run));
            self.record.runs.push(merge.output);
        }
    }

    // Lookups.

    pub(super) fn pending(&self) -> &[Posting] {
        &self.pending.postings
    }

    /// Returns the chunks that may have a hash.
    pub(super) fn chunks_for(&self, hash: u32) -> impl Iterator<Item = Sequence> {
        self.record
            .runs
            .iter()
            .map(move |run| run.first_chunk + run.part_of(hash))
    }

    pub(super) fn load_chunk(&self, chunk: Sequence) -> Wait {
        Wait::Bodies {
            retention_queue: self.retention_queue,
            from: chunk,
            count: 1,
        }
    }
}
