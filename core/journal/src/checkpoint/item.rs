//! The items of a checkpoint, each of which stores one piece of state.

use super::transactions;
use crate::bytes_io::{Malformed, Reader, put_u32, put_u32s, put_u64, put_u64s};
use crate::index::{Marks, Note, Place, QueueFacts, Stored, Suspect};
use crate::page::{self, Page, Paged};
use crate::record::{self, Ranges, Records, close, flag_if, open, put_overlay};
use crate::transactions::{Branch, IdKey, Outcome, ProducerKey, Session, StoredWork};
use packhorse_model::{ClientSession, EntryKey, Head, LaneId, LargeId, QueueId, TxnId, Xid};
use packhorse_store::{Blame, LaneOp, Meta, OriginRun};

/// The kinds of items. Lanes and keyed values use the codes of their records.
pub(super) mod code {
    pub(crate) const QUEUE: u8 = 1;
    pub(crate) const LISTED: u8 = 2;
    pub(crate) const ENTRY: u8 = 3;
    pub(crate) const NUMBERS: u8 = 4;
    pub(crate) const MOVED: u8 = 5;
    pub(crate) const SEGMENT: u8 = 6;
    pub(crate) const ORIGINS: u8 = 20;
    pub(crate) const PAGE: u8 = 28;
    pub(crate) const ENTRIES: u8 = 29;
}

const LARGE: u8 = 2;
const OVERLAY: u8 = 4;
const SUSPECT: u8 = 8;

/// A segment that the checkpoint refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeldSegment {
    pub(crate) id: u32,
    pub(crate) salt: u32,
    /// The first block number beyond the segment.
    pub(crate) end: u64,
    /// The number of listed entries whose Enqueue records are in the segment.
    pub(crate) listed: u64,
    /// The number of pages and other bodies in the segment, including those that transactions add.
    pub(crate) whole: u64,
}

/// One decoded item of a checkpoint.
#[derive(Debug)]
pub(crate) enum Item<'a> {
    Queue {
        id: QueueId,
        facts: QueueFacts,
    },
    /// Entries that are live, and described by their Enqueue in the log. Formats 1 to 6 only, like
    /// `Numbers`.
    Listed {
        queue: QueueId,
        ranges: Ranges<'a>,
    },
    /// An entry with its complete state.
    Entry {
        key: EntryKey,
        head: Head,
        stored: Stored,
        note: Note,
    },
    /// The counts and overlay of a listed entry.
    Numbers {
        key: EntryKey,
        note: Note,
    },
    /// The body of an entry that is relocated after the covered block.
    Moved {
        key: EntryKey,
        stored: Stored,
    },
    Segment(HeldSegment),
    Page {
        queue: QueueId,
        page: Page,
    },
    /// Entries that are in no page.
    Entries {
        queue: QueueId,
        entries: Vec<Paged>,
    },
    /// A branch, without its operations.
    Branch {
        txn: TxnId,
        branch: Branch,
    },
    /// The number of TxOps records that a transaction has written ahead in a queue.
    Ahead {
        txn: TxnId,
        queue: QueueId,
        records: u32,
    },
    /// Operations to append to a branch (`in_doubt`) or to a part that was written ahead.
    Operations {
        txn: TxnId,
        queue: QueueId,
        works: Vec<StoredWork>,
        in_doubt: bool,
    },
    Completed {
        xid: Xid,
        outcome: Outcome,
    },
    Session {
        id: ClientSession,
        session: Session,
    },
    Producer {
        key: ProducerKey,
        producer: Session,
    },
    DuplicateId {
        key: IdKey,
        at_ms: u64,
    },
    Origins {
        queue: QueueId,
        runs: Vec<OriginRun>,
    },
    Lane(Box<(LaneId, LaneOp)>),
    Value(Box<Meta>),
}

/// Reads the items of a section one by one.
pub(crate) struct Items<'a>(Records<'a>);

impl<'a> Items<'a> {
    pub(crate) fn new(section: &'a [u8]) -> Items<'a> {
        Items(Records::new(section))
    }

    pub(crate) fn next(&mut self) -> Result<Option<Item<'a>>, Malformed> {
        self.0.next_with(decode)
    }
}

fn decode(code: u8, flags: u8, body: &[u8]) -> Result<Item<'_>, Malformed> {
    let mut reader = Reader::new(body);
    let queue = |reader: &mut Reader<'_>| reader.u64().map(QueueId);

    Ok(match code {
        code::QUEUE => {
            let id = queue(&mut reader)?;
            let next = reader.u64()?;
            let reserved = reader.u64()?;
            let name = record::read_name(reader.text()?)?;
            let settings = record::read_settings(&mut reader)?;
            let mut marks = Marks::default();
            marks.ranges.extend(Ranges::new(reader)?);
            Item::Queue {
                id,
                facts: QueueFacts {
                    name,
                    settings: settings.into(),
                    next,
                    reserved,
                    marks,
                },
            }
        }
        code::LISTED => Item::Listed {
            queue: queue(&mut reader)?,
            ranges: Ranges::new(reader)?,
        },

        code::ENTRY => {
            let key = record::read_key(&mut reader)?;
            let stored = read_stored(&mut reader, flags & LARGE != 0)?;
            let head = record::read_head(&mut reader)?;
            Item::Entry {
                key,
                head,
                stored,
                note: read_note(&mut reader, flags)?,
            }
        }
        code::PAGE => Item::Page {
            queue: queue(&mut reader)?,
            page: Page::decode(&mut reader)?,
        },
        code::ENTRIES => Item::Entries {
            queue: queue(&mut reader)?,
            entries: page::decode(reader.bytes()?, |_| true)?,
        },
        code::NUMBERS => Item::Numbers {
            key: record::read_key(&mut reader)?,
            note: read_note(&mut reader, flags)?,
        },
        code::MOVED => Item::Moved {
            key: record::read_key(&mut reader)?,
            stored: read_stored(&mut reader, flags & LARGE != 0)?,
        },

        code::SEGMENT => {
            let id = reader.u32()?;
            let salt = reader.u32()?;
            Item::Segment(HeldSegment {
                id,
                salt,
                end: reader.u64()?,
                listed: reader.u64()?,
                whole: reader.u64()?,
            })
        }

        code::ORIGINS => Item::Origins {
            queue: queue(&mut reader)?,
            runs: record::lanes::read_origins(&mut reader)?,
        },
        record::code::LANE_OPEN..=record::code::LANE_FORGET => {
            Item::Lane(record::lanes::read_lane(code, flags, &mut reader)?)
        }
        record::code::VALUE => Item::Value(record::lanes::read_value(flags, &mut reader)?),
        transactions::code::BRANCH..=transactions::code::DUPLICATE_ID => {
            transactions::decode(code, flags, reader)?
        }
        _ => return Err(Malformed),
    })
}

pub(super) fn read_stored(reader: &mut Reader<'_>, large: bool) -> Result<Stored, Malformed> {
    Ok(if large {
        Stored::Large {
            id: LargeId(reader.u64()?),
            length: reader.u64()?,
        }
    } else {
        Stored::Body {
            place: Place {
                segment: reader.u32()?,
                offset: reader.u32()?,
            },
            length: reader.u32()?,
            crc: reader.u32()?,
        }
    })
}

fn read_note(reader: &mut Reader<'_>, flags: u8) -> Result<Note, Malformed> {
    let deliveries = reader.u32()?;
    let attempts = reader.u32()?;
    let suspect = if flags & SUSPECT != 0 {
        let crashes = reader.u32()?;
        let marked = reader.u32()?;
        let at_ms = reader.u64()?;
        Some(Box::new(Suspect {
            blame: Blame(crashes),
            marked_ms: if marked != 0 { Some(at_ms) } else { None },
        }))
    } else {
        None
    };
    let overlay = if flags & OVERLAY != 0 {
        Some(Box::new(record::read_overlay(reader)?))
    } else {
        None
    };

    Ok(Note {
        deliveries,
        attempts,
        overlay,
        large: None,
        suspect,
    })
}

pub(super) fn put_stored(out: &mut Vec<u8>, stored: &Stored) {
    match *stored {
        Stored::Body { place, length, crc } => {
            put_u32s(out, &[place.segment, place.offset, length, crc])
        }
        Stored::Large { id, length } => put_u64s(out, &[id.0, length]),
    }
}

pub(super) fn put_note(out: &mut Vec<u8>, note: &Note) {
    put_u32(out, note.deliveries);
    put_u32(out, note.attempts);
    if let Some(suspect) = &note.suspect {
        put_u32(out, suspect.blame.0);
        put_u32(out, u32::from(suspect.marked_ms.is_some()));
        put_u64(out, suspect.marked_ms.unwrap_or(0));
    }
    if let Some(overlay) = &note.overlay {
        put_overlay(out, overlay);
    }
}

/// Returns the flags byte of an item, which tells the decoder which optional fields follow.
pub(super) fn flags(stored: Option<&Stored>, note: Option<&Note>) -> u8 {
    let large = matches!(stored, Some(Stored::Large { .. }));
    let overlay = note.is_some_and(|note| note.overlay.is_some());
    let suspect = note.is_some_and(|note| note.suspect.is_some());
    flag_if(large, LARGE) | flag_if(overlay, OVERLAY) | flag_if(suspect, SUSPECT)
}

/// Writes the table of segments, which ends a checkpoint.
pub(crate) fn put_segments(out: &mut Vec<u8>, held: impl Iterator<Item = HeldSegment>) {
    for HeldSegment {
        id,
        salt,
        end,
        listed,
        whole,
    } in held
    {
        let start = open(out, code::SEGMENT, 0);
        put_u32(out, id);
        put_u32(out, salt);
        put_u64s(out, &[end, listed, whole]);
        close(out, start);
    }
}
