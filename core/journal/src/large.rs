//! Writes each large message to a file of its own while it arrives
//! (`docs/formats/journal.md`, "Large messages").
//!
//! A file is a header followed by units of 64 KiB. Each unit has its own length and checksum, so
//! any part can be read and verified alone. A file has one disk operation running at a time, so its
//! operations take effect in order.
//!
//! A file is durable when both its content and its name are. One sync of the directory covers the
//! names of all files that were created before it began.
//!
//! Must not know: entries, references.

use crate::bytes_io::{crc, put_u32, put_u64};
use crate::io::{Dir, DiskOp, FileName, IoError, IoErrorKind, IoResult};
use crate::segment::VERSION;
use bytes::{Buf, Bytes};
use packhorse_model::{LargeId, SortedMap};
use packhorse_store::{Event, LargeOp};
use std::collections::VecDeque;

/// Bytes of a file's header.
pub(crate) const HEADER: u64 = 64;
/// Content bytes of a unit.
const UNIT: usize = 64 * 1024;
/// Bytes before a unit's content: its length and checksum.
const UNIT_HEADER: u64 = 8;
/// Maximum units in one write.
const WRITE_UNITS: usize = 16;

/// After an operation has found the disk full, it is retried after this long.
const RETRY_US: u64 = 1_000_000;

const MAGIC: &[u8; 8] = b"phLARGE\n";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The file has not been created yet.
    #[default]
    New,
    /// The file accepts content.
    Open,
    /// The content is written and synced.
    Synced,
}

#[derive(Debug, Default)]
struct File {
    shard: u16,
    stage: Stage,
    /// The running operation, which is kept for a retry if the disk is full.
    running: Option<DiskOp>,
    /// A write that found the file system full, and when to try it again.
    retry: Option<(DiskOp, u64)>,
    /// The content of the last, partial unit. It has been written, and is written again when it
    /// grows.
    tail: Vec<Bytes>,
    tail_bytes: usize,
    /// Content that has not been written.
    waiting: VecDeque<Bytes>,
    /// Number of the tail's unit.
    unit: u64,
    /// Content bytes handed to the disk.
    written: u64,
    /// The files that existed when this file's sync of the directory began, including itself.
    covered: Vec<LargeId>,
    has_durable_name: bool,
    ended: bool,
    aborted: bool,
}

/// All files that are being written.
#[derive(Debug, Default)]
pub(crate) struct LargeFiles {
    files: SortedMap<LargeId, File>,
    /// Files that have work, in the order in which they got it.
    ready: VecDeque<LargeId>,
    /// The number of files that wait for space.
    waiting_for_space: usize,
}

impl LargeFiles {
    /// Queues an operation.
    ///
    /// # Panics
    /// If the file was not begun or is begun twice, because its content would be lost.
    pub(crate) fn step(&mut self, shard: u16, op: LargeOp) {
        let (LargeOp::Begin { id }
        | LargeOp::Chunk { id, .. }
        | LargeOp::End { id }
        | LargeOp::Abort { id }) = op;

        match op {
            LargeOp::Begin { .. } => {
                let before = self.files.insert(
                    id,
                    File {
                        shard,
                        ..File::default()
                    },
                );
                assert!(before.is_none(), "large message {} was begun twice", id.0);
            }
            LargeOp::Chunk { bytes, .. } => self.file(id).waiting.push_back(bytes),
            LargeOp::End { .. } => self.file(id).ended = true,
            LargeOp::Abort { .. } => {
                // A complete file is no longer in `files`. Add it again, so that it gets deleted.
                let file = self.files.entry(id).or_insert_with(|| File {
                    shard,
                    stage: Stage::Synced,
                    ..File::default()
                });
                file.aborted = true;
                file.waiting.clear();
            }
        }

        self.ready.push_back(id);
    }

    fn file(&mut self, id: LargeId) -> &mut File {
        self.files
            .get_mut(&id)
            .unwrap_or_else(|| panic!("large message {} was not begun", id.0))
    }

    /// Returns whether this file is not yet durable, or is being aborted.
    pub(crate) fn is_incomplete(&self, id: LargeId) -> bool {
        self.files.contains_key(&id)
    }

    /// Returns whether no file has work.
    pub(crate) fn is_idle(&self) -> bool {
        self.ready.is_empty()
            && self
                .files
                .values()
                .all(|file| file.running.is_none() && file.retry.is_none())
    }

    /// Returns the next disk operation, if any.
    pub(crate) fn next_io(&mut self, store: &[u8; 16], now_us: u64) -> Option<(LargeId, DiskOp)> {
        // Files that found the disk full become ready again when their retry is due.
        if self.waiting_for_space > 0 {
            let due = |file: &File| file.retry_at_us().is_some_and(|at_us| at_us <= now_us);
            self.ready.extend(
                self.files
                    .iter()
                    .filter(|(_, file)| due(file))
                    .map(|(id, _)| *id),
            );
        }

        while let Some(id) = self.ready.pop_front() {
            let Some(file) = self.files.get_mut(&id) else {
                continue;
            };
            if file.running.is_some() {
                continue;
            }
            if !file.aborted && file.retry_at_us().is_some_and(|at_us| at_us > now_us) {
                continue;
            }

            if let Some((op, _)) = file.retry.take() {
                self.waiting_for_space -= 1;
                if !file.aborted {
                    file.running = Some(op.clone());
                    return Some((id, op));
                }
                // Even a file that was never created ends with an unlink, which reports the end of
                // the wait.
                file.stage = Stage::Open;
            }

            if file.aborted && file.stage == Stage::New {
                self.files.remove(&id);
                continue;
            }
            let Some(op) = file.next_op(id, store) else {
                continue;
            };
            file.running = Some(op.clone());
            if matches!(op, DiskOp::SyncDir { .. }) {
                self.file(id).covered = self.created_files();
            }
            return Some((id, op));
        }
        None
    }

    fn created_files(&self) -> Vec<LargeId> {
        self.files
            .iter()
            .filter(|(_, file)| file.stage != Stage::New)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Bytes that have arrived and have not been handed to the disk.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.files
            .values()
            .flat_map(|file| &file.waiting)
            .map(|bytes| bytes.len() as u64)
            .sum()
    }

    /// Returns whether a file waits for space.
    pub(crate) fn is_waiting_for_space(&self) -> bool {
        self.waiting_for_space > 0
    }

    /// When a file that waits for space is tried again.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.waiting_for_space == 0 {
            return None;
        }
        self.files.values().filter_map(File::retry_at_us).min()
    }

    /// Takes the result of an operation. Returns the events, each with its shard. An error
    /// ends the log.
    pub(crate) fn on_io(
        &mut self,
        id: LargeId,
        result: IoResult,
        now_us: u64,
    ) -> Result<Vec<(u16, Event)>, IoError> {
        let file = self
            .files
            .get_mut(&id)
            .expect("a file with a running step is kept");
        let running = file.running.take().expect("its step was running");

        match result {
            // Never retry a sync. The failure may have dropped the unwritten data from the page
            // cache, and a second sync would then report success.
            Err(error) if matches!(running, DiskOp::Sync { .. }) => return Err(error),
            // Only this file's producer has to wait.
            Err(error) if error.kind == IoErrorKind::NoSpace && !file.aborted => {
                file.retry = Some((running, now_us + RETRY_US));
                self.waiting_for_space += 1;
                return Ok(Vec::new());
            }
            Err(error) if error.kind == IoErrorKind::NoSpace => {}
            Err(error) => return Err(error),
            Ok(_) => {}
        }

        // An aborted file is forgotten once it is deleted. Until then it counts as open, so that
        // its next operation is the deletion.
        if file.aborted {
            if matches!(running, DiskOp::Unlink { .. }) {
                self.files.remove(&id);
            } else {
                file.stage = Stage::Open;
                self.ready.push_back(id);
            }
            return Ok(Vec::new());
        }

        let mut events = Vec::new();
        match running {
            DiskOp::Create { .. } => file.stage = Stage::Open,
            DiskOp::Write { sync: false, .. } => {
                let written = file.written;
                events.push((file.shard, Event::LargeWritten { id, written }));
            }
            DiskOp::Write { sync: true, .. } | DiskOp::Sync { .. } => {
                file.stage = Stage::Synced;
                events.extend(self.try_complete(id));
            }
            DiskOp::SyncDir { .. } => {
                for covered in std::mem::take(&mut file.covered) {
                    if let Some(file) = self.files.get_mut(&covered) {
                        file.has_durable_name = true;
                        events.extend(self.try_complete(covered));
                    }
                }
            }
            _ => unreachable!("only an aborted file has another operation"),
        }

        if self.is_incomplete(id) {
            self.ready.push_back(id);
        } else {
            self.ready.retain(|id| self.files.contains_key(id));
        }
        Ok(events)
    }

    /// Forgets a file if it is durable and has no work left. Returns the event for its shard.
    fn try_complete(&mut self, id: LargeId) -> Option<(u16, Event)> {
        let file = self.file(id);
        let is_durable = file.stage == Stage::Synced && file.has_durable_name;
        let has_work = file.aborted || file.running.is_some() || file.retry.is_some();
        if !is_durable || has_work {
            return None;
        }

        let file = self.files.remove(&id)?;
        let length = file.written;
        Some((file.shard, Event::LargeSynced { id, length }))
    }
}

impl File {
    fn retry_at_us(&self) -> Option<u64> {
        self.retry.as_ref().map(|(_, at_us)| *at_us)
    }

    /// Returns the file's next disk operation, or `None` if it waits for more content.
    #[inline]
    fn next_op(&mut self, id: LargeId, store: &[u8; 16]) -> Option<DiskOp> {
        let name = FileName::Large(id.0);
        if self.aborted {
            return Some(DiskOp::Unlink { name });
        }

        // The directory comes last, because another file's sync may cover this name meanwhile.
        Some(match self.stage {
            Stage::New => DiskOp::Create { name, length: 0 },
            Stage::Open if !self.waiting.is_empty() => self.write(id, store),
            Stage::Open if !self.ended => return None,
            // The header is written with the first content, so an empty message still lacks it.
            Stage::Open if self.written == 0 => DiskOp::Write {
                name,
                offset: 0,
                pieces: vec![header(id, store)],
                sync: true,
            },
            Stage::Open => DiskOp::Sync { name },
            Stage::Synced => DiskOp::SyncDir { dir: Dir::Large },
        })
    }

    /// Builds a write of the waiting content. It rewrites the partial unit with its new length,
    /// followed by further units.
    fn write(&mut self, id: LargeId, store: &[u8; 16]) -> DiskOp {
        let mut pieces = Vec::new();
        let offset = if self.written == 0 {
            pieces.push(header(id, store));
            0
        } else {
            HEADER + self.unit * (UNIT as u64 + UNIT_HEADER)
        };

        for _ in 0..WRITE_UNITS {
            self.fill_tail();
            if self.tail_bytes == 0 {
                break;
            }

            let sum = self
                .tail
                .iter()
                .fold(unit_seed(id, self.unit), |sum, part| crc(sum, part));
            let mut head = Vec::with_capacity(UNIT_HEADER as usize);
            put_u32(&mut head, self.tail_bytes as u32);
            put_u32(&mut head, sum);
            pieces.push(Bytes::from(head));
            pieces.extend(self.tail.iter().cloned());
            if self.tail_bytes < UNIT {
                break;
            }

            self.tail.clear();
            self.tail_bytes = 0;
            self.unit += 1;
        }

        DiskOp::Write {
            name: FileName::Large(id.0),
            offset,
            pieces,
            sync: false,
        }
    }

    /// Moves waiting content into the last unit until that is full.
    fn fill_tail(&mut self) {
        while self.tail_bytes < UNIT
            && let Some(mut bytes) = self.waiting.pop_front()
        {
            let part = bytes.split_to(bytes.len().min(UNIT - self.tail_bytes));
            if !bytes.is_empty() {
                self.waiting.push_front(bytes);
            }
            self.tail_bytes += part.len();
            self.written += part.len() as u64;
            if !part.is_empty() {
                self.tail.push(part);
            }
        }
    }
}

fn header(id: LargeId, store: &[u8; 16]) -> Bytes {
    let mut out = Vec::with_capacity(HEADER as usize);
    out.extend_from_slice(MAGIC);
    put_u32(&mut out, VERSION);
    put_u32(&mut out, UNIT as u32);
    out.extend_from_slice(store);
    put_u64(&mut out, id.0);
    let sum = crc(0, &out);
    put_u32(&mut out, sum);
    out.resize(HEADER as usize, 0);
    Bytes::from(out)
}

/// Returns whether the bytes are the header of this message's file, in any version of the format.
pub(crate) fn is_header_of(id: LargeId, store: &[u8; 16], bytes: &[u8]) -> bool {
    // The unit size, the store's identity and the message's id.
    const IDENTITY: std::ops::Range<usize> = 12..40;
    bytes.starts_with(MAGIC) && bytes.get(IDENTITY) == header(id, store).get(IDENTITY)
}

/// The size of the file for `length` bytes of content.
pub(crate) fn file_bytes(length: u64) -> u64 {
    HEADER + length + length.div_ceil(UNIT as u64) * UNIT_HEADER
}

/// Seeds a unit's checksum, so that a unit at another position or of another message fails the
/// check.
fn unit_seed(id: LargeId, unit: u64) -> u32 {
    crc(crc(0, &id.0.to_le_bytes()), &unit.to_le_bytes())
}

/// The read that covers content bytes `offset..offset + length`.
pub(crate) fn read_op(id: LargeId, offset: u64, length: u32) -> DiskOp {
    let first = offset / UNIT as u64;
    let last = (offset + u64::from(length).max(1) - 1) / UNIT as u64;
    let span = UNIT as u64 + UNIT_HEADER;
    DiskOp::Read {
        name: FileName::Large(id.0),
        offset: HEADER + first * span,
        length: u32::try_from((last - first + 1) * span)
            .expect("a part of a large message is less than 4 GiB"),
    }
}

/// Verifies the result of [`read_op`] and returns the content, or `None` if it is damaged.
pub(crate) fn extract(id: LargeId, offset: u64, length: u32, bytes: Bytes) -> Option<Bytes> {
    let length = length as usize;
    let mut unit = offset / UNIT as u64;
    let mut skip = (offset % UNIT as u64) as usize;

    // The content is moved to the front of the same buffer, over the headers of its units.
    let mut buffer = Vec::from(bytes);
    let mut extracted = 0;
    let mut position = 0;

    while extracted < length && buffer.len() - position >= UNIT_HEADER as usize {
        let mut rest = &buffer[position..];
        let unit_length = rest.get_u32_le() as usize;
        let checksum = rest.get_u32_le();
        let content = rest.get(..unit_length)?;
        if unit_length > UNIT || crc(unit_seed(id, unit), content) != checksum {
            return None;
        }

        let start = position + UNIT_HEADER as usize + skip.min(unit_length);
        position += UNIT_HEADER as usize + unit_length;
        let count = (position - start).min(length - extracted);
        buffer.copy_within(start..start + count, extracted);
        extracted += count;

        skip = 0;
        unit += 1;
        if unit_length < UNIT {
            break;
        }
    }

    // A short part must not keep whole units in memory.
    if extracted < buffer.capacity() / 2 {
        return Some(Bytes::copy_from_slice(&buffer[..extracted]));
    }
    buffer.truncate(extracted);
    Some(Bytes::from(buffer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::IoDone;

    const STORE: [u8; 16] = [1; 16];

    /// Runs all operations, writing the file to `disk`. Returns the events.
    fn run(files: &mut LargeFiles, disk: &mut Vec<u8>) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some((id, op)) = files.next_io(&STORE, 0) {
            if let DiskOp::Write { offset, pieces, .. } = &op {
                let bytes = pieces.concat();
                let end = *offset as usize + bytes.len();
                disk.resize(disk.len().max(end), 0);
                disk[*offset as usize..end].copy_from_slice(&bytes);
            }
            events.extend(
                files
                    .on_io(id, Ok(IoDone::Done), 0)
                    .unwrap()
                    .into_iter()
                    .map(|(_, event)| event),
            );
        }
        events
    }

    fn read(id: LargeId, disk: &[u8], offset: u64, length: u32) -> Option<Bytes> {
        let DiskOp::Read {
            offset: from,
            length: n,
            ..
        } = read_op(id, offset, length)
        else {
            panic!("it is a read")
        };
        let from = disk.len().min(from as usize);
        let to = disk.len().min(from + n as usize);
        extract(id, offset, length, Bytes::copy_from_slice(&disk[from..to]))
    }

    fn file(chunks: &[usize]) -> (Vec<u8>, Vec<u8>, Vec<Event>) {
        let id = LargeId(7);
        let mut files = LargeFiles::default();
        let mut disk = Vec::new();
        let mut events = Vec::new();
        let mut content = Vec::new();
        files.step(0, LargeOp::Begin { id });
        for (n, length) in chunks.iter().enumerate() {
            let chunk: Vec<u8> = (0..*length).map(|i| (i / 5 + n) as u8).collect();
            content.extend_from_slice(&chunk);
            files.step(
                0,
                LargeOp::Chunk {
                    id,
                    bytes: Bytes::from(chunk),
                },
            );
            if n % 3 != 1 {
                events.extend(run(&mut files, &mut disk));
            }
        }
        files.step(0, LargeOp::End { id });
        events.extend(run(&mut files, &mut disk));
        assert!(files.is_idle() && files.files.is_empty());
        (content, disk, events)
    }

    #[test]
    fn any_chunks_make_the_same_file_and_any_part_reads_back() {
        for chunks in [
            &[][..],
            &[1],
            &[UNIT],
            &[UNIT - 1, 1, 1],
            &[10, 0, 100_000, 5, 200_000, 1],
            &[3 * UNIT, 1_200_000],
        ] {
            let (content, disk, events) = file(chunks);
            let id = LargeId(7);
            let length = content.len() as u64;
            assert_eq!(events.last(), Some(&Event::LargeSynced { id, length }));
            let units = content.len().div_ceil(UNIT);
            assert_eq!(
                disk.len(),
                HEADER as usize + content.len() + units * UNIT_HEADER as usize
            );
            for (offset, n) in [
                (0, 1),
                (0, 70_000),
                (UNIT - 1, 2),
                (UNIT, UNIT),
                (90_000, 1_000_000),
                (0, 2_000_000),
            ] {
                let expected = content
                    .get(offset..content.len().min(offset + n))
                    .unwrap_or_default();
                let found = read(id, &disk, offset as u64, n as u32).unwrap();
                assert!(
                    found == expected,
                    "{chunks:?} {offset} {n}: {} bytes",
                    found.len()
                );
            }
        }
    }

    #[test]
    fn each_chunk_is_reported_when_it_is_written() {
        let id = LargeId(7);
        let mut files = LargeFiles::default();
        let mut disk = Vec::new();
        files.step(3, LargeOp::Begin { id });
        for written in [10, 20, 30] {
            files.step(
                3,
                LargeOp::Chunk {
                    id,
                    bytes: Bytes::from_static(b"0123456789"),
                },
            );
            assert_eq!(
                run(&mut files, &mut disk),
                [Event::LargeWritten { id, written }]
            );
        }
    }

    /// Completes a file's running operation, and returns the files that have become durable.
    fn finish(files: &mut LargeFiles, id: LargeId) -> Vec<u64> {
        let events = files.on_io(id, Ok(IoDone::Done), 0).unwrap();
        let synced = |(_, event)| match event {
            Event::LargeSynced { id, .. } => Some(id.0),
            _ => None,
        };
        events.into_iter().filter_map(synced).collect()
    }

    /// Runs operations until a sync of the directory begins, and returns its file.
    fn begin_directory_sync(files: &mut LargeFiles) -> LargeId {
        loop {
            let (id, op) = files.next_io(&STORE, 0).unwrap();
            if matches!(op, DiskOp::SyncDir { .. }) {
                return id;
            }
            assert!(finish(files, id).is_empty());
        }
    }

    #[test]
    fn one_directory_sync_covers_the_files_that_exist() {
        let mut files = LargeFiles::default();
        let [first, second, aborted, open] = [1, 2, 3, 4].map(LargeId);
        for id in [first, second, aborted, open] {
            files.step(0, LargeOp::Begin { id });
        }
        for id in [first, second, aborted] {
            files.step(0, LargeOp::End { id });
        }

        assert_eq!(begin_directory_sync(&mut files), first);
        files.step(0, LargeOp::Abort { id: aborted });
        assert_eq!(finish(&mut files, first), [1, 2]);
        assert!(run(&mut files, &mut Vec::new()).is_empty());

        files.step(0, LargeOp::End { id: open });
        let (_, op) = files.next_io(&STORE, 0).unwrap();
        assert!(matches!(op, DiskOp::Write { sync: true, .. }));
        assert_eq!(finish(&mut files, open), [4]);
        assert!(files.is_idle() && files.files.is_empty());
    }

    #[test]
    fn a_file_created_during_a_directory_sync_needs_another() {
        let mut files = LargeFiles::default();
        let [early, late] = [1, 2].map(LargeId);
        files.step(0, LargeOp::Begin { id: late });
        let (_, creation) = files.next_io(&STORE, 0).unwrap();
        assert!(matches!(creation, DiskOp::Create { .. }));

        files.step(0, LargeOp::Begin { id: early });
        files.step(0, LargeOp::End { id: early });
        assert_eq!(begin_directory_sync(&mut files), early);
        assert!(finish(&mut files, late).is_empty());
        assert_eq!(finish(&mut files, early), [1]);

        files.step(0, LargeOp::End { id: late });
        assert_eq!(begin_directory_sync(&mut files), late);
        assert_eq!(finish(&mut files, late), [2]);
    }

    #[test]
    fn damaged_and_foreign_units_are_detected() {
        let (_, disk, _) = file(&[200_000]);
        for at in [
            HEADER as usize,
            HEADER as usize + 5,
            HEADER as usize + 100,
            HEADER as usize + UNIT + 7,
        ] {
            let mut bad = disk.clone();
            bad[at] ^= 1;
            assert_eq!(read(LargeId(7), &bad, 0, 65_536), None, "byte {at}");
            assert!(
                read(LargeId(7), &bad, 2 * UNIT as u64, 10).is_some(),
                "other units are intact"
            );
        }
        assert_eq!(
            read(LargeId(8), &disk, 0, 10),
            None,
            "a unit of another message"
        );
        let mut swapped = disk.clone();
        let span = UNIT + UNIT_HEADER as usize;
        swapped.copy_within(
            HEADER as usize + span..HEADER as usize + 2 * span,
            HEADER as usize,
        );
        assert_eq!(
            read(LargeId(7), &swapped, 0, 10),
            None,
            "a unit at another place"
        );
        assert_eq!(
            read(LargeId(7), &disk[..1000], 0, 10),
            None,
            "a file cut off"
        );
    }
}
