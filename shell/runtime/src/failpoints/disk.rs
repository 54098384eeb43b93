//! Maps the journal's disk operations to the failpoints that they pass.

use super::{Failed, registry};
use packhorse_journal::{DiskOp, FileName, IoError, IoErrorKind};
use std::sync::Mutex;

/// The progress of the current checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No checkpoint is being written.
    Idle,
    /// The sections are being written.
    Sections,
    /// The header is durable, and no segment has been released since.
    Switched,
}

static STAGE: Mutex<Stage> = Mutex::new(Stage::Idle);

/// Evaluates the failpoints of an operation. It is called before each one, and with `after` when
/// one has succeeded.
pub(crate) fn probe(op: &DiskOp, after: bool) -> Result<(), IoError> {
    let points = passes(
        op,
        after,
        &mut STAGE
            .lock()
            .expect("a panic under this lock ends the process"),
    );
    for point in points.into_iter().flatten() {
        registry().hit(point).map_err(|Failed| IoError {
            kind: IoErrorKind::Other,
            text: format!("the failpoint {point} says so"),
        })?;
    }
    Ok(())
}

/// Returns the failpoints that an operation passes, and advances the stage of the checkpoint.
fn passes(op: &DiskOp, after: bool, stage: &mut Stage) -> [Option<&'static str>; 3] {
    let is_checkpoint_header = matches!(
        op,
        DiskOp::Write {
            name: FileName::Checkpoint(_),
            offset: 0,
            sync: true,
            ..
        }
    );

    if after {
        if is_checkpoint_header {
            *stage = Stage::Switched;
        }
        return [
            is_checkpoint_header.then_some("checkpoint.after_switch"),
            op.is_cold_write().then_some("compaction.after_write"),
            None,
        ];
    }

    let step = match op {
        _ if is_checkpoint_header => Some("checkpoint.before_switch"),
        _ if op.is_cold_write() => Some("compaction.before_write"),
        DiskOp::Create {
            name: FileName::Checkpoint(_),
            ..
        }
        | DiskOp::Rename {
            to: FileName::Checkpoint(_),
            ..
        }
        | DiskOp::Write {
            name: FileName::Checkpoint(_),
            ..
        }
        | DiskOp::Sync {
            name: FileName::Checkpoint(_),
        } => {
            let first = *stage != Stage::Sections;
            *stage = Stage::Sections;
            Some(if first {
                "checkpoint.begin"
            } else {
                "checkpoint.mid"
            })
        }
        DiskOp::Rename {
            from: FileName::Segment(_),
            ..
        }
        | DiskOp::Unlink {
            name: FileName::Segment(_),
        } if *stage == Stage::Switched => {
            *stage = Stage::Idle;
            Some("checkpoint.before_delete_old")
        }
        _ => None,
    };

    let (what, also) = match op {
        DiskOp::CreateDir { .. } | DiskOp::Create { .. } => (Some("disk.create"), None),
        // Pre-writing follows the clock, and would make the count of a point unpredictable.
        DiskOp::Write {
            name: FileName::PoolTemp(_),
            ..
        } => (None, None),
        DiskOp::Write { sync, .. } => (Some("disk.write"), sync.then_some("disk.sync")),
        DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => (Some("disk.sync"), None),
        DiskOp::Rename { .. } => (Some("disk.rename"), None),
        DiskOp::Unlink { .. } => (Some("disk.unlink"), None),
        DiskOp::Read { .. } => (Some("disk.read"), None),
        DiskOp::Uncache { .. } | DiskOp::Truncate { .. } | DiskOp::Measure => (None, None),
    };
    [step, what, also]
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_journal::Slot;

    #[test]
    fn a_checkpoint_passes_its_points_in_order() {
        let name = FileName::Checkpoint(Slot::A);
        let write = |offset, sync| DiskOp::Write {
            name,
            offset,
            pieces: Vec::new(),
            sync,
        };
        let segment = || DiskOp::Rename {
            from: FileName::Segment(1),
            to: FileName::Pool(1),
        };
        let mut stage = Stage::Idle;
        let mut heard = Vec::new();
        for op in [
            write(4096, false),
            write(8192, false),
            DiskOp::Sync { name },
            write(0, true),
            segment(),
            segment(),
        ] {
            for after in [false, true] {
                let points = passes(&op, after, &mut stage);
                heard.extend(
                    points
                        .into_iter()
                        .flatten()
                        .filter(|point| point.starts_with("checkpoint.")),
                );
            }
        }
        let order = [
            "begin",
            "mid",
            "mid",
            "before_switch",
            "after_switch",
            "before_delete_old",
        ];
        assert_eq!(heard, order.map(|point| format!("checkpoint.{point}")));
        assert_eq!(stage, Stage::Idle);
    }
}
