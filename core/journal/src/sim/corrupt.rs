//! Damages the files of stores, and checks that no message is lost or changed silently.
//!
//! Recovery must either refuse the store or return everything, with damaged messages reported as
//! such. Verify must detect whatever recovery detects. A salvaged store must open, and differ from
//! the undamaged one only in what the findings list.

mod contents;
mod damage;
mod salvage;

use super::crash_points::stores::{History, store, workload};
use super::upgrade::{FIXTURES, plant};
use super::{CrashMode, SimDisk};
use crate::bytes_io::Rng;
use crate::repair::{Findings, Inspection, Messages, Sequences, begin_copy, finish_copy};
use crate::{BlockingDisk, FileName, JournalError, Slot};
use contents::{Contents, Key, NOW, options};
use packhorse_store::RecoveredEntry;
use std::collections::BTreeMap;
use std::ops::Range;

pub use damage::DAMAGE_KINDS;
pub use salvage::crash_salvages;

/// Consecutive cases damage the same store.
const CASES_PER_STORE: u64 = 35;

/// The outcomes of the cases for one kind of damage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Cases in which recovery returned everything.
    pub intact: u64,
    /// Cases in which recovery refused the store.
    pub refused: u64,
    /// Cases in which recovery succeeded, and the damaged messages were reported when read.
    pub reported: u64,
    /// Salvages that lost nothing.
    pub saved_all: u64,
    /// Salvages that rebuilt an index page.
    pub rebuilt: u64,
    /// Salvages across a gap in the log.
    pub gaps: u64,
    /// Cases whose store had been compacted.
    pub compacted: u64,
    /// A description of each failure, with the command that reproduces it.
    pub failures: Vec<String>,
}

/// An undamaged store.
struct Original {
    name: String,
    disk: SimDisk,
    contents: Contents,
    /// What a fixture's log gives without a checkpoint. Older brokers counted a delivery at each
    /// restart, and their checkpoints keep those counts.
    replayed: Option<Contents>,
    history: History,
    is_compacted: bool,
}

impl Original {
    /// Builds store number `n`. One in eight is a fixture of an older format.
    fn new(n: u64) -> Original {
        let is_fixture = n % 8 == 7;
        let (name, (disk, history, is_compacted)) = if is_fixture {
            let version = (n / 8) as usize % FIXTURES.len();
            (
                format!("format {}", version + 1),
                (fixture(version, n), History::new(), false),
            )
        } else {
            let workload = workload(n - n / 8);
            (
                workload.name.into(),
                store(&workload, n, !n.is_multiple_of(3)),
            )
        };

        // Fixtures have no HEAD, and without it a loss of the last block is undetectable.
        let disk = if disk.content(FileName::Head).is_some() {
            disk
        } else {
            with_head(disk)
        };
        let contents = Contents::read(disk.clone(), true).expect("an undamaged store opens");
        assert!(
            contents
                .messages
                .values()
                .all(|(_, content)| content.is_some()),
            "{name} is damaged"
        );

        let replayed = if is_fixture {
            let mut disk = disk.clone();
            for slot in Slot::ALL {
                disk.plant(FileName::Checkpoint(slot), None);
            }
            Some(Contents::read(disk, true).expect("a fixture has its whole log"))
        } else {
            None
        };
        Original {
            name,
            disk,
            contents,
            replayed,
            history,
            is_compacted,
        }
    }

    /// Checks a damaged copy. If a fixture's checkpoint was hit, the result of a full replay is
    /// correct too.
    fn check(
        &self,
        disk: &SimDisk,
        verify_large_files: bool,
        outcomes: &mut Outcomes,
    ) -> Result<(), String> {
        let before = outcomes.clone();
        let result = check(
            &self.contents,
            &self.history,
            disk.clone(),
            verify_large_files,
            outcomes,
        );

        let checkpoint = FileName::Checkpoint(Slot::A);
        let is_hit = disk.content(checkpoint) != self.disk.content(checkpoint);
        if result.is_err()
            && is_hit
            && let Some(replayed) = &self.replayed
        {
            *outcomes = before;
            return check(
                replayed,
                &self.history,
                disk.clone(),
                verify_large_files,
                outcomes,
            );
        }
        result
    }
}

/// Returns a disk with the fixture of format `index + 1`.
///
/// From format 2 on, the second checkpoint is left out. It was recorded in a separate run, whose
/// blocks have other times and checksums than those in the fixture's segments.
fn fixture(index: usize, seed: u64) -> SimDisk {
    let mut disk = plant(FIXTURES[index], seed);
    if index > 0 {
        disk.plant(FileName::Checkpoint(Slot::B), None);
    }
    disk
}

/// Opens the store once, which writes its `HEAD` file.
fn with_head(mut disk: SimDisk) -> SimDisk {
    let startup = crate::Startup {
        exit: packhorse_store::UncleanExit::Kill,
        ..Default::default()
    };
    crate::recover(&mut disk, &options(3), NOW, startup).expect("a fixture opens");
    disk
}

/// Runs the cases with these numbers. Returns their outcomes by kind of damage.
pub fn corrupt(cases: Range<u64>) -> BTreeMap<&'static str, Outcomes> {
    let mut all: BTreeMap<&str, Outcomes> = BTreeMap::new();
    let other = store(&workload(0), u64::MAX / 2, false).0;
    let mut current = None;
    for case in cases {
        let n = case / CASES_PER_STORE;
        current.take_if(|(built, _)| *built != n);
        let (_, original) = current.get_or_insert_with(|| (n, Original::new(n)));

        let mut disk = original.disk.clone();
        let kind = DAMAGE_KINDS[case as usize % DAMAGE_KINDS.len()];
        let how = damage::inflict(&mut disk, &other, kind, &mut Rng::new(case));

        let outcomes = all.entry(kind).or_default();
        outcomes.compacted += u64::from(original.is_compacted);
        if let Err(error) = original.check(&disk, case.is_multiple_of(2), outcomes) {
            outcomes.failures.push(format!(
                "{error}\n  {}: {how}; again: cargo xtask corrupt --seed {case}",
                original.name
            ));
        }
    }
    all
}

fn salvage_to(disk: &mut SimDisk, target: &mut dyn BlockingDisk) -> Result<Findings, JournalError> {
    begin_copy(target)?;
    let findings = Inspection::open(disk, &mut |_| {})?.salvage(target, &options(5), NOW)?;
    finish_copy(target)?;
    Ok(findings)
}

fn ensure(holds: bool, error: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(error()) }
}

/// Runs recovery, verify and salvage on a damaged disk. Checks that they agree with each other, and
/// that the salvaged store differs from `expected` only as reported.
fn check(
    expected: &Contents,
    history: &History,
    mut disk: SimDisk,
    verify_large_files: bool,
    outcomes: &mut Outcomes,
) -> Result<(), String> {
    let started = Contents::read(disk.clone(), verify_large_files);
    let is_noticed = check_start(expected, started, outcomes)?;

    let before = disk.clone();
    let verified = Inspection::open(&mut disk, &mut |_| {}).and_then(Inspection::verify);
    let verified = verified.map_err(|error| format!("verify failed: {error}"))?;
    ensure(verified.is_damaged() || !is_noticed, || {
        "a start notices damage, and verify does not".into()
    })?;
    ensure(is_noticed || !verified.has_losses(), || {
        format!("a start returns everything, and verify reports {verified:?}")
    })?;

    let mut target = SimDisk::new(0);
    let findings =
        salvage_to(&mut disk, &mut target).map_err(|error| format!("salvage failed: {error}"))?;
    ensure(findings == verified, || {
        format!("verify reports {verified:?}, and salvage {findings:?}")
    })?;
    let is_unchanged = disk.names().eq(before.names())
        && disk
            .names()
            .all(|name| disk.content(name) == before.content(name));
    ensure(is_unchanged, || "the source was changed".into())?;

    outcomes.saved_all += u64::from(!findings.has_losses());
    outcomes.rebuilt += u64::from(!findings.rebuilt.is_empty());
    outcomes.gaps += u64::from(!findings.gaps.is_empty());
    let mut target = target.crash(CrashMode::Lose, 0);
    let again = Inspection::open(&mut target, &mut |_| {}).and_then(Inspection::verify);
    ensure(
        again.as_ref().is_ok_and(|again| !again.is_damaged()),
        || format!("the salvaged store verifies as {again:?}"),
    )?;
    let saved = Contents::read(target, true)
        .map_err(|error| format!("the salvaged store does not open: {error}"))?;
    check_salvaged(expected, history, &saved, &findings)
        .map_err(|error| format!("{error}; the findings are {findings:?}"))
}

/// Checks the result of recovery, and returns whether it detected the damage.
fn check_start(
    expected: &Contents,
    found: Result<Contents, JournalError>,
    outcomes: &mut Outcomes,
) -> Result<bool, String> {
    let mut found = match found {
        Err(error) => {
            ensure(error.exit_code() == 65, || {
                format!("a start fails with code {}: {error}", error.exit_code())
            })?;
            ensure(error.to_string().contains("packhorse journal"), || {
                format!("the error names no tool: {error}")
            })?;
            outcomes.refused += 1;
            return Ok(true);
        }
        Ok(found) => found,
    };

    // A body that is reported as damaged is no silent loss. Fill in the expected one, so that the
    // comparison finds only other differences.
    let mut is_reported = false;
    for (key, (_, content)) in found
        .messages
        .iter_mut()
        .filter(|(_, (_, content))| content.is_none())
    {
        *content = expected
            .messages
            .get(key)
            .and_then(|(_, content)| content.clone());
        is_reported = true;
    }

    ensure(found == *expected, || {
        format!("a start succeeds, but {}", difference(expected, &found))
    })?;

    if is_reported {
        outcomes.reported += 1;
    } else {
        outcomes.intact += 1;
    }
    Ok(is_reported)
}

/// Describes the first message that differs, or else the other state that does.
fn difference(expected: &Contents, found: &Contents) -> String {
    let mut keys = expected.messages.keys().chain(found.messages.keys());
    if let Some(key) = keys.find(|key| expected.messages.get(key) != found.messages.get(key)) {
        let [expected, found] =
            [expected, found].map(|contents| contents.messages.get(key).map(|(entry, _)| entry));
        return format!(
            "message {key:?} is {found:?} instead of {expected:?}, or has another content"
        );
    }

    let facts = expected.facts.symmetric_difference(&found.facts);
    let dependent = expected
        .dependent_facts
        .symmetric_difference(&found.dependent_facts);
    format!(
        "these facts differ: {:?}",
        facts.chain(dependent).collect::<Vec<_>>()
    )
}

/// Checks that `findings` account for the differences between the salvaged store and the undamaged
/// one. A message's key is its branch's XID, if it has one, and its entry key.
fn check_salvaged(
    expected: &Contents,
    history: &History,
    saved: &Contents,
    findings: &Findings,
) -> Result<(), String> {
    ensure(
        saved.messages.len() as u64 == findings.messages + findings.retained,
        || format!("{} messages were saved", saved.messages.len()),
    )?;
    if !findings.has_losses() {
        return ensure(saved == expected, || {
            format!("no loss is reported, but {}", difference(expected, saved))
        });
    }

    let is_listed = |ranges: &[Messages], (xid, key): &Key| {
        let is_in = |range: &Messages| {
            (range.first..=range.last).contains(&key.sequence) && range.branch == *xid
        };
        ranges
            .iter()
            .any(|range| Some(&range.queue) == expected.names.get(&key.queue) && is_in(range))
    };

    // A saved message may differ only after a gap or in a rebuilt page. It must then count as
    // delivered, unless a branch adds it.
    let has_gaps = !findings.gaps.is_empty();
    for (key, (entry, content)) in &saved.messages {
        let before = expected.messages.get(key);
        let is_outdated = has_gaps || is_listed(&findings.rebuilt, key);
        let is_same = before.is_some_and(|before| (&before.0, &before.1) == (entry, content));
        ensure(is_same || is_outdated, || {
            format!("message {key:?} has changed or appeared")
        })?;
        ensure(
            (is_same && !has_gaps) || key.0.is_some() || entry.deliveries > 0,
            || format!("message {key:?} is not flagged"),
        )?;
        // An xid can be used again, so a gap can bring back another branch under the same one.
        if key.0.is_none()
            && let Some((_, body)) = before
        {
            let is_earlier = |content| {
                history
                    .get(&key.1)
                    .is_some_and(|bodies| bodies.contains(content))
            };
            let is_own = content == body || content.as_ref().is_some_and(is_earlier);
            ensure(content.is_some() && is_own, || {
                format!("message {key:?} has another content")
            })?;
        }
    }

    if has_gaps {
        // A gap can swallow the only record with a queue's name, or the old sequence number of a
        // moved or reinserted message.
        let is_plain = |key: &Key, entry: &RecoveredEntry| {
            let is_reinserted = history.get(&key.1).is_none_or(|bodies| bodies.len() > 1);
            let has_name = saved.names.get(&key.1.queue) == expected.names.get(&key.1.queue);
            key.0.is_none() && has_name && entry.overlay.is_none() && !is_reinserted
        };
        let is_named = |key: &Key| {
            let is_in = |range: &Sequences| {
                (range.first..=range.last.unwrap_or(u64::MAX)).contains(&key.1.sequence)
            };
            is_listed(&findings.lost, key)
                || findings
                    .possibly_lost
                    .iter()
                    .any(|range| range.queue == expected.names[&key.1.queue] && is_in(range))
        };
        let mut missing = expected
            .messages
            .iter()
            .filter(|(key, _)| !saved.messages.contains_key(key));
        let unnamed = missing.find(|(key, (entry, _))| is_plain(key, entry) && !is_named(key));
        return unnamed.map_or(Ok(()), |(key, _)| {
            Err(format!("message {key:?} is missing, and no range names it"))
        });
    }

    // Without gaps, each message is either saved or listed as lost, and never both.
    for key in expected.messages.keys() {
        let is_saved = saved.messages.contains_key(key);
        ensure(is_saved != is_listed(&findings.lost, key), || {
            format!("message {key:?} is wrongly reported; saved: {is_saved}")
        })?;
    }
    ensure(saved.facts == expected.facts, || {
        "queues, ids or values differ".into()
    })
}
