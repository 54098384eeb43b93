//! The result of a check: the violations, how much was checked, and what could not be checked. It
//! can be printed as text (`Display`) or JSON.
//!
//! This module must not know how violations are found.

use crate::event::MessageId;
use crate::jsonl::put_json_string;
use packhorse_model::sort_by_key;
use std::fmt;

/// An invariant that the checker verifies, described by its violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// I1: a confirmed message was lost.
    Lost,
    /// I2: a message was received that was never sent, or differs from what was sent.
    Phantom,
    /// I3: a message was delivered again after its acknowledgement was confirmed.
    Duplicate,
    /// I4: a message was delivered twice without the redelivered flag.
    SilentDuplicate,
    /// I5: first deliveries were not in send order.
    Order,
    /// I6: a transaction was only partly applied.
    Atomicity,
    /// I7: a prepared branch was not preserved until its decision.
    Prepared,
    /// I8: a message was not in exactly one queue across all brokers.
    Place,
    /// I9: a ready message was not delivered although a consumer had credit.
    Stuck,
    /// I10: a delivery count decreased, or the redelivered flag was lost.
    Counts,
    /// I11: a resource exceeded its configured limit.
    Bounds,
    /// I12: the broker's counters contradict what the clients observed.
    Accounting,
    /// I13: a dead letter without a cause.
    DeadLetter,
    /// I14: delivered before its delay ended, or expired before its time to live did.
    Early,
    /// I15: a durable subscription missed a message that was published after it was acknowledged.
    Subscription,
    /// I16: the recorded outcomes of a message, or its replayed copies, are missing or wrong.
    Outcome,
}

impl Invariant {
    /// Every invariant, in order.
    pub const ALL: [Invariant; 16] = [
        Invariant::Lost,
        Invariant::Phantom,
        Invariant::Duplicate,
        Invariant::SilentDuplicate,
        Invariant::Order,
        Invariant::Atomicity,
        Invariant::Prepared,
        Invariant::Place,
        Invariant::Stuck,
        Invariant::Counts,
        Invariant::Bounds,
        Invariant::Accounting,
        Invariant::DeadLetter,
        Invariant::Early,
        Invariant::Subscription,
        Invariant::Outcome,
    ];

    /// `I1` to `I16`.
    pub fn code(self) -> &'static str {
        self.names().0
    }

    /// Returns a short name for reports.
    pub fn title(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Invariant::Lost => ("I1", "lost"),
            Invariant::Phantom => ("I2", "phantom"),
            Invariant::Duplicate => ("I3", "duplicate after a confirmed acknowledgement"),
            Invariant::SilentDuplicate => ("I4", "silent duplicate"),
            Invariant::Order => ("I5", "order"),
            Invariant::Atomicity => ("I6", "atomicity"),
            Invariant::Prepared => ("I7", "prepared"),
            Invariant::Place => ("I8", "single place"),
            Invariant::Stuck => ("I9", "stuck"),
            Invariant::Counts => ("I10", "counts"),
            Invariant::Bounds => ("I11", "bounds"),
            Invariant::Accounting => ("I12", "accounting"),
            Invariant::DeadLetter => ("I13", "healthy dead letter"),
            Invariant::Early => ("I14", "early"),
            Invariant::Subscription => ("I15", "missed subscription"),
            Invariant::Outcome => ("I16", "recorded outcome"),
        }
    }
}

/// A reference to an event that supports a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The event's role, such as `sent`, `confirmed` or `received`.
    pub what: &'static str,
    /// The file's name.
    pub file: String,
    /// The line number, from 1.
    pub line: u64,
}

/// One violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The affected message, if the violation concerns one.
    pub message: Option<MessageId>,
    /// The affected queue, if known.
    pub queue: Option<String>,
    /// The events that prove the violation.
    pub events: Vec<Evidence>,
    /// What happened, in one sentence.
    pub sentence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}:", self.invariant.code(), self.invariant.title())?;
        if let Some(message) = self.message {
            write!(f, " message {message}")?;
        }
        if let Some(queue) = &self.queue {
            write!(
                f,
                "{} queue {queue}",
                if self.message.is_some() { "," } else { "" }
            )?;
        }
        write!(f, ": {}", self.sentence)?;
        for event in &self.events {
            write!(f, "\n      {} {}:{}", event.what, event.file, event.line)?;
        }
        Ok(())
    }
}

/// Totals of what the history contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Files read.
    pub files: u64,
    /// Events read.
    pub events: u64,
    /// Messages sent.
    pub sent: u64,
    /// Sent messages that were confirmed.
    pub confirmed: u64,
    /// Sent messages that were refused.
    pub refused: u64,
    /// Sent messages whose transaction was not committed.
    pub rolled_back: u64,
    /// Sent messages with an unknown outcome.
    pub unknown: u64,
    /// Deliveries seen.
    pub received: u64,
    /// Acknowledgements sent.
    pub acknowledged: u64,
    /// Acknowledgements that the broker confirmed.
    pub acknowledged_confirmed: u64,
    /// Messages found in dead-letter queues.
    pub dead_lettered: u64,
    /// Messages found in expiry queues.
    pub expired: u64,
    /// Local transactions and XA branches begun.
    pub transactions: u64,
    /// Transactions that a client saw committed.
    pub transactions_committed: u64,
    /// Transactions with an unknown outcome, such as a commit request without a reply.
    pub transactions_unknown: u64,
    /// Times that a broker was killed or exited.
    pub broker_ends: u64,
    /// Confirmed messages that I1 could not check, because a queue that could hold them was never
    /// seen empty.
    pub not_judged_for_loss: u64,
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Totals of what the history contains.
    pub totals: Totals,
    counts: [u64; Invariant::ALL.len()],
    judged: [u64; Invariant::ALL.len()],
    violations: Vec<Violation>,
    notes: Vec<String>,
    shown_most: u64,
}

impl Report {
    pub(crate) fn new(shown_most: u64) -> Report {
        Report {
            shown_most,
            ..Report::default()
        }
    }

    /// Returns the number of violations of one invariant. Each affected message, queue or instant
    /// counts as one.
    pub fn count(&self, invariant: Invariant) -> u64 {
        self.counts[invariant as usize]
    }

    /// Returns the total number of violations.
    pub fn violation_count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns how many cases were checked for an invariant. Zero means that the history did not
    /// exercise it. The cases are:
    ///
    /// - I1: confirmed persistent messages whose fate is known or that were found missing.
    /// - I2: deliveries.
    /// - I3: confirmed acknowledgements.
    /// - I4 and I10: messages delivered more than once.
    /// - I5: delivered messages.
    /// - I6: transactions with work.
    /// - I7: prepared branches and `recover` lists.
    /// - I9: ticks of consuming processes.
    /// - I12: quiet counter readings.
    /// - I13: dead letters.
    /// - I14: delayed deliveries and expired messages.
    /// - I15: copies owed to subscriptions.
    /// - I16: stored persistent messages in each audit, and replayed messages.
    pub fn judged(&self, invariant: Invariant) -> u64 {
        self.judged[invariant as usize]
    }

    /// Returns whether no invariant was violated.
    pub fn is_clean(&self) -> bool {
        self.violation_count() == 0
    }

    /// The first violations of each invariant, up to `Options::shown_most`.
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns notes on what could not be checked, and why.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Counts a violation. Calls `make` only if the report will show its details.
    pub(crate) fn add(&mut self, invariant: Invariant, make: impl FnOnce() -> Violation) {
        let count = &mut self.counts[invariant as usize];
        *count += 1;
        if *count <= self.shown_most {
            self.violations.push(make());
        }
    }

    pub(crate) fn count_checked(&mut self, invariant: Invariant, more: u64) {
        self.judged[invariant as usize] += more;
    }

    pub(crate) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    pub(crate) fn sort(&mut self) {
        sort_by_key(&mut self.violations, |violation| violation.invariant);
    }

    /// The report as one JSON object: `violations_total`, `invariants` and `judged` (code → count),
    /// `totals`, `violations`, `notes`.
    pub fn to_json(&self) -> String {
        let by_code = |counts: &[u64]| {
            json_list(
                Invariant::ALL
                    .iter()
                    .zip(counts)
                    .map(|(invariant, n)| format!(r#""{}":{n}"#, invariant.code())),
            )
        };

        let total = self.violation_count();
        let invariants = by_code(&self.counts);
        let judged = by_code(&self.judged);
        let totals = json_list(
            self.totals
                .rows()
                .iter()
                .map(|(name, _, number)| format!(r#""{name}":{number}"#)),
        );
        let violations = json_list(self.violations.iter().map(Violation::to_json));
        let notes = json_list(self.notes.iter().map(|note| json_string(note)));

        let counts =
            format!(r#""invariants":{{{invariants}}},"judged":{{{judged}}},"totals":{{{totals}}}"#);
        format!(
            r#"{{"violations_total":{total},{counts},"violations":[{violations}],"notes":[{notes}]}}"#
        )
    }
}

impl Totals {
    fn rows(&self) -> [(&'static str, &'static str, u64); 17] {
        [
            ("files", "files", self.files),
            ("events", "events", self.events),
            ("sent", "sent", self.sent),
            ("confirmed", "confirmed", self.confirmed),
            ("refused", "refused", self.refused),
            (
                "rolled_back",
                "sent in transactions that were not committed",
                self.rolled_back,
            ),
            ("unknown", "sent without a reply", self.unknown),
            ("received", "deliveries", self.received),
            ("acknowledged", "acknowledged", self.acknowledged),
            (
                "acknowledged_confirmed",
                "acknowledged and confirmed",
                self.acknowledged_confirmed,
            ),
            ("dead_lettered", "dead letters", self.dead_lettered),
            ("expired", "expired", self.expired),
            ("transactions", "transactions", self.transactions),
            (
                "transactions_committed",
                "transactions committed",
                self.transactions_committed,
            ),
            (
                "transactions_unknown",
                "transactions with an unknown outcome",
                self.transactions_unknown,
            ),
            ("broker_ends", "broker exits and kills", self.broker_ends),
            (
                "not_judged_for_loss",
                "confirmed, but not checked for loss",
                self.not_judged_for_loss,
            ),
        ]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (_, what, number) in self.totals.rows() {
            writeln!(f, "{number:>12}  {what}")?;
        }

        for invariant in Invariant::ALL {
            let count = self.count(invariant);
            let judged = self.judged(invariant);
            writeln!(
                f,
                "{:>12}  {:<3} {}, of {judged} checked",
                count,
                invariant.code(),
                invariant.title()
            )?;
        }

        for violation in &self.violations {
            writeln!(f, "  {violation}")?;
        }
        if (self.violations.len() as u64) < self.violation_count() {
            writeln!(
                f,
                "  … and {} more",
                self.violation_count() - self.violations.len() as u64
            )?;
        }

        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }

        match self.violation_count() {
            0 => f.write_str("no violation"),
            1 => f.write_str("1 VIOLATION"),
            count => write!(f, "{count} VIOLATIONS"),
        }
    }
}

impl Violation {
    fn to_json(&self) -> String {
        let mut json = format!(r#"{{"invariant":"{}""#, self.invariant.code());
        if let Some(MessageId { producer, sequence }) = self.message {
            json += &format!(r#","producer":{producer},"sequence":{sequence}"#);
        }
        if let Some(queue) = &self.queue {
            json += &format!(r#","queue":{}"#, json_string(queue));
        }

        let events = json_list(self.events.iter().map(|Evidence { what, file, line }| {
            format!(
                r#"{{"what":{},"file":{},"line":{line}}}"#,
                json_string(what),
                json_string(file)
            )
        }));
        json + &format!(
            r#","sentence":{},"events":[{events}]}}"#,
            json_string(&self.sentence)
        )
    }
}

fn json_list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

fn json_string(text: &str) -> String {
    let mut out = Vec::new();
    put_json_string(&mut out, text);
    String::from_utf8_lossy(&out).into_owned()
}
