//! A page's directory entry, as a checkpoint stores it.

use super::{Changes, Extent, Mark, Members, Page, Usage};
use crate::bytes_io::{Malformed, Reader, put_bytes, put_u32s, put_varint};
use crate::index::Place;
use crate::record::{self, put_overlay};
use packhorse_store::{Redelivery, Summary};

fn put_varints(out: &mut Vec<u8>, values: &[u64]) {
    for value in values.iter() {
        put_varint(out, *value);
    }
}

pub(super) fn encode_usage(usage: &[Usage]) -> Box<[u8]> {
    let mut out = Vec::new();
    for used in usage.iter() {
        put_varints(
            &mut out,
            &[used.segment.into(), used.bodies.into(), used.bytes],
        );
    }
    // A copy, because the allocator may ignore a request to shrink by half.
    out[..].into()
}

fn read_usage(reader: &mut Reader<'_>) -> Result<Usage, Malformed> {
    Ok(Usage {
        segment: reader.varint32()?,
        bodies: reader.varint32()?,
        bytes: reader.varint()?,
    })
}

impl Page {
    /// What the page's bodies keep alive in each segment.
    pub(crate) fn usage(&self) -> impl Iterator<Item = Usage> {
        let mut reader = Reader::new(&self.usage);
        std::iter::from_fn(move || {
            if reader.is_empty() {
                return None;
            }
            Some(read_usage(&mut reader).expect("this process has encoded it"))
        })
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let Extent { place, length, crc } = self.extent;
        put_u32s(out, &[place.segment, place.offset, length, crc]);
        out.push(self.stale.into());
        self.members.put(out);
        put_bytes(out, &self.summaries);
        put_varint(out, self.usage().count() as u64);
        out.extend_from_slice(&self.usage);
        self.changes
            .as_deref()
            .unwrap_or(&Changes::default())
            .put(out);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Page, Malformed> {
        let extent = Extent {
            place: Place {
                segment: reader.u32()?,
                offset: reader.u32()?,
            },
            length: reader.u32()?,
            crc: reader.u32()?,
        };
        let stale = reader.u8()? != 0;
        let members = Members::decode(reader)?;
        let summaries = reader.bytes()?;
        let levels = decode_summaries(summaries)?
            .iter()
            .fold(0, |levels, summary| levels | 1 << summary.level);
        let usage = (0..reader.varint()?)
            .map(|_| read_usage(reader))
            .collect::<Result<Vec<_>, _>>()?;
        let changes = Changes::decode(reader)?;
        let changes = if changes.marks.is_empty() && changes.returns.is_empty() {
            None
        } else {
            Some(Box::new(changes))
        };

        Ok(Page {
            extent,
            members,
            usage: encode_usage(&usage),
            volatile: false,
            stale,
            levels,
            summaries: summaries.into(),
            changes,
        })
    }
}

impl Changes {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.marks.len() as u64);
        for &Mark { first, last, times } in &self.marks {
            put_varints(out, &[first, last, times.into()]);
        }

        put_varint(out, self.returns.len() as u64);
        for (&sequence, redelivery) in &self.returns {
            put_varints(
                out,
                &[
                    sequence,
                    redelivery.deliveries.into(),
                    redelivery.attempts.into(),
                    redelivery.overlay.is_some().into(),
                ],
            );
            if let Some(overlay) = &redelivery.overlay {
                put_overlay(out, overlay);
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Changes, Malformed> {
        let mut changes = Changes::default();
        for _ in 0..reader.varint()? {
            changes.marks.push(Mark {
                first: reader.varint()?,
                last: reader.varint()?,
                times: reader.varint32()?,
            });
        }

        for _ in 0..reader.varint()? {
            let sequence = reader.varint()?;
            let deliveries = reader.varint32()?;
            let attempts = reader.varint32()?;
            let overlay = if reader.varint()? == 0 {
                None
            } else {
                Some(Box::new(record::read_overlay(reader)?))
            };
            changes.returns.insert(
                sequence,
                Redelivery {
                    deliveries,
                    attempts,
                    overlay,
                },
            );
        }
        Ok(changes)
    }
}

/// Encodes the summaries that are not empty.
pub(super) fn encode_summaries(summaries: &[Summary]) -> Vec<u8> {
    let mut out = Vec::new();
    for summary in summaries.iter().filter(|summary| summary.count > 0) {
        out.push(summary.level);
        // "Never" is `u64::MAX`, which this turns into a one-byte varint.
        let expires = summary.expires_ms.wrapping_add(1);
        put_varints(
            &mut out,
            &[
                summary.first,
                summary.last - summary.first,
                summary.count,
                summary.bytes,
                summary.arrived_ms,
                expires,
                summary.delayed,
            ],
        );
        if summary.delayed > 0 {
            put_varints(&mut out, &[summary.first_due_ms, summary.last_due_ms]);
        }
    }
    out
}

pub(super) fn decode_summaries(bytes: &[u8]) -> Result<Vec<Summary>, Malformed> {
    let mut reader = Reader::new(bytes);
    let mut summaries = Vec::with_capacity(1);
    while !reader.is_empty() {
        let level = reader.u8()?;
        if level > 9 {
            return Err(Malformed);
        }

        let mut summary = Summary::new(level);
        summary.first = reader.varint()?;
        summary.last = summary
            .first
            .checked_add(reader.varint()?)
            .ok_or(Malformed)?;
        summary.count = reader.varint()?;
        summary.bytes = reader.varint()?;
        summary.arrived_ms = reader.varint()?;
        summary.expires_ms = reader.varint()?.wrapping_sub(1);
        summary.delayed = reader.varint()?;
        if summary.delayed > 0 {
            summary.first_due_ms = reader.varint()?;
            summary.last_due_ms = reader.varint()?;
        }
        summaries.push(summary);
    }
    Ok(summaries)
}
