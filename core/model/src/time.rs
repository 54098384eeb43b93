//! Time as an input. The shell reads the clocks once per turn, and the core never does.

/// One reading of both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic microseconds since an arbitrary start of the process. Timers and deadlines use
    /// this.
    pub mono_us: u64,
    /// Wall clock, milliseconds since 1970-01-01T00:00:00Z. For display and conversion at the edges
    /// only.
    pub wall_ms: i64,
}

impl Now {
    /// Monotonic milliseconds.
    pub fn mono_ms(self) -> u64 {
        self.mono_us / 1000
    }
}

/// Converts monotonic time to broker time, which continues across restarts and is what stored
/// deadlines use.
///
/// The store sets it when it begins to recover, and stamps its writes with it. The shards must use
/// the same one: the next start continues from the last stamp, so any difference would move every
/// stored deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerClock {
    started_at_ms: u64,
    started_mono_ms: u64,
}

impl BrokerClock {
    /// Returns a clock that shows `broker_ms` at the monotonic time `mono_us`.
    pub fn new(broker_ms: u64, mono_us: u64) -> BrokerClock {
        // Rounded up, so that the clock is never ahead.
        BrokerClock {
            started_at_ms: broker_ms,
            started_mono_ms: mono_us.div_ceil(1000),
        }
    }

    /// Returns the broker time at which the clock was set.
    pub fn started_at_ms(self) -> u64 {
        self.started_at_ms
    }

    /// Returns the broker time at the monotonic time `mono_us`.
    #[inline]
    pub fn broker_ms(self, mono_us: u64) -> u64 {
        self.started_at_ms + (mono_us / 1000).saturating_sub(self.started_mono_ms)
    }

    /// Returns the monotonic time, in microseconds, at which the clock reaches `broker_ms`.
    pub fn mono_us(self, broker_ms: u64) -> u64 {
        broker_ms
            .saturating_sub(self.started_at_ms)
            .saturating_add(self.started_mono_ms)
            .saturating_mul(1000)
    }
}
