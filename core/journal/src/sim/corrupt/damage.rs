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
pub(super) fn inflict(disk: &mut SimDisk, other: &SimDisk, kind: &str, rng: &mut Rng) -> String {
    if kind == "several" {
        // The loss of HEAD together with the end of the log is documented as undetectable.
        let mut one = || {
            let kind = DAMAGE_KINDS[(rng.next() % 6) as usize];
            inflict_once(disk, other, kind, rng, Some(FileName::Head))
        };
        let how = [one(), one(), one()].join("; ");
        if !rng.next().is_multiple_of(4) {
            return how;
        }
        for slot in Slot::ALL {
            disk.plant(FileName::Checkpoint(slot), None);
        }
        return how + "; both checkpoints removed";
    }
    inflict_once(disk, other, kind, rng, None)
}

/// Picks a random file that is `wanted` and not empty.
fn pick(disk: &SimDisk, rng: &mut Rng, wanted: impl Fn(FileName) -> bool) -> Option<FileName> {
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
    names.get(rng.next() as usize % names.len().max(1)).copied()
}

/// Damages one random file other than `spared`, and describes how.
fn inflict_once(
    disk: &mut SimDisk,
    other: &SimDisk,
    kind: &str,
    rng: &mut Rng,
    spared: Option<FileName>,
) -> String {
    let Some(name) = pick(disk, rng, |name| Some(name) != spared) else {
        return "nothing is left".into();
    };
    let mut bytes = disk.content(name).unwrap_or_default().to_vec();

    // Most of a small segment is padding, so the position is moved to the next byte in use.
    let from = rng.next() as usize % bytes.len();
    let start = bytes[from..]
        .iter()
        .position(|byte| *byte != 0)
        .map_or(0, |skipped| from + skipped);
    let at = if start == from {
        from
    } else {
        (start + rng.next() as usize % 600) % bytes.len()
    };
    // Choose a range of whole sectors or pages around that position.
    let size = [512, 512, 4096, 4096, 12_288][rng.next() as usize % 5];
    let block = at / size.min(4096) * size.min(4096);
    let block = block..bytes.len().min(block + size);

    let how = match kind {
        "flipped-bit" => {
            bytes[at] ^= 1 << (rng.next() % 8);
            format!("a bit of byte {at} flipped")
        }
        "zeroed-block" => {
            bytes[block.clone()].fill(0);
            format!("{block:?} zeroed")
        }
        "garbage" => {
            let range = at..bytes.len().min(at + 2 + rng.next() as usize % 100);
            bytes[range.clone()].fill_with(|| rng.next() as u8);
            format!("{range:?} overwritten")
        }
        "truncated" => {
            bytes.truncate([0, at, at, block.start][rng.next() as usize % 4]);
            format!("truncated to {}", bytes.len())
        }
        "missing" => {
            disk.plant(name, None);
            return format!("{name} removed");
        }
        _ => {
            // The kind is "swapped". Mode 0 takes the other store's file, if it has one. Mode 1
            // copies another file of this store, and modes 2 and 3 exchange the two files.
            let mode = rng.next() % 4;
            let is_alike = !rng.next().is_multiple_of(4);
            let is_partner = |file: FileName| {
                let is_same_sort = file.dir() == name.dir()
                    || (file.dir(), name.dir()) == (Dir::Pool, Dir::Journal);
                file != name && Some(file) != spared && (is_same_sort || !is_alike)
            };

            let foreign = if mode == 0 { other.content(name) } else { None };
            match (foreign, pick(disk, rng, is_partner)) {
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
                        format!("swapped with {partner}")
                    } else {
                        format!("overwritten with {partner}")
                    }
                }
                (None, None) => "unchanged".into(),
            }
        }
    };

    disk.plant(name, Some(bytes));
    format!("{name} {how}")
}
