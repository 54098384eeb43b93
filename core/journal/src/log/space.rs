//! Tracks whether disk space is low or exhausted, and tells the shards when that changes.

use super::segments::Segments;
use super::shards::Shards;
use crate::compaction::Occupancy;
use crate::index::Index;
use crate::io::FileName;
use crate::preallocator::Preallocator;
use crate::space::{Space, SpaceMonitor};
use packhorse_store::{Capacity, Event};

/// Longest delay of a batch that nobody waits for.
const LAZY_US: u64 = 5_000;
/// Longest delay of such a batch when space is low. It is longer, because a block takes 4 KiB
/// however few acknowledgements it holds.
const LAZY_LOW_SPACE_US: u64 = 50_000;

/// What an allocation was for.
#[derive(Clone, Copy)]
pub(super) enum Allocation {
    Segment,
    LargeFile,
    /// A block, on a file system that copies on write.
    Block,
}

/// What is known about free space. Space is *tight* near the watermark, *low* below it, and *full*
/// after a failed allocation.
pub(super) struct DiskSpace {
    /// `None` on a disk that does not report its free space.
    monitor: Option<SpaceMonitor>,
    /// For each kind of [`Allocation`], whether the last one found the disk full.
    is_full: [bool; 3],
    /// Files of large messages that no entry refers to. They are deleted when space is low.
    attic: Vec<FileName>,
}

impl DiskSpace {
    pub(super) fn new(monitor: Option<SpaceMonitor>, attic: Vec<FileName>) -> DiskSpace {
        DiskSpace {
            monitor,
            is_full: [false; 3],
            attic,
        }
    }

    pub(super) fn is_monitored(&self) -> bool {
        self.monitor.is_some()
    }

    pub(super) fn capacity(&self) -> Capacity {
        self.monitor
            .as_ref()
            .map_or(Capacity::UNLIMITED, SpaceMonitor::capacity)
    }

    pub(super) fn report(&self, preallocator: &Preallocator) -> Option<Space> {
        self.monitor
            .as_ref()
            .map(|monitor| monitor.space(preallocator.spare_count()))
    }

    pub(super) fn is_tight(&self) -> bool {
        self.monitor.as_ref().is_some_and(SpaceMonitor::is_tight)
    }

    fn is_low(&self) -> bool {
        self.monitor.as_ref().is_some_and(SpaceMonitor::is_low)
    }

    fn is_full(&self) -> bool {
        self.is_full.contains(&true)
    }

    pub(super) fn stops_producers(&self) -> bool {
        self.is_full() || self.is_low()
    }

    /// How long a batch that nobody waits for may be delayed.
    pub(super) fn lazy_us(&self) -> u64 {
        if self.is_low() {
            LAZY_LOW_SPACE_US
        } else {
            LAZY_US
        }
    }

    pub(super) fn set_full(&mut self, allocation: Allocation, is_full: bool, shards: &mut Shards) {
        let was_full = self.is_full();
        self.is_full[allocation as usize] = is_full;
        if self.is_full() != was_full {
            shards.broadcast(|| Event::Space { full: !was_full });
        }
    }

    /// Accounts for bytes that will be written. Returns whether that made a measurement due.
    pub(super) fn consume(&mut self, bytes: u64, shards: &mut Shards) -> bool {
        self.update(shards, |monitor| monitor.consume(bytes))
            .unwrap_or(false)
    }

    pub(super) fn measure_soon(&mut self) {
        if let Some(monitor) = &mut self.monitor {
            monitor.measure_soon();
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.monitor.as_ref()?.next_deadline()
    }

    /// Returns whether a measurement must begin now.
    pub(super) fn begin_measurement(&mut self, now_us: u64) -> bool {
        self.monitor
            .as_mut()
            .is_some_and(|monitor| monitor.begin_measurement(now_us))
    }

    /// Ends a measurement, and deletes the files that the journal can spare if space is tight or
    /// low.
    pub(super) fn on_measured(
        &mut self,
        available: Option<u64>,
        now_us: u64,
        preallocator: &mut Preallocator,
        shards: &mut Shards,
    ) {
        self.update(shards, |monitor| monitor.measured(available, now_us));
        if self.is_tight() {
            preallocator.release_surplus();
        }
        if self.is_low() {
            for name in self.attic.drain(..) {
                preallocator.discard(name);
            }
        }
    }

    /// Asks the shards to trim retained messages if the last measurement was near the watermark.
    pub(super) fn report_shortfall(
        &mut self,
        index: &Index,
        segments: &Segments,
        trimmed_bytes: u64,
        shards: &mut Shards,
    ) {
        let Some(monitor) = &mut self.monitor else {
            return;
        };
        monitor.set_has_retained(index.has_retained());

        let full = segments
            .all()
            .range(..segments.active().id)
            .map(|(&id, info)| {
                let (bodies, bytes) = index.occupancy(id);
                Occupancy {
                    id,
                    size: info.size,
                    bodies,
                    bytes,
                }
            });
        if let Some(shortfall) = monitor.shortfall(full, trimmed_bytes) {
            shards.broadcast(|| Event::Shortfall(shortfall));
        }
    }

    /// Changes the monitor, if there is one, and tells the shards if that crossed the watermark.
    fn update<T>(
        &mut self,
        shards: &mut Shards,
        change: impl FnOnce(&mut SpaceMonitor) -> T,
    ) -> Option<T> {
        let monitor = self.monitor.as_mut()?;
        let was_low = monitor.is_low();
        let result = change(monitor);
        if monitor.is_low() != was_low {
            shards.broadcast(|| Event::LowSpace { low: !was_low });
        }
        Some(result)
    }
}
