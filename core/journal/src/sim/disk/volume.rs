//! A simulated disk of limited size, shared with another process.

use super::SimDisk;
use crate::io::{DiskOp, IoError, IoErrorKind, Volume};

#[derive(Clone, Copy, Debug)]
pub(super) struct SimVolume {
    total_bytes: u64,
    foreign_bytes: u64,
}

impl SimDisk {
    /// Gives the disk a size, of which another process uses `foreign_bytes`. With `u64::MAX`, that
    /// process also takes every byte that is freed later.
    pub fn set_volume(&mut self, total_bytes: u64, foreign_bytes: u64) {
        self.volume = Some(SimVolume {
            total_bytes,
            foreign_bytes,
        });
    }

    /// The size and the free space, if the disk has a size.
    pub fn volume(&self) -> Option<Volume> {
        let SimVolume {
            total_bytes,
            foreign_bytes,
        } = self.volume?;
        Some(Volume {
            total_bytes,
            free_bytes: total_bytes
                .saturating_sub(foreign_bytes)
                .saturating_sub(self.bytes()),
        })
    }

    /// Fails if the operation needs more space than is free.
    pub(super) fn check_space(&self, op: &DiskOp) -> Result<(), IoError> {
        let Some(volume) = self.volume() else {
            return Ok(());
        };
        let growth = match op {
            DiskOp::Create { length, .. } => *length,
            DiskOp::Write {
                name,
                offset,
                pieces,
                ..
            } => {
                let end = offset + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
                end.saturating_sub(
                    self.content(*name)
                        .map_or(0, |content| content.len() as u64),
                )
            }
            _ => 0,
        };

        if growth > volume.free_bytes {
            return Err(IoError {
                kind: IoErrorKind::NoSpace,
                text: "no space".into(),
            });
        }
        Ok(())
    }
}
