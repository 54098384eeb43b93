//! Encodes transaction records (codes 8 to 13 and 25) and their operations. Checkpoints store
//! operations in the same form.
//!
//! This module must not know what effect an operation has.

use super::{
    BatchContent, close, code, flag_if, open, put_head, put_overlay, put_record, read_head,
    read_overlay,
};
use crate::bytes_io::{Malformed, Reader, crc, put_bytes, put_u32, put_u64, put_u64s};
use bytes::Bytes;
use packhorse_model::{
    BrokerId, ClientSession, DuplicateId, Head, LargeId, ProducerId, QueueId, Sequence, ShardId,
    Token, TxnId, Xid,
};
use packhorse_store::{
    Ahead, Body, Decide, Heuristic, HeuristicOutcome, Numbers, Op, PartTotals, Redelivery, Stored,
    TxnOp, TxnPart,
};
use std::cell::Cell;
use std::sync::Arc;

// Flags of a Commit record: which optional fields follow.
const TOKEN: u8 = 1;
const XID: u8 = 2;
/// Flag of a Decide or Heuristic record: the branch is committed.
const COMMIT: u8 = 1;

/// Flags of a part.
const AHEAD: u8 = 1;
const NUMBERS: u8 = 2;
const TOTALS: u8 = 4;

/// Kinds of operations.
const ADD: u8 = 1;
const ADD_LARGE: u8 = 2;
const REMOVE: u8 = 3;
const NUMBER: u8 = 4;
/// An entry that the commit returns to its queue, without or with a new overlay.
const RETURN: u8 = 5;
const RETURN_CHANGED: u8 = 6;
const DUPLICATE_ID: u8 = 7;
/// The size of the shortest operation, in bytes.
const REMOVE_BYTES: usize = 17;

/// One operation of a transaction. `C` is the location of an added message's content.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Work<C> {
    /// A message is added.
    Add {
        /// The message's position among those that the part adds.
        index: u32,
        head: Head,
        content: C,
    },
    /// An entry is removed. The delivery and attempt counts apply if a rollback returns it.
    Remove {
        sequence: Sequence,
        deliveries: u32,
        attempts: u32,
        /// If present, the commit returns the entry with this state instead of removing it.
        redelivery: Option<Arc<Redelivery>>,
    },
    /// The producer's number for an added message.
    Number {
        producer: ProducerId,
        number: u64,
        floor: u64,
    },
    /// The duplicate id of an added message.
    DuplicateId(DuplicateId),
}

impl<C: Copy> Work<C> {
    /// Returns whether the operation adds or removes a message.
    pub(crate) fn adds_or_removes(&self) -> bool {
        !matches!(self, Work::Number { .. } | Work::DuplicateId(_))
    }

    /// Returns the location of the added message's content, if the operation adds one.
    pub(crate) fn content(&self) -> Option<C> {
        match self {
            Work::Add { content, .. } => Some(*content),
            Work::Remove { .. } | Work::Number { .. } | Work::DuplicateId(_) => None,
        }
    }
}

/// A decoded transaction record. It is boxed in [`super::Record`] to keep that type small, because
/// one is moved for each message.
#[derive(Debug)]
pub(crate) enum TxnRecord {
    TxOps(TxOps),
    TxDrop { txn: TxnId, queue: QueueId },
    Commit(Commit),
    Prepare(Prepare),
    Decide(Decide),
    Heuristic(Heuristic),
    Forget { xid: Xid },
}

impl TxnRecord {
    /// Returns the operations in the record.
    pub(crate) fn works(&self) -> impl Iterator<Item = &Work<BatchContent>> {
        let (works, parts): (&[Work<BatchContent>], &[Part]) = match self {
            TxnRecord::TxOps(ops) => (&ops.works, &[]),
            TxnRecord::Commit(commit) => (&[], &commit.parts),
            TxnRecord::Prepare(prepare) => (&[], &prepare.parts),
            _ => (&[], &[]),
        };
        works
            .iter()
            .chain(parts.iter().flat_map(|part| &part.works))
    }

    /// Returns the entries of `queue` that this commit removes or this prepare holds.
    pub(crate) fn removed(&self, queue: QueueId) -> impl Iterator<Item = Sequence> {
        let is_commit = matches!(self, TxnRecord::Commit(_));
        let parts: &[Part] = match self {
            TxnRecord::Commit(commit) => &commit.parts,
            TxnRecord::Prepare(prepare) => &prepare.parts,
            _ => &[],
        };

        let works = parts
            .iter()
            .filter(move |part| part.queue == queue)
            .flat_map(|part| &part.works);
        works.filter_map(move |work| match work {
            // An entry that the commit returns stays loadable.
            Work::Remove {
                redelivery: Some(_),
                ..
            } if is_commit => None,
            Work::Remove { sequence, .. } => Some(*sequence),
            Work::Add { .. } | Work::Number { .. } | Work::DuplicateId(_) => None,
        })
    }
}

/// A decoded part, without the operations that were written ahead.
#[derive(Debug, PartialEq)]
pub(crate) struct Part {
    pub(crate) queue: QueueId,
    pub(crate) ahead: Ahead,
    pub(crate) numbers: Option<Numbers>,
    pub(crate) totals: PartTotals,
    pub(crate) works: Vec<Work<BatchContent>>,
}

/// See [`packhorse_store::TxOps`].
#[derive(Debug, PartialEq)]
pub(crate) struct TxOps {
    pub(crate) txn: TxnId,
    pub(crate) queue: QueueId,
    pub(crate) record: u32,
    pub(crate) works: Vec<Work<BatchContent>>,
}

/// See [`packhorse_store::Commit`].
#[derive(Debug, PartialEq)]
pub(crate) struct Commit {
    pub(crate) txn: TxnId,
    pub(crate) parts: Vec<Part>,
    pub(crate) token: Option<Token>,
    pub(crate) xid: Option<Xid>,
    pub(crate) at_ms: u64,
}

/// See [`packhorse_store::Prepare`].
#[derive(Debug, PartialEq)]
pub(crate) struct Prepare {
    pub(crate) txn: TxnId,
    pub(crate) xid: Xid,
    pub(crate) client: Arc<str>,
    pub(crate) parts: Vec<Part>,
    pub(crate) wall_ms: i64,
    pub(crate) at_ms: u64,
}

/// The pieces of a batch, and the offset of each in the batch's content.
pub(super) struct Content<'a> {
    pub(super) pieces: &'a [Bytes],
    pub(super) starts: &'a [usize],
    /// The latest body and its checksum. The entries of a fan-out follow each other and share both.
    pub(super) latest: Cell<Option<(Body, u32)>>,
}

impl Content<'_> {
    /// Appends the body's offset in the batch's content, its length and its checksum.
    ///
    /// # Panics
    /// If `body` lies outside the batch's pieces.
    #[inline]
    pub(super) fn put(&self, out: &mut Vec<u8>, body: &Body) {
        let from = body.offset as usize;
        let length = body.length as usize;
        let bytes = self
            .pieces
            .get(body.piece as usize)
            .and_then(|piece| piece.get(from..from + length));
        let bytes =
            bytes.unwrap_or_else(|| panic!("an operation names bytes outside its batch: {body:?}"));

        let checksum = match self.latest.get() {
            Some((latest, checksum)) if latest == *body => checksum,
            _ => crc(0, bytes),
        };
        self.latest.set(Some((*body, checksum)));

        let offset = (self.starts[body.piece as usize] + from) as u32;
        let mut fields = [0; 12];
        fields[..4].copy_from_slice(&offset.to_le_bytes());
        fields[4..8].copy_from_slice(&body.length.to_le_bytes());
        fields[8..].copy_from_slice(&checksum.to_le_bytes());
        out.extend_from_slice(&fields);
    }
}

/// Encodes a transaction operation, and appends the large messages that it refers to to `large`.
#[cold]
pub(super) fn put(out: &mut Vec<u8>, op: &Op, content: &Content<'_>, large: &mut Vec<LargeId>) {
    match op {
        Op::TxOps(ops) => put_record(out, code::TX_OPS, 0, |out| {
            put_txn(out, ops.txn);
            put_u64(out, ops.queue.0);
            put_u32(out, ops.record);
            put_ops(out, &ops.ops, content, large);
        }),
        Op::TxDrop { txn, queue } => put_record(out, code::TX_DROP, 0, |out| {
            put_txn(out, *txn);
            put_u64(out, queue.0);
        }),
        Op::Commit(commit) => {
            let flags = flag_if(commit.token.is_some(), TOKEN) | flag_if(commit.xid.is_some(), XID);
            let start = open(out, code::COMMIT, flags);

            put_txn(out, commit.txn);
            put_u64(out, commit.at_ms);
            if let Some(Token {
                broker,
                session,
                counter,
            }) = &commit.token
            {
                out.extend_from_slice(&broker.0);
                out.extend_from_slice(&session.0);
                put_u64(out, *counter);
            }
            if let Some(xid) = &commit.xid {
                put_xid(out, xid);
            }

            put_u32(out, commit.parts.len() as u32);
            for (queue, part) in &commit.parts {
                put_part(out, *queue, part, None, content, large);
            }
            close(out, start);
        }
        Op::Prepare(prepare) => put_record(out, code::PREPARE, 0, |out| {
            put_txn(out, prepare.txn);
            put_u64(out, prepare.at_ms);
            put_u64(out, prepare.wall_ms as u64);
            put_xid(out, &prepare.xid);
            put_bytes(out, prepare.client.as_bytes());
            put_u32(out, prepare.parts.len() as u32);
            for (queue, part, totals) in &prepare.parts {
                put_part(out, *queue, part, Some(totals), content, large);
            }
        }),
        Op::Decide(decide) => {
            put_record(out, code::DECIDE, flag_if(decide.commit, COMMIT), |out| {
                put_u64(out, decide.at_ms);
                put_xid(out, &decide.xid);
                put_numbers_of(out, &decide.numbers);
            })
        }
        Op::Heuristic(heuristic) => put_record(
            out,
            code::HEURISTIC,
            flag_if(heuristic.commit, COMMIT),
            |out| put_heuristic(out, heuristic),
        ),
        Op::Forget { xid } => put_record(out, code::FORGET, 0, |out| put_xid(out, xid)),
        other => unreachable!("no operation of a transaction: {other:?}"),
    }
}

/// Decodes the fields of a transaction record.
#[cold]
pub(super) fn decode(
    code: u8,
    flags: u8,
    reader: &mut Reader<'_>,
) -> Result<Box<TxnRecord>, Malformed> {
    Ok(Box::new(match code {
        code::TX_OPS => {
            let txn = read_txn(reader)?;
            let queue = QueueId(reader.u64()?);
            let record = reader.u32()?;
            TxnRecord::TxOps(TxOps {
                txn,
                queue,
                record,
                works: read_works(reader, read_content)?,
            })
        }
        code::TX_DROP => TxnRecord::TxDrop {
            txn: read_txn(reader)?,
            queue: QueueId(reader.u64()?),
        },

        code::COMMIT => {
            let txn = read_txn(reader)?;
            let at_ms = reader.u64()?;
            let token = if flags & TOKEN != 0 {
                Some(read_token(reader)?)
            } else {
                None
            };
            let xid = if flags & XID != 0 {
                Some(read_xid(reader)?)
            } else {
                None
            };
            TxnRecord::Commit(Commit {
                txn,
                parts: read_list(reader, read_part)?,
                token,
                xid,
                at_ms,
            })
        }

        code::PREPARE => {
            let txn = read_txn(reader)?;
            let at_ms = reader.u64()?;
            let wall_ms = reader.u64()? as i64;
            let xid = read_xid(reader)?;
            let client = reader.text()?.into();
            TxnRecord::Prepare(Prepare {
                txn,
                xid,
                client,
                parts: read_list(reader, read_part)?,
                wall_ms,
                at_ms,
            })
        }

        code::DECIDE => {
            let at_ms = reader.u64()?;
            let xid = read_xid(reader)?;
            let numbers = read_list(reader, read_numbers_of)?;
            TxnRecord::Decide(Decide {
                xid,
                commit: flags & COMMIT != 0,
                numbers,
                at_ms,
            })
        }

        code::HEURISTIC => TxnRecord::Heuristic(read_heuristic(reader, flags & COMMIT != 0)?),
        code::FORGET => TxnRecord::Forget {
            xid: read_xid(reader)?,
        },
        _ => return Err(Malformed),
    }))
}

/// Reads a count followed by that many items.
fn read_list<T>(
    reader: &mut Reader<'_>,
    read_item: impl Fn(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = reader.u32()?;
    (0..count).map(|_| read_item(reader)).collect()
}

pub(crate) fn put_txn(out: &mut Vec<u8>, txn: TxnId) {
    put_u64(out, txn.run);
    put_u64(out, txn.number);
    put_u32(out, u32::from(txn.home.0));
}

pub(crate) fn read_txn(reader: &mut Reader<'_>) -> Result<TxnId, Malformed> {
    let run = reader.u64()?;
    let number = reader.u64()?;
    let coordinator = reader.u32()?;
    Ok(TxnId {
        run,
        number,
        home: ShardId(u16::try_from(coordinator).map_err(|_| Malformed)?),
    })
}

pub(crate) fn put_xid(out: &mut Vec<u8>, xid: &Xid) {
    put_u32(out, xid.format_id() as u32);
    put_bytes(out, xid.global());
    put_bytes(out, xid.qualifier());
}

pub(crate) fn read_xid(reader: &mut Reader<'_>) -> Result<Xid, Malformed> {
    let format_id = reader.u32()? as i32;
    let global = reader.bytes()?;
    let qualifier = reader.bytes()?;
    Xid::new(format_id, global, qualifier).map_err(|_| Malformed)
}

fn read_token(reader: &mut Reader<'_>) -> Result<Token, Malformed> {
    let broker = BrokerId(read_id(reader)?);
    let session = ClientSession(read_id(reader)?);
    Ok(Token {
        broker,
        session,
        counter: reader.u64()?,
    })
}

/// Reads a 16-byte id.
pub(crate) fn read_id(reader: &mut Reader<'_>) -> Result<[u8; 16], Malformed> {
    reader.take(16)?.try_into().map_err(|_| Malformed)
}

/// Encodes a transaction's work in one queue: the queue, flags for the optional fields, those
/// fields, and the operations. Only a prepare has `totals`.
fn put_part(
    out: &mut Vec<u8>,
    queue: QueueId,
    part: &TxnPart,
    totals: Option<&PartTotals>,
    content: &Content<'_>,
    large: &mut Vec<LargeId>,
) {
    debug_assert!(
        part.pieces.is_empty(),
        "the bodies of a part in a batch are in the batch"
    );
    let TxnPart {
        ops,
        ahead,
        numbers,
        ..
    } = part;

    put_u64(out, queue.0);
    let flags = flag_if(*ahead != Ahead::default(), AHEAD) | flag_if(numbers.is_some(), NUMBERS);
    out.push(flags | flag_if(totals.is_some(), TOTALS));

    if *ahead != Ahead::default() {
        put_u32(out, ahead.records);
        put_u64s(out, &[ahead.ops, ahead.bytes]);
    }
    if let Some(numbers) = numbers {
        put_numbers(out, numbers);
    }
    if let Some(PartTotals {
        adds,
        removes,
        bytes,
    }) = totals
    {
        put_u64s(out, &[*adds, *removes, *bytes]);
    }

    put_ops(out, ops, content, large);
}

fn read_part(reader: &mut Reader<'_>) -> Result<Part, Malformed> {
    let queue = QueueId(reader.u64()?);
    let flags = reader.u8()?;
    if flags & !(AHEAD | NUMBERS | TOTALS) != 0 {
        return Err(Malformed);
    }

    let ahead = match flags & AHEAD {
        0 => Ahead::default(),
        _ => Ahead {
            records: reader.u32()?,
            ops: reader.u64()?,
            bytes: reader.u64()?,
        },
    };
    let numbers = if flags & NUMBERS == 0 {
        None
    } else {
        Some(read_numbers(reader)?)
    };
    let totals = match flags & TOTALS {
        0 => PartTotals::default(),
        _ => PartTotals {
            adds: reader.u64()?,
            removes: reader.u64()?,
            bytes: reader.u64()?,
        },
    };

    Ok(Part {
        queue,
        ahead,
        numbers,
        totals,
        works: read_works(reader, read_content)?,
    })
}

fn put_numbers(out: &mut Vec<u8>, numbers: &Numbers) {
    put_u64(out, numbers.first);
    put_u32(out, numbers.count);
}

fn read_numbers(reader: &mut Reader<'_>) -> Result<Numbers, Malformed> {
    Ok(Numbers {
        first: reader.u64()?,
        count: reader.u32()?,
    })
}

/// Encodes, for each queue, the range of sequences that a commit gives to its added messages.
fn put_numbers_of(out: &mut Vec<u8>, numbers: &[(QueueId, Numbers)]) {
    put_u32(out, numbers.len() as u32);
    for (queue, numbers) in numbers {
        put_u64(out, queue.0);
        put_numbers(out, numbers);
    }
}

fn read_numbers_of(reader: &mut Reader<'_>) -> Result<(QueueId, Numbers), Malformed> {
    Ok((QueueId(reader.u64()?), read_numbers(reader)?))
}

/// Encodes a heuristic decision, except for `commit`, which the caller stores as a flag.
pub(crate) fn put_heuristic(out: &mut Vec<u8>, heuristic: &Heuristic) {
    let Heuristic {
        xid,
        outcome,
        commit: _,
        numbers,
        who,
        reason,
        wall_ms,
        at_ms,
    } = heuristic;
    let (outcome, queue) = match outcome {
        HeuristicOutcome::Committed => (1, 0),
        HeuristicOutcome::RolledBack => (2, 0),
        HeuristicOutcome::Mixed => (3, 0),
        HeuristicOutcome::PartRolledBack(queue) => (4, queue.0),
    };

    put_u64(out, *at_ms);
    put_u64(out, *wall_ms as u64);
    out.push(outcome);
    put_u64(out, queue);
    put_xid(out, xid);
    put_bytes(out, who.as_bytes());
    put_bytes(out, reason.as_bytes());
    put_numbers_of(out, numbers);
}

pub(crate) fn read_heuristic(
    reader: &mut Reader<'_>,
    commit: bool,
) -> Result<Heuristic, Malformed> {
    let at_ms = reader.u64()?;
    let wall_ms = reader.u64()? as i64;
    let outcome = reader.u8()?;
    let queue = QueueId(reader.u64()?);
    let outcome = match outcome {
        1 => HeuristicOutcome::Committed,
        2 => HeuristicOutcome::RolledBack,
        3 => HeuristicOutcome::Mixed,
        4 => HeuristicOutcome::PartRolledBack(queue),
        _ => return Err(Malformed),
    };

    let xid = read_xid(reader)?;
    let who = reader.text()?.into();
    let reason = reader.text()?.into();
    Ok(Heuristic {
        xid,
        outcome,
        commit,
        numbers: read_list(reader, read_numbers_of)?,
        who,
        reason,
        wall_ms,
        at_ms,
    })
}

fn put_ops(out: &mut Vec<u8>, ops: &[TxnOp], content: &Content<'_>, large: &mut Vec<LargeId>) {
    put_u32(out, ops.len() as u32);
    for op in ops {
        match op {
            TxnOp::Enqueue {
                index,
                head,
                content: stored,
            } => {
                put_add(out, *index, head, matches!(stored, Stored::Large { .. }));
                match stored {
                    Stored::Body(body) => content.put(out, body),
                    Stored::Large { id, length } => {
                        large.push(*id);
                        put_u64s(out, &[id.0, *length]);
                    }
                }
            }

            TxnOp::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => {
                put_remove(
                    out,
                    *sequence,
                    *deliveries,
                    *attempts,
                    redelivery.as_deref(),
                );
            }

            TxnOp::Number {
                producer,
                number,
                floor,
            } => put_number(out, *producer, *number, *floor),
            TxnOp::DuplicateId(id) => put_id(out, *id),
        }
    }
}

/// Encodes an added message, except for the location of its content.
pub(crate) fn put_add(out: &mut Vec<u8>, index: u32, head: &Head, large: bool) {
    let [a, b, c, d] = index.to_le_bytes();
    out.extend_from_slice(&[if large { ADD_LARGE } else { ADD }, a, b, c, d]);
    put_head(out, head);
}

/// Encodes a removed or returned entry, with the delivery and attempt counts for a rollback.
pub(crate) fn put_remove(
    out: &mut Vec<u8>,
    sequence: Sequence,
    deliveries: u32,
    attempts: u32,
    redelivery: Option<&Redelivery>,
) {
    let mut fields = [0; REMOVE_BYTES];
    fields[0] = match redelivery {
        None => REMOVE,
        Some(Redelivery { overlay: None, .. }) => RETURN,
        Some(_) => RETURN_CHANGED,
    };
    fields[1..9].copy_from_slice(&sequence.to_le_bytes());
    fields[9..13].copy_from_slice(&deliveries.to_le_bytes());
    fields[13..].copy_from_slice(&attempts.to_le_bytes());
    out.extend_from_slice(&fields);

    if let Some(Redelivery {
        deliveries,
        attempts,
        overlay,
    }) = redelivery
    {
        put_u32(out, *deliveries);
        put_u32(out, *attempts);
        if let Some(overlay) = overlay {
            put_overlay(out, overlay);
        }
    }
}

/// Encodes the producer's number for an added message.
pub(crate) fn put_number(out: &mut Vec<u8>, producer: ProducerId, number: u64, floor: u64) {
    out.push(NUMBER);
    out.extend_from_slice(&producer.0);
    put_u64(out, number);
    put_u64(out, floor);
}

/// Encodes the duplicate id of an added message.
pub(crate) fn put_id(out: &mut Vec<u8>, id: DuplicateId) {
    out.push(DUPLICATE_ID);
    out.extend_from_slice(&id.0);
}

/// Reads a count followed by that many operations. `content` reads the location of an added
/// message, given whether it is large.
pub(crate) fn read_works<C>(
    reader: &mut Reader<'_>,
    content: impl Fn(&mut Reader<'_>, bool) -> Result<C, Malformed>,
) -> Result<Vec<Work<C>>, Malformed> {
    let count = reader.u32()? as usize;
    // Bound the allocation by the input size, because the count may be corrupt.
    let mut works = Vec::with_capacity(count.min(reader.left() / REMOVE_BYTES));

    for _ in 0..count {
        works.push(match reader.u8()? {
            kind @ (ADD | ADD_LARGE) => Work::Add {
                index: reader.u32()?,
                head: read_head(reader)?,
                content: content(reader, kind == ADD_LARGE)?,
            },

            REMOVE => {
                let (sequence, deliveries, attempts) = read_remove(reader)?;
                Work::Remove {
                    sequence,
                    deliveries,
                    attempts,
                    redelivery: None,
                }
            }
            kind @ (RETURN | RETURN_CHANGED) => {
                let (sequence, deliveries, attempts) = read_remove(reader)?;
                let redelivery = Some(Arc::new(read_redelivery(reader, kind == RETURN_CHANGED)?));
                Work::Remove {
                    sequence,
                    deliveries,
                    attempts,
                    redelivery,
                }
            }

            DUPLICATE_ID => Work::DuplicateId(DuplicateId(read_id(reader)?)),
            NUMBER => Work::Number {
                producer: ProducerId(read_id(reader)?),
                number: reader.u64()?,
                floor: reader.u64()?,
            },
            _ => return Err(Malformed),
        });
    }

    Ok(works)
}

/// Reads the sequence number, the delivery count and the attempt count of a removed entry.
#[inline]
fn read_remove(reader: &mut Reader<'_>) -> Result<(Sequence, u32, u32), Malformed> {
    let mut reader = Reader::new(reader.take(REMOVE_BYTES - 1)?);
    Ok((reader.u64()?, reader.u32()?, reader.u32()?))
}

fn read_redelivery(reader: &mut Reader<'_>, changed: bool) -> Result<Redelivery, Malformed> {
    let deliveries = reader.u32()?;
    let attempts = reader.u32()?;
    let overlay = if changed {
        Some(Box::new(read_overlay(reader)?))
    } else {
        None
    };
    Ok(Redelivery {
        deliveries,
        attempts,
        overlay,
    })
}

/// Reads the location of a message's content within its batch, or of its large-message file.
#[inline]
pub(super) fn read_content(
    reader: &mut Reader<'_>,
    large: bool,
) -> Result<BatchContent, Malformed> {
    Ok(if large {
        BatchContent::Large {
            id: LargeId(reader.u64()?),
            length: reader.u64()?,
        }
    } else {
        BatchContent::Body {
            offset: reader.u32()?,
            length: reader.u32()?,
            crc: reader.u32()?,
        }
    })
}

#[cfg(test)]
mod tests;
