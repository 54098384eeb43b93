//! The settings and faults of one run, drawn from its seed.

use super::Campaign;
use super::network::Partition;
use crate::Random;
use crate::harness::{Clients, Plan};
use packhorse_test_support::Conditions;
use std::time::Duration;

/// One seed in this many has power cuts in place of the faults that take data from a member.
const POWER_EACH: u64 = 3;
/// Outlasts an election, and the time for which clients wait for a leader.
const LONGEST_FAULT: Duration = Duration::from_secs(6);
const LONGEST_SLOW_FAULT: Duration = Duration::from_secs(15);
/// A short fault may be over before an election begins.
const LONGEST_SHORT_FAULT: Duration = Duration::from_secs(1);
const SHORTEST_FAULT: Duration = Duration::from_millis(100);

/// The faults that every run may have.
const COMMON: [Kind; 11] = [
    Kind::Kill,
    Kind::Kill,
    Kind::KillAll,
    Kind::Pause,
    Kind::Pause,
    Kind::Terminate,
    Kind::HandOver,
    Kind::Partition(Partition::Silent),
    Kind::Partition(Partition::Closing),
    Kind::Partition(Partition::Inbound),
    Kind::Partition(Partition::Outbound),
];
const POWER_CUTS: [Kind; 2] = [Kind::PowerCut, Kind::PowerCutAll];
const DATA_LOSSES: [Kind; 4] = [Kind::Wipe, Kind::RollBack, Kind::FlipFile, Kind::FlipLog];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Kill,
    KillAll,
    Pause,
    Terminate,
    HandOver,
    Partition(Partition),
    Wipe,
    RollBack,
    FlipFile,
    FlipLog,
    PowerCut,
    PowerCutAll,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Kill | Kind::KillAll => "kills",
            Kind::Pause => "pauses",
            Kind::Terminate => "graceful shutdowns",
            Kind::HandOver => "hand-overs",
            Kind::Partition(Partition::Silent) => "silent partitions",
            Kind::Partition(Partition::Closing) => "closing partitions",
            Kind::Partition(Partition::Inbound) => "inbound partitions",
            Kind::Partition(Partition::Outbound) => "outbound partitions",
            Kind::Wipe => "wipes",
            Kind::RollBack => "rollbacks",
            Kind::FlipFile => "damaged files",
            Kind::FlipLog => "damaged logs",
            Kind::PowerCut | Kind::PowerCutAll => "power cuts",
        }
    }

    fn flips_a_byte(self) -> bool {
        matches!(self, Kind::FlipFile | Kind::FlipLog)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Follower,
    All,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) target: Target,
    /// How long the target stays down, paused or separated.
    pub(super) duration: Duration,
}

impl Fault {
    fn draw(kind: Kind, longest: Duration, random: &mut Random) -> Fault {
        let target = match kind {
            Kind::KillAll | Kind::PowerCutAll => Target::All,
            Kind::HandOver => Target::Leader,
            _ => *random.pick(&[Target::Leader, Target::Leader, Target::Follower]),
        };

        let limit = *random.pick(&[LONGEST_SHORT_FAULT, longest]);
        let duration = limit * random.below(100) as u32 / 100;
        Fault {
            kind,
            target,
            duration: duration.max(SHORTEST_FAULT),
        }
    }

    /// Returns the name under which faults like this one are counted.
    pub(super) fn name(&self) -> String {
        let target = match self.target {
            Target::Leader => "the leader",
            Target::Follower => "a follower",
            Target::All => "all",
        };
        format!("{} of {target}", self.kind.name())
    }
}

pub(super) struct Scenario {
    /// The queues and clients, and the settings of all members.
    pub(super) plan: Plan,
    pub(super) faults: Vec<Fault>,
    /// No fault lasts longer.
    pub(super) longest_fault: Duration,
    /// Whether the data directories are on file systems that can lose power.
    pub(super) has_power_cuts: bool,
    /// Present in a slow run.
    pub(super) conditions: Option<Conditions>,
}

impl Scenario {
    pub(super) fn draw(campaign: &Campaign, count: u64, seed: u64) -> Scenario {
        let mut random = Random::new(seed ^ 0x7265_706c);
        let has_power_cuts = campaign.can_cut_power && seed.is_multiple_of(POWER_EACH);
        let longest_fault = if campaign.is_slow {
            LONGEST_SLOW_FAULT
        } else {
            LONGEST_FAULT
        };

        // With the smaller log, a member that was away catches up by copying files.
        let log_bytes = *random.pick(&["4MiB", "64MiB"]);
        let faults = draw_faults(count, has_power_cuts, longest_fault, &mut random);

        let mut plan = Plan::new(seed, 0, campaign.program.clone(), Clients::Ours);
        let settings = &mut plan.settings;
        // Members refuse io_uring.
        settings.retain(|setting| !setting.starts_with("data.io="));
        settings.push(format!("replication.log_bytes={log_bytes}"));
        if faults.iter().any(|fault| fault.kind == Kind::FlipFile) {
            settings.push("data.scrub_interval_ms=1000".into());
            settings.push("data.scrub_bytes_per_second=256MiB".into());
        }

        Scenario {
            plan,
            faults,
            longest_fault,
            has_power_cuts,
            conditions: campaign.is_slow.then(|| Conditions::of_seed(seed)),
        }
    }
}

fn draw_faults(
    count: u64,
    has_power_cuts: bool,
    longest: Duration,
    random: &mut Random,
) -> Vec<Fault> {
    let mut faults: Vec<Fault> = Vec::new();
    for _ in 0..count {
        // The status does not show damage that nobody has read yet. Taking data from a second
        // member could therefore be a double fault, which a set need not survive.
        let may_be_damaged = faults.iter().any(|fault| fault.kind.flips_a_byte());
        let is_common = may_be_damaged || random.below(5) < 3;

        let kind = if is_common {
            *random.pick(&COMMON)
        } else if has_power_cuts {
            *random.pick(&POWER_CUTS)
        } else {
            *random.pick(&DATA_LOSSES)
        };
        faults.push(Fault::draw(kind, longest, random));
    }
    faults
}
