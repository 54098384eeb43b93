//! The reading half of recovery: loads the newest intact checkpoint, checks the segments that it
//! needs, and replays the log after it.

use super::files::Files;
use super::scan::{LogEnd, Scan, Window, content_at, unknown_record};
use super::{Disk, FoundSegment, READ_BYTES, damaged, verify};
use crate::block::{BlockHeader, HEADER, UNIT};
use crate::checkpoint::{self, Header, HeldSegment, LogPosition};
use crate::checkpointer::Summary;
use crate::compaction::COLD_END;
use crate::error::JournalError;
use crate::head::LogHead;
use crate::io::{Dir, DiskOp, FileName};
use crate::replay_state::ReplayState;
use crate::segment::SegmentHeader;
use bytes::Bytes;
use packhorse_model::sort_by_key;
use packhorse_store::Remember;

/// What the checkpoint and the log hold.
pub(super) struct Replay {
    pub(super) checkpoint_files: CheckpointFiles,
    pub(super) summary: Option<Summary>,
    pub(super) found: Files,
    /// The segments that the checkpoint refers to.
    pub(super) held: Vec<HeldSegment>,
    /// The header of the checkpoint that the replay began with.
    pub(super) checkpoint: Option<Header>,
    /// The position in `found.segments` of the first segment that was replayed.
    pub(super) tail_at: usize,
    pub(super) log_head: Option<LogHead>,
    pub(super) replay_state: ReplayState,
    pub(super) end: LogEnd,
}

/// Loads the newest checkpoint and replays the log after it. Covered blocks are checked if their
/// segments total at most `checked_bytes`.
pub(super) fn replay(
    disk: &mut Disk<'_>,
    store: [u8; 16],
    remember: Remember,
    checked_bytes: u64,
) -> Result<Replay, JournalError> {
    let mut checkpoint_files = CheckpointFiles::find(disk, store, remember)?;
    let newest = checkpoint_files.newest.take();
    let summary = newest.as_ref().map(|newest| newest.summary.clone());
    let found = Files::find(disk, store, summary.as_ref())?;
    checkpoint_files.check_coverage(&found, summary.as_ref())?;

    let (mut replay_state, held, checkpoint) = match newest {
        Some(LoadedCheckpoint {
            replay_state,
            held,
            header,
            ..
        }) => (replay_state, held, Some(header)),
        None => (ReplayState::new(remember), Vec::new(), None),
    };

    let is_held = |segment: &&FoundSegment| {
        summary
            .as_ref()
            .is_some_and(|summary| summary.held.contains(&segment.header.id))
    };
    let held_bytes: u64 = found
        .segments
        .iter()
        .filter(is_held)
        .map(|segment| segment.size)
        .sum();
    let is_small = held_bytes <= checked_bytes;
    for segment in &held {
        let has_covered_blocks =
            checkpoint.is_some_and(|header| segment.id <= header.position.place.segment);
        check_held_segment(
            disk,
            &found.segments,
            segment,
            has_covered_blocks,
            is_small,
            &mut replay_state,
        )?;
    }

    // Segments before the checkpoint's place are needed only for their bodies.
    let tail_at = checkpoint.map_or(0, |header| {
        found
            .segments
            .partition_point(|segment| segment.header.id < header.position.place.segment)
    });
    if let Some(LogPosition { place, .. }) = checkpoint.map(|header| header.position)
        && found
            .segments
            .get(tail_at)
            .is_none_or(|segment| segment.header.id != place.segment)
    {
        let what =
            "the segment is missing or blank, but the checkpoint says that the log continues in it"
                .into();
        return Err(damaged(
            FileName::Segment(place.segment),
            0,
            what,
            &replay_state,
        ));
    }

    let log_head = verify::read_head(disk, store)?;
    let mut scan = Scan::new(
        disk,
        &found.segments[tail_at..],
        replay_state,
        checkpoint.as_ref(),
        log_head,
    );
    scan.run()?;
    let Scan {
        replay_state, end, ..
    } = scan;

    if let Some(LogPosition { place, block, .. }) = checkpoint.map(|header| header.position)
        && end.ends[0].offset > u64::from(place.offset)
        && held.iter().all(|held| held.id != place.segment)
    {
        // The log continued in the checkpoint's last segment, whose earlier blocks were not checked
        // above. The next checkpoint may make a start read them, so report any damage now.
        let salt = found.segments[tail_at].header.salt;
        let segment = HeldSegment {
            id: place.segment,
            salt,
            end: block + 1,
            listed: 0,
            whole: 0,
        };
        let has_covered_blocks = true;
        check_held_segment(
            disk,
            &found.segments,
            &segment,
            has_covered_blocks,
            is_small,
            &mut ReplayState::default(),
        )?;
    }

    Ok(Replay {
        checkpoint_files,
        summary,
        found,
        held,
        checkpoint,
        tail_at,
        log_head,
        replay_state,
        end,
    })
}

/// The checkpoint that a start begins with.
struct LoadedCheckpoint {
    header: Header,
    summary: Summary,
    held: Vec<HeldSegment>,
    replay_state: ReplayState,
}

/// The state of the two checkpoint files.
pub(super) struct CheckpointFiles {
    newest: Option<LoadedCheckpoint>,
    /// Which of the files exist.
    pub(super) exist: [bool; 2],
}

impl CheckpointFiles {
    /// Finds and loads the newest intact checkpoint.
    fn find(
        disk: &mut Disk<'_>,
        store: [u8; 16],
        remember: Remember,
    ) -> Result<CheckpointFiles, JournalError> {
        let mut found = CheckpointFiles {
            newest: None,
            exist: [false; 2],
        };
        let mut headers = Vec::new();
        // A read error counts like a damaged checkpoint, provided that the other one is usable.
        let mut read_error = None;
        let mut if_readable = |result: Result<Bytes, JournalError>| match result {
            Err(fault @ JournalError::Fault { .. }) => {
                read_error = Some(fault);
                Ok(None)
            }
            other => other.map(Some),
        };

        for (name, size) in disk.list(Dir::Root)? {
            let FileName::Checkpoint(slot) = name else {
                continue;
            };
            found.exist[slot as usize] = true;
            let Some(bytes) = if_readable(read_header(disk, name))? else {
                continue;
            };
            let other = |found| JournalError::other_format(name, found);
            match Header::decode(&bytes) {
                None => {}
                Some(Err(version)) => return Err(other(format!("format {version}"))),
                Some(Ok(header)) if header.position.store != store => {
                    return Err(other("a checkpoint of another store".into()));
                }
                Some(Ok(header)) => headers.push((header, slot, size)),
            }
        }

        // Try the newest checkpoint first, and fall back to the older one if it is damaged.
        sort_by_key(&mut headers, |(header, ..)| {
            std::cmp::Reverse(header.number)
        });
        for (header, slot, size) in headers {
            // Do not allocate or read more than the file holds.
            if header.length > size.saturating_sub(UNIT) {
                continue;
            }
            let bytes = read_all(disk, FileName::Checkpoint(slot), UNIT, header.length);
            let Some(bytes) = if_readable(bytes.map(Bytes::from))? else {
                continue;
            };
            let Some(sections) = checkpoint::sections(&header, &bytes) else {
                continue;
            };

            let mut replay_state = ReplayState::new(remember);
            if let Ok(held) = replay_state.load(header.next_queue, &sections) {
                let summary =
                    Summary::new(&header, slot, held.iter().map(|held| held.id).collect());
                found.newest = Some(LoadedCheckpoint {
                    header,
                    summary,
                    held,
                    replay_state,
                });
                break;
            }
        }

        match (&found.newest, read_error) {
            (None, Some(fault)) => Err(fault),
            _ => Ok(found),
        }
    }

    /// Fails if freed segments require a checkpoint that is missing.
    fn check_coverage(&self, files: &Files, newest: Option<&Summary>) -> Result<(), JournalError> {
        // The block up to which a checkpoint must replace the log. It is 1 if no segment was freed.
        let covers = files.covers();
        let first = files.segments.first().map(|segment| &segment.header);
        let lost = match newest {
            Some(newest) => newest.block < covers,
            // The first segment is gone, and a checkpoint file exists that may have replaced it.
            None => {
                covers > 1
                    || (self.exist.contains(&true) && first.is_some_and(|header| header.first > 1))
            }
        };

        if lost {
            let covers = covers.max(first.map_or(1, |header| header.first));
            return Err(JournalError::CheckpointLost { covers });
        }
        Ok(())
    }
}

/// Reads a checkpoint's header. As with segments, the file is synced and read past the cache, so
/// that recovery relies only on what is on the disk.
fn read_header(disk: &mut Disk<'_>, name: FileName) -> Result<Bytes, JournalError> {
    disk.run(DiskOp::Sync { name })?;
    disk.run(DiskOp::Uncache { name })?;
    disk.read(name, 0, UNIT as u32)
}

/// Reads up to `length` bytes of a file, in several reads if necessary.
fn read_all(
    disk: &mut Disk<'_>,
    name: FileName,
    from: u64,
    length: u64,
) -> Result<Vec<u8>, JournalError> {
    let mut bytes = Vec::with_capacity(length as usize);
    while (bytes.len() as u64) < length {
        let step = (length - bytes.len() as u64).min(u64::from(READ_BYTES)) as u32;
        let part = disk.read(name, from + bytes.len() as u64, step)?;
        if part.is_empty() {
            break;
        }
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}

/// Checks that a segment which the checkpoint needs is present and matches it.
///
/// The blocks that the checkpoint covers are read too, with `always_read` or if the file is
/// truncated. They are also read if the checkpoint lists entries by sequence only, as old formats
/// do. Those entries are then added to `replay_state`.
fn check_held_segment(
    disk: &mut Disk<'_>,
    segments: &[FoundSegment],
    held: &HeldSegment,
    has_covered_blocks: bool,
    always_read: bool,
    replay_state: &mut ReplayState,
) -> Result<(), JournalError> {
    let name = FileName::Segment(held.id);
    let damage = |offset, what: &str, replay_state: &ReplayState| {
        Err(damaged(name, offset, what.into(), replay_state))
    };
    let Some(segment) = segments.iter().find(|segment| segment.header.id == held.id) else {
        return damage(
            0,
            "the segment is missing or blank, but the checkpoint references messages in it",
            replay_state,
        );
    };

    let SegmentHeader { salt, run, .. } = segment.header;
    if salt != held.salt {
        return damage(0, "the segment does not match the checkpoint", replay_state);
    }

    // Nothing depends on the metadata of a cold segment, and its bodies are verified when they are
    // read.
    if held.end == COLD_END {
        let what = "the segment is truncated, but the checkpoint references messages in it";
        return if segment.is_truncated() {
            damage(segment.size, what, replay_state)
        } else {
            Ok(())
        };
    }

    let mut offset = UNIT;
    let mut found = 0;
    let mut next = None;
    let mut window = Window::default();
    let must_read =
        has_covered_blocks && (always_read || held.listed > 0 || segment.is_truncated());

    // Blocks follow one another without a gap.
    while must_read && next.is_none_or(|next| next < held.end) {
        let bytes = window.bytes(disk, name, offset, HEADER as u32)?;
        let Some((header, _)) = BlockHeader::decode(&bytes, salt) else {
            return damage(
                offset,
                "a block that the checkpoint covers cannot be read",
                replay_state,
            );
        };
        if header.run != run
            || header.number != next.unwrap_or(header.number)
            || header.number >= held.end
        {
            return damage(
                offset,
                "a block that the checkpoint covers is missing",
                replay_state,
            );
        }

        let meta = window.bytes(disk, name, offset + HEADER as u64, header.meta)?;
        if !BlockHeader::meta_matches(&bytes, &meta, salt)
            || offset + u64::from(header.length) > segment.size
        {
            return damage(
                offset,
                "a block that the checkpoint covers cannot be read",
                replay_state,
            );
        }

        window.adapt_to(&header);
        let content = content_at(held.id, offset, &header);
        if held.listed > 0 {
            found += replay_state
                .fill(&meta, content)
                .map_err(|_| unknown_record(held.id, header.number))?;
        }
        next = Some(header.number + 1);
        offset += header.padded();
    }

    if found != held.listed {
        return damage(
            offset,
            "the segment lacks messages that the checkpoint references",
            replay_state,
        );
    }
    Ok(())
}
