//! A row of `ref` without its content.

use super::block::Change;
use super::reader::{Reader, damaged, parse_row};
use super::recovered::content;
use crate::codec::{Binary, Hex, StoredOverlay};
use crate::{Error, Param};
use bytes::Bytes;
use packhorse_model::{EntryKey, Head, QueueId, Sequence};
use packhorse_store::{Blame, OriginRun, RecoveredEntry, Run};
use serde::Deserialize;
use std::ops::RangeInclusive;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// The columns of `ref` that are at their defaults for most messages.
#[derive(Default, Deserialize)]
struct Details {
    volatile: bool,
    held: bool,
    moving: bool,
    deliveries: u32,
    attempts: u32,
    body: Option<i64>,
    blame: Option<u32>,
    marked_ms: Option<i64>,
    route: Option<Hex<Bytes>>,
    origin_offset: Option<i64>,
    overlay: Option<StoredOverlay>,
}

/// What a restart can change about a message.
struct Restarted {
    deliveries: u32,
    blame: Option<u32>,
}

impl Details {
    /// Returns the delivery count and the blame that the message has after a restart. `marked` says
    /// whether a dispatch mark covers the message.
    fn after_restart(&self, marked: bool, crashed_ms: Option<u64>) -> Restarted {
        // A message that is suspected of causing a crash is only dispatched under an exact mark.
        let is_suspect = self.blame.is_some();
        let was_delivered = if is_suspect {
            self.marked_ms.is_some()
        } else {
            marked
        };
        let interrupted = packhorse_store::after_interruption(self.deliveries, self.attempts);
        let deliveries = if was_delivered {
            interrupted
        } else {
            self.deliveries
        };

        let blame = match (crashed_ms, self.blame) {
            (Some(crashed_ms), Some(blame)) => {
                let marked_ms = self.marked_ms.map(i64::cast_unsigned);
                Some(Blame(blame).after_crash(marked_ms, crashed_ms).0)
            }
            // A message that may have been out during the crash becomes a suspect.
            (Some(_), None) if marked => Some(0),
            _ => None,
        };

        Restarted { deliveries, blame }
    }
}

pub(super) struct Message {
    pub(super) entry: RecoveredEntry,
    details: Details,
}

impl Message {
    pub(super) fn key_of(row: &Row) -> EntryKey {
        EntryKey {
            queue: QueueId(row.get::<_, i64>(0) as u64),
            sequence: row.get::<_, i64>(1) as u64,
        }
    }

    /// Parses a row of `packhorse.scan` or `packhorse.scan_range`. Its columns are the queue, the
    /// sequence number, the head, the length, and the details as JSON.
    pub(super) fn parse(row: &Row) -> Result<Message, Error> {
        let key = Message::key_of(row);
        let head = Head::decode(row.get(2))
            .ok_or_else(|| damaged("ref", format_args!("invalid head of {key}")))?;
        let mut details: Details = match row.get::<_, Option<&str>>(4) {
            Some(json) => parse_row("ref", json)?,
            None => Details::default(),
        };

        let entry = RecoveredEntry {
            key,
            head,
            content: content(details.body, row.get::<_, i64>(3) as u64),
            deliveries: details.deliveries,
            attempts: details.attempts,
            suspect: None,
            overlay: details.overlay.take().map(StoredOverlay::recover),
        };
        Ok(Message { entry, details })
    }

    /// Reads the first `count` messages of a range, of one level or of all.
    pub(super) async fn read(
        reader: &mut Reader,
        queue: QueueId,
        level: Option<u8>,
        range: RangeInclusive<Sequence>,
        count: u32,
    ) -> Result<Vec<Message>, Error> {
        let first = i64::try_from(*range.start()).unwrap_or(i64::MAX);
        let last = i64::try_from(*range.end()).unwrap_or(i64::MAX);
        let params: [Param<'_>; _] = [
            (&(queue.0 as i64), Type::INT8),
            (&level.map(i16::from), Type::INT2),
            (&first, Type::INT8),
            (&last, Type::INT8),
            (&i64::from(count), Type::INT8),
        ];

        // The reader binds `$1` to the node, and `params` from `$4` on.
        let sql = "SELECT * FROM packhorse.scan_range($1, $4, $5, $6, $7, $8)";
        let rows = reader.query(sql, &params).await?;
        rows.iter().map(Message::parse).collect()
    }

    pub(super) fn is_volatile(&self) -> bool {
        self.details.volatile
    }

    pub(super) fn is_held(&self) -> bool {
        self.details.held
    }

    /// Returns whether consumers cannot get the message, because a branch holds it or it is leaving
    /// its queue.
    fn is_withheld(&self) -> bool {
        self.details.held
            || self.details.moving
            || self
                .entry
                .overlay
                .as_ref()
                .is_some_and(|overlay| overlay.leaves())
    }

    /// Returns whether a start may leave the message in a page.
    pub(super) fn is_pageable(&self) -> bool {
        !self.is_withheld() && !self.details.volatile && self.details.blame.is_none()
    }

    pub(super) fn origin(&self) -> Option<OriginRun> {
        let Hex(route) = self.details.route.as_ref()?;
        let offset = self.details.origin_offset?;

        let sequence = self.entry.key.sequence;
        let origin_sequence = sequence.wrapping_add_signed(offset);
        Some(Run::single(sequence, origin_sequence, route.clone()))
    }

    /// Updates the message's delivery count and its blame for crashes after a restart. `marked`
    /// says that it may have been delivered. Returns the change to its row, if any.
    pub(super) fn restart(&mut self, marked: bool, crashed_ms: Option<u64>) -> Option<Change> {
        let row = &self.details;
        let Restarted { deliveries, blame } = if self.is_withheld() {
            Restarted {
                deliveries: row.deliveries,
                blame: None,
            }
        } else {
            row.after_restart(marked, crashed_ms)
        };
        // The change also clears an exact mark.
        let has_changed =
            deliveries != row.deliveries || blame != row.blame || row.marked_ms.is_some();

        self.entry.deliveries = deliveries;
        self.entry.suspect = blame.map(Blame);
        self.details.blame = blame;

        if has_changed {
            Some(Change::Restart { deliveries, blame })
        } else {
            None
        }
    }
}
