//! The ways in which the files of a store are damaged.

use crate::bytes_io::Rng;
use crate::sim::SimDisk;
use crate::{Dir, FileName, Slot};

/// The kinds of damage.
pub const DAMAGE_KINDS: [&str; 7] = [
    "flipped-bit",
    "zeroed-block",
    "garbage",
    "truncated",
    "missing",
    "swapped",
    "several",
];

/// Damages a disk, and describes how. `other` is another store, from which a file may come.
pub(super) fn inflict(disk: &mut SimDisk, other: &SimDisk, kind: &str, draw: &mut Rng) -> String {
    if kind == "several" {
        // The loss of HEAD together with the end of the log is documented as undetectable.
        let mut one = || {
            let kind = DAMAGE_KINDS[(draw.next() % 6) as usize];
            inflict_once(disk, other, kind, draw, Some(FileName::Head))
        };
        let how = [one(), one(), one()].join("; ");
        if !draw.next().is_multiple_of(4) {
            return how;
        }
        for slot in Slot::ALL {
            disk.plant(FileName::Checkpoint(slot), None);
        }
        return how + "; both checkpoints removed";
    }
    inflict_once(disk, other, kind, draw, None)
}

fn pick(disk: &SimDisk, draw: &mut Rng, wanted: impl Fn(FileName) -> bool) -> Option<FileName> {
    // Favor checkpoints and segments, because recovery depends on them.
    let weight = |name| {
        if matches!(name, FileName::Checkpoint(_) | FileName::Segment(_)) {
            3
        } else {
            1
        }
    };
    let names = disk
        .names()
        .filter(|name| wanted(*name) && disk.content(*name).is_some_and(|bytes| !bytes.is_empty()));
    let names: Vec<FileName> = names
        .flat_map(|name| std::iter::repeat_n(name, weight(name)))
        .collect();
    names
        .get(draw.next() as usize % names.len().max(1))
        .copied()
}

fn inflict_once(
    disk: &mut SimDisk,
    other: &SimDisk,
    kind: &str,
    draw: &mut Rng,
    spared: Option<FileName>,
) -> String {
    let Some(name) = pick(disk, draw, |name| Some(name) != spared) else {
        return "nothing is left".into();
    };
    let mut bytes = disk.content(name).unwrap_or_default().to_vec();
    // Most of a small segment is padding, so the position is moved to the next byte in use.
    let from = draw.next() as usize % bytes.len();
    let start = bytes[from..]
        .iter()
        .position(|byte| *byte != 0)
        .map_or(0, |skipped| from + skipped);
    let at = if start == from {
        from
    } else {
        (start + draw.next() as usize % 600) % bytes.len()
    };
    let size = [512, 512, 4096, 4096, 12_288][draw.next() as usize % 5];
    let block = at / size.min(4096) * size.min(4096);
    let block = block..bytes.len().min(block + size);
    let how = match kind {
        "flipped-bit" => {
            bytes[at] ^= 1 << (draw.next() % 8);
            format!("a bit of byte {at} flipped")
        }
        "zeroed-block" => {
            bytes[block.clone()].fill(0);
            format!("{block:?} zeroed")
        }
        "garbage" => {
            let range = at..bytes.len().min(at + 2 + draw.next() as usize % 100);
            bytes[range.clone()].fill_with(|| draw.next() as u8);
            format!("{range:?} overwritten")
        }
        "truncated" => {
            bytes.truncate([0, at, at, block.start][draw.next() as usize % 4]);
            format!("truncated to {}", bytes.len())
        }
        "missing" => {
            disk.plant(name, None);
            return format!("{name} removed");
        }
        _ => {
            let mode = draw.next() % 4;
            let is_alike = !draw.next().is_multiple_of(4);
            let is_partner = |file: FileName| {
                let is_same_sort = file.dir() == name.dir()
                    || (file.dir(), name.dir()) == (Dir::Pool, Dir::Journal);
                file != name && Some(file) != spared && (is_same_sort || !is_alike)
            };
            match (
                other.content(name).filter(|_| mode == 0),
                pick(disk, draw, is_partner),
            ) {
                (Some(foreign), _) => {
                    bytes = foreign.to_vec();
                    "replaced by that of another store".into()
                }
                (None, Some(partner)) => {
                    let own = std::mem::replace(
                        &mut bytes,
                        disk.content(partner).unwrap_or_default().to_vec(),
                    );
                    if mode > 1 {
                        disk.plant(partner, Some(own));
                    }
                    format!(
                        "{} {partner}",
                        if mode > 1 {
                            "swapped with"
                        } else {
                            "overwritten with"
                        }
                    )
                }
                (None, None) => "unchanged".into(),
            }
        }
    };
    disk.plant(name, Some(bytes));
    format!("{name} {how}")
}
