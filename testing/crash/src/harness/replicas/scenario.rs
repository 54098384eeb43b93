//! The settings and faults of one run, drawn from its seed.

use super::Campaign;
use super::disks::{Disk, WATERMARK_BYTES};
use super::fault::{Fault, Kind, Outage};
use crate::Random;
use crate::harness::{Clients, Plan};
use packhorse_test_support::Conditions;
use std::ops::Range;
use std::time::Duration;

/// One seed in this many has five members instead of three.
const FIVE_MEMBERS_EACH: u64 = 4;

/// A short fault may be over before an election begins.
const SHORT_FAULT_MS: Range<usize> = 100..1_200;
/// A long fault outlasts an election, and may outlast the time for which clients wait for a leader.
pub(super) const LONG_FAULT_MS: Range<usize> = 2_500..4_500;
const LONG_SLOW_FAULT_MS: Range<usize> = 2_500..15_000;
/// One fault in this many is long.
const LONG_FAULT_EACH: usize = 4;

/// A member stays dead during this many further faults.
const ABSENCE_FAULTS: Range<usize> = 2..5;
/// After one fault in this many, the status is checked by a kill.
const TOLERANCE_CHECK_EACH: usize = 4;

/// The producers then send about 3,000 messages a second, 750 under a light load, or 400 in a slow
/// run.
const BURST_INTERVAL_MS: u64 = 125;
const LIGHT_BURST_INTERVAL_MS: u64 = 500;
const SLOW_BURST_INTERVAL_MS: u64 = 1_000;

const TOPIC_PAUSE: Duration = Duration::from_millis(20);
const LIGHT_TOPIC_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Scenario {
    /// The queues and clients, and the settings of all members.
    pub(super) plan: Plan,
    pub(super) members: usize,
    pub(super) time_scale: u32,
    pub(super) disk: Disk,
    pub(super) faults: Vec<Fault>,
    /// The pause between two rounds of the topic workload, unless the load is full.
    pub(super) topic_pause: Option<Duration>,
    /// Present in a slow run.
    pub(super) conditions: Option<Conditions>,
}

impl Scenario {
    pub(super) fn draw(campaign: &Campaign, count: u64, seed: u64) -> Result<Scenario, String> {
        let mut random = Random::new(seed ^ 0x7265_706c);
        let disk = choose_disk(campaign, seed)?;
        if !campaign.can_replace_resolver && campaign.only.iter().any(|kind| kind.needs_names()) {
            return Err("name outages need root and unshare".into());
        }

        let has_five_members = seed.is_multiple_of(FIVE_MEMBERS_EACH);
        let members = if has_five_members { 5 } else { 3 };
        let faults = draw_faults(campaign, disk, members, count, &mut random);

        let mut plan = Plan::new(seed, 0, campaign.program.clone(), Clients::Ours);
        plan.burst_interval_ms = burst_interval_ms(campaign);
        adapt_settings(&mut plan.settings, &faults, campaign.has_light_load);

        // With the small log, a member that was away catches up by copying files. The load would
        // overrun a smaller one during each round of copying.
        // The large log also offers a whole backlog to an overfilled member, which must skip it. On
        // a machine that needs the light load, copying could not outrun the small log.
        let needs_large_log = campaign.has_light_load || has_kind(&faults, Kind::Overfill);
        let prefers_small_log = !campaign.is_slow && random.below(2) == 0 && !needs_large_log;
        let needs_small_log = has_kind(&faults, Kind::LongPause);
        if prefers_small_log || needs_small_log {
            plan.settings.push("replication.log_bytes=16MiB".into());
        } else {
            plan.settings.push("replication.log_bytes=64MiB".into());
        }

        let time_scale = campaign.time_scale;
        plan.settings
            .push(format!("replication.time_scale={time_scale}"));

        Ok(Scenario {
            plan,
            members,
            time_scale,
            disk,
            faults,
            topic_pause: topic_pause(campaign),
            conditions: campaign.is_slow.then(|| Conditions::of_seed(seed)),
        })
    }

    /// Returns whether the members know each other by host names.
    pub(super) fn has_names(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.needs_names())
    }

    /// Returns the outages that may overlap in this run.
    pub(super) fn outages(&self) -> Vec<Outage> {
        let mut outages = Vec::new();
        for kind in Kind::ALL {
            if let Kind::Outage(outage) = kind
                && self.disk.allows(kind)
            {
                outages.push(outage);
            }
        }
        outages
    }
}

fn has_kind(faults: &[Fault], kind: Kind) -> bool {
    faults.iter().any(|fault| fault.kind == kind)
}

fn burst_interval_ms(campaign: &Campaign) -> Option<u64> {
    if campaign.has_full_load {
        None
    } else if campaign.is_slow {
        Some(SLOW_BURST_INTERVAL_MS)
    } else if campaign.has_light_load {
        Some(LIGHT_BURST_INTERVAL_MS)
    } else {
        Some(BURST_INTERVAL_MS)
    }
}

fn topic_pause(campaign: &Campaign) -> Option<Duration> {
    if campaign.has_full_load {
        None
    } else if campaign.has_light_load {
        Some(LIGHT_TOPIC_PAUSE)
    } else {
        Some(TOPIC_PAUSE)
    }
}

/// Changes the settings of a single broker into those of a member.
fn adapt_settings(settings: &mut Vec<String>, faults: &[Fault], has_light_load: bool) {
    // Members refuse io_uring.
    settings.retain(|setting| !setting.starts_with("data.io="));

    // Segments of the default size would take most of a run's time to copy and to compare.
    let is_segment_size = |setting: &String| setting.starts_with("data.segment_bytes=");
    if !settings.iter().any(is_segment_size) {
        settings.push("data.segment_bytes=8MiB".into());
    }

    // The smallest segments are the cheapest to copy. With them and a low watermark, a small
    // backlog can also fill a volume and free it again.
    let has_unequal_space = faults.iter().any(|fault| fault.kind.has_unequal_space());
    if has_light_load || has_unequal_space {
        settings.retain(|setting| !is_segment_size(setting));
        settings.push("data.segment_bytes=1MiB".into());
    }
    if has_unequal_space {
        settings.push(format!("data.min_free_bytes={WATERMARK_BYTES}"));
    }

    // Recovery does not read a block that a checkpoint covers.
    let damages_last_block = has_kind(faults, Kind::FlipLastBlock);
    if damages_last_block {
        settings.retain(|setting| !setting.starts_with("data.checkpoint_interval_ms="));
    }

    if damages_last_block || has_kind(faults, Kind::FlipFile) {
        settings.push("data.scrub_interval_ms=1000".into());
        settings.push("data.scrub_bytes_per_second=32MiB".into());
    }
}

/// Consecutive seeds take turns with the disks that allow the wanted faults.
fn choose_disk(campaign: &Campaign, seed: u64) -> Result<Disk, String> {
    let mut disks = Vec::new();
    if campaign.can_cut_power {
        disks.push(Disk::LosesPower);
    }
    if campaign.can_fill_disks {
        disks.push(Disk::Small);
    }
    disks.push(Disk::Plain);

    disks.retain(|disk| campaign.only.iter().all(|kind| disk.allows(*kind)));
    if disks.is_empty() {
        return Err("no disk that can be mounted here allows all faults of --only".into());
    }
    Ok(disks[(seed % disks.len() as u64) as usize])
}

/// Returns how often a kind is drawn, relative to the others.
fn weight(kind: Kind, is_slow: bool) -> usize {
    match kind {
        // A slow set would take minutes to fill its log or a volume.
        Kind::LongPause | Kind::Overfill | Kind::FullFollowers if is_slow => 0,
        // These need a disk that only a third of the runs have.
        Kind::Outage(Outage::PowerCut) => 12,
        Kind::Outage(Outage::FullDisk) => 8,
        Kind::Overfill | Kind::FullLeader | Kind::FullFollowers => 5,
        Kind::Outage(Outage::Kill | Outage::Pause) | Kind::Overlap | Kind::Absence => 5,
        Kind::Wipe | Kind::KillCatchingUp | Kind::RollBack => 3,
        Kind::LongPause | Kind::FlipLastBlock | Kind::RollingRestart(_) => 1,
        _ => 2,
    }
}

fn draw_faults(
    campaign: &Campaign,
    disk: Disk,
    members: usize,
    count: u64,
    random: &mut Random,
) -> Vec<Fault> {
    let mut kinds = Vec::new();
    for kind in Kind::ALL {
        if disk.allows(kind) && (campaign.can_replace_resolver || !kind.needs_names()) {
            kinds.extend(std::iter::repeat_n(kind, weight(kind, campaign.is_slow)));
        }
    }

    let mut wanted = campaign.only.iter().cycle();
    let mut faults: Vec<Fault> = Vec::new();
    let mut absence_left = 0;
    for _ in 0..count {
        let mut kind = match wanted.next() {
            Some(kind) => *kind,
            None => *random.pick(&kinds),
        };

        // A wanted fault that needs all members ends an absence early.
        if !campaign.only.is_empty() && !kind.allows_absence(members) {
            absence_left = 0;
        }
        let is_during_absence = absence_left > 0;

        // The status does not show damage that nobody has read yet. Taking data from a second
        // member could therefore be a double fault, which a set need not survive.
        let may_be_damaged = faults.iter().any(|fault| fault.kind.hides_damage());
        while (may_be_damaged && kind.takes_data())
            || (is_during_absence && !kind.allows_absence(members))
        {
            kind = *random.pick(&kinds);
        }

        if kind == Kind::Absence {
            absence_left = ABSENCE_FAULTS.start + random.below(ABSENCE_FAULTS.len());
        } else if is_during_absence {
            absence_left -= 1;
        }

        faults.push(Fault {
            kind,
            target: *random.pick(kind.targets()),
            duration: draw_duration(campaign.is_slow, random),
            is_during_absence,
            // For the same reason, the status need not be true right after such damage.
            checks_tolerance: !kind.hides_damage() && random.below(TOLERANCE_CHECK_EACH) == 0,
        });
    }
    faults
}

fn draw_duration(is_slow: bool, random: &mut Random) -> Duration {
    let range = if random.below(LONG_FAULT_EACH) > 0 {
        SHORT_FAULT_MS
    } else if is_slow {
        LONG_SLOW_FAULT_MS
    } else {
        LONG_FAULT_MS
    };

    let ms = range.start + random.below(range.len());
    Duration::from_millis(ms as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scenarios() -> Vec<Scenario> {
        let campaign = Campaign {
            bin: "packhorse".into(),
            program: "packhorse-crash".into(),
            environment: Vec::new(),
            only: Vec::new(),
            parallel: 1,
            timeout: Duration::ZERO,
            time_scale: 1,
            is_slow: false,
            has_full_load: false,
            has_light_load: false,
            can_cut_power: true,
            can_fill_disks: true,
            can_replace_resolver: true,
        };
        Vec::from_iter((1..=90).map(|seed| Scenario::draw(&campaign, 10, seed).unwrap()))
    }

    #[test]
    fn a_campaign_has_every_kind_of_fault() {
        let scenarios = scenarios();
        for kind in Kind::ALL {
            let has_it = |scenario: &Scenario| has_kind(&scenario.faults, kind);
            assert!(scenarios.iter().any(has_it), "{kind:?}");
        }
    }

    #[test]
    fn an_absence_lasts_over_the_next_faults() {
        for scenario in scenarios() {
            for pair in scenario.faults.windows(2) {
                let may_be_absent = pair[0].kind == Kind::Absence || pair[0].is_during_absence;
                assert!(may_be_absent || !pair[1].is_during_absence);
                assert!(pair[0].kind != Kind::Absence || pair[1].is_during_absence);
            }
        }
    }

    #[test]
    fn no_data_is_taken_after_hidden_damage() {
        for scenario in scenarios() {
            let faults = scenario.faults.iter();
            let mut later = faults
                .skip_while(|fault| !fault.kind.hides_damage())
                .skip(1);
            assert!(later.all(|fault| !fault.kind.takes_data()));
        }
    }
}
