//! Checks I16: with retention, a stored message is waiting or has exactly one recorded outcome in
//! each queue that it has reached, and those outcomes agree with what the clients saw.

use super::deadlines::may_be_gone;
use super::judge::Case;
use super::messages::{Answer, End, NONE, Place, Receipt};
use super::record::Record;
use super::transactions::Moment;
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::Map;

/// What an audit says about a message in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Waiting,
    Acknowledged {
        deliveries: u32,
    },
    DeadLettered {
        reason: Box<str>,
    },
    Moved,
    /// A bridge has taken it to the same queue of another broker.
    Forwarded,
    Discarded,
}

impl State {
    pub(crate) fn of_outcome(kind: &str, reason: Option<&str>, deliveries: u32) -> State {
        match kind {
            "acknowledged" => State::Acknowledged { deliveries },
            "dead-lettered" => State::DeadLettered {
                reason: reason.unwrap_or_default().into(),
            },
            "moved" => State::Moved,
            "forwarded" => State::Forwarded,
            _ => State::Discarded,
        }
    }

    /// Returns whether the message has gone to no further queue.
    fn is_last(&self) -> bool {
        matches!(
            self,
            State::Waiting | State::Acknowledged { .. } | State::Discarded
        )
    }
}

/// A waiting or retained message that an audit has found.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) queue: u32,
    pub(crate) state: State,
    pub(crate) place: Place,
}

#[derive(Debug)]
struct Audit {
    start: Moment,
    /// When the audit was complete.
    end: u64,
    outcomes: Map<MessageId, Vec<Finding>>,
}

/// The audits of a run. One that was never completed proves nothing.
#[derive(Debug, Default)]
pub(crate) struct Audits {
    current: Option<Audit>,
    completed: Vec<Audit>,
}

impl Audits {
    pub(crate) fn begin(&mut self, start: Moment) {
        self.current = Some(Audit {
            start,
            end: start.at,
            outcomes: Map::default(),
        });
    }

    pub(crate) fn add(&mut self, message: MessageId, finding: Finding) -> Result<(), String> {
        let audit = self.current.as_mut().ok_or("an outcome outside an audit")?;
        audit.outcomes.entry(message).or_default().push(finding);
        Ok(())
    }

    /// Notes what a survey has found, if it is part of an audit.
    pub(crate) fn add_waiting(&mut self, message: MessageId, queue: u32, place: Place) {
        if let Some(audit) = &mut self.current {
            let finding = Finding {
                queue,
                state: State::Waiting,
                place,
            };
            audit.outcomes.entry(message).or_default().push(finding);
        }
    }

    pub(crate) fn complete(&mut self, at: u64) -> Result<(), String> {
        let mut audit = self
            .current
            .take()
            .ok_or("the end of an audit that has not begun")?;
        audit.end = at;
        self.completed.push(audit);
        Ok(())
    }
}

/// Checks one message against every completed audit.
pub(super) fn judge(record: &Record, case: &Case<'_>, report: &mut Report) {
    if !case.sent.persistent || case.sent.damaged_at.is_some() {
        return;
    }

    for audit in &record.audits.completed {
        let trail = Trail {
            record,
            case,
            at: audit.start.at,
            findings: audit.outcomes.get(&case.id).map_or(&[], Vec::as_slice),
            may_be_partial: may_be_gone(record, case, audit.end),
        };
        if trail.findings.is_empty() && (trail.may_be_partial || !trail.must_exist()) {
            continue;
        }

        report.count_checked(Invariant::Outcome, 1);
        let Err(problem) = trail.check() else {
            continue;
        };

        let mut events = vec![("sent", case.sent.place), ("audit", audit.start.place)];
        let mut states = Vec::new();
        for finding in trail.findings {
            events.push(("found", finding.place));
            states.push(format!(
                "{:?} in {}",
                finding.state,
                record.queues.get(finding.queue).name
            ));
        }

        let what = format!("{problem}; the audit found [{}]", states.join(", "));
        case.violates(record, report, Invariant::Outcome, &events, &what);
        return;
    }
}

/// Returns whether a consumer of `queue` may have acknowledged the message.
pub(super) fn may_be_acknowledged(record: &Record, case: &Case<'_>, queue: u32) -> bool {
    let acknowledges = |receipt: &Receipt| {
        receipt.queue == queue && matches!(receipt.end, End::Acknowledged | End::AcknowledgedInTx)
    };
    let sent_at = case.sent.at.saturating_sub(record.options.slack_ns);

    case.receipts.iter().any(acknowledges)
        || record.queues.get(queue).lost_presettled(sent_at, u64::MAX)
}

/// What one audit, which began at `at`, has found of one message.
struct Trail<'a> {
    record: &'a Record,
    case: &'a Case<'a>,
    at: u64,
    findings: &'a [Finding],
    /// Some of its outcomes may no longer be retained.
    may_be_partial: bool,
}

impl Trail<'_> {
    /// Returns whether the message had certainly arrived in its queue.
    fn must_exist(&self) -> bool {
        let Case {
            sent,
            receipts,
            removers,
            ..
        } = self.case;
        let was_delivered = receipts.iter().any(|receipt| receipt.at < self.at);
        let was_confirmed = sent.answer == Answer::Confirmed && sent.answer_at < self.at;

        // A send that an operator removes before its commit never arrives.
        let may_be_withdrawn = sent.in_tx() && !removers.is_empty();
        was_delivered || (was_confirmed && !may_be_withdrawn)
    }

    fn check(&self) -> Result<(), &'static str> {
        if matches!(self.case.sent.answer, Answer::Refused | Answer::RolledBack) {
            return Err("its send was refused or rolled back");
        }

        let is_twice = |finding: &Finding| self.states_in(finding.queue).count() > 1;
        if self.findings.iter().any(is_twice) {
            return Err("one queue accounts for it twice");
        }
        for finding in self.findings {
            self.check_cause(finding)?;
        }
        if self.may_be_partial {
            return Ok(());
        }

        self.check_counts()?;
        self.check_acknowledgements()?;
        self.check_dead_letters()
    }

    /// Returns the states in one queue, whichever brokers the message has passed on its way.
    fn states_in(&self, queue: u32) -> impl Iterator<Item = &State> {
        self.findings
            .iter()
            .filter(move |finding| finding.queue == queue && finding.state != State::Forwarded)
            .map(|finding| &finding.state)
    }

    fn check_counts(&self) -> Result<(), &'static str> {
        if self.states_in(self.case.sent.queue).next().is_none() {
            return Err("it is not waiting in its queue, and has no outcome there");
        }

        match self
            .findings
            .iter()
            .filter(|finding| finding.state.is_last())
            .count()
        {
            0 => Err("it went on to another queue, which does not account for it"),
            1 => Ok(()),
            _ => Err("its trail ends in several queues"),
        }
    }

    /// Checks that a client or an operator has done what an outcome says.
    fn check_cause(&self, finding: &Finding) -> Result<(), &'static str> {
        let Trail { record, case, .. } = self;
        let queue = record.queues.get(finding.queue);
        let holds_letters = record.options.dead_letter_queues.contains(&queue.name)
            || record.options.expiry_queues.contains(&queue.name);
        if !holds_letters
            && case
                .reach
                .iter()
                .all(|reached| reached.queue != finding.queue)
        {
            return Err("it was neither sent nor moved to one of these queues");
        }

        let was_consumed = if holds_letters {
            !case.letters.is_empty()
        } else {
            may_be_acknowledged(record, case, finding.queue)
        };

        match finding.state {
            State::Acknowledged { .. } if !was_consumed => Err("no consumer has acknowledged it"),
            State::Moved if !case.may_have_moved() => Err("no operator has moved it"),
            State::Discarded if case.removers.is_empty() => Err("no operator has removed it"),
            State::Forwarded if !queue.spans_brokers() => Err("its queue has no bridge"),
            _ => Ok(()),
        }
    }

    fn check_acknowledgements(&self) -> Result<(), &'static str> {
        for receipt in self.case.receipts {
            if !receipt.is_confirmed() || receipt.confirm_at >= self.at {
                continue;
            }

            match self.states_in(receipt.queue).next() {
                // Some protocols have only a flag, which their clients count as one earlier delivery.
                Some(State::Acknowledged { deliveries }) if *deliveries < receipt.count.max(1) => {
                    return Err("its consumer saw a higher delivery count");
                }
                Some(State::Acknowledged { .. }) => {}
                // An operator has removed it before the commit.
                Some(State::Discarded) if receipt.tx != NONE => {}
                _ => return Err("the broker has confirmed its acknowledgement"),
            }
        }

        Ok(())
    }

    fn check_dead_letters(&self) -> Result<(), &'static str> {
        let recorded = self
            .findings
            .iter()
            .find_map(|finding| match &finding.state {
                State::DeadLettered { reason } => Some(&**reason),
                _ => None,
            });

        for observed in self
            .case
            .letters
            .iter()
            .filter(|observed| observed.at < self.at)
        {
            let reason = recorded.ok_or("a client has received it as a dead letter")?;
            let agrees = if observed.dead {
                self.record.messages.reasons.get(reason) == Some(&observed.reason)
            } else {
                reason == "expired"
            };
            if !agrees {
                return Err("its dead letter gave another reason");
            }
        }

        Ok(())
    }
}
