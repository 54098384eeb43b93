//! Finds a store's identity, segments and newest usable checkpoint, without trusting any single
//! file.

use super::source::Source;
use super::{Findings, blocks, is_unfinished};
use crate::block::UNIT;
use crate::bytes_io::crc;
use crate::checkpoint::{self, Header, HeldSegment};
use crate::error::JournalError;
use crate::head::LogHead;
use crate::io::{BlockingDisk, Dir, FileName, Slot, Subject};
use crate::page::Extent;
use crate::replay_state::ReplayState;
use crate::segment::{HeaderState, SegmentHeader, decode_store};
use bytes::Bytes;
use packhorse_model::{SortedMap, sort_by_key};
use packhorse_store::Remember;

/// A file that holds a segment.
#[derive(Clone, Copy)]
pub(super) struct SegmentFile {
    pub(super) id: u32,
    pub(super) name: FileName,
    pub(super) size: u64,
    /// `None` if it is unreadable.
    pub(super) header: Option<SegmentHeader>,
}

impl SegmentFile {
    pub(super) fn salt(&self, source: &mut Source<'_>) -> Option<u32> {
        self.header
            .map(|header| header.salt)
            .or_else(|| blocks::find_salt(source, self))
    }
}

/// A file in `journal/` or `pool/` that may hold a segment.
struct SegmentCandidate {
    name: FileName,
    size: u64,
    header: Option<SegmentHeader>,
}

/// A checkpoint file that may be usable.
struct CheckpointCandidate {
    slot: Slot,
    header: Option<Header>,
    size: u64,
    /// The first unit is all zeros, as it is until the first header is written.
    is_blank: bool,
}

/// The files that make up a store.
#[derive(Default)]
pub(super) struct Layout {
    pub(super) store: [u8; 16],
    pub(super) segments: SortedMap<u32, SegmentFile>,
    pub(super) head: Option<LogHead>,
    pub(super) checkpoint: Option<(Slot, Header)>,
}

impl Layout {
    /// Reads the header of every file, and chooses the files that belong to the store.
    pub(super) fn read(
        source: &mut Source<'_>,
        findings: &mut Findings,
    ) -> Result<Layout, JournalError> {
        let mut files = Vec::new();
        let mut checkpoints = Vec::new();
        let mut identities = Vec::new();
        let mut layout = Layout::default();
        for dir in [Dir::Root, Dir::Journal, Dir::Pool] {
            let fault = |error| JournalError::Fault {
                op: "list",
                path: Subject::Dir(dir).to_string(),
                error,
            };
            for (name, size) in source.list(dir).map_err(|error| fault(error.text))? {
                let bytes = source.read(name, 0, size.min(UNIT) as u32);
                let unsupported =
                    |version| JournalError::other_format(name, format!("format {version}"));
                match name {
                    FileName::Store if is_unfinished(&bytes) => {
                        return Err(JournalError::Unfinished);
                    }
                    FileName::Store => match decode_store(&bytes) {
                        Ok(store) => identities.push(store),
                        Err(found) if has_valid_checksum(&bytes) => {
                            return Err(JournalError::other_format(name, found));
                        }
                        Err(_) => {}
                    },
                    FileName::Head => layout.head = LogHead::decode(&bytes),
                    FileName::Checkpoint(slot) => {
                        let header = Header::decode(&bytes).transpose().map_err(unsupported)?;
                        let is_blank = bytes.iter().all(|byte| *byte == 0);
                        checkpoints.push(CheckpointCandidate {
                            slot,
                            header,
                            size,
                            is_blank,
                        });
                    }
                    FileName::Segment(_) | FileName::Pool(_) => {
                        let header = match SegmentHeader::decode(&bytes) {
                            HeaderState::Valid(header) => Some(header),
                            HeaderState::Version(version) => return Err(unsupported(version)),
                            HeaderState::Blank | HeaderState::Damaged => None,
                        };
                        files.push(SegmentCandidate { name, size, header });
                    }
                    _ => {}
                }
            }
        }

        // Any file may come from another store, so the identity that most of them state wins.
        identities.extend(layout.head.map(|head| head.store));
        identities.extend(
            checkpoints
                .iter()
                .filter_map(|checkpoint| Some(checkpoint.header?.position.store)),
        );
        identities.extend(files.iter().filter_map(|file| Some(file.header?.store)));
        layout.store = most_frequent(identities).ok_or_else(|| {
            JournalError::other_format(FileName::Store, "no Packhorse store".into())
        })?;

        layout.head.take_if(|head| head.store != layout.store);
        if layout.head.is_none() {
            findings.warnings.push(
                "HEAD is missing or unreadable, so a loss of the last blocks cannot be ruled out"
                    .into(),
            );
        }

        layout.choose_segments(files);
        layout.choose_checkpoint(source, checkpoints, findings);
        Ok(layout)
    }

    /// Chooses one file for each segment. Headers take precedence over names. Among copies, the
    /// file with the proper name is used.
    fn choose_segments(&mut self, mut files: Vec<SegmentCandidate>) {
        sort_by_key(&mut files, |file| match file.header {
            Some(header) if file.name == FileName::Segment(header.id) => 0u64,
            Some(_) => 1,
            None => 2,
        });

        for SegmentCandidate { name, size, header } in files {
            let id = match (header, name) {
                (Some(header), _) if header.store == self.store => header.id,
                (None, FileName::Segment(id)) => id,
                _ => continue,
            };
            self.segments.entry(id).or_insert(SegmentFile {
                id,
                name,
                size,
                header,
            });
        }
    }

    /// Chooses the newest checkpoint that loads, and reports those that do not.
    fn choose_checkpoint(
        &mut self,
        source: &mut Source<'_>,
        files: Vec<CheckpointCandidate>,
        findings: &mut Findings,
    ) {
        let mut unusable = Vec::new();
        let count = files.len();
        for CheckpointCandidate {
            slot,
            header,
            size,
            is_blank,
        } in files
        {
            let own = header
                .filter(|header| header.position.store == self.store && header.length <= size);
            match own.filter(|header| load(source, slot, header).is_some()) {
                Some(header)
                    if self
                        .checkpoint
                        .is_some_and(|(_, newest)| newest.number >= header.number) => {}
                Some(header) => self.checkpoint = Some((slot, header)),
                None => unusable.push((FileName::Checkpoint(slot), header, is_blank)),
            }
        }

        let newest = self.checkpoint.map(|(_, header)| header);
        for (name, header, is_blank) in unusable {
            // A crash during a checkpoint leaves a blank or outdated header, because the header is
            // written last. After a graceful shutdown, that cannot be the cause.
            let is_older = header
                .zip(newest)
                .is_some_and(|(header, newest)| header.number < newest.number);
            let was_shut_down = newest.is_some_and(|newest| newest.position.stopped);
            if (is_blank || is_older) && !was_shut_down {
                findings.warnings.push(format!(
                    "{name} is unusable: it was interrupted or is damaged"
                ));
            } else {
                findings.problems.push(format!("{name} is damaged"));
            }
        }

        // Checkpoints alternate between two files, so both exist from the second checkpoint on.
        if count == 1
            && let Some((slot, header)) = self.checkpoint
            && header.number > 1
        {
            findings
                .warnings
                .push(format!("{} is missing", FileName::Checkpoint(slot.other())));
        }
    }

    /// Returns the content of the newest usable checkpoint.
    pub(super) fn load_checkpoint(
        &self,
        source: &mut Source<'_>,
    ) -> Option<(Header, ReplayState, Vec<HeldSegment>)> {
        let (slot, header) = self.checkpoint?;
        load(source, slot, &header).map(|(replay_state, held)| (header, replay_state, held))
    }

    /// Reads part of a file, finding a segment under whatever name it has.
    pub(super) fn read_file(
        &self,
        source: &mut Source<'_>,
        name: FileName,
        offset: u64,
        length: u32,
    ) -> Bytes {
        let FileName::Segment(id) = name else {
            return source.read(name, offset, length);
        };
        self.segments
            .get(&id)
            .map(|file| source.read(file.name, offset, length))
            .unwrap_or_default()
    }

    pub(super) fn read_page(
        &self,
        source: &mut Source<'_>,
        Extent { place, length, .. }: Extent,
    ) -> Option<Bytes> {
        Some(self.read_file(
            source,
            FileName::Segment(place.segment),
            place.offset.into(),
            length,
        ))
    }

    /// The highest run that a header names.
    pub(super) fn last_run(&self) -> u32 {
        let runs = self
            .segments
            .values()
            .filter_map(|file| Some(file.header?.run));
        runs.chain(self.checkpoint.map(|(_, header)| header.position.run))
            .max()
            .unwrap_or(0)
    }
}

fn load(
    source: &mut Source<'_>,
    slot: Slot,
    header: &Header,
) -> Option<(ReplayState, Vec<HeldSegment>)> {
    let bytes = source.read(
        FileName::Checkpoint(slot),
        UNIT,
        header.length.try_into().ok()?,
    );
    let mut replay_state = ReplayState::new(Remember::unexpiring());
    let held = replay_state
        .load(header.next_queue, &checkpoint::sections(header, &bytes)?)
        .ok()?;
    Some((replay_state, held))
}

/// Tells the `STORE` file of a newer format from one with a damaged version field.
fn has_valid_checksum(store: &[u8]) -> bool {
    store.split_last_chunk().is_some_and(|(fields, sum)| {
        store.starts_with(b"phSTORE") && crc(0, fields).to_le_bytes() == *sum
    })
}

fn most_frequent(mut identities: Vec<[u8; 16]>) -> Option<[u8; 16]> {
    identities.sort_unstable();
    identities
        .chunk_by(PartialEq::eq)
        .max_by_key(|equal| equal.len())
        .map(|equal| equal[0])
}
