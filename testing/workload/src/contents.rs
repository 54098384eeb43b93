//! Checks message metadata against what the clients know: annotations added by modified outcomes, failed delivery
//! attempts, and dead-letter reasons. The history lacks this data, so it is checked here. Violations count as I10,
//! because the metadata must survive a restart along with a message's counts.
//!
//! Only settlements that the broker has confirmed count, and only for deliveries on links attached after the
//! confirmation. Other deliveries may already have been in flight.

use packhorse_client_core::{Limits, MessageView};
use packhorse_history::MessageId;
use std::collections::BTreeMap;

/// The name prefix of the annotations that consumers add.
const ADDED: &str = "x-opt-sim-";

/// The changes that a consumer requested when it returned a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Modification {
    /// The delivery counts as a failed attempt.
    pub(crate) failed: bool,
    /// The number of the added annotation.
    pub(crate) added: Option<u32>,
}

/// The expected metadata of one message. Times are those of the broker's confirmations, in nanoseconds.
#[derive(Debug, Default)]
struct Expected {
    added: Vec<(u64, u32)>,
    /// The time and queue of each failed attempt.
    failed: Vec<(u64, String)>,
    /// A consumer's rejection may have taken effect.
    rejected: bool,
    has_ttl: bool,
    /// The time and queue of a committed rejection.
    committed_rejection: Option<(u64, String)>,
}

impl Expected {
    /// Returns a violation for each annotation that was added before `attached_ns` and that the message lacks.
    fn missing_annotations(&self, view: &MessageView<'_>, attached_ns: u64) -> Vec<String> {
        let mut violations = Vec::new();
        for &(at, number) in &self.added {
            let name = Contents::name(number);
            if at < attached_ns && number_annotation(view, &name) != Some(number) {
                violations.push(format!(
                    "what was added to it when it was given back, {name}, is not there any more"
                ));
            }
        }
        violations
    }

    /// Returns a violation if a committed transaction has rejected the message from this queue.
    fn check_rejection(&self, view: &MessageView<'_>, delivery: &Delivery<'_>) -> Option<String> {
        let (at, queue) = self.committed_rejection.as_ref()?;
        let was_rejected_here = *at < delivery.attached_ns && queue == delivery.queue;

        // An operator may have moved the message back from the dead-letter queue, which leaves a reason annotation.
        let was_moved_back = view
            .message_annotations()
            .is_some_and(|map| map.get("x-opt-packhorse-reason").is_some());
        if !was_rejected_here || was_moved_back {
            return None;
        }
        Some("it was rejected in a transaction that was committed, and is there still".to_owned())
    }
}

fn text_annotation<'a>(view: &MessageView<'a>, key: &str) -> Option<&'a str> {
    view.message_annotations()?.get(key)?.as_str()
}

fn number_annotation(view: &MessageView<'_>, key: &str) -> Option<u32> {
    view.message_annotations()?.get(key)?.as_u32()
}

/// Checks the annotations, failed attempts and dead-letter reasons of delivered messages.
#[derive(Debug, Default)]
pub struct Contents {
    expected: BTreeMap<MessageId, Expected>,
    numbers: u32,
    /// The maximum delivery attempts per message, or 0 for no limit.
    pub limit: u32,
    /// Without this, no message may be dead-lettered as `broker-crash`.
    pub kills_are_crashes: bool,
    /// Without this, no message may be dead-lettered as `refused`.
    pub peers_refuse: bool,
    /// The exception to that: a node may refuse messages because the cluster has deleted their queue.
    pub cluster_deletes: bool,
    /// The disk may be full, so a failure may use no attempt.
    pub disk_may_be_full: bool,
    /// The violations found so far.
    pub wrong: Vec<String>,
}

/// A delivery to check.
pub(crate) struct Delivery<'a> {
    pub(crate) message: MessageId,
    /// The complete encoded message.
    pub(crate) bytes: &'a [u8],
    /// The queue's name in the history. `dead` is set for a dead-letter queue.
    pub(crate) queue: &'a str,
    pub(crate) dead: bool,
    /// When the link was attached, in nanoseconds.
    pub(crate) attached_ns: u64,
}

impl Contents {
    /// Allocates a unique annotation number.
    pub(crate) fn number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    /// Returns the name of the annotation with this number.
    pub(crate) fn name(number: u32) -> String {
        format!("{ADDED}{number}")
    }

    /// Notes that a message is sent with a time to live.
    pub(crate) fn may_expire(&mut self, message: MessageId) {
        self.expected.entry(message).or_default().has_ttl = true;
    }

    /// Notes that a rejection of the message may take effect.
    pub(crate) fn note_rejection(&mut self, message: MessageId) {
        self.expected.entry(message).or_default().rejected = true;
    }

    /// Notes that the broker has confirmed a rejection in this queue.
    pub(crate) fn confirm_rejection(&mut self, at_ns: u64, message: MessageId, queue: &str) {
        self.expected
            .entry(message)
            .or_default()
            .committed_rejection = Some((at_ns, queue.to_owned()));
    }

    /// Notes that the broker has confirmed the return of a message.
    pub(crate) fn confirm_return(
        &mut self,
        at_ns: u64,
        message: MessageId,
        modification: Modification,
        queue: &str,
    ) {
        if modification == Modification::default() {
            return;
        }
        let expected = self.expected.entry(message).or_default();
        expected
            .added
            .extend(modification.added.map(|number| (at_ns, number)));
        if modification.failed && !self.disk_may_be_full {
            expected.failed.push((at_ns, queue.to_owned()));
        }
    }

    /// Checks a delivery, and adds any violations to `wrong`.
    pub(crate) fn check(&mut self, delivery: &Delivery<'_>) {
        let nothing = Expected::default();
        let expected = self.expected.get(&delivery.message).unwrap_or(&nothing);
        let was_returned = !expected.added.is_empty()
            || !expected.failed.is_empty()
            || expected.committed_rejection.is_some();
        if !was_returned && !delivery.dead {
            return;
        }
        let Ok(view) = MessageView::parse(delivery.bytes, &Limits::default()) else {
            return;
        };

        let mut violations = expected.missing_annotations(&view, delivery.attached_ns);
        if delivery.dead {
            violations.extend(self.check_dead_letter(expected, &view, delivery.attached_ns));
        } else {
            violations.extend(self.check_delivery_limit(expected, delivery));
            violations.extend(expected.check_rejection(&view, delivery));
        }

        let Delivery { message, queue, .. } = delivery;
        for what in violations {
            self.wrong
                .push(format!("message {message}, queue {queue}: {what}"));
        }
    }

    /// Returns a violation if the message had used up its attempts in this queue.
    fn check_delivery_limit(&self, expected: &Expected, delivery: &Delivery<'_>) -> Option<String> {
        let limit = self.limit;
        let failures = expected
            .failed
            .iter()
            .filter(|(at, queue)| *at < delivery.attached_ns && queue == delivery.queue)
            .count();
        if limit == 0 || failures < limit as usize {
            return None;
        }

        Some(format!(
            "it was given back as failed {failures} times, and gets {limit} attempts"
        ))
    }

    /// Returns a violation if a dead letter has an impossible reason or too low a delivery count.
    fn check_dead_letter(
        &self,
        expected: &Expected,
        view: &MessageView<'_>,
        attached_ns: u64,
    ) -> Option<String> {
        let reason = text_annotation(view, "x-opt-packhorse-reason").unwrap_or("none");
        let has_missed_deletion = text_annotation(view, "x-opt-packhorse-detail")
            .is_some_and(|detail| detail.starts_with("queue-deleted"));
        let is_allowed = match reason {
            "rejected" => expected.rejected,
            "delivery-limit" => self.limit > 0,
            "expired" => expected.has_ttl,
            "overflow" => true,
            "refused" => self.peers_refuse || (has_missed_deletion && self.cluster_deletes),
            "broker-crash" => self.kills_are_crashes,
            _ => false,
        };
        if !is_allowed {
            return Some(format!(
                "it is a dead letter, and its reason cannot be `{reason}`"
            ));
        }

        // A rejected delivery adds one to the count. Confirmed failed attempts are already in `failures`.
        let failures = expected
            .failed
            .iter()
            .filter(|(at, _)| *at < attached_ns)
            .count();
        let least = match reason {
            "rejected" => failures + 1,
            "delivery-limit" => failures.max(1),
            _ => 0,
        };
        let deliveries = number_annotation(view, "x-opt-packhorse-deliveries");
        if deliveries.is_some_and(|deliveries| deliveries as usize >= least) {
            return None;
        }
        Some(format!(
            "its dead letter speaks of {deliveries:?} deliveries, and there were {least}"
        ))
    }
}
