//! The result of a run: its breaches, statistics and fault coverage.

use crate::coverage::Coverage;
use crate::fault::Kind;
use std::fmt;

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Breach {
    /// One of the checker's invariants, `I1` to `I16`, or one of the simulator's own checks: `start`, `exit`,
    /// `liveness`, `audit`, `topic`, `protocol`, `history` or `panic`. Cluster worlds add `owner`, `order`, `waiting`,
    /// `catalog`, `scope`, `loss`, `duplicate` and `phantom`.
    pub code: String,
    /// A readable description.
    pub what: String,
}

impl Breach {
    pub(crate) fn new(code: &str, what: String) -> Breach {
        Breach {
            code: code.to_owned(),
            what,
        }
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The checker's descriptions already begin with their code.
        if self.what.starts_with(&self.code) {
            f.write_str(&self.what)
        } else {
            write!(f, "{}: {}", self.code, self.what)
        }
    }
}

/// Statistics of one run, or their sum over many runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Events of all histories.
    pub events: u64,
    /// Messages sent.
    pub sent: u64,
    /// Messages confirmed.
    pub confirmed: u64,
    /// Deliveries received by clients.
    pub received: u64,
    /// Acknowledgements recorded by clients.
    pub acknowledged: u64,
    /// Dead letters received by clients.
    pub dead_letters: u64,
    /// Broker starts.
    pub starts: u64,
    /// Connections opened.
    pub connections: u64,
    /// Broker turns.
    pub turns: u64,
    /// Simulation events processed.
    pub steps: u64,
    /// Virtual time, µs.
    pub virtual_us: u64,
    /// Journal segments that compaction emptied.
    pub compacted: u64,
    /// Purges and deletions across a cluster.
    pub removals: RemovalTotals,
}

/// How many purges and deletions an operator has begun across a cluster, and what became of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemovalTotals {
    /// Purges begun.
    pub purges: u64,
    /// Deletions begun.
    pub deletions: u64,
    /// Those of both kinds that began during a partition.
    pub in_partition: u64,
    /// Those of both kinds that were refused, or reported as incomplete.
    pub refused: u64,
    /// Deletions that have deleted the queue.
    pub deleted: u64,
    /// Deletions for one node that became a purge of that node.
    pub limited_to_purge: u64,
    /// Forced deletions and purges of one node whose count is unknown. The checker lets them explain any number of messages.
    pub uncounted: u64,
}

impl Totals {
    /// The number of counters.
    pub(crate) const COUNT: usize = 19;

    /// Returns references to the fields, in declaration order.
    fn each(&mut self) -> [&mut u64; Totals::COUNT] {
        let Totals {
            events,
            sent,
            confirmed,
            received,
            acknowledged,
            dead_letters,
            ..
        } = self;

        let Totals {
            starts,
            connections,
            turns,
            steps,
            virtual_us,
            compacted,
            removals,
            ..
        } = self;
        [
            events,
            sent,
            confirmed,
            received,
            acknowledged,
            dead_letters,
            starts,
            connections,
            turns,
            steps,
            virtual_us,
            compacted,
            &mut removals.purges,
            &mut removals.deletions,
            &mut removals.in_partition,
            &mut removals.refused,
            &mut removals.deleted,
            &mut removals.limited_to_purge,
            &mut removals.uncounted,
        ]
    }

    /// Returns the values of the fields, in declaration order.
    pub(crate) fn values(mut self) -> [u64; Totals::COUNT] {
        self.each().map(|value| *value)
    }

    /// The inverse of `values`.
    pub(crate) fn of(values: [u64; Totals::COUNT]) -> Totals {
        let mut totals = Totals::default();
        for (slot, value) in totals.each().into_iter().zip(values) {
            *slot = value;
        }
        totals
    }

    /// Adds `other` field by field.
    pub(crate) fn add(&mut self, other: &Totals) {
        for (sum, value) in self.each().into_iter().zip(other.values()) {
            *sum += value;
        }
    }
}

/// A fault that was injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurred {
    /// The fault's number in the plan, as used in `Settings::faults`.
    pub number: u32,
    /// Virtual time of the injection, in microseconds.
    pub at_us: u64,
    /// The kind of fault.
    pub kind: Kind,
    /// Name of the affected broker.
    pub host: String,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// Equal runs have equal digests.
    pub digest: u64,
    /// Statistics of the run.
    pub totals: Totals,
    /// The violated guarantees. Empty if the run passed.
    pub breaches: Vec<Breach>,
    /// Faults that hit work in flight, by kind.
    pub hits: [u64; Kind::COUNT],
    /// Entry transitions, by the kind of fault that was active.
    pub coverage: Coverage,
    /// The injected faults, in order.
    pub faults: Vec<Occurred>,
    /// The histories: name and content.
    pub files: Vec<(String, Vec<u8>)>,
    /// With `Settings::notes`, the brokers' log lines and the reasons why connections ended, each with its time in µs.
    pub notes: Vec<(u64, String)>,
}
