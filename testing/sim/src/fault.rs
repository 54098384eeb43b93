//! The kinds of fault, their names and their weights. `world/faults.rs` injects them.

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A connection is slow for a while.
    Delay,
    /// A connection is cut, and the bytes in transit are lost.
    Cut,
    /// A client vanishes without closing its connection, and then reconnects.
    HalfOpenClient,
    /// The broker loses its end of a connection, and the peer is not notified.
    HalfOpenBroker,
    /// Bytes arrive one at a time.
    OneByte,
    /// Nothing reaches the broker for a while.
    HoleToBroker,
    /// Nothing reaches the client for a while.
    HoleToClient,
    /// A client abandons its connection and reconnects. The old connection still delivers the bytes that were in
    /// transit to the broker.
    OldAlive,
    /// The wall clock jumps forward or back by a second.
    ClockSecond,
    /// The wall clock jumps forward or back by an hour.
    ClockHour,
    /// The wall clock jumps forward or back by ten years.
    ClockDecade,
    /// The wall clock runs at another speed for a while.
    ClockSkew,
    /// The wall clock is set back while the broker is down.
    ClockBackAtRestart,
    /// `kill -9`: the page cache survives.
    Kill,
    /// Power loss that discards all unsynced writes.
    PowerLost,
    /// Power loss that keeps or discards each unsynced 512-byte sector independently.
    PowerTorn512,
    /// Power loss that keeps or discards each unsynced 4096-byte sector independently.
    PowerTorn4096,
    /// Power loss that keeps or discards each unsynced write as a whole, regardless of order.
    PowerReordered,
    /// Power loss, followed by another one during recovery.
    PowerInRecovery,
    /// A graceful shutdown and a restart.
    Stop,
    /// The process is suspended (`SIGSTOP`) and later resumed.
    Pause,
    /// A read of the disk fails.
    ReadError,
    /// A write fails.
    WriteError,
    /// A sync fails.
    SyncError,
    /// A rename fails.
    RenameError,
    /// Creating a file fails.
    CreateError,
    /// Every operation fails until the disk is replaced. The replacement holds the data that was durable.
    DiskBroken,
    /// The disk is full for a while.
    DiskFull,
    /// The disk is full when the broker starts.
    DiskFullAtStart,
    /// Every operation takes many times as long.
    DiskSlow,
    /// One operation takes very long.
    DiskStalled,
    /// Bits flip in a block that was never confirmed.
    FlipTail,
    /// Bits flip in the body of a stored message.
    FlipBody,
    /// Bits flip in the header of a confirmed block.
    FlipHeader,
    /// Eight or more graceful restarts in a row, while a backlog waits for one slow consumer.
    Restarts,
    /// A kill, and a start that takes much longer than usual.
    SlowStart,
}

impl Kind {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Kind; 36] = [
        Kind::Delay,
        Kind::Cut,
        Kind::HalfOpenClient,
        Kind::HalfOpenBroker,
        Kind::OneByte,
        Kind::HoleToBroker,
        Kind::HoleToClient,
        Kind::OldAlive,
        Kind::ClockSecond,
        Kind::ClockHour,
        Kind::ClockDecade,
        Kind::ClockSkew,
        Kind::ClockBackAtRestart,
        Kind::Kill,
        Kind::PowerLost,
        Kind::PowerTorn512,
        Kind::PowerTorn4096,
        Kind::PowerReordered,
        Kind::PowerInRecovery,
        Kind::Stop,
        Kind::Pause,
        Kind::ReadError,
        Kind::WriteError,
        Kind::SyncError,
        Kind::RenameError,
        Kind::CreateError,
        Kind::DiskBroken,
        Kind::DiskFull,
        Kind::DiskFullAtStart,
        Kind::DiskSlow,
        Kind::DiskStalled,
        Kind::FlipTail,
        Kind::FlipBody,
        Kind::FlipHeader,
        Kind::Restarts,
        Kind::SlowStart,
    ];

    /// The number of kinds.
    pub const COUNT: usize = Kind::ALL.len();

    /// Returns the name used in tables and histories.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Delay => "delay",
            Kind::Cut => "cut",
            Kind::HalfOpenClient => "half-open-client",
            Kind::HalfOpenBroker => "half-open-broker",
            Kind::OneByte => "one-byte",
            Kind::HoleToBroker => "hole-to-broker",
            Kind::HoleToClient => "hole-to-client",
            Kind::OldAlive => "old-alive",
            Kind::ClockSecond => "clock-second",
            Kind::ClockHour => "clock-hour",
            Kind::ClockDecade => "clock-decade",
            Kind::ClockSkew => "clock-skew",
            Kind::ClockBackAtRestart => "clock-back-at-restart",
            Kind::Kill => "kill",
            Kind::PowerLost => "power-lost",
            Kind::PowerTorn512 => "power-torn-512",
            Kind::PowerTorn4096 => "power-torn-4096",
            Kind::PowerReordered => "power-reordered",
            Kind::PowerInRecovery => "power-in-recovery",
            Kind::Stop => "stop",
            Kind::Pause => "pause",
            Kind::ReadError => "read-error",
            Kind::WriteError => "write-error",
            Kind::SyncError => "sync-error",
            Kind::RenameError => "rename-error",
            Kind::CreateError => "create-error",
            Kind::DiskBroken => "disk-broken",
            Kind::DiskFull => "disk-full",
            Kind::DiskFullAtStart => "disk-full-at-start",
            Kind::DiskSlow => "disk-slow",
            Kind::DiskStalled => "disk-stalled",
            Kind::FlipTail => "flip-tail",
            Kind::FlipBody => "flip-body",
            Kind::FlipHeader => "flip-header",
            Kind::Restarts => "restarts",
            Kind::SlowStart => "slow-start",
        }
    }

    /// Returns whether the fault needs a matching disk operation or data to damage, and so may never hit.
    pub(crate) fn waits(self) -> bool {
        matches!(
            self,
            Kind::ReadError
                | Kind::WriteError
                | Kind::SyncError
                | Kind::RenameError
                | Kind::CreateError
                | Kind::DiskBroken
                | Kind::DiskFull
                | Kind::DiskStalled
                | Kind::FlipTail
                | Kind::FlipBody
                | Kind::FlipHeader
        )
    }

    pub(crate) fn changes_the_clock(self) -> bool {
        self.name().starts_with("clock")
    }

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Returns the relative probability that a plan draws this kind.
    pub(crate) fn weight(self) -> u64 {
        match self {
            // These are cheap to simulate and common in production.
            Kind::Delay
            | Kind::Cut
            | Kind::OneByte
            | Kind::Pause
            | Kind::DiskSlow
            | Kind::DiskStalled => 4,
            // These wait for an operation that is rare.
            Kind::RenameError
            | Kind::CreateError
            | Kind::ReadError
            | Kind::WriteError
            | Kind::DiskFull => 5,
            // A series of restarts takes up a large part of a run.
            Kind::Restarts => 1,
            _ => 3,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_listed_in_order_and_have_unique_names() {
        for (number, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, number);
            assert!(
                Kind::ALL[..number]
                    .iter()
                    .all(|other| other.name() != kind.name()),
                "{}",
                kind.name()
            );
        }
    }
}
