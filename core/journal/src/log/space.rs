//! The log's part of space management: feeds the monitor, reclaims space and tells the shards.

use super::Log;
use crate::io::Volume;
use crate::space::{Space, SpaceMonitor};
use packhorse_store::{Capacity, Event};

/// Longest delay of a batch that nobody waits for.
const LAZY_US: u64 = 5_000;
/// The same when space is low: a block takes 4 KiB however few acknowledgements it holds.
const LAZY_LOW_SPACE_US: u64 = 50_000;

impl Log {
    /// How much more the log can take.
    pub fn capacity(&self) -> Capacity {
        self.monitor.as_ref().map_or(Capacity::UNLIMITED, SpaceMonitor::capacity)
    }

    /// Returns the free space, if the disk reports it.
    pub fn disk_space(&self) -> Option<Space> {
        self.monitor.as_ref().map(|monitor| monitor.space(self.supply.spare_count()))
    }

    fn is_space_low(&self) -> bool {
        self.monitor.as_ref().is_some_and(SpaceMonitor::is_low)
    }

    pub(super) fn is_space_tight(&self) -> bool {
        self.monitor.as_ref().is_some_and(SpaceMonitor::is_tight)
    }

    pub(super) fn lazy_us(&self) -> u64 {
        if self.is_space_low() { LAZY_LOW_SPACE_US } else { LAZY_US }
    }

    /// Accounts for bytes that will be written.
    pub(super) fn consume_space(&mut self, bytes: u64) {
        let was_low = self.is_space_low();
        self.side |= self.monitor.as_mut().is_some_and(|monitor| monitor.consume(bytes));
        self.report_low_space(was_low);
    }

    pub(super) fn measure_soon(&mut self) {
        if let Some(monitor) = &mut self.monitor {
            monitor.measure_soon();
        }
    }

    /// Takes in a measurement of the volume.
    pub(crate) fn on_measured(&mut self, volume: Option<Volume>, now_us: u64) {
        let Some(monitor) = &mut self.monitor else { return };
        let was_low = monitor.is_low();
        let available = volume.map(|volume| {
            self.supply.set_free_bytes(volume.free_bytes);
            let room = self.supply.bytes_beyond_reserve() + (self.active.size - self.active.offset);
            // A quota can refuse writes while the volume shows free space.
            if self.large.full() { 0 } else { room.saturating_sub(self.waiting_bytes + self.large.unwritten_bytes()) }
        });
        monitor.measured(available, now_us);
        if monitor.is_tight() {
            self.supply.release_surplus();
            self.reclaim_segments(now_us);
        } else if available.is_some_and(|available| available < self.empty_segment_bytes()) {
            // Producers could otherwise reach the watermark before two checkpoints have freed them.
            self.reclaim_segments(now_us);
        }
        if self.is_space_low() {
            self.attic.drain(..).for_each(|name| self.supply.discard(name));
        }
        self.report_low_space(was_low);
    }

    fn empty_segment_bytes(&self) -> u64 {
        self.segments
            .range(..self.active.id)
            .filter(|(id, _)| self.is_empty_segment(**id))
            .map(|(_, kept)| kept.size)
            .sum()
    }

    /// Asks for a checkpoint if a segment holds nothing live. Returns whether that segment will be freed.
    fn reclaim_segments(&mut self, now_us: u64) -> bool {
        self.segments.range(..self.active.id).any(|(id, _)| self.is_empty_segment(*id))
            && self.checkpoints.request(now_us)
    }

    /// Returns whether the next segment must wait for one that is being freed. Otherwise fast acknowledgements could outrun the
    /// checkpoints and use up the reserve.
    pub(super) fn must_reclaim_first(&mut self, now_us: u64) -> bool {
        self.supply.idle()
            && self.supply.is_nearly_exhausted()
            && (self.supply.is_reclaiming() || self.reclaim_segments(now_us))
    }

    fn report_low_space(&mut self, was_low: bool) {
        let low = self.is_space_low();
        if low != was_low {
            for shard in 0..self.shards.len() as u16 {
                self.tell(shard, Event::LowSpace { low });
            }
        }
    }
}
