//! Disk space policy: how the journal is sized for its volume, and when producers must stop
//! (`docs/formats/journal.md`, "Space").
//!
//! Two things keep a full disk from blocking the operations that free space:
//!
//! * The *watermark* is free space that the broker leaves alone. Below it producers lose their
//!   credit, and messages already in flight use what remains.
//! * The *reserve* is a few spare segments, allocated in advance so that no other process can take
//!   them. Acknowledgements rotate through them, because two checkpoints free a segment that holds
//!   no live body.

use crate::block::UNIT;
use crate::compaction::Occupancy;
use crate::io::Volume;
use crate::options::Options;
use packhorse_store::{Capacity, Shortfall};

/// Segments shrink until the volume holds at least this many.
const SEGMENTS_PER_VOLUME: u64 = 32;
const MIN_SCALED_SEGMENT_BYTES: u64 = 256 << 10;
/// The reserve is four segments, or as few as two if they are this large together.
const RESERVE_BYTES: u64 = 128 << 20;
const MAX_DEFAULT_WATERMARK: u64 = 1 << 30;
/// Retained messages leave this many segments free above the watermark. Producers use that margin
/// while trimming, compaction and two checkpoints free more.
const MARGIN_SEGMENTS: u64 = 8;
/// The most space that counts as free because compaction could free it, which may take long.
const COMPACTABLE_SEGMENTS: u64 = 3;
/// Interval between measurements of free space, and the same when space is tight.
const MEASURE_US: u64 = 1_000_000;
const MEASURE_TIGHT_US: u64 = 100_000;

/// Checks a value for [`Options::segment_bytes`].
///
/// # Errors
/// The rule that the value breaks, beginning with "must be".
pub fn check_segment_bytes(bytes: u64) -> Result<(), String> {
    let min = 4 * UNIT;
    let max = (1 << 32) - UNIT;
    if bytes.is_multiple_of(UNIT) && (min..=max).contains(&bytes) {
        return Ok(());
    }
    Err(format!("must be a multiple of {UNIT} from {min} to {max}"))
}

fn max_segment_bytes(volume: Volume) -> u64 {
    let share = (volume.total_bytes / SEGMENTS_PER_VOLUME).max(MIN_SCALED_SEGMENT_BYTES);
    // Round down to a power of two.
    1 << share.ilog2()
}

/// Returns the options with segment size, reserve and checkpoint interval fitted to the volume.
pub(crate) fn fit_to_volume(options: &Options, volume: Volume) -> Options {
    let mut fitted = options.clone();
    let largest = max_segment_bytes(volume);
    fitted.segment_bytes = options.segment_bytes.min(largest);

    if options.spare_segments > 0 {
        fitted.spare_segments = options
            .spare_segments
            .max((RESERVE_BYTES / fitted.segment_bytes).clamp(2, 4) as u32);
    }
    if options.checkpoints.every_bytes < u64::MAX {
        fitted.checkpoints.every_bytes = options.checkpoints.every_bytes.min(4 * largest);
    }
    fitted
}

/// Returns the free space below which producers stop, given the configured size of a segment.
pub fn watermark_bytes(segment_bytes: u64, volume: Volume, min_free_bytes: Option<u64>) -> u64 {
    let default = (volume.total_bytes / 10).min(MAX_DEFAULT_WATERMARK);
    let segment_bytes = segment_bytes.min(max_segment_bytes(volume));
    min_free_bytes.unwrap_or(default).max(3 * segment_bytes)
}

/// Disk space as the journal accounts for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes for new data, outside the reserve.
    pub free_bytes: u64,
    /// Producers stop when `free_bytes` falls below this.
    pub watermark_bytes: u64,
    /// Bytes of the spare segments.
    pub reserve_bytes: u64,
}

/// Tracks the space left for new messages between measurements.
#[derive(Debug)]
pub(crate) struct SpaceMonitor {
    segment_bytes: u64,
    max_unflushed_bytes: u64,
    watermark: u64,
    /// Bytes outside the reserve that nothing submitted will use.
    available: u64,
    /// Bytes consumed since the last measurement.
    consumed: u64,
    /// `None` while a measurement runs.
    measure_at_us: Option<u64>,
    low: bool,
    /// The store had retained messages at the last measurement.
    has_retained: bool,
}

impl SpaceMonitor {
    /// `options` must be fitted to the volume.
    pub(crate) fn new(
        options: &Options,
        volume: Volume,
        min_free_bytes: Option<u64>,
    ) -> SpaceMonitor {
        let segment_bytes = options.segment_bytes;
        SpaceMonitor {
            segment_bytes,
            // If another process takes all free space, what is unflushed must leave two spare
            // segments without bodies.
            max_unflushed_bytes: if options.spare_segments >= 4 {
                segment_bytes
            } else {
                segment_bytes / 2
            },
            watermark: watermark_bytes(segment_bytes, volume, min_free_bytes),
            available: volume.free_bytes,
            consumed: 0,
            measure_at_us: Some(0),
            low: false,
            has_retained: false,
        }
    }

    /// Returns whether producers must stop.
    pub(crate) fn is_low(&self) -> bool {
        self.low
    }

    /// Returns whether the watermark is near, so that unused space should be reclaimed without
    /// delay.
    pub(crate) fn is_tight(&self) -> bool {
        self.available / 2 < self.watermark || self.missing_margin() > 0
    }

    pub(crate) fn set_has_retained(&mut self, has_retained: bool) {
        self.has_retained = has_retained;
    }

    /// Returns how many bytes are missing of the margin that retained messages must leave.
    fn missing_margin(&self) -> u64 {
        if !self.has_retained {
            return 0;
        }
        self.watermark
            .saturating_add(MARGIN_SEGMENTS * self.segment_bytes)
            .saturating_sub(self.available)
    }

    /// Returns how much of the retained messages must go, given the full `segments`. These still
    /// count `trimmed_bytes` as live, which must not be asked for again.
    pub(crate) fn shortfall(
        &self,
        segments: impl Iterator<Item = Occupancy>,
        trimmed_bytes: u64,
    ) -> Option<Shortfall> {
        let missing = self.missing_margin();
        if missing == 0 {
            return None;
        }

        let mut stored_bytes = 0;
        let mut empty = trimmed_bytes;
        let mut compactable = 0;
        for segment in segments {
            stored_bytes += segment.weight();
            if segment.bodies == 0 {
                empty += segment.size;
            } else {
                compactable += segment.waste();
            }
        }

        let freed_anyway = empty + compactable.min(COMPACTABLE_SEGMENTS * self.segment_bytes);
        let bytes = missing.checked_sub(freed_anyway)?;
        let is_urgent = missing - empty > MARGIN_SEGMENTS / 2 * self.segment_bytes;
        Some(Shortfall {
            bytes,
            stored_bytes,
            is_urgent,
        })
    }

    pub(crate) fn space(&self, spares: u64) -> Space {
        Space {
            free_bytes: self.available,
            watermark_bytes: self.watermark,
            reserve_bytes: spares * self.segment_bytes,
        }
    }

    pub(crate) fn capacity(&self) -> Capacity {
        // Up to one and a half segments of `available` lie inside journal files, where a large
        // message cannot go.
        let body_bytes = self.available.saturating_sub(self.segment_bytes * 3 / 2);
        Capacity {
            body_bytes,
            unflushed_bytes: self.max_unflushed_bytes,
        }
    }

    /// Accounts for bytes that will be written. Returns whether that made a measurement due.
    pub(crate) fn consume(&mut self, bytes: u64) -> bool {
        self.available = self.available.saturating_sub(bytes);
        self.consumed += bytes;
        self.low |= self.available < self.watermark;

        let due = self.consumed >= self.segment_bytes / 8;
        if due {
            self.measure_soon();
        }
        due
    }

    pub(crate) fn measure_soon(&mut self) {
        if let Some(at_us) = &mut self.measure_at_us {
            *at_us = 0;
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.measure_at_us
    }

    /// Returns whether a measurement must begin now.
    pub(crate) fn begin_measurement(&mut self, now_us: u64) -> bool {
        self.measure_at_us
            .take_if(|at_us| *at_us <= now_us)
            .is_some()
    }

    /// Ends a measurement. With `None` the previous estimate stands.
    pub(crate) fn measured(&mut self, available: Option<u64>, now_us: u64) {
        self.available = available.unwrap_or(self.available);
        self.consumed = 0;

        let hysteresis = if self.low { self.segment_bytes } else { 0 };
        self.low = self.available < self.watermark.saturating_add(hysteresis);

        let interval_us = if self.is_tight() {
            MEASURE_TIGHT_US
        } else {
            MEASURE_US
        };
        self.measure_at_us = Some(now_us + interval_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_scale_with_the_volume() {
        // Volume in MiB; segment and watermark in KiB.
        for (mib, expected) in [
            (10, (256, 4, 1024)),
            (200, (4096, 4, 20_480)),
            (1 << 20, (65_536, 2, 1 << 20)),
        ] {
            let volume = Volume {
                total_bytes: mib << 20,
                free_bytes: 0,
            };
            let options = fit_to_volume(&Options::new(1, 1), volume);
            let watermark = SpaceMonitor::new(&options, volume, None).watermark;
            assert_eq!(
                (
                    options.segment_bytes >> 10,
                    options.spare_segments,
                    watermark >> 10
                ),
                expected
            );
        }
    }

    #[test]
    fn segment_sizes_are_checked_against_the_true_range() {
        assert_eq!(
            (
                check_segment_bytes(16_384),
                check_segment_bytes(4_294_963_200)
            ),
            (Ok(()), Ok(()))
        );
        for bytes in [0, 12_288, 10_000_000, 1 << 32] {
            assert_eq!(
                check_segment_bytes(bytes).unwrap_err(),
                "must be a multiple of 4096 from 16384 to 4294963200"
            );
        }
    }
}
