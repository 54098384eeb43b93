//! Finds messages that were ready while a consumer with credit received nothing (I9).

use super::{Case, Judge};
use crate::checker::messages::{Answer, End, Place, Receipt};
use crate::report::{Invariant, Report};

/// The start of a period in which a message waits in its queue.
#[derive(Clone, Copy)]
struct Ready {
    /// The time since which the message is certainly ready.
    since: u64,
    /// The earliest time at which an operator can have removed the message. That is before `since`
    /// for two reasons. A link can end before its consumer notices, so a released message may have
    /// been removable ever since it was sent to that link. And a producer does not know when its
    /// message entered the queue, and may learn of a commit much later.
    removable_from: u64,
}

impl Judge<'_, '_> {
    /// Checks I9: the message must not have been ready throughout one of its queue's delivery gaps.
    pub(super) fn check_stuck(&self, reported: &mut [bool], report: &mut Report) {
        let Case {
            sent,
            receipts,
            misrouted,
            letters,
            ..
        } = self.case;
        let queue = self.record.queues.get(sent.queue);

        // Consider a moved message only while it was in its original queue.
        let first_elsewhere = receipts
            .iter()
            .position(|receipt| receipt.queue != sent.queue);
        let receipts = &receipts[..first_elsewhere.unwrap_or(receipts.len())];
        if queue.gaps.is_empty() || sent.answer != Answer::Confirmed || sent.ttl || sent.delayed {
            return;
        }
        if *misrouted || !letters.is_empty() || !queue.presettled_lost.is_empty() {
            return;
        }

        let mut ready = Some(Ready {
            since: sent.answer_at,
            removable_from: sent.at,
        });

        // An acknowledged message may be gone even if a later receipt exists, because that receipt
        // may have been read late from a link whose broker had already died.
        let mut gone = false;
        for receipt in receipts.iter() {
            if let Some(ready) = ready {
                self.stuck_between(ready, receipt.at, Some(receipt), reported, report);
            }
            gone |= matches!(
                receipt.end,
                End::Acknowledged | End::AcknowledgedInTx | End::Rejected
            );
            ready = if receipt.end == End::Released && !gone {
                Some(Ready {
                    since: receipt.end_at,
                    removable_from: receipt.from,
                })
            } else {
                None
            };
        }
        if let Some(ready) = ready {
            self.stuck_between(ready, u64::MAX, None, reported, report);
        }
    }

    /// Reports each delivery gap during which the message was ready for too long, up to `until`.
    /// `reported` has one flag for each gap of the queue.
    fn stuck_between(
        &self,
        ready: Ready,
        until: u64,
        next_delivery: Option<&Receipt>,
        reported: &mut [bool],
        report: &mut Report,
    ) {
        let sent = self.case.sent;
        let queue = self.record.queues.get(sent.queue);
        if !sent.persistent && self.record.ended_between(queue.broker, sent.at, until) {
            return;
        }

        // An operator may have removed the message.
        let taken = self.record.operations.first_on(
            sent.queue,
            ready.removable_from.saturating_sub(self.slack()),
        );
        let until = until.min(taken.unwrap_or(u64::MAX));
        let first = queue.gaps.partition_point(|gap| gap.to <= ready.since);
        for (gap, reported) in queue
            .gaps
            .iter()
            .zip(reported)
            .skip(first)
            .take_while(|(gap, _)| gap.from < until)
        {
            let from = gap.from.max(ready.since + self.slack());
            let to = gap.to.min(until);
            if *reported || to.saturating_sub(from) < self.record.options.stuck_ns {
                continue;
            }

            // Report each gap once, because all other waiting messages would report the same.
            *reported = true;
            let consumer = self.record.consumers.get(gap.consumer);
            let events = [
                ("confirmed", sent.answer_place),
                ("credit", consumer.credit_place),
                (
                    "received",
                    next_delivery.map_or(Place::default(), |receipt| receipt.place),
                ),
            ];
            let gap_ms = (to - from) / 1_000_000;
            let what = format!(
                "ready while a consumer had credit, but nothing was delivered for {gap_ms} ms"
            );
            self.add(report, Invariant::Stuck, &events, &what);
        }
    }
}
