//! I13: every dead letter has a cause in the history: a rejection, or enough failed deliveries of
//! that message.
//!
//! A delivery that a lost connection or a broker's end interrupts is no failure of its message. A
//! broker does charge one attempt per lost link, possibly for a delivery that the client never saw,
//! so each lost link explains one attempt of one message.

use super::explain::Explanation;
use super::judge::Case;
use super::messages::{End, LetterObservation, NONE, Receipt};
use super::record::Record;
use crate::report::{Invariant, Report};
use std::ops::Range;

/// See [`crate::Event::Policy`].
#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) delivery_limit: u32,
    pub(crate) client_limit: u32,
    pub(crate) reasons: Vec<String>,
}

impl Policy {
    pub(super) fn allows(&self, reason: &str) -> bool {
        self.reasons.iter().any(|allowed| allowed == reason)
    }
}

pub(super) struct DeadLetters<'r> {
    record: &'r Record,
    /// The reasons by index.
    reasons: Vec<&'r str>,
    /// The links whose end the broker did not answer.
    lost_links: Vec<u32>,
    /// The attempts that those links explain.
    charged: Explanation,
}

impl<'r> DeadLetters<'r> {
    pub(super) fn new(record: &'r Record) -> DeadLetters<'r> {
        let mut reasons = vec![""; record.messages.reasons.len()];
        for (reason, index) in &record.messages.reasons {
            reasons[*index as usize] = reason;
        }

        let is_lost = |link: &u32| {
            record
                .consumers
                .get(*link)
                .detached
                .is_none_or(|detached| !detached.answered)
        };
        let lost_links: Vec<u32> = (0..record.consumers.all.len() as u32)
            .filter(is_lost)
            .collect();
        let charged = Explanation::new(lost_links.iter().map(|_| Some(1)));
        DeadLetters {
            record,
            reasons,
            lost_links,
            charged,
        }
    }

    /// Reports the message if it was dead-lettered without a cause that the run's policy allows.
    pub(super) fn judge(&mut self, case: &Case<'_>, report: &mut Report) {
        let record = self.record;
        let Some(policy) = &record.policy else {
            return;
        };
        let Some(letter) = case.letters.iter().rfind(|observed| observed.dead) else {
            return;
        };

        report.count_checked(Invariant::DeadLetter, 1);
        let reason = self.reasons[letter.reason as usize];
        if case.misrouted
            || policy.allows(reason)
            || case
                .receipts
                .iter()
                .any(|receipt| receipt.end == End::Rejected)
        {
            return;
        }

        let failures = case
            .receipts
            .iter()
            .filter(|receipt| self.may_have_failed(receipt))
            .count() as u32;
        let mut links = self.links_that_may_have_held(case, letter);
        let has_reached = |limit: u32| limit > 0 && failures >= limit;
        let is_explained = if policy.delivery_limit > 0 && reason == "delivery-limit" {
            self.charge(&links, failures..policy.delivery_limit)
        } else if has_reached(policy.delivery_limit) || has_reached(policy.client_limit) {
            // A client library dead-letters at one delivery beyond its limit, and crashes add one
            // to the count.
            true
        } else {
            links.retain(|index| self.was_cut(*index));
            reason == "rejected"
                && policy.client_limit > 0
                && self.charge(&links, failures..policy.client_limit)
        };
        if !is_explained {
            let events = [("sent", case.sent.place), ("dead-lettered", letter.place)];
            let what = format!(
                "dead-lettered as `{reason}`, but no consumer rejected it and {failures} of its deliveries failed"
            );
            case.violates(record, report, Invariant::DeadLetter, &events, &what);
        }
    }

    /// Assigns each of the `attempts` to one of the `links` that explains no other attempt. Returns
    /// whether that is possible.
    fn charge(&mut self, links: &[u32], mut attempts: Range<u32>) -> bool {
        attempts.all(|_| self.charged.try_assign(links.to_vec()))
    }

    /// Returns whether a link was lost while its broker kept running.
    fn was_cut(&self, index: u32) -> bool {
        let link = self.record.consumers.get(self.lost_links[index as usize]);
        let broker = self.record.queues.get(link.queue).broker;
        link.detached.is_some_and(|detached| {
            !self
                .record
                .ended_between(broker, link.attached_at, detached.at)
        })
    }

    /// Returns whether the broker may have counted this delivery as a failed attempt.
    fn may_have_failed(&self, receipt: &Receipt) -> bool {
        match receipt.end {
            End::Failed | End::RolledBack | End::AcknowledgedInTx | End::Rejected => true,
            // Some protocols count what the application saw before it closed the consumer.
            End::Open => self
                .record
                .consumers
                .get(receipt.consumer)
                .detached
                .is_some_and(|detached| detached.orderly),
            // A release in a transaction counts if that rolls back.
            End::Declined => receipt.returned_in != NONE,
            End::Acknowledged | End::Released => false,
        }
    }

    /// Returns the lost links to which the broker may have sent the message before it was
    /// dead-lettered, as indexes into `lost_links`.
    fn links_that_may_have_held(&self, case: &Case<'_>, letter: &LetterObservation) -> Vec<u32> {
        let options = &self.record.options;
        let may_have_held = |index: &u32| {
            let link = self.record.consumers.get(self.lost_links[*index as usize]);
            case.reach.iter().any(|reached| reached.queue == link.queue)
                && link.attached_at <= letter.at.saturating_add(options.slack_ns)
                && link.detached.is_none_or(|detached| {
                    case.sent.at <= detached.at.saturating_add(options.unaware_ns)
                })
        };
        (0..self.lost_links.len() as u32)
            .filter(may_have_held)
            .collect()
    }
}
