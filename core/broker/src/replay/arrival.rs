//! Gives a message the head with which a job puts it into a queue: its arrival, delay and expiry.

use super::to_broker_ms;
use packhorse_content::amqp091::Mark;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{JobKind, JobMessage, JobRecord};
use packhorse_model::{Head, HeadFlags};
use packhorse_queue::{Queue, with_marked_ttl};

/// What has become of a message's old time of expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// The message has none, or it lies ahead.
    Pending,
    /// It has passed, so the queue will send the message on as expired.
    Passed,
    /// It has passed, and was dropped, because the queue would discard the message.
    Dropped,
}

pub(super) struct Arrival {
    pub(super) head: Head,
    pub(super) expiry: Expiry,
}

impl Arrival {
    /// A restored message keeps its time of expiry. Any other arrives as a new one.
    pub(super) fn new(
        cx: &Context,
        record: &JobRecord,
        queue: &Queue,
        message: &JobMessage,
    ) -> Arrival {
        let mut expiry = Expiry::Pending;
        if record.kind == JobKind::Restore
            && let Some(mut head) = former_head(cx, message)
        {
            queue.entries().apply_default_times(&mut head);
            if head
                .expires_ms()
                .is_some_and(|at_ms| at_ms <= cx.broker_ms())
            {
                expiry = Expiry::Passed;
            }

            if expiry == Expiry::Pending || !queue.policy().discard_expired {
                return Arrival { head, expiry };
            }
            expiry = Expiry::Dropped;
        }

        let mut head = fresh_head(cx, record, message.head);
        queue.entries().apply_default_times(&mut head);
        if head.flags.has(HeadFlags::ABSOLUTE_EXPIRY) {
            // With any time to live, consumers would see the old expiry time and drop the message.
            head.ttl_ms = 0;
        }
        Arrival { head, expiry }
    }
}

/// Returns the head that a message had in its queue, in this node's broker time, if it had a time
/// to live.
fn former_head(cx: &Context, message: &JobMessage) -> Option<Head> {
    let ttl = Mark::TimeToLive.read_overlay(&message.overlay)?;
    let mut head = with_marked_ttl(message.head, ttl)?;

    // The arrival may precede the beginning of broker time, so the expiry is converted by itself.
    let expires_ms = to_broker_ms(cx, head.expires_ms()?);
    head.arrived_ms = to_broker_ms(cx, head.arrived_ms);
    head.expire_at(expires_ms);
    Some(head)
}

/// Returns the head of a message that arrives now. Only a restore keeps the rest of a delay.
fn fresh_head(cx: &Context, record: &JobRecord, old: Head) -> Head {
    let mut head = Head {
        arrived_ms: cx.broker_ms(),
        ttl_ms: 0,
        flags: old.flags.without(HeadFlags::DELAYED),
        ..old
    };
    if record.kind == JobKind::Restore && old.due_ms().is_some() {
        head.delay_by(old.arrived_ms.saturating_sub(cx.wall_ms()));
    }
    head
}
