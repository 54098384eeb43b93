//! The faults that a run can inject.

use super::network::Partition;
use packhorse_history::BrokerChange;
use std::str::FromStr;
use std::time::Duration;

/// A fault that takes members out of service until it is undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Terminate,
    /// SIGSTOP.
    Pause,
    /// The member is separated from the others.
    Partition(Partition),
    /// The member is killed, and its disk loses unsynced writes.
    PowerCut,
    /// Another file takes all free space.
    FullDisk,
}

/// What happens to the target while names do not resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// Nothing.
    None,
    /// It hands over.
    HandOver,
    /// It is killed and started.
    Kill,
    /// It is shut down gracefully and started.
    Restart,
}

/// The only thing that an operator waits for before stopping the next member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Indicator {
    /// `/readyz` of the restarted member answers 200.
    Readiness,
    /// The status says that a failure is tolerated.
    Status,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One outage.
    Outage(Outage),
    /// A second outage begins on another member before the first has ended.
    Overlap,
    /// A follower stays paused while the leader writes more than its log holds.
    LongPause,
    /// An operator names another leader.
    HandOver,
    /// A member returns with an empty directory.
    Wipe,
    /// A wiped member, or the leader that it copies from, is killed during the copy.
    KillCatchingUp,
    /// A member returns with an earlier copy of its directory.
    RollBack,
    /// A byte changes in a member's copy of the journal.
    FlipFile,
    /// A byte changes in a member's replicated log.
    FlipLog,
    /// The journal's last block is damaged on the member that is elected next.
    FlipLastBlock,
    /// A member is killed, and stays dead during the next faults.
    Absence,
    /// The members' names stop resolving.
    NameOutage(Incident),
    /// A member gets a small empty volume, and a backlog is larger than that.
    Overfill,
    /// Another program fills the leader's volume, and keeps it full until another member serves.
    FullLeader,
    /// Another program fills all followers' volumes while large messages arrive.
    FullFollowers,
    /// An operator restarts one member after the other.
    RollingRestart(Indicator),
    /// The same, and one member returns with an empty directory.
    RollingWipe(Indicator),
}

impl Kind {
    pub(super) const ALL: [Kind; 30] = [
        Kind::Outage(Outage::Kill),
        Kind::Outage(Outage::Terminate),
        Kind::Outage(Outage::Pause),
        Kind::Outage(Outage::Partition(Partition::Silent)),
        Kind::Outage(Outage::Partition(Partition::Closing)),
        Kind::Outage(Outage::Partition(Partition::Inbound)),
        Kind::Outage(Outage::Partition(Partition::Outbound)),
        Kind::Outage(Outage::PowerCut),
        Kind::Outage(Outage::FullDisk),
        Kind::Overlap,
        Kind::LongPause,
        Kind::HandOver,
        Kind::Wipe,
        Kind::KillCatchingUp,
        Kind::RollBack,
        Kind::FlipFile,
        Kind::FlipLog,
        Kind::FlipLastBlock,
        Kind::Absence,
        Kind::NameOutage(Incident::None),
        Kind::NameOutage(Incident::HandOver),
        Kind::NameOutage(Incident::Kill),
        Kind::NameOutage(Incident::Restart),
        Kind::Overfill,
        Kind::FullLeader,
        Kind::FullFollowers,
        Kind::RollingRestart(Indicator::Readiness),
        Kind::RollingRestart(Indicator::Status),
        Kind::RollingWipe(Indicator::Readiness),
        Kind::RollingWipe(Indicator::Status),
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Outage(Outage::Kill) => "kills",
            Kind::Outage(Outage::Terminate) => "graceful shutdowns",
            Kind::Outage(Outage::Pause) => "pauses",
            Kind::Outage(Outage::Partition(Partition::Silent)) => "silent partitions",
            Kind::Outage(Outage::Partition(Partition::Closing)) => "closing partitions",
            Kind::Outage(Outage::Partition(Partition::Inbound)) => "inbound partitions",
            Kind::Outage(Outage::Partition(Partition::Outbound)) => "outbound partitions",
            Kind::Outage(Outage::PowerCut) => "power cuts",
            Kind::Outage(Outage::FullDisk) => "full disks",
            Kind::Overlap => "overlapping outages",
            Kind::LongPause => "long pauses",
            Kind::HandOver => "hand-overs",
            Kind::Wipe => "wipes",
            Kind::KillCatchingUp => "interrupted copies",
            Kind::RollBack => "rollbacks",
            Kind::FlipFile => "damaged files",
            Kind::FlipLog => "damaged logs",
            Kind::FlipLastBlock => "damaged last blocks",
            Kind::Absence => "long absences",
            Kind::NameOutage(Incident::None) => "name outages",
            Kind::NameOutage(Incident::HandOver) => "nameless hand-overs",
            Kind::NameOutage(Incident::Kill) => "nameless kills",
            Kind::NameOutage(Incident::Restart) => "nameless restarts",
            Kind::Overfill => "overfilled volumes",
            Kind::FullLeader => "full leaders",
            Kind::FullFollowers => "full followers",
            Kind::RollingRestart(Indicator::Readiness) => "rolling restarts by readiness",
            Kind::RollingRestart(Indicator::Status) => "rolling restarts by status",
            Kind::RollingWipe(Indicator::Readiness) => "rolling wipes by readiness",
            Kind::RollingWipe(Indicator::Status) => "rolling wipes by status",
        }
    }

    /// Returns the name under which faults of this kind and target are counted.
    pub(super) fn name_with(self, target: Target) -> String {
        let target = match target {
            Target::Leader => "the leader",
            Target::Follower => "a follower",
            Target::Followers => "all followers",
            Target::All => "all",
        };
        format!("{} of {target}", self.name())
    }

    /// Returns the name on the command line.
    pub(super) fn argument(self) -> String {
        self.name().replace(' ', "-")
    }

    /// Returns the targets to draw from.
    pub(super) fn targets(self) -> &'static [Target] {
        use Target::{All, Follower, Followers, Leader};
        match self {
            Kind::Outage(Outage::Kill) => &[Leader, Leader, Follower, All],
            Kind::Outage(Outage::Pause) => &[Leader, Leader, Follower, Followers],
            Kind::Outage(Outage::PowerCut | Outage::FullDisk) => &[Leader, Follower, All],
            Kind::HandOver | Kind::FullLeader | Kind::NameOutage(Incident::HandOver) => &[Leader],
            Kind::NameOutage(Incident::Kill) => &[Leader, Leader, Follower, All],
            Kind::NameOutage(Incident::None) | Kind::RollingRestart(_) | Kind::RollingWipe(_) => {
                &[All]
            }
            Kind::FullFollowers => &[Followers],
            Kind::LongPause | Kind::FlipLastBlock | Kind::Overfill => &[Follower],
            _ => &[Leader, Leader, Follower],
        }
    }

    /// Returns whether a member loses data that it has flushed.
    pub(super) fn takes_data(self) -> bool {
        let replaces_directory = matches!(
            self,
            Kind::Wipe
                | Kind::KillCatchingUp
                | Kind::RollBack
                | Kind::Overfill
                | Kind::RollingWipe(_)
        );
        replaces_directory || self.hides_damage()
    }

    /// Returns whether the set must recover while members still lack space.
    pub(super) fn has_unequal_space(self) -> bool {
        matches!(
            self,
            Kind::Overfill | Kind::FullLeader | Kind::FullFollowers
        )
    }

    pub(super) fn needs_names(self) -> bool {
        matches!(self, Kind::NameOutage(_))
    }

    /// Returns whether a set of `members` must get through this fault while one of them is dead.
    pub(super) fn allows_absence(self, members: usize) -> bool {
        match self {
            Kind::Absence | Kind::FlipLastBlock | Kind::FlipFile | Kind::FlipLog => false,
            Kind::Outage(_) | Kind::Overlap | Kind::HandOver | Kind::NameOutage(_) => true,
            // These end only if a majority remains beside their target.
            _ => members > 3,
        }
    }

    /// Returns whether damage may remain although the set reports that it is healthy.
    pub(super) fn hides_damage(self) -> bool {
        matches!(self, Kind::FlipFile | Kind::FlipLog)
    }

    /// Returns how a tenure ends if it does so during a fault of this kind.
    pub(super) fn ending(self, target: Target) -> BrokerChange {
        // A member that finds damage, or whose disk is full, passes the leadership on.
        let may_hand_over = matches!(
            self,
            Kind::Outage(Outage::Terminate | Outage::FullDisk)
                | Kind::HandOver
                | Kind::FlipFile
                | Kind::NameOutage(Incident::None | Incident::HandOver | Incident::Restart)
                | Kind::RollingRestart(_)
                | Kind::RollingWipe(_)
        );
        if may_hand_over || self.has_unequal_space() || target == Target::Follower {
            super::tenures::GRACEFUL
        } else {
            BrokerChange::Kill
        }
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Kind, String> {
        let kind = Kind::ALL.into_iter().find(|kind| kind.argument() == text);
        kind.ok_or_else(|| {
            let known = Kind::ALL.map(Kind::argument).join(", ");
            format!("the kind of fault must be one of {known}")
        })
    }
}

/// The members that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Follower,
    Followers,
    All,
}

impl Target {
    pub(super) const ALL: [Target; 4] = [
        Target::Leader,
        Target::Follower,
        Target::Followers,
        Target::All,
    ];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) target: Target,
    /// The minimum time for which the target stays out of service.
    pub(super) duration: Duration,
    /// Whether the member of an earlier [`Kind::Absence`] is still dead.
    pub(super) is_during_absence: bool,
    /// Whether any member is killed afterwards, as soon as a status says that this is tolerated.
    pub(super) checks_tolerance: bool,
}

impl Fault {
    pub(super) fn name(&self) -> String {
        self.kind.name_with(self.target)
    }
}
