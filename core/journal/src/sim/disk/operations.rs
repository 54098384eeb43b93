//! What an operation does to the simulated disk when it begins, fails and ends.

use super::{File, NameOp, Running, SECTOR, SimDisk, Unsynced, When, put};
use crate::io::{DiskOp, FileName, IoDone, IoError, IoErrorKind, IoId, IoResult};
use crate::sim::injection::Failure;
use bytes::Bytes;
use packhorse_model::{Planted, planted};
use std::sync::Arc;

impl SimDisk {
    /// Starts an operation and applies any fault. Also returns the injected delay in µs.
    pub(super) fn begin(&mut self, id: IoId, op: DiskOp) -> (Running, u64) {
        self.ops += 1;
        let mut running = Running {
            id,
            result: Ok(IoDone::Done),
            sync: None,
            sync_dir: None,
            slowed_by: None,
        };

        // Count down the matching operations. The last one becomes the point of the power cut.
        if let Some((fits, left, when)) = &mut self.crash_on
            && fits(&op)
        {
            *left -= 1;
            if *left == 0 {
                self.crash_at = Some((self.ops, *when));
                self.crash_on = None;
            }
        }

        // From the power cut on, every operation fails. The one that it hits may still take effect.
        if let Some((at, when)) = self.crash_at
            && self.ops >= at
        {
            let here = self.ops == at;
            self.crashed = true;
            if here && when != When::Before {
                let _lost = self.apply_to_cache(&op, &mut running);
                if when == When::After {
                    let _unreported = self.end(running.clone());
                }
            }
            running.sync = None;
            running.sync_dir = None;
            running.result = Err(IoError {
                kind: IoErrorKind::Other,
                text: "the power is gone".into(),
            });
            return (running, 0);
        }

        if let Some(at) = self.faults.iter().position(|fault| fault.op == self.ops) {
            let fault = self.faults.remove(at);
            // A failed write or sync may have done anything from nothing to everything. The pages
            // that a failed sync covered count as clean afterwards, and are never written again.
            if fault.kind != IoErrorKind::NoSpace {
                let _lost = self.apply_to_cache(&op, &mut running);
                self.drop_unsynced(&mut running);
            }
            running.result = injected_error(fault.kind);
            return (running, 0);
        }

        // Apply the faults that select operations by kind instead of by number.
        let mut stalled = 0;
        match self.injected_faults.strike(&op) {
            Some(Failure::Slow(injection, delay_us)) => {
                stalled = delay_us;
                running.slowed_by = Some(injection);
            }
            Some(Failure::Write) => {
                self.write_partially(op, &mut running);
                running.result = injected_error(IoErrorKind::Other);
                return (running, 0);
            }
            Some(Failure::Unsynced) => {
                let _reported_as_failed = self.apply_to_cache(&op, &mut running);
                running.sync = None;
                running.sync_dir = None;
                running.result = injected_error(IoErrorKind::Other);
                return (running, 0);
            }
            Some(Failure::Error) => {
                self.fail_operation(&op, &mut running);
                running.result = injected_error(IoErrorKind::Other);
                return (running, 0);
            }
            None => {}
        }

        if let Err(error) = self.apply_to_cache(&op, &mut running) {
            if error.kind == IoErrorKind::NoSpace {
                self.injected_faults.no_space();
            }
            running.result = Err(error);
        }
        (running, stalled)
    }

    /// Applies a failed write: a random prefix of it, which is everything, nothing or ends at a
    /// sector boundary.
    fn write_partially(&mut self, op: DiskOp, running: &mut Running) {
        let DiskOp::Write {
            name,
            offset,
            pieces,
            ..
        } = op
        else {
            return;
        };

        let bytes = pieces.concat();
        let kept = (self.rng.next() % (bytes.len() as u64 + 1)) as usize;
        let kept = if kept < bytes.len() {
            kept.saturating_sub((offset as usize + kept) % SECTOR)
        } else {
            kept
        };
        let pieces = vec![Bytes::copy_from_slice(&bytes[..kept])];
        let _reported_as_failed = self.apply_to_cache(
            &DiskOp::Write {
                name,
                offset,
                pieces,
                sync: false,
            },
            running,
        );
    }

    /// Applies a failed operation. A write still reaches the cache, but the pages that a failed
    /// sync covered count as clean and are never written again. Other operations have no effect.
    fn fail_operation(&mut self, op: &DiskOp, running: &mut Running) {
        if matches!(
            op,
            DiskOp::Write { .. } | DiskOp::Sync { .. } | DiskOp::SyncDir { .. }
        ) {
            let _reported_as_failed = self.apply_to_cache(op, running);
        }
        self.drop_unsynced(running);
    }

    /// Discards the writes that a failed sync covered, except those that another running sync is
    /// already writing.
    fn drop_unsynced(&mut self, running: &mut Running) {
        running.sync_dir = None;
        let Some((id, up_to)) = running.sync.take() else {
            return;
        };

        // A sync covers its file's writes up to a number. Find the highest among the other syncs.
        let others = self
            .running
            .values()
            .filter_map(|other| other.sync.filter(|(file, _)| *file == id));
        let under_way = others.map(|(_, covers)| covers).max().unwrap_or(0);
        let file = self.files.get_mut(&id).expect("a file being synced exists");
        file.unsynced
            .retain(|write| write.number > up_to || write.number <= under_way);
    }

    /// Applies an operation's immediate effect on the cache, and notes in `running` what its
    /// completion will make durable.
    fn apply_to_cache(&mut self, op: &DiskOp, running: &mut Running) -> Result<(), IoError> {
        self.check_space(op)?;
        match op {
            DiskOp::CreateDir { .. } => {}
            DiskOp::Measure => {
                running.result = Ok(self.volume().map_or(IoDone::Done, IoDone::Measured))
            }
            DiskOp::Truncate { name, length } => {
                let id = self.find(*name)?;
                let file = self.files.get_mut(&id).expect("a named file exists");
                for side in [&mut file.data, &mut file.synced] {
                    Arc::make_mut(side).truncate(*length as usize);
                }
            }
            DiskOp::Create { name, length } => {
                if self.names.contains_key(name) {
                    return Err(IoError {
                        kind: IoErrorKind::Other,
                        text: format!("{name} exists"),
                    });
                }
                if let Some(free) = &mut self.free_bytes {
                    match free.checked_sub(*length) {
                        Some(rest) => *free = rest,
                        None => {
                            return Err(IoError {
                                kind: IoErrorKind::NoSpace,
                                text: "no space".into(),
                            });
                        }
                    }
                }

                let file = self.next_file;
                self.next_file += 1;
                let data = Arc::new(vec![0; *length as usize]);
                self.files.insert(
                    file,
                    File {
                        data,
                        ..File::default()
                    },
                );
                self.names.insert(*name, file);
                self.name_op(NameOp::Create(*name, file));
            }
            DiskOp::Write {
                name,
                offset,
                pieces,
                sync,
            } => {
                let id = self.find(*name)?;
                let bytes = pieces.concat();
                let file = self.files.get_mut(&id).expect("a named file exists");
                put(Arc::make_mut(&mut file.data), *offset as usize, &bytes);
                file.writes += 1;
                file.unsynced.push(Unsynced {
                    number: file.writes,
                    offset: *offset as usize,
                    bytes,
                });
                if *sync && !skips_flush(*name) {
                    running.sync = Some((id, file.writes));
                }
            }
            DiskOp::Sync { name } => {
                let id = self.find(*name)?;
                if !skips_flush(*name) {
                    running.sync = Some((id, self.files[&id].writes));
                }
            }
            DiskOp::Uncache { name } => {
                let id = self.find(*name)?;
                let file = self.files.get_mut(&id).expect("a named file exists");
                let mut data = file.synced.to_vec();
                data.resize(file.data.len().max(data.len()), 0);
                // Dirty pages are not evicted.
                for write in file.unsynced.iter() {
                    put(&mut data, write.offset, &write.bytes);
                }
                file.data = Arc::new(data);
            }
            DiskOp::SyncDir { dir } => running.sync_dir = Some((*dir, self.next_name_op)),
            DiskOp::Rename { from, to } => {
                let file = self.find(*from)?;
                self.names.remove(from);
                self.names.insert(*to, file);
                self.name_op(NameOp::Rename(*to, file));
            }
            DiskOp::Unlink { name } => {
                if self.names.remove(name).is_some() {
                    self.name_op(NameOp::Unlink(*name));
                }
            }
            DiskOp::Read {
                name,
                offset,
                length,
            } => {
                let data = &self.files[&self.find(*name)?].data;
                let from = (*offset as usize).min(data.len());
                let to = (from + *length as usize).min(data.len());
                running.result = Ok(IoDone::Read(Bytes::copy_from_slice(&data[from..to])));
            }
        }
        Ok(())
    }

    /// Completes an operation. Only now does a sync make anything durable.
    pub(super) fn end(&mut self, running: Running) -> IoResult {
        if let Some((id, up_to)) = running.sync
            && let Some(file) = self.files.get_mut(&id)
        {
            // Another sync may already have covered some of these writes. Later writes wait for
            // their own sync.
            let size = file.data.len();
            let synced = Arc::make_mut(&mut file.synced);
            synced.resize(size.max(synced.len()), 0);
            file.unsynced.retain(|write| {
                if write.number <= up_to {
                    put(synced, write.offset, &write.bytes);
                }
                write.number > up_to
            });
        }

        if let Some((dir, before)) = running.sync_dir {
            let names = &mut self.synced_names;
            let mut named = Vec::new();
            self.name_ops.retain(|(number, op)| {
                let is_durable = *number < before && op.dir() == dir;
                if is_durable {
                    op.apply(names);
                    named.extend(op.file().map(|file| (file, *number)));
                }
                !is_durable
            });

            // A durable name supersedes all earlier names of the file, whether or not they were
            // durable.
            let is_superseded = |number: u64, op: &NameOp| {
                named
                    .iter()
                    .any(|(file, synced)| op.file() == Some(*file) && number < *synced)
            };
            self.name_ops
                .retain(|(number, op)| !is_superseded(*number, op));
        }
        running.result
    }

    pub(super) fn find(&self, name: FileName) -> Result<u64, IoError> {
        let not_found = || IoError {
            kind: IoErrorKind::NotFound,
            text: format!("{name} is not there"),
        };
        self.names.get(&name).copied().ok_or_else(not_found)
    }

    fn name_op(&mut self, op: NameOp) {
        self.name_ops.push((self.next_name_op, op));
        self.next_name_op += 1;
    }
}

fn injected_error(kind: IoErrorKind) -> IoResult {
    Err(IoError {
        kind,
        text: "injected error".into(),
    })
}

/// Returns whether the planted fault skips this file's sync. The real disk's flush has the same
/// fault.
fn skips_flush(name: FileName) -> bool {
    matches!(name, FileName::Segment(_)) && planted(Planted::SkipFlush)
}
