//! Spare segments as the disk reserve. Active only on a disk that reports its free space.
//!
//! A spare that is taken is replaced at once and pre-written later, so the reserve stays complete
//! at any write rate.

use super::{Fill, Next, Preallocator, RETRY_US};
use crate::block::UNIT;
use crate::io::{DiskOp, FileName, IoError, IoErrorKind, IoResult};

/// The state of the reserve's allocation.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// Free bytes of the volume at the last measurement, less the spares allocated since.
    free_bytes: u64,
    /// The spare that is being created.
    allocating: Option<u32>,
    not_before_us: u64,
    /// The last allocation failed although the volume showed free space, as under a quota.
    refused: bool,
}

impl Preallocator {
    pub(crate) fn set_free_bytes(&mut self, bytes: u64) {
        let is_complete = self.missing_spares() == 0;
        let reserve = self.reserve.get_or_insert_default();
        reserve.free_bytes = bytes;

        // Recycled segments can complete the reserve without any allocation that succeeds.
        if is_complete {
            reserve.refused = false;
        }
    }

    /// Spare files in any state.
    pub(crate) fn spare_count(&self) -> u64 {
        let filling = matches!(self.fill, Fill::Filling { .. } | Fill::Renaming { .. });
        (self.pool.len() + self.recycled.len() + self.unwritten.len() + usize::from(filling)) as u64
    }

    fn missing_spares(&self) -> u64 {
        u64::from(self.spares).saturating_sub(self.spare_count())
    }

    /// Returns how many bytes the log can still write without using the reserve: the free space and
    /// the next segment, less what is needed to replace missing spares.
    pub(crate) fn bytes_beyond_reserve(&self) -> u64 {
        let missing = self.missing_spares() * self.segment_bytes;
        // The volume's free space does not count while a missing spare is refused, as under a
        // quota.
        let free_bytes = match &self.reserve {
            Some(reserve) if !reserve.refused || missing == 0 => reserve.free_bytes,
            _ => 0,
        };

        let next = match &self.next {
            // A segment that is not created yet is still part of the free bytes.
            Next::Making { ops, .. }
                if matches!(ops.steps.front(), Some(DiskOp::Create { .. })) =>
            {
                0
            }
            Next::Making { segment, .. } | Next::Ready(segment) => segment.size,
            Next::Idle | Next::Full { .. } => 0,
        };
        (free_bytes + next).saturating_sub(missing)
    }

    /// Takes a spare file, a pre-written one if possible.
    pub(super) fn take_spare(&mut self) -> Option<FileName> {
        match self.pool.pop_front() {
            Some(number) => Some(FileName::Pool(number)),
            None => self.take_unwritten_spare(),
        }
    }

    /// Takes a spare file that is only allocated. The one being pre-written goes last, so that the
    /// work is not wasted.
    pub(super) fn take_unwritten_spare(&mut self) -> Option<FileName> {
        if self.knows_free_space()
            && let Fill::Filling {
                number,
                running: false,
                ..
            } = &self.fill
            && self.unwritten.is_empty()
        {
            self.unwritten.push_front(*number);
            self.fill = Fill::Idle { not_before_us: 0 };
        }
        self.unwritten.pop_front().map(FileName::PoolTemp)
    }

    /// The size of a segment that is not made from a spare. It leaves half of the free space to
    /// checkpoints.
    pub(super) fn affordable_bytes(&self) -> u64 {
        let half_free = self
            .reserve
            .as_ref()
            .map_or(u64::MAX, |reserve| reserve.free_bytes / 2 / UNIT * UNIT);
        self.segment_bytes.min(half_free)
    }

    /// Returns whether deleting spares can free enough space for an oversized segment.
    pub(super) fn spares_can_make_space(&self, size: u64) -> bool {
        let spare_bytes = self.spare_count() * self.segment_bytes;
        size > self.segment_bytes
            && self
                .reserve
                .as_ref()
                .is_some_and(|reserve| size <= reserve.free_bytes + spare_bytes)
    }

    /// Deletes the spares that exceed the reserve.
    pub(crate) fn release_surplus(&mut self) {
        while self.spare_count() > u64::from(self.spares)
            && let Some(name) = self.take_spare()
        {
            self.discard(name);
        }
    }

    /// Deletes a spare so that another file can grow, and returns whether it did. The last spare is
    /// kept for a purge or a start.
    pub(crate) fn release_spare(&mut self, now_us: u64) -> bool {
        let Some(reserve) = &mut self.reserve else {
            return false;
        };
        // Do not refill the reserve before the other file has had time to take the space.
        reserve.not_before_us = now_us + 3 * RETRY_US;

        if self.spare_count() > 1
            && let Some(name) = self.take_spare()
        {
            self.discard(name);
            return true;
        }
        false
    }

    /// Deletes one spare of a complete reserve, so that large messages can write the bytes that
    /// they have already received.
    pub(crate) fn release_for_large_files(&mut self, now_us: u64) {
        if self.missing_spares() == 0 {
            self.release_spare(now_us);
        }
    }

    /// Returns whether files are about to be deleted or to join the reserve.
    pub(crate) fn is_reclaiming(&self) -> bool {
        self.knows_free_space() && (self.recycling.running || !self.recycling.steps.is_empty())
    }

    /// Returns whether the reserve is down to two spares that free space cannot replace.
    pub(crate) fn is_nearly_exhausted(&self) -> bool {
        self.spare_count() <= 2
            && self
                .reserve
                .as_ref()
                .is_some_and(|reserve| reserve.refused || reserve.free_bytes < self.segment_bytes)
    }

    /// Begins to allocate a spare that the reserve lacks.
    pub(super) fn allocate_io(&mut self, now_us: u64) -> Option<DiskOp> {
        let wanted = self.missing_spares() > 0 && (self.is_idle() || self.is_ready());
        let reserve = self.reserve.as_mut()?;
        if !wanted || reserve.allocating.is_some() || now_us < reserve.not_before_us {
            return None;
        }

        if reserve.free_bytes < self.segment_bytes {
            return None;
        }

        reserve.free_bytes -= self.segment_bytes;
        let number = self.next_pool;
        reserve.allocating = Some(number);
        self.next_pool += 1;
        Some(DiskOp::Create {
            name: FileName::PoolTemp(number),
            length: self.segment_bytes,
        })
    }

    pub(super) fn on_reserve_io(&mut self, result: IoResult, now_us: u64) -> Result<(), IoError> {
        let reserve = self.reserve.as_mut().expect("only the reserve allocates");
        let number = reserve
            .allocating
            .take()
            .expect("an allocation was running");
        reserve.refused = result.is_err();
        match result {
            Ok(_) => self.unwritten.push_back(number),
            Err(error) if error.kind == IoErrorKind::NoSpace => {
                reserve.not_before_us = now_us + RETRY_US;
                self.discard(FileName::PoolTemp(number));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
