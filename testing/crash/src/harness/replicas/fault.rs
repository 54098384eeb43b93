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
}

impl Kind {
    pub(super) const ALL: [Kind; 18] = [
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
            Kind::HandOver => &[Leader],
            Kind::LongPause | Kind::FlipLastBlock => &[Follower],
            _ => &[Leader, Leader, Follower],
        }
    }

    /// Returns whether a member loses data that it has flushed.
    pub(super) fn takes_data(self) -> bool {
        self.hides_damage() || matches!(self, Kind::Wipe | Kind::KillCatchingUp | Kind::RollBack)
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
            Kind::Outage(Outage::Terminate | Outage::FullDisk) | Kind::HandOver | Kind::FlipFile
        );
        if may_hand_over || target == Target::Follower {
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
}

impl Fault {
    pub(super) fn name(&self) -> String {
        self.kind.name_with(self.target)
    }
}
