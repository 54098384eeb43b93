//! Decides at random which unsynced data survives a power cut, and counts the result.
//!
//! Each cut follows one policy: it loses everything, keeps everything, or keeps parts of writes in one of the ways that
//! disks do.

use super::content::{Fate, SECTOR};
use crate::Random;
use std::fmt;
use std::ops::AddAssign;

/// The effects of one power cut, or their sum over several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cuts {
    /// Power cuts.
    pub cuts: u64,
    /// Cuts that lost something.
    pub lossy: u64,
    /// Writes that were unsynced at a cut.
    pub writes: u64,
    /// Unsynced writes that were only partly kept.
    pub torn: u64,
    /// Files with unsynced writes from more than one thread.
    pub overlaps: u64,
    /// Unsynced 512-byte sectors that were kept.
    pub sectors_kept: u64,
    /// Unsynced 512-byte sectors that were lost.
    pub sectors_lost: u64,
    /// Changes of a file's size that were undone.
    pub sizes_undone: u64,
    /// Unsynced creations, renames and removals that were kept.
    pub names_kept: u64,
    /// Unsynced creations, renames and removals that were undone.
    pub names_undone: u64,
}

impl AddAssign for Cuts {
    fn add_assign(&mut self, other: Cuts) {
        self.cuts += other.cuts;
        self.lossy += other.lossy;
        self.writes += other.writes;
        self.torn += other.torn;
        self.overlaps += other.overlaps;
        self.sectors_kept += other.sectors_kept;
        self.sectors_lost += other.sectors_lost;
        self.sizes_undone += other.sizes_undone;
        self.names_kept += other.names_kept;
        self.names_undone += other.names_undone;
    }
}

impl fmt::Display for Cuts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cuts {
            cuts,
            lossy,
            writes,
            torn,
            overlaps,
            sectors_kept,
            sectors_lost,
            sizes_undone,
            names_kept,
            names_undone,
        } = self;

        write!(
            f,
            "{cuts} cuts, {lossy} of them lost something: of {writes} unsynced writes {torn} torn, {overlaps} files with \
             writes of several threads, of {} sectors {sectors_lost} \
             lost, of {} changes of names {names_undone} undone, {sizes_undone} sizes back",
            sectors_kept + sectors_lost,
            names_kept + names_undone
        )
    }
}

/// Which pieces of the unsynced writes a cut keeps.
#[derive(Clone, Copy, Debug)]
enum Policy {
    Lose,
    Keep,
    /// Keeps each piece independently, with a probability of this many sixteenths.
    Pieces(usize),
    /// Keeps a prefix of each write.
    Begin,
    /// Keeps a suffix of each write.
    End,
    /// Keeps or loses each write as a whole.
    Whole,
}

/// The random decisions of one cut, and their counts.
pub(crate) struct Drawn<'a> {
    random: &'a mut Random,
    policy: Policy,
    piece: usize,
    /// Number of pieces of the current write seen so far. `at` is the piece at which a prefix ends or a suffix begins.
    turn: usize,
    at: usize,
    whole: bool,
    pub(crate) effects: Cuts,
}

impl Drawn<'_> {
    pub(crate) fn new(random: &mut Random) -> Drawn<'_> {
        let policy = match random.below(16) {
            0 | 1 => Policy::Lose,
            2 => Policy::Keep,
            3..=5 => Policy::Begin,
            6..=8 => Policy::End,
            9 | 10 => Policy::Whole,
            11 => Policy::Pieces(1),
            12 => Policy::Pieces(15),
            _ => Policy::Pieces(8),
        };
        Drawn::with(random, policy)
    }

    /// Returns decisions that keep nothing.
    pub(crate) fn nothing(random: &mut Random) -> Drawn<'_> {
        Drawn::with(random, Policy::Lose)
    }

    /// Returns decisions that keep some pages and lose others, as a failed sync does.
    pub(crate) fn some(random: &mut Random) -> Drawn<'_> {
        Drawn::with(random, Policy::Pieces(4))
    }

    fn with(random: &mut Random, policy: Policy) -> Drawn<'_> {
        let piece = if random.below(2) == 0 {
            SECTOR
        } else {
            8 * SECTOR
        };
        let effects = Cuts {
            cuts: 1,
            ..Cuts::default()
        };
        Drawn {
            random,
            policy,
            piece,
            turn: 0,
            at: 0,
            whole: false,
            effects,
        }
    }

    fn coin(&mut self) -> bool {
        self.random.below(2) == 0
    }

    /// Returns how many of a directory's `n` unsynced changes are kept.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        match self.policy {
            Policy::Lose => 0,
            Policy::Keep => n,
            _ => self.random.below(n + 1),
        }
    }

    /// Finishes the cut, given the numbers of directory changes that were kept and undone. Returns its counts.
    pub(crate) fn end(mut self, (kept, undone): (usize, usize)) -> Cuts {
        self.effects.names_kept += kept as u64;
        self.effects.names_undone += undone as u64;
        let Cuts {
            sectors_lost,
            names_undone,
            sizes_undone,
            ..
        } = self.effects;
        self.effects.lossy = u64::from(sectors_lost + names_undone + sizes_undone > 0);
        self.effects
    }
}

impl Fate for Drawn<'_> {
    fn piece(&mut self) -> usize {
        // Often choose an early position, so that one-page writes are torn as well as writes of hundreds of pages.
        let reach = if self.coin() { 16 } else { 2048 };
        self.turn = 0;
        self.at = self.random.below(reach);
        self.whole = self.coin();
        self.piece
    }

    fn keeps(&mut self, bytes: usize) -> bool {
        self.turn += 1;
        let keeps = match self.policy {
            Policy::Lose => false,
            Policy::Keep => true,
            Policy::Pieces(of_16) => self.random.below(16) < of_16,
            Policy::Begin => self.turn <= self.at,
            Policy::End => self.turn > self.at,
            Policy::Whole => self.whole,
        };

        let sectors = bytes.div_ceil(SECTOR) as u64;
        *(if keeps {
            &mut self.effects.sectors_kept
        } else {
            &mut self.effects.sectors_lost
        }) += sectors;
        keeps
    }

    fn keeps_size(&mut self) -> bool {
        let keeps = match self.policy {
            Policy::Lose => false,
            Policy::Keep => true,
            _ => self.coin(),
        };
        self.effects.sizes_undone += u64::from(!keeps);
        keeps
    }

    fn written(&mut self, kept: usize, pieces: usize) {
        self.effects.writes += 1;
        self.effects.torn += u64::from(kept > 0 && kept < pieces);
    }
}
