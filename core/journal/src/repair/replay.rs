//! Replays a damaged log: applies every readable block in order, and records the gaps between them.

use super::blocks::{Block, Blocks};
use super::layout::{Layout, SegmentFile};
use super::source::Source;
use super::{Findings, Gap, Messages, Sequences};
use crate::block::UNIT;
use crate::checkpoint::{Header, HeldSegment};
use crate::compaction::COLD_RUN;
use crate::error::JournalError;
use crate::index::Place;
use crate::io::FileName;
use crate::record::{RunEnd, start_meta};
use crate::recover::Replayed;
use crate::replay_state::ReplayState;
use crate::replay_state::tolerant::Tolerance;
use crate::transactions::ApplyError;
use packhorse_model::SortedSet;
use packhorse_store::{RESERVE, Remember};
use std::ops::Bound;

/// Whether a replay takes messages from the copies that compaction has written to cold segments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ColdCopies {
    Skip,
    Apply,
}

/// Replays all that is readable, and adds the gaps and their consequences to `findings`.
pub(super) fn replay(
    source: &mut Source<'_>,
    layout: &Layout,
    findings: &mut Findings,
) -> Result<Replayed, JournalError> {
    let before = findings.clone();
    let replayed = replay_once(source, layout, findings, ColdCopies::Skip)?;
    if layout.checkpoint.is_some() || findings.gaps.is_empty() {
        return Ok(replayed);
    }

    // Replay again with the copies in cold segments. Without a checkpoint nothing says which of
    // them are still live, so acknowledged messages may return. But the log has gaps, and a copy
    // may be all that is left of a message.
    drop(replayed);
    *findings = before;
    replay_once(source, layout, findings, ColdCopies::Apply)
}

/// Loads the checkpoint, if one is usable, and applies every readable block after it. Each break in
/// the chain of blocks is added to `findings` as a gap.
fn replay_once(
    source: &mut Source<'_>,
    layout: &Layout,
    findings: &mut Findings,
    copies: ColdCopies,
) -> Result<Replayed, JournalError> {
    let (checkpoint, mut replay_state) = match layout.load_checkpoint(source) {
        Some((header, mut replay_state, held)) => {
            find_listed(source, layout, &held, &mut replay_state)?;
            rebuild_pages(source, layout, &header, &mut replay_state, findings)?;
            (Some(header), replay_state)
        }
        None => (None, ReplayState::new(Remember::unexpiring())),
    };

    let position = checkpoint.map(|header| header.position);
    let start = position.map_or(Place::default(), |position| position.place);
    let mut next_block = position.map_or(1, |position| position.block + 1);
    let mut chain = position.map_or(0, |position| position.chain);
    let mut run = position.map_or(0, |position| position.run);
    let mut time = position.map(|position| (position.broker_ms, position.wall_ms));
    let last_checkpointed = checkpoint.map_or(0, |header| header.seen);
    // The highest block that is known to have been written.
    let mut highest_written = last_checkpointed.max(layout.head.map_or(0, |head| head.block));
    let mut tolerance = Tolerance::new(&replay_state);
    let mut corrected = Vec::new();

    for file in layout.segments.range(start.segment..).map(|(_, file)| file) {
        if let Some(header) = file.header
            && header.starts_run
        {
            highest_written = highest_written.max(header.first - 1);
        }
        let offset = if file.id == start.segment {
            start.offset.into()
        } else {
            UNIT
        };
        for_each_block(source, layout, file, offset, &mut |source, block| {
            let header = block.header;
            if header.run == COLD_RUN {
                if copies == ColdCopies::Apply
                    && let Some(meta) = block.meta
                {
                    replay_state.apply_copies(&meta, block.content, &mut tolerance)?;
                }
                return Ok(());
            }

            highest_written = highest_written.max(header.number);
            // Skip a block whose number was already applied, unless it is from a later run. Such a
            // run reuses the numbers of the blocks that it has discarded.
            if header.number < next_block && header.run <= run {
                return Ok(());
            }
            let Some(meta) = block.meta else {
                return Ok(());
            };

            if header.number != next_block || header.previous != chain {
                let first_block = next_block.min(header.number);
                let from_ms = time.map(|(_, wall_ms)| wall_ms);
                let last_block = Some(first_block.max(header.number - 1));
                findings.gaps.push(Gap {
                    first_block,
                    last_block,
                    from_ms,
                    until_ms: Some(header.wall_ms),
                });
                tolerance.on_gap(next_block > last_checkpointed);
            }
            if block.corrected {
                corrected.push((file.id, block.offset));
            }

            next_block = header.number + 1;
            chain = block.sum;
            run = header.run;
            time = Some((header.broker_ms, header.wall_ms));
            replay_state.apply_tolerantly(
                &meta,
                block.content,
                &mut |extent| layout.read_page(source, extent),
                &mut tolerance,
            )
        })?;
    }

    // The log ends too early, or without HEAD that cannot be ruled out.
    if next_block <= highest_written || layout.head.is_none() {
        findings.gaps.push(Gap {
            first_block: next_block,
            last_block: None,
            from_ms: time.map(|(_, wall_ms)| wall_ms),
            until_ms: None,
        });
        tolerance.on_gap(next_block > last_checkpointed);
    }

    if !findings.gaps.is_empty() {
        reconcile_gaps(&mut replay_state, &mut tolerance, findings);
    }

    findings.problems.append(&mut tolerance.problems);
    Ok(Replayed {
        replay_state,
        time,
        torn: None,
        corrected,
    })
}

/// Makes the replay state consistent, and reports the sequences that the gaps may have held.
fn reconcile_gaps(
    replay_state: &mut ReplayState,
    tolerance: &mut Tolerance,
    findings: &mut Findings,
) {
    let renamed = replay_state.reconcile(tolerance);
    for (id, first, last) in tolerance.skipped_sequences(replay_state) {
        let id = renamed.get(&id).copied().unwrap_or(id);
        if replay_state.has_queue(id) {
            findings.possibly_lost.push(Sequences {
                queue: replay_state.queue_name(id).clone(),
                first,
                last,
            });
        }
    }
}

/// Applies what a start applies, so that dispatched messages count a delivery and unfinished
/// transactions are dropped.
pub(super) fn end_run(
    replay_state: &mut ReplayState,
    source: &mut Source<'_>,
    layout: &Layout,
) -> Result<(), JournalError> {
    replay_state
        .apply_with(
            &start_meta(0, RESERVE, RunEnd::Stop),
            Place::default(),
            &mut |extent| layout.read_page(source, extent),
        )
        .map_err(|error| failure(error, FileName::Store))
}

/// The error for what cannot be skipped: a record of a newer format, or a page that was readable a
/// moment ago.
pub(super) fn failure(error: ApplyError, file: FileName) -> JournalError {
    match error {
        ApplyError::Page { place, what, .. } => JournalError::Fault {
            op: "read again",
            path: FileName::Segment(place.segment).to_string(),
            error: what,
        },
        _ => JournalError::other_format(file, "an unknown record".into()),
    }
}

/// Visits the blocks of a segment from `offset` on, except those that a later start has discarded.
fn for_each_block(
    source: &mut Source<'_>,
    layout: &Layout,
    file: &SegmentFile,
    offset: u64,
    visit: &mut dyn FnMut(&mut Source<'_>, Block) -> Result<(), ApplyError>,
) -> Result<(), JournalError> {
    let Some(salt) = file.salt(source) else {
        return Ok(());
    };

    let mut later = layout
        .segments
        .range((Bound::Excluded(file.id), Bound::Unbounded))
        .filter_map(|(_, file)| file.header);
    let limit = later
        .find(|header| header.starts_run)
        .map_or(u64::MAX, |header| header.first);

    let mut blocks = Blocks::new(*file, salt, offset);
    while let Some(block) = blocks
        .next(source)
        .filter(|block| block.header.run == COLD_RUN || block.header.number < limit)
    {
        visit(source, block).map_err(|error| failure(error, file.name))?;
    }
    Ok(())
}

/// Finds the entries that a checkpoint of format 6 or older lists by sequence only.
fn find_listed(
    source: &mut Source<'_>,
    layout: &Layout,
    held: &[HeldSegment],
    replay_state: &mut ReplayState,
) -> Result<(), JournalError> {
    for held in held.iter().filter(|held| held.listed > 0) {
        let Some(file) = layout.segments.get(&held.id) else {
            continue;
        };
        for_each_block(source, layout, file, UNIT, &mut |_, block| {
            if let Some(meta) = block.meta
                && block.header.number < held.end
            {
                replay_state.fill(&meta, block.content)?;
            }
            Ok(())
        })?;
    }
    replay_state.add_unlocated_listed();
    Ok(())
}

/// Replaces damaged pages by replaying the segments from their oldest body up to the page itself.
fn rebuild_pages(
    source: &mut Source<'_>,
    layout: &Layout,
    checkpoint: &Header,
    replay_state: &mut ReplayState,
    findings: &mut Findings,
) -> Result<(), JournalError> {
    let pages = replay_state.take_damaged_pages(&mut |extent| layout.read_page(source, extent));
    let mut segments = SortedSet::new();
    for (id, page) in &pages {
        let place = page.extent.place;
        let queue = replay_state.queue_name(*id).clone();
        let file = FileName::Segment(place.segment);
        let what = page.describe_damage(&queue);
        let problem = format!("{file} is damaged at byte {}: {what}", place.offset);
        if !findings.problems.contains(&problem) {
            findings.problems.push(problem);
        }

        findings.rebuilt.push(Messages {
            queue,
            branch: None,
            first: page.members.first(),
            last: page.members.last(),
            count: page.members.len() as u64,
        });

        let oldest = page
            .pins()
            .map(|used| used.segment)
            .fold(place.segment, u32::min);
        let newest = page
            .pins()
            .map(|used| used.segment)
            .fold(place.segment, u32::max);
        segments.extend(layout.segments.range(oldest..=newest).map(|(id, _)| *id));
    }

    let mut history = ReplayState::new(Remember::default());
    let mut tolerance = Tolerance::new(&history);
    // This replay begins in the middle of the log, so all that precedes it counts as a gap.
    let follows_checkpoint = false;
    tolerance.on_gap(follows_checkpoint);
    for file in segments.iter().map(|id| &layout.segments[id]) {
        for_each_block(
            source,
            layout,
            file,
            UNIT,
            &mut |_, block| match block.meta {
                Some(meta) if block.header.run == COLD_RUN => {
                    history.apply_copies(&meta, block.content, &mut tolerance)
                }
                Some(meta) if block.header.number <= checkpoint.position.block => {
                    history.apply_tolerantly(&meta, block.content, &mut |_| None, &mut tolerance)
                }
                _ => Ok(()),
            },
        )?;
        history.trim_to(&pages);
    }

    replay_state.replace_pages(&pages, &mut history);
    Ok(())
}
