//! Crash points of a salvage: cuts the power before, during and after each operation on the target.

use super::contents::Contents;
use super::{Original, damage, salvage_to};
use crate::bytes_io::Rng;
use crate::repair::Inspection;
use crate::sim::{CrashMode, SimDisk, Tally, When};

/// Checks that an interrupted salvage leaves nothing, a directory that is refused, or the complete
/// result.
pub fn crash_salvages(seed: u64) -> Tally {
    let mut tally = Tally::default();
    let mut rng = Rng::new(seed);
    // Stores of several workloads, and one of an older format.
    for n in [0, 1, 2, 3, 7].map(|n| seed * 16 + n) {
        let Original { name, mut disk, .. } = Original::new(n);
        let other = disk.clone();
        let how = damage::inflict(&mut disk, &other, "zeroed-block", &mut rng);
        let mut complete = SimDisk::new(n);
        salvage_to(&mut disk, &mut complete).expect("the target works");
        let ops = complete.ops();
        let expected = Contents::read(complete, true).expect("a salvaged store opens");
        tally.disk_ops += ops;

        for (op, when) in (1..=ops)
            .flat_map(|op| [When::Before, When::During, When::After].map(|when| (op, when)))
        {
            let mut target = SimDisk::new(n);
            target.crash_at(op, when);
            let is_finished = salvage_to(&mut disk, &mut target).is_ok();
            let mode = [
                CrashMode::Lose,
                CrashMode::Torn(512),
                CrashMode::Torn(4096),
                CrashMode::Kill,
            ][rng.next() as usize % 4];
            let mut left = target.crash(mode, rng.next());
            let is_empty = left.names().next().is_none();

            // A second salvage must not turn an unfinished directory into a store either.
            let inspected = Inspection::open(&mut left, &mut |_| {}).and_then(Inspection::verify);
            let is_honest = inspected.map_or(true, |findings| {
                findings.messages + findings.retained == expected.messages.len() as u64
            });

            tally.recoveries += 1;
            match Contents::read(left, true) {
                Ok(found) if is_honest && (found == expected || (is_empty && !is_finished)) => {
                    tally.passed += 1
                }
                Err(error) if is_honest && !is_finished && error.exit_code() == 65 => {
                    tally.passed += 1
                }
                found => tally.failures.push(format!(
                    "{name} ({how}), seed {seed}, {when:?} operation {op}, {mode:?}: {:?} messages",
                    found.map(|found| found.messages.len())
                )),
            }
        }
    }
    tally
}
