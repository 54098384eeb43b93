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
        let &Delivery {
            message,
            bytes,
            queue,
            dead,
            attached_ns,
        } = delivery;

        let none = Expected::default();
        let expected = self.expected.get(&message).unwrap_or(&none);
        if expected.added.is_empty()
            && expected.failed.is_empty()
            && expected.committed_rejection.is_none()
            && !dead
        {
            return;
        }

        let Ok(view) = MessageView::parse(bytes, &Limits::default()) else {
            return;
        };

        let annotation = |key: &str| view.message_annotations().and_then(|map| map.get(key));
        let mut wrong = Vec::new();
        for (_, number) in expected.added.iter().filter(|(at, _)| *at < attached_ns) {
            let name = Contents::name(*number);
            if annotation(&name).and_then(|value| value.as_u32()) != Some(*number) {
                wrong.push(format!(
                    "what was added to it when it was given back, {name}, is not there any more"
                ));
            }
        }

        let failed = expected
            .failed
            .iter()
            .filter(|(at, _)| *at < attached_ns)
            .count() as u64;
        let here = expected
            .failed
            .iter()
            .filter(|(at, of)| *at < attached_ns && of == queue)
            .count() as u64;

        if !dead && self.limit > 0 && here >= u64::from(self.limit) {
            wrong.push(format!(
                "it was given back as failed {here} times, and gets {} attempts",
                self.limit
            ));
        }

        // An operator may have moved the message back from the dead-letter queue, in which case it has a reason
        // annotation.
        let again = expected
            .committed_rejection
            .as_ref()
            .is_some_and(|(at, of)| *at < attached_ns && of == queue);
        if again && !dead && annotation("x-opt-packhorse-reason").is_none() {
            wrong.push(
                "it was rejected in a transaction that was committed, and is there still"
                    .to_owned(),
            );
        }

        if dead {
            let reason = annotation("x-opt-packhorse-reason")
                .and_then(|value| value.as_str())
                .unwrap_or("none");
            let has_missed_deletion = annotation("x-opt-packhorse-detail")
                .and_then(|value| value.as_str())
                .is_some_and(|detail| detail.starts_with("queue-deleted"));

            // A rejected delivery adds one to the count. Confirmed failed attempts are already in `failed`.
            let (least, is_allowed) = match reason {
                "rejected" => (failed + 1, expected.rejected),
                "delivery-limit" => (failed.max(1), self.limit > 0),
                "expired" => (0, expected.has_ttl),
                "overflow" => (0, true),
                "refused" if has_missed_deletion && self.cluster_deletes => (0, true),
                "refused" => (0, self.peers_refuse),
                "broker-crash" => (0, self.kills_are_crashes),
                _ => (0, false),
            };

            let deliveries = annotation("x-opt-packhorse-deliveries")
                .and_then(|value| value.as_u32())
                .map(u64::from);
            if !is_allowed {
                wrong.push(format!(
                    "it is a dead letter, and its reason cannot be `{reason}`"
                ));
            } else if deliveries.is_none_or(|deliveries| deliveries < least) {
                wrong.push(format!(
                    "its dead letter speaks of {deliveries:?} deliveries, and there were {least}"
                ));
            }
        }

        self.wrong.extend(
            wrong
                .into_iter()
                .map(|what| format!("message {message}, queue {queue}: {what}")),
        );
    }
}
