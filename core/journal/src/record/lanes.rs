//! The encoding of lane operations and keyed values. Checkpoint items use the same codes and
//! layouts as these records.

use super::{close, code, flag_if, open, transactions};
use crate::bytes_io::{Malformed, Reader, put_bytes, put_u32, put_u64, put_u64s, put_varint};
use bytes::Bytes;
use packhorse_model::{BrokerId, LaneId, LaneRole, QueueId};
use packhorse_store::{Handover, LaneOp, Meta, OriginRun, Run};

/// Flag of a lane record: the local end is the target.
const TARGET: u8 = 1;
/// Flag of a value record: the key is deleted.
const DELETED: u8 = 1;

pub(crate) fn put_lane(out: &mut Vec<u8>, id: LaneId, op: &LaneOp) {
    let (code, epoch) = match *op {
        LaneOp::Open { epoch, .. } => (code::LANE_OPEN, epoch),
        LaneOp::Leave { epoch, .. } => (code::LANE_LEAVE, epoch),
        LaneOp::Release { epoch, .. } => (code::LANE_RELEASE, epoch),
        LaneOp::Arrive { epoch, .. } => (code::LANE_ARRIVE, epoch),
        LaneOp::Close { up_to } => (code::LANE_CLOSE, up_to),
        LaneOp::Forget => (code::LANE_FORGET, 0),
    };
    let start = open(out, code, flag_if(id.role == LaneRole::Target, TARGET));

    put_u64(out, id.queue.0);
    out.extend_from_slice(&id.peer.0);
    put_u64(out, id.peer_queue.0);
    put_u64(out, epoch);

    match op {
        LaneOp::Open { label, .. } => put_bytes(out, label),
        LaneOp::Leave {
            floor, handovers, ..
        } => {
            put_u64(out, *floor);
            put_u32(out, handovers.len() as u32);
            for run in handovers {
                put_run(out, run);
                out.push(u8::from(run.tag == Handover::InDoubt));
            }
        }
        LaneOp::Release { numbers, .. } => put_u64s(out, &[numbers.start, numbers.end]),
        LaneOp::Arrive { floor, origins, .. } => {
            put_u64(out, *floor);
            put_origins(out, origins);
        }
        LaneOp::Close { .. } | LaneOp::Forget => {}
    }
    close(out, start);
}

#[inline(never)]
pub(crate) fn read_lane(
    code: u8,
    flags: u8,
    reader: &mut Reader<'_>,
) -> Result<Box<(LaneId, LaneOp)>, Malformed> {
    let role = if flags & TARGET == 0 {
        LaneRole::Source
    } else {
        LaneRole::Target
    };
    let id = LaneId {
        queue: QueueId(reader.u64()?),
        role,
        peer: BrokerId(transactions::read_id(reader)?),
        peer_queue: QueueId(reader.u64()?),
    };
    let epoch = reader.u64()?;

    let op = match code {
        code::LANE_OPEN => LaneOp::Open {
            epoch,
            label: read_owned(reader)?,
        },
        code::LANE_LEAVE => {
            let state = |reader: &mut Reader<'_>| {
                Ok(if reader.u8()? == 0 {
                    Handover::Moving
                } else {
                    Handover::InDoubt
                })
            };
            LaneOp::Leave {
                epoch,
                floor: reader.u64()?,
                handovers: read_runs(reader, state)?,
            }
        }
        code::LANE_RELEASE => LaneOp::Release {
            epoch,
            numbers: reader.u64()?..reader.u64()?,
        },
        code::LANE_ARRIVE => LaneOp::Arrive {
            epoch,
            floor: reader.u64()?,
            origins: read_origins(reader)?,
        },
        code::LANE_CLOSE => LaneOp::Close { up_to: epoch },
        code::LANE_FORGET => LaneOp::Forget,
        _ => return Err(Malformed),
    };
    Ok(Box::new((id, op)))
}

/// Appends runs of origins. A run's route is written only if it differs from the previous run's.
pub(crate) fn put_origins(out: &mut Vec<u8>, origins: &[OriginRun]) {
    put_u32(out, origins.len() as u32);
    let mut route: &[u8] = &[];
    for run in origins {
        put_run(out, run);
        let changed = run.tag != route;
        out.push(u8::from(changed));
        if changed {
            route = &run.tag;
            put_bytes(out, route);
        }
    }
}

pub(crate) fn read_origins(reader: &mut Reader<'_>) -> Result<Vec<OriginRun>, Malformed> {
    let mut route = Bytes::new();
    read_runs(reader, |reader| {
        if reader.u8()? != 0 {
            route = read_owned(reader)?;
        }
        Ok(route.clone())
    })
}

pub(crate) fn put_value(out: &mut Vec<u8>, meta: &Meta) {
    let start = open(out, code::VALUE, flag_if(meta.value.is_none(), DELETED));
    out.push(meta.kind);
    put_bytes(out, &meta.key);
    if let Some(value) = &meta.value {
        put_bytes(out, value);
    }
    close(out, start);
}

#[cold]
pub(crate) fn read_value(flags: u8, reader: &mut Reader<'_>) -> Result<Box<Meta>, Malformed> {
    let kind = reader.u8()?;
    let key = read_owned(reader)?;
    let value = if flags & DELETED == 0 {
        Some(read_owned(reader)?)
    } else {
        None
    };
    Ok(Box::new(Meta { kind, key, value }))
}

fn put_run<T>(out: &mut Vec<u8>, run: &Run<T>) {
    put_varint(out, run.first);
    put_varint(out, run.count);
    put_varint(out, run.value);
}

fn read_runs<T>(
    reader: &mut Reader<'_>,
    mut tag: impl FnMut(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<Vec<Run<T>>, Malformed> {
    let runs = (0..reader.u32()?).map(|_| {
        let first = reader.varint()?;
        let count = reader.varint()?;
        let value = reader.varint()?;
        if first.checked_add(count).is_none() {
            return Err(Malformed);
        }
        Ok(Run {
            first,
            count,
            value,
            tag: tag(reader)?,
        })
    });
    runs.collect()
}

fn read_owned(reader: &mut Reader<'_>) -> Result<Bytes, Malformed> {
    reader.bytes().map(Bytes::copy_from_slice)
}
