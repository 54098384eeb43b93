//! Corrupts the journal on a simulated disk: unconfirmed blocks, message bodies, and the headers of confirmed blocks.
//!
//! Like a forensic tool, this module parses the files itself, following `docs/formats/journal.md`.

use crate::draw::Draw;
use crate::message::find_bodies;
use crate::topics::{PUBLISHER, identify_published};
use packhorse_history::MessageId;
use packhorse_journal::FileName;
use packhorse_journal::sim::SimDisk;
use std::ops::Range;

const UNIT: usize = 4096;
const HEADER: usize = 64;
/// Offset of the salt in a segment's header.
const SALT: usize = 36;

/// Codes of the records that begin a batch, and that describe an index page.
const BATCH: u8 = 64;
const PAGE: u8 = 28;

/// The position and header fields of a block in a segment file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block {
    name: FileName,
    offset: usize,
    length: usize,
    meta: usize,
    pub(crate) number: u64,
    /// The highest block number that was durable when this block was written.
    pub(crate) durable: u64,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Returns the blocks of all segments, sorted by number.
pub(crate) fn blocks(disk: &SimDisk) -> Vec<Block> {
    let mut all = Vec::new();
    for name in disk.names() {
        if matches!(name, FileName::Segment(_))
            && let Some(bytes) = disk.content(name)
            && bytes.len() > UNIT
            && bytes.starts_with(b"phSEGMNT")
        {
            all.extend(blocks_of_segment(name, bytes));
        }
    }

    all.sort_by_key(|block| block.number);
    all
}

/// Returns the valid blocks at the start of a segment file.
fn blocks_of_segment(name: FileName, bytes: &[u8]) -> Vec<Block> {
    let run = u32_at(bytes, 40);
    let first = u64_at(bytes, 48);
    let salt = u32_at(bytes, SALT);

    let mut blocks = Vec::new();
    let mut offset = UNIT;
    let mut next: Option<u64> = None;
    while offset + HEADER <= bytes.len() {
        let block = &bytes[offset..];
        let number = u64_at(block, 8);
        let length = u32_at(block, 40) as usize;

        // Leftovers from an earlier use of the file have another run number, or a block number out of sequence.
        let fits = block.starts_with(b"phBK")
            && u32_at(block, 4) == run
            && length >= HEADER
            && length <= block.len();
        // A header that was corrupted earlier cannot be trusted.
        let whole = crc32c::crc32c_append(salt, &block[..HEADER - 4]) == u32_at(block, HEADER - 4);
        let in_sequence = number >= first && next.is_none_or(|next| next == number);
        if !fits || !whole || !in_sequence {
            break;
        }

        blocks.push(Block {
            name,
            offset,
            length,
            meta: u32_at(block, 44) as usize,
            number,
            durable: u64_at(block, 16),
        });
        next = Some(number + 1);
        offset += length.next_multiple_of(UNIT);
    }
    blocks
}

/// Returns the highest block number that a later block records as durable.
pub(crate) fn proven(blocks: &[Block]) -> u64 {
    blocks.iter().map(|block| block.durable).max().unwrap_or(0)
}

fn flip(disk: &mut SimDisk, name: FileName, offset: usize, bit: u8) {
    disk.damage(name, offset, |bytes| bytes[0] ^= 1 << bit);
}

/// Removes the record of completed flushes. A real write tears only before its flush ends, so `HEAD` never names a torn
/// block.
pub(crate) fn forget_flushes(disk: &mut SimDisk) {
    disk.plant(FileName::Head, None);
}

/// Corrupts one bit, or some bytes of one sector, in a block above `durable`, the last block reported as durable.
/// Returns the messages whose bodies were hit, or `None` if there is no such block. Recovery keeps a block with one
/// wrong bit, including its transactions, and loses only the body that was hit.
pub(crate) fn flip_tail(
    disk: &mut SimDisk,
    durable: u64,
    one_bit: bool,
    draw: &mut Draw,
) -> Option<Vec<MessageId>> {
    let tail: Vec<Block> = blocks(disk)
        .into_iter()
        .filter(|block| block.number > durable)
        .collect();
    if tail.is_empty() {
        return None;
    }

    let block = tail[draw.below(tail.len())];
    let at = draw.below(block.length);
    disk.write_back(block.name);

    let messages = messages_in(&disk.content(block.name)?[block.offset..]);
    let messages_hit = |count: usize| {
        let overlapping = messages
            .iter()
            .filter(|(range, _)| range.start < at + count && at < range.end);
        overlapping.map(|(_, id)| *id).collect()
    };

    if one_bit {
        flip(disk, block.name, block.offset + at, draw.range(0, 7) as u8);
        return Some(messages_hit(1));
    }

    // The damage stays within one sector of the block.
    let count = (draw.range(4, 64) as usize)
        .min(512 - at % 512)
        .min(block.length - at)
        .max(1);
    let mask = draw.range(1, 127) as u8 | 0x80;
    disk.damage(block.name, block.offset + at, |bytes| {
        for byte in &mut bytes[..count] {
            *byte ^= mask;
        }
    });
    Some(messages_hit(count))
}

/// Returns the byte range and id of each intact message in the block at the start of `bytes`.
///
/// Every record that stores a message has its offset, length and CRC as adjacent fields. The CRC tells those from other
/// fields, so the layouts of the records need not be known.
fn messages_in(bytes: &[u8]) -> Vec<(Range<usize>, MessageId)> {
    let content = HEADER + u32_at(bytes, 44) as usize;
    let mut records = bytes.get(HEADER..content).unwrap_or_default();
    let mut batch = content..content;
    let mut messages = Vec::new();

    while records.len() >= 8
        && let Some((record, rest)) = records.split_at_checked((u32_at(records, 4) as usize).max(8))
    {
        records = rest;
        match record[0] {
            BATCH if record.len() >= 12 => {
                batch = batch.end..batch.end + u32_at(record, 8) as usize
            }
            BATCH | PAGE => {}
            _ => {
                for fields in record.windows(12) {
                    messages.extend(message_at(bytes, &batch, fields));
                }
            }
        }
    }

    // The copies for several subscriptions may share their bytes.
    messages.sort_by_key(|(range, _)| range.start);
    messages.dedup();
    messages
}

/// Reads `fields` as the offset, length and CRC of a message in `batch`. Returns the message if the CRC matches.
fn message_at(
    block: &[u8],
    batch: &Range<usize>,
    fields: &[u8],
) -> Option<(Range<usize>, MessageId)> {
    let start = batch.start + u32_at(fields, 0) as usize;
    let range = start..start + u32_at(fields, 4) as usize;
    let message = block.get(range.clone())?;
    if range.end > batch.end || crc32c::crc32c(message) != u32_at(fields, 8) {
        return None;
    }

    Some((range, identify(message)?))
}

/// Returns the id of a stored message, unless it is one that no oracle judges.
fn identify(message: &[u8]) -> Option<MessageId> {
    let mut found = None;
    find_bodies(message, |_, _, id| found = Some(id));
    found.or_else(|| identify_published(message))
}

/// Zeroes the last block from a random 4 KiB boundary on, like a torn write. Returns false and does nothing if that
/// block is not above `durable`.
pub(crate) fn tear_tail(disk: &mut SimDisk, durable: u64, draw: &mut Draw) -> bool {
    let Some(block) = blocks(disk).pop().filter(|block| block.number > durable) else {
        return false;
    };
    // The tear starts no later than the last byte, so that some data is always lost.
    let from = draw.below(block.length) / UNIT * UNIT;
    let most = block.length - from;
    disk.write_back(block.name);
    disk.damage(block.name, block.offset + from, |bytes| {
        bytes[..most].fill(0)
    });
    true
}

/// Flips a bit in the file of a random large message, or truncates or deletes that file. Returns the message's id.
fn damage_large_file(disk: &mut SimDisk, draw: &mut Draw) -> Option<MessageId> {
    let files: Vec<FileName> = disk
        .names()
        .filter(|name| matches!(name, FileName::Large(_)))
        .collect();
    if files.is_empty() {
        return None;
    }

    let name = files[draw.below(files.len())];
    let mut ids = Vec::new();
    bodies_in(disk, name, 0, 0, &mut ids);
    let content = disk.content(name)?.to_vec();

    // A file that is still being written has no complete body. Its message is unconfirmed, so it is left alone.
    let id = *ids.first()?;
    match draw.range(0, 2) {
        // Skip the 80 bytes that hold the file header and the checksum of the first unit.
        0 => flip(
            disk,
            name,
            80 + draw.below(content.len() - 80),
            draw.range(0, 7) as u8,
        ),
        1 => disk.plant(name, Some(content[..draw.below(content.len())].to_vec())),
        _ => disk.plant(name, None),
    }
    Some(id)
}

/// Damages the file of a large message or, if there is none, flips a bit in a body in a block that is proven durable.
/// Returns the id of the damaged message.
pub(crate) fn flip_body(disk: &mut SimDisk, draw: &mut Draw) -> Option<MessageId> {
    if let Some(id) = damage_large_file(disk, draw) {
        return Some(id);
    }

    let all = blocks(disk);
    let safe = proven(&all);
    let mut bodies: Vec<(FileName, usize, usize, MessageId)> = Vec::new();

    // Prefer the newest blocks, whose messages are the most likely to be still queued.
    for block in all.iter().rev().filter(|block| block.number <= safe) {
        let content = block.offset + HEADER + block.meta;
        let end = block.offset + block.length;
        let bytes = disk.content(block.name)?.get(content..end)?;
        find_bodies(bytes, |at, length, id| {
            if at + length <= bytes.len() {
                bodies.push((block.name, content + at, length, id));
            }
        });
        if bodies.len() > 200 {
            break;
        }
    }

    if bodies.is_empty() {
        return None;
    }
    let (name, offset, length, id) = bodies[draw.below(bodies.len())];
    let at = offset + draw.below(length);
    let bit = draw.range(0, 7) as u8;
    flip(disk, name, at, bit);
    Some(id)
}

/// A bit that was flipped in a block's header or metadata. Several starts may miss it, because a block that a
/// checkpoint covers is read only if its segment holds messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flipped {
    name: FileName,
    /// The segment's salt, which changes when the file is reused.
    salt: u32,
    offset: usize,
    was: u8,
    bit: u8,
}

impl Flipped {
    /// Restores the byte, like an operator who has a backup of the file. Returns false if the flipped byte no longer
    /// exists.
    pub(crate) fn undo(self, disk: &mut SimDisk) -> bool {
        let there = disk.content(self.name).is_some_and(|content| {
            content.get(self.offset) == Some(&(self.was ^ (1 << self.bit)))
                && u32_at(content, SALT) == self.salt
        });
        if there {
            flip(disk, self.name, self.offset, self.bit);
        }
        there
    }
}

/// Flips a bit in the header or metadata of a block at or below `durable`, the last block reported as durable. Returns
/// `None` if there is no such block. Recovery must report the damage if a later block proves that the block was
/// durable. It may repair the last block, but must never discard it.
pub(crate) fn flip_header(disk: &mut SimDisk, durable: u64, draw: &mut Draw) -> Option<Flipped> {
    let all = blocks(disk);
    let confirmed: Vec<&Block> = all
        .iter()
        .rev()
        .filter(|block| block.number <= durable)
        .take(4)
        .collect();
    if confirmed.is_empty() {
        return None;
    }

    let block = confirmed[draw.below(confirmed.len())];
    let offset = block.offset + draw.below(HEADER + block.meta);
    let bit = draw.range(0, 7) as u8;

    let content = disk.content(block.name)?;
    let was = *content.get(offset)?;
    let flipped = Flipped {
        name: block.name,
        salt: u32_at(content, SALT),
        offset,
        was,
        bit,
    };
    flip(disk, block.name, offset, bit);
    Some(flipped)
}

/// Appends to `out` the ids of the messages whose bodies lie in a byte range of a file.
pub(crate) fn bodies_in(
    disk: &SimDisk,
    name: FileName,
    offset: u64,
    length: u32,
    out: &mut Vec<MessageId>,
) {
    let Some(bytes) = disk.content(name) else {
        return;
    };

    let from = (offset as usize).min(bytes.len());
    let to = (from + length as usize).min(bytes.len());
    // A large message's file holds one body, so damage anywhere in the file affects that message.
    let part = if matches!(name, FileName::Large(_)) {
        bytes
    } else {
        &bytes[from..to]
    };
    find_bodies(part, |_, _, id| out.push(id));

    // A topic's message has no mark to search for, so only the records of its block can locate it.
    for start in (UNIT..to).step_by(UNIT) {
        let block = &bytes[start..];
        if block.len() >= HEADER
            && block.starts_with(b"phBK")
            && from < start + u32_at(block, 40) as usize
        {
            for (range, id) in messages_in(block) {
                let is_inside = from <= start + range.start && start + range.end <= to;
                if is_inside && id.producer == PUBLISHER {
                    out.push(id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_history::FanOut;
    use packhorse_workload::topics::published;

    /// Builds a segment with one 4 KiB block for each of `numbers`.
    fn segment(numbers: &[u64]) -> Vec<u8> {
        let salt = 77u32;
        let run = 3u32;

        let mut bytes = vec![0; UNIT];
        bytes[..8].copy_from_slice(b"phSEGMNT");
        bytes[SALT..SALT + 4].copy_from_slice(&salt.to_le_bytes());
        bytes[40..44].copy_from_slice(&run.to_le_bytes());
        bytes[48..56].copy_from_slice(&numbers[0].to_le_bytes());

        for number in numbers {
            let mut block = vec![0; UNIT];
            block[..4].copy_from_slice(b"phBK");
            block[4..8].copy_from_slice(&run.to_le_bytes());
            block[8..16].copy_from_slice(&number.to_le_bytes());
            block[16..24].copy_from_slice(&(number - 1).to_le_bytes());
            block[40..44].copy_from_slice(&(HEADER as u32).to_le_bytes());

            let sum = crc32c::crc32c_append(salt, &block[..HEADER - 4]);
            block[HEADER - 4..HEADER].copy_from_slice(&sum.to_le_bytes());
            bytes.extend(block);
        }
        bytes
    }

    #[test]
    fn a_message_is_located_by_its_record_and_zeros_in_its_fields_are_no_other_message() {
        let stored = |number| [&[1][..], &[0; 20], &FanOut::body(number)].concat();
        let batches = [stored(32), stored(0)];

        let mut block = vec![0; HEADER];
        for message in &batches {
            let length = message.len() as u32;
            let crc = crc32c::crc32c(message);
            let enqueue = [1, 24, 0, length, crc, 0];
            let words = [
                &[u32::from(BATCH), 24, length, 0, 0, 0][..],
                &enqueue,
                &enqueue,
            ]
            .concat();
            block.extend(words.into_iter().flat_map(u32::to_le_bytes));
        }

        let first = block.len();
        let meta = (first - HEADER) as u32;
        block[44..48].copy_from_slice(&meta.to_le_bytes());
        block.extend(batches.concat());

        let second = first + batches[0].len();
        assert_eq!(
            messages_in(&block),
            [
                (first..second, published(32)),
                (second..block.len(), published(0))
            ]
        );
    }

    #[test]
    fn a_block_with_a_corrupt_header_is_not_mistaken_for_an_unconfirmed_one() {
        let name = FileName::Segment(5);
        let numbers = |disk: &SimDisk| {
            blocks(disk)
                .iter()
                .map(|block| block.number)
                .collect::<Vec<_>>()
        };

        for at in 0..HEADER {
            let mut disk = SimDisk::new(1);
            disk.plant(name, Some(segment(&[130, 131])));
            assert_eq!(numbers(&disk), [130, 131]);
            flip(&mut disk, name, UNIT + at, 3);
            assert_eq!(numbers(&disk), [0; 0], "byte {at}");
            assert!(
                flip_tail(&mut disk, 131, true, &mut Draw::new(1, 1)).is_none(),
                "byte {at}"
            );
        }
    }
}
