//! Runs a log on a blocking disk, one operation at a time and in virtual time.

use crate::error::JournalError;
use crate::io::{BlockingDisk, DiskOp, IoDone, IoErrorKind, Lane};
use crate::log::Log;
use packhorse_model::Now;

const LANES: [Lane; 3] = [Lane::Flush, Lane::Side, Lane::Read];

pub(crate) struct Driver<'a> {
    pub(crate) log: Log,
    pub(crate) disk: &'a mut dyn BlockingDisk,
    pub(crate) now: Now,
}

/// Runs an operation. The error names it.
pub(crate) fn run(disk: &mut dyn BlockingDisk, op: DiskOp) -> Result<IoDone, JournalError> {
    let verb = op.verb();
    let subject = op.subject();
    let needed = match &op {
        DiskOp::Create { length, .. } => *length,
        DiskOp::Write { pieces, .. } => pieces.iter().map(|piece| piece.len() as u64).sum(),
        _ => 0,
    };

    disk.run(op).map_err(|error| match error.kind {
        IoErrorKind::NoSpace => JournalError::NoSpace {
            needed,
            path: subject.to_string(),
        },
        _ => JournalError::Fault {
            op: verb,
            path: subject.to_string(),
            error: error.text,
        },
    })
}

impl Driver<'_> {
    /// Runs all operations that are due, and lets time pass until `is_done`. Any failure other than
    /// a read's is an error.
    pub(crate) fn run_until(&mut self, is_done: fn(&Log) -> bool) -> Result<(), JournalError> {
        loop {
            let mut is_busy = self.log.is_behind();
            self.log.catch_up();
            for lane in LANES {
                let Some((id, op)) = self.log.next_io(lane, self.now) else {
                    continue;
                };
                let result = if lane == Lane::Read {
                    self.disk.run(op)
                } else {
                    Ok(run(self.disk, op)?)
                };
                self.log.on_io(id, result, self.now);
                is_busy = true;
            }

            if let Some(failure) = self.log.failed() {
                return Err(JournalError::Fault {
                    op: "use",
                    path: "the journal".into(),
                    error: failure.what.clone(),
                });
            }
            if is_busy || self.log.side_due() {
                continue;
            }
            if is_done(&self.log) {
                return Ok(());
            }

            let deadlines = LANES
                .into_iter()
                .filter_map(|lane| self.log.next_deadline(lane));
            let at_us = deadlines
                .filter(|at| *at > self.now.mono_us)
                .min()
                .expect("a log with work has a deadline");
            let passed_ms = at_us / 1000 - self.now.mono_us / 1000;
            self.now = Now {
                mono_us: at_us,
                wall_ms: self.now.wall_ms + passed_ms as i64,
            };
        }
    }
}
