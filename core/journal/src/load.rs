//! Reads bodies back for a queue. Neighboring bodies are read together, each is verified, and the
//! answer is one buffer.
//!
//! Must not know: which entries are live (the index does), when a place can be read (the log does).

use crate::bytes_io::crc;
use crate::index::{Entry, Place};
use crate::io::DiskOp;
use bytes::Bytes;
use packhorse_store::{Event, Load, Loaded, LoadedBody};

/// Bodies at most this far apart are read together, because reading the gap is cheaper than another
/// operation.
const GAP_BYTES: u64 = 32 * 1024;
/// Maximum size of a read of several bodies.
const READ_BYTES: u64 = 4 << 20;

/// Up to this many bytes of gaps stay in memory with the bodies. With more, the bodies are copied.
const GAPS_KEPT_BYTES: u64 = 24 * 1024;

/// One read of neighboring bodies.
#[derive(Debug)]
struct Read {
    place: Place,
    length: u32,
    /// `None` until the read completes, and if it has failed.
    bytes: Option<Bytes>,
}

impl Read {
    fn contains(&self, entry: &Entry) -> bool {
        let (from, to) = span(entry);
        let start = u64::from(self.place.offset);
        entry.place.segment == self.place.segment
            && from >= start
            && to <= start + u64::from(self.length)
    }

    /// Returns the offset and bytes of an entry's body in this read, if it matches its checksum.
    fn verified_body(&self, entry: &Entry) -> Option<(usize, &[u8])> {
        let at = (entry.place.offset - self.place.offset) as usize;
        let body = self.bytes.as_ref()?.get(at..at + entry.length as usize)?;
        if crc(0, body) != entry.crc {
            return None;
        }
        Some((at, body))
    }
}

/// A load whose reads are not all complete.
#[derive(Debug)]
pub(crate) struct LoadJob {
    pub(crate) shard: u16,
    load: Load,
    entries: Vec<Entry>,
    reads: Vec<Read>,
    pending_reads: usize,
}

impl LoadJob {
    /// Plans the reads of `entries`. The caller runs the returned operations, and reports each by
    /// its position.
    pub(crate) fn new(shard: u16, load: Load, entries: Vec<Entry>) -> (LoadJob, Vec<DiskOp>) {
        let mut reads: Vec<Read> = Vec::new();
        for entry in entries.iter().filter(|entry| entry.length > 0) {
            let (from, to) = span(entry);
            // Extend the previous read if this body follows it closely and the read stays small
            // enough.
            if let Some(Read { place, length, .. }) = reads.last_mut() {
                let end = u64::from(place.offset) + u64::from(*length);
                let total = to.saturating_sub(u64::from(place.offset));
                if place.segment == entry.place.segment
                    && from >= end
                    && from - end <= GAP_BYTES
                    && total <= READ_BYTES
                {
                    *length = total as u32;
                    continue;
                }
            }
            reads.push(Read {
                place: entry.place,
                length: entry.length,
                bytes: None,
            });
        }

        let ops = reads
            .iter()
            .map(|read| DiskOp::read_at(read.place, read.length))
            .collect();
        let job = LoadJob {
            shard,
            load,
            entries,
            pending_reads: reads.len(),
            reads,
        };
        (job, ops)
    }

    /// Takes the bytes of a read, or `None` if it failed. Returns whether all reads are complete.
    pub(crate) fn on_read(&mut self, read: usize, bytes: Option<Bytes>) -> bool {
        self.reads[read].bytes = bytes;
        self.pending_reads -= 1;
        self.pending_reads == 0
    }

    /// Returns whether the load reads from this segment.
    pub(crate) fn reads_from(&self, segment: u32) -> bool {
        self.reads.iter().any(|read| read.place.segment == segment)
    }

    /// Returns whether all reads are complete.
    pub(crate) fn is_done(&self) -> bool {
        self.pending_reads == 0
    }

    /// Builds the answer. A single read with small gaps is passed on without a copy. Otherwise only
    /// the bodies are copied.
    pub(crate) fn finish(self) -> Event {
        let wanted: u64 = self
            .entries
            .iter()
            .map(|entry| u64::from(entry.length))
            .sum();
        let is_zero_copy = match &self.reads[..] {
            [read] => u64::from(read.length) <= wanted + GAPS_KEPT_BYTES,
            _ => false,
        };

        let mut copies = Vec::with_capacity(if is_zero_copy { 0 } else { wanted as usize });
        let mut bodies = Vec::with_capacity(self.entries.len());
        let mut reads = self.reads.iter().peekable();
        for entry in &self.entries {
            if entry.length == 0 {
                bodies.push(LoadedBody {
                    sequence: entry.sequence,
                    range: Some((0, 0)),
                });
                continue;
            }

            // Entries lie in the reads in the order in which they were planned.
            while reads.peek().is_some_and(|read| !read.contains(entry)) {
                reads.next();
            }
            let range = match reads.peek().and_then(|read| read.verified_body(entry)) {
                None => None,
                Some((at, _)) if is_zero_copy => Some((at as u32, entry.length)),
                Some((_, body)) => {
                    let at = copies.len() as u32;
                    copies.extend_from_slice(body);
                    Some((at, entry.length))
                }
            };
            bodies.push(LoadedBody {
                sequence: entry.sequence,
                range,
            });
        }

        let buffer = match self.reads.into_iter().next() {
            Some(read) if is_zero_copy => read.bytes.unwrap_or_default(),
            _ => Bytes::from(copies),
        };
        Event::Loaded(Box::new(Loaded {
            load: self.load,
            buffer,
            bodies,
        }))
    }
}

/// Returns the offsets at which an entry's body begins and ends in its segment.
fn span(entry: &Entry) -> (u64, u64) {
    let from = u64::from(entry.place.offset);
    (from, from + u64::from(entry.length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::FileName;
    use packhorse_model::QueueId;

    fn entry(sequence: u64, segment: u32, offset: u32, body: &[u8]) -> Entry {
        Entry {
            sequence,
            place: Place { segment, offset },
            length: body.len() as u32,
            crc: crc(0, body),
            ..crate::page::tests::entry(0)
        }
    }

    fn load() -> Load {
        Load {
            queue: QueueId(1),
            level: 4,
            from: 0,
            count: 100,
            bytes: 1 << 20,
        }
    }

    fn answer(job: LoadJob) -> (Vec<Option<Vec<u8>>>, usize) {
        let Event::Loaded(loaded) = job.finish() else {
            panic!("a load is answered")
        };
        let body = |range: Option<(u32, u32)>| {
            let (at, n) = range?;
            Some(loaded.buffer[at as usize..(at + n) as usize].to_vec())
        };
        (
            loaded.bodies.iter().map(|b| body(b.range)).collect(),
            loaded.buffer.len(),
        )
    }

    #[test]
    fn neighbours_are_read_together_and_far_ones_apart() {
        let far = 100 + GAP_BYTES as u32 + 3;
        let entries = vec![
            entry(1, 1, 100, b"one"),
            entry(2, 1, 200, b"two"),
            entry(3, 1, 0, b""),
            entry(4, 1, 203 + far, b"four"),
            entry(5, 2, 300, b"five"),
            entry(6, 2, 50, b"six"),
        ];
        let (mut job, ops) = LoadJob::new(0, load(), entries);
        let reads: Vec<(String, u64, u32)> = ops
            .iter()
            .map(|op| match op {
                DiskOp::Read {
                    name,
                    offset,
                    length,
                } => (name.to_string(), *offset, *length),
                other => panic!("a load only reads: {other:?}"),
            })
            .collect();
        let segment = |n: u32| FileName::Segment(n).to_string();
        let expected = [
            (segment(1), 100, 103),
            (segment(1), u64::from(203 + far), 4),
            (segment(2), 300, 4),
            // A body before its predecessor gets its own read. An entry that returns over a lane
            // may lie anywhere.
            (segment(2), 50, 3),
        ];
        assert_eq!(reads, expected);
        let mut together = vec![0; 103];
        together[..3].copy_from_slice(b"one");
        together[100..].copy_from_slice(b"two");
        // Answers may come in any order; the third read fails.
        assert!(!job.on_read(3, Some(Bytes::from_static(b"six"))));
        assert!(!job.on_read(2, None));
        assert!(!job.on_read(0, Some(Bytes::from(together))));
        assert!(job.on_read(1, Some(Bytes::from_static(b"four"))));
        let (bodies, bytes) = answer(job);
        let expected: Vec<Option<Vec<u8>>> = [
            Some("one"),
            Some("two"),
            Some(""),
            Some("four"),
            None,
            Some("six"),
        ]
        .map(|b| b.map(|b| b.into()))
        .into();
        assert_eq!(bodies, expected);
        assert_eq!(
            bytes,
            3 + 3 + 4 + 3,
            "of several reads the bodies are copied, and nothing else"
        );
    }

    #[test]
    fn large_gaps_do_not_stay_in_memory() {
        let far = GAPS_KEPT_BYTES as u32 + 100;
        let entries = vec![
            entry(1, 1, 0, b"one"),
            entry(2, 1, far, b""),
            entry(3, 1, far, b"three"),
            entry(4, 1, far + 5, b"evil"),
            entry(5, 3, 7, b"five"),
            entry(6, 4, 7, b"unread"),
        ];
        let (mut job, ops) = LoadJob::new(0, load(), entries);
        assert_eq!(ops.len(), 3);
        let mut read = vec![9; far as usize + 9];
        read[..3].copy_from_slice(b"one");
        read[far as usize..].copy_from_slice(b"threeEvil");
        job.on_read(0, Some(Bytes::from(read)));
        job.on_read(1, Some(Bytes::from_static(b"five")));
        assert!(job.on_read(2, None));
        let (bodies, bytes) = answer(job);
        let expected: Vec<Option<Vec<u8>>> = [
            Some("one"),
            Some(""),
            Some("three"),
            None,
            Some("five"),
            None,
        ]
        .map(|b| b.map(|b| b.into()))
        .into();
        assert_eq!((bodies, bytes), (expected, 3 + 5 + 4));
    }

    #[test]
    fn a_single_read_is_not_copied_unless_its_gaps_are_large() {
        for (gap, is_zero_copy) in [
            (0, true),
            (GAPS_KEPT_BYTES as u32, true),
            (GAPS_KEPT_BYTES as u32 + 1, false),
        ] {
            let entries = vec![
                entry(1, 1, 8, b"one"),
                entry(2, 1, 11, b""),
                entry(3, 1, 11 + gap, b"two"),
            ];
            let (mut job, ops) = LoadJob::new(0, load(), entries);
            assert_eq!(ops.len(), 1);
            let read = Bytes::from([&b"one"[..], &vec![9; gap as usize], b"two"].concat());
            assert!(job.on_read(0, Some(read.clone())));
            let Event::Loaded(loaded) = job.finish() else {
                panic!("a load is answered")
            };
            let body = |n: usize| {
                let (at, length) = loaded.bodies[n].range.unwrap();
                &loaded.buffer[at as usize..(at + length) as usize]
            };
            assert_eq!(
                (body(0), body(1), body(2)),
                (&b"one"[..], &b""[..], &b"two"[..]),
                "{gap}"
            );
            // Without a copy: it is the same memory.
            assert_eq!(
                loaded.buffer.as_ptr() == read.as_ptr(),
                is_zero_copy,
                "{gap}"
            );
            assert_eq!(
                loaded.buffer.len(),
                if is_zero_copy { read.len() } else { 6 },
                "{gap}"
            );
        }
    }

    #[test]
    fn a_changed_body_is_reported_as_damaged() {
        let entries = vec![
            entry(1, 1, 0, b"good"),
            entry(2, 1, 4, b"evil"),
            entry(3, 1, 8, b"cut off"),
        ];
        let (mut job, ops) = LoadJob::new(0, load(), entries);
        assert_eq!(ops.len(), 1);
        assert!(job.on_read(0, Some(Bytes::from_static(b"goodEvilcut"))));
        assert_eq!(answer(job).0, [Some(b"good".to_vec()), None, None]);
    }

    #[test]
    fn nothing_to_read_is_answered_at_once() {
        for entries in [vec![], vec![entry(1, 1, 0, b"")]] {
            let n = entries.len();
            let (job, ops) = LoadJob::new(0, load(), entries);
            assert!(ops.is_empty() && job.is_done());
            assert_eq!(answer(job), (vec![Some(Vec::new()); n], 0));
        }
    }
}
