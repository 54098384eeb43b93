//! The Relocations record, which holds consecutive relocations from one queue to another. Each is
//! written as its difference from the one before, so a restore takes a few bytes per message.

use super::{
    Record, close, code, flag_if, open, put_head, put_overlay, read_head, read_key, read_overlay,
    unzigzag, zigzag,
};
use crate::bytes_io::{Malformed, Reader, put_u32, put_u64s, put_varint};
use packhorse_model::{ContentFormat, EntryKey, Head, HeadFlags, Overlay};
use packhorse_store::Op;

// The flags of a relocation say which fields differ from those of the previous one.
const PROPERTIES: u8 = 1;
const COUNTS: u8 = 2;
const OVERLAY: u8 = 4;

/// The fields of an [`Op::Relocate`].
#[derive(Clone, Copy)]
pub(super) struct Relocation<'a> {
    pub(super) from: EntryKey,
    to: EntryKey,
    head: Head,
    deliveries: u32,
    attempts: u32,
    overlay: &'a Overlay,
}

impl Relocation<'_> {
    pub(super) fn of(op: &Op) -> Option<Relocation<'_>> {
        let Op::Relocate {
            from,
            to,
            head,
            deliveries,
            attempts,
            overlay,
        } = op
        else {
            return None;
        };

        Some(Relocation {
            from: *from,
            to: *to,
            head: *head,
            deliveries: *deliveries,
            attempts: *attempts,
            overlay,
        })
    }

    /// Returns whether `op` can follow this relocation in a Relocations record.
    pub(super) fn shares_queues_with(&self, op: &Op) -> bool {
        Relocation::of(op).is_some_and(|next| {
            next.from.queue == self.from.queue && next.to.queue == self.to.queue
        })
    }

    /// Appends a Relocate record.
    pub(super) fn put_alone(&self, out: &mut Vec<u8>) {
        let start = open(out, code::RELOCATE, super::OVERLAY);
        self.put_whole(out);
        close(out, start);
    }

    /// Appends a Relocations record with this relocation and those that follow it.
    pub(super) fn put_with<'a>(
        &'a self,
        out: &mut Vec<u8>,
        following: impl Iterator<Item = Relocation<'a>>,
    ) {
        let start = open(out, code::RELOCATIONS, 0);
        let count_at = out.len();
        put_u32(out, 0);
        self.put_whole(out);

        let mut count = 0u32;
        let mut previous: Relocation<'a> = *self;
        for next in following {
            next.put_difference(out, &previous);
            previous = next;
            count += 1;
        }

        out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
        close(out, start);
    }

    fn put_whole(&self, out: &mut Vec<u8>) {
        let Relocation { from, to, .. } = self;
        put_u64s(out, &[from.queue.0, from.sequence, to.queue.0, to.sequence]);
        put_head(out, &self.head);
        put_u32(out, self.deliveries);
        put_u32(out, self.attempts);
        put_overlay(out, self.overlay);
    }

    fn put_difference(&self, out: &mut Vec<u8>, previous: &Relocation<'_>) {
        let head = &self.head;
        let unchanged_head = Head {
            arrived_ms: head.arrived_ms,
            ..previous.head
        };
        let has_properties = *head != unchanged_head;
        let has_counts =
            self.deliveries != previous.deliveries || self.attempts != previous.attempts;
        let has_overlay = self.overlay != previous.overlay;

        out.push(
            flag_if(has_properties, PROPERTIES)
                | flag_if(has_counts, COUNTS)
                | flag_if(has_overlay, OVERLAY),
        );
        put_step(out, previous.from.sequence, self.from.sequence);
        put_step(out, previous.to.sequence, self.to.sequence);
        put_step(out, previous.head.arrived_ms, head.arrived_ms);

        if has_properties {
            put_varint(out, head.ttl_ms.into());
            put_varint(out, head.message_format.into());
            out.extend_from_slice(&[head.priority, head.flags.0, head.format as u8]);
        }
        if has_counts {
            put_varint(out, self.deliveries.into());
            put_varint(out, self.attempts.into());
        }
        if has_overlay {
            put_overlay(out, self.overlay);
        }
    }
}

fn put_step(out: &mut Vec<u8>, previous: u64, next: u64) {
    put_varint(out, zigzag(next.wrapping_sub(previous) as i64));
}

fn read_step(reader: &mut Reader<'_>, previous: u64) -> Result<u64, Malformed> {
    Ok(previous.wrapping_add_signed(unzigzag(reader.varint()?)))
}

/// Reads the relocations of a record one by one.
pub(super) struct Relocations<'a> {
    reader: Reader<'a>,
    /// How many relocations follow the current one.
    remaining: u32,
    from: EntryKey,
    to: EntryKey,
    head: Head,
    deliveries: u32,
    attempts: u32,
    overlay: Overlay,
}

impl<'a> Relocations<'a> {
    /// Reads a whole relocation, which `remaining` differences follow.
    pub(super) fn new(mut reader: Reader<'a>, remaining: u32) -> Result<Self, Malformed> {
        Ok(Relocations {
            from: read_key(&mut reader)?,
            to: read_key(&mut reader)?,
            head: read_head(&mut reader)?,
            deliveries: reader.u32()?,
            attempts: reader.u32()?,
            overlay: read_overlay(&mut reader)?,
            remaining,
            reader,
        })
    }

    pub(super) fn current(&self) -> Record<'a> {
        Record::Relocate {
            from: self.from,
            to: self.to,
            head: self.head,
            deliveries: self.deliveries,
            attempts: self.attempts,
            overlay: Box::new(self.overlay.clone()),
        }
    }

    /// Reads the next relocation. Returns whether there was one.
    pub(super) fn advance(&mut self) -> Result<bool, Malformed> {
        if self.remaining == 0 {
            return Ok(false);
        }
        self.remaining -= 1;

        let reader = &mut self.reader;
        let flags = reader.u8()?;
        if flags & !(PROPERTIES | COUNTS | OVERLAY) != 0 {
            return Err(Malformed);
        }

        self.from.sequence = read_step(reader, self.from.sequence)?;
        self.to.sequence = read_step(reader, self.to.sequence)?;
        self.head.arrived_ms = read_step(reader, self.head.arrived_ms)?;

        if flags & PROPERTIES != 0 {
            self.head.ttl_ms = reader.varint32()?;
            self.head.message_format = reader.varint32()?;
            self.head.priority = reader.u8()?;
            self.head.flags = HeadFlags(reader.u8()?);
            self.head.format = ContentFormat::from_code(reader.u8()?).ok_or(Malformed)?;
        }
        if flags & COUNTS != 0 {
            self.deliveries = reader.varint32()?;
            self.attempts = reader.varint32()?;
        }
        if flags & OVERLAY != 0 {
            self.overlay = read_overlay(reader)?;
        }
        Ok(true)
    }
}
