//! Last-value queues: of the ready messages with the same key, only the newest stays.
//!
//! The later position is the newer message, unless an operator has put it there by a retry, a move,
//! a replay or a restore. Then the times of their first arrivals decide. Nobody has asked for the
//! loser of that comparison to be deleted, so it becomes a dead letter.
//!
//! The age of a message that has come back through a dead-letter exchange is unknown, so it takes no part.

use super::cursor::Position;
use super::gate::Gate;
use super::index::{Index, Prefixes};
use super::paged_keys::PagedKeys;
use super::scan::{Contents, Pause, SCAN_STEPS, Scan};
use super::{Digest, Matcher, Matching};
use crate::consumers::Consumers;
use crate::context::Context;
use crate::discard::DiscardReason;
use crate::dispatch::Progress;
use crate::entries::Entries;
use crate::footprint::Lazy;
use crate::history::NONE;
use crate::relocate::{Cause, Relocations};
use crate::retention::Remover;
use alloc::string::String;
use packhorse_model::{QueueKind, Reason, Seed};
use packhorse_selector::{Field, Value};

/// Times that are this close count as equal. A conversion between the clocks rounds twice.
const CLOCK_ERROR_MS: u64 = 2;
/// The detail of a dead letter that has lost to a message with the same key.
const SUPERSEDED_DETAIL: &str = "the last-value queue has a newer message with the same key";

#[derive(Debug)]
pub(super) struct LastValues {
    key: String,
    pub(super) index: Index<Prefixes>,
    paged: PagedKeys,
    /// An indexed entry that cannot be compared until the page of the other one is loaded.
    undecided: Option<(Digest, Position)>,
    /// Waiting consumers get every arriving message, even one that a later one supersedes. This is
    /// set only if no superseded message was ready when they began to wait.
    delivers_superseded: bool,
}

impl LastValues {
    pub(super) fn page_out(&mut self, position: Position, length: u32) {
        if let Some(value) = self.index.take(position) {
            self.paged.insert(value, position, length);
        }
    }
}

/// Returns whether a paged key still describes its entry: the entry is ready, and has not been
/// redelivered. A redelivery can change the key, so such an entry is indexed anew.
fn is_unchanged(scan: &Scan<'_>, position: Position) -> bool {
    match scan.ready(position) {
        Some(slot) => slot.packed.history == NONE,
        None => scan.pager.contains(position.sequence()) && scan.may_be_ready(position),
    }
}

/// Hashes a last-value key together with its type. A selector's index may treat different values as
/// equal, but here that would delete a message.
fn digest(seed: Seed, value: Value<'_>) -> Option<Digest> {
    Some(match value {
        Value::Text(text) => seed.digest((0, text)),
        Value::Integer(number) => seed.digest((1, number)),
        Value::Float(number) => seed.digest((2, f64::from(number).to_bits())),
        Value::Double(number) => seed.digest((2, number.to_bits())),
        Value::Bool(value) => seed.digest((3, value)),
        Value::Null | Value::Other => return None,
    })
}

impl Matching {
    fn last_values(&self) -> Option<&LastValues> {
        self.matcher.as_ref()?.last_values.as_ref()
    }

    pub(crate) fn keeps_last_values(&self) -> bool {
        self.last_values().is_some()
    }

    #[inline]
    pub(crate) fn paged_key_bytes(&self) -> u64 {
        self.last_values()
            .map_or(0, |last_values| last_values.paged.memory_bytes())
    }

    /// Returns whether messages may be delivered before the superseded ones are removed.
    pub(crate) fn delivers_superseded(&self) -> bool {
        self.last_values()
            .is_some_and(|last_values| last_values.delivers_superseded)
    }

    pub(crate) fn set_delivers_superseded(&mut self, delivers_superseded: bool) {
        if let Some(matcher) = self.matcher_mut()
            && let Some(last_values) = &mut matcher.last_values
        {
            last_values.delivers_superseded = delivers_superseded;
        }
    }

    /// Returns whether a ready message may turn out to be superseded.
    pub(crate) fn may_supersede(&self) -> bool {
        self.last_values()
            .is_some_and(|last_values| last_values.index.frontier().is_some())
    }

    /// Rebuilds or removes the last-value index if the queue's key has changed.
    pub(super) fn configure_last_values(&mut self, entries: &Entries, consumers: &Consumers) {
        let applies = !entries.dead_letters()
            && matches!(
                entries.id().kind(),
                QueueKind::Queue | QueueKind::Subscription
            );
        let key = if applies {
            entries.policy().last_value_key.clone()
        } else {
            None
        };

        if key.as_ref() != self.last_values().map(|last_values| &last_values.key) {
            let mut index = Index::default();
            index.invalidate();
            self.require_matcher(entries, consumers).last_values = key.map(|key| LastValues {
                key,
                index,
                paged: PagedKeys::default(),
                undecided: None,
                delivers_superseded: false,
            });
        }
    }
}

/// Removes superseded messages. Nothing may be delivered before that is complete, except to
/// consumers that were already waiting.
///
/// The removal needs no flush: if a crash undoes it, the newer message is back as well and
/// supersedes again.
pub(crate) fn supersede(
    cx: &mut Context<'_, '_>,
    contents: &mut dyn Contents,
    relocations: &mut Lazy<Relocations>,
) -> Progress {
    if cx.entries.policy().keeps_superseded {
        return Progress::Done;
    }

    let mut steps = SCAN_STEPS;
    let seed = cx.entries.matching().seed();
    let depth = cx.entries.counts().live_count();
    let mut has_collected = false;

    loop {
        let (matcher, mut scan) = cx
            .entries
            .scan(contents, cx.turn.oldest_resident, &mut steps);
        let Some(Matcher {
            last_values,
            log,
            gate,
            ..
        }) = matcher
        else {
            break;
        };
        let Some(LastValues {
            key,
            index,
            paged,
            undecided,
            ..
        }) = last_values
        else {
            break;
        };

        // Stale keys are collected once per call.
        if !has_collected {
            has_collected = true;
            paged.collect(depth, |position| is_unchanged(&scan, position));
        }

        // Index the next entry, and look for another one with the same key.
        let field = Field::header(key).unwrap_or(Field::Property(key));
        let next = match undecided.take().filter(|(_, at)| scan.ready(*at).is_some()) {
            Some(resumed) => Ok(Some(resumed)),
            None => index.advance(
                |fields| {
                    if fields.has_returned() {
                        return None;
                    }
                    digest(seed, fields.get(field))
                },
                log,
                &mut scan,
                cx.out,
            ),
        };
        let (value, added) = match next {
            Ok(Some(added)) => added,
            Ok(None) => break,
            Err(Pause::Yield) => return Progress::OutOfBudget,
            Err(_) => return Progress::Blocked,
        };

        let paged_entry = paged
            .get(value)
            .filter(|(at, _)| *at != added && is_unchanged(&scan, *at));
        let resident_entry = index.other_entry(value, added);
        let Some(other) = resident_entry.or(paged_entry.map(|(at, _)| at)) else {
            continue;
        };

        let earlier = earlier_of(other, added, gate.as_deref(), &scan);
        let later = if earlier == added { other } else { added };
        match loser_of(earlier, later, &scan) {
            Some(Loser::Discard(position)) => {
                let paged_length = paged_entry.map(|(_, length)| length);
                discard_superseded(cx, position, paged_length);
            }
            Some(Loser::DeadLetter(position)) => {
                let cause = Cause::DeadLetter {
                    reason: Reason::Rejected,
                    detail: SUPERSEDED_DETAIL.into(),
                };
                let place = position.place_in(&cx.entries.base);
                relocations.divert(cx, position.level(), place, cause);
            }
            None => {
                scan.want_page(earlier);
                *undecided = Some((value, added));
                index.invalidate();
                return Progress::Blocked;
            }
        }
    }
    Progress::Done
}

/// What becomes of the older of two entries with the same key.
enum Loser {
    Discard(Position),
    DeadLetter(Position),
}

/// Returns which of two entries must go, or `None` if the `earlier` one must be loaded first.
fn loser_of(earlier: Position, later: Position, scan: &Scan<'_>) -> Option<Loser> {
    // An entry with an overlay is never paged out once it is indexed.
    let first_sent = |position: Position| {
        let history = scan.entries.history_of(scan.ready(position)?)?;
        scan.contents.first_sent(history.overlay.as_deref()?)
    };
    let Some((later_ms, later_sequence)) = first_sent(later) else {
        return Some(Loser::Discard(earlier));
    };

    let Some((earlier_ms, earlier_sequence)) = first_sent(earlier) else {
        let arrived_ms = scan.ready(earlier)?.packed.arrived_ms;
        let is_newer = later_ms > (arrived_ms + CLOCK_ERROR_MS).cast_signed();
        return Some(Loser::DeadLetter(if is_newer { earlier } else { later }));
    };

    // An operator has brought both. In their original order, they replace each other as they would
    // have done when they were sent.
    let is_in_order = if later_ms.abs_diff(earlier_ms) <= CLOCK_ERROR_MS {
        later_sequence >= earlier_sequence
    } else {
        later_ms > earlier_ms
    };
    Some(if is_in_order {
        Loser::Discard(earlier)
    } else {
        Loser::DeadLetter(later)
    })
}

/// Returns the entry that has come first. In a cluster, an entry that has passed another home node is
/// earlier than one that has not. Otherwise the sequence number decides.
#[inline]
fn earlier_of(a: Position, b: Position, gate: Option<&Gate>, scan: &Scan<'_>) -> Position {
    let precedes =
        |at: Position| gate.is_some_and(|gate| gate.precedes(scan.entries.origin(at.sequence())));
    match (precedes(a), precedes(b)) {
        (true, false) => a,
        (false, true) => b,
        _ if a.sequence() < b.sequence() => a,
        _ => b,
    }
}

/// Discards a superseded entry. A paged one needs no load, because `paged_length` gives the length
/// of its content.
#[inline]
fn discard_superseded(cx: &mut Context<'_, '_>, position: Position, paged_length: Option<u32>) {
    let level = position.level();
    let sequence = position.sequence();
    if let Some(length) = paged_length
        && cx.entries.is_paged(sequence)
    {
        cx.entries
            .paging()
            .restore_for_discard(level, sequence, length, cx.turn);
    }

    let place = position.place_in(&cx.entries.base);
    cx.entries.discard(
        level,
        place,
        DiscardReason::Superseded,
        &Remover::BROKER,
        cx.turn,
    );
    cx.entries.counts_mut().superseded += 1;
}
