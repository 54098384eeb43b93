//! Limits on publishing: which messages a queue refuses, and how their producers learn of it.

use super::driver::Driver;
use super::remote_homes::RefusableSender;
use super::seals::is_refusable;
use super::staged::fail_for_deletion;
use crate::context::{Context, Notice};
use crate::error::{Error, ErrorKind};
use crate::mail::{
    AGENT, Answer, Completion, CoordinatorInput, Message, OnRefusal, PUBLICATION_LINK, Pacing,
    Payload, RoutedSend, STORE_OUTBOX,
};
use packhorse_content::view::{Delivery, Outgoing};
use packhorse_model::{Head, QueueId, QueueKind, QueueName};
use packhorse_queue::{Gate, Input, Limit, Queue};
use packhorse_txn::Cause;

/// Why a queue does not take a message.
pub(super) struct Rejection {
    /// Sent to the producer, outside a transaction.
    pub(super) error: Error,
    /// Sent to the home, inside a transaction.
    pub(super) cause: Cause,
}

impl Rejection {
    pub(super) fn deleted() -> Rejection {
        Rejection {
            error: Error::deleted(),
            cause: Cause::QueueGone,
        }
    }

    /// Returns the rejection of a message whose duplicate id a reserved copy has.
    #[cold]
    pub(super) fn id_is_claimed() -> Rejection {
        let text = "the message with this duplicate id was not stored: another message with that \
                    id is being stored; send it again";
        Rejection {
            error: Error::new(ErrorKind::DuplicateUndecided, text),
            cause: Cause::NumberUndecided,
        }
    }

    /// Returns the rejection of a message that would get a time to live that may be outdated.
    #[cold]
    pub(super) fn provisional_ttl(queue: &Queue) -> Rejection {
        let text = format!(
            "this node is not current with its cluster, so it does not know the time to live that \
             policies give queue \"{}\"; try again later, or use another node",
            queue.name()
        );
        Rejection {
            error: Error::new(ErrorKind::NotJoined, text),
            cause: Cause::Unavailable,
        }
    }

    /// Logs the rejection, if an operator should know of it.
    #[cold]
    pub(super) fn record(
        &self,
        cx: &mut Context,
        queue: Option<&QueueName>,
        message: &Message<'_>,
    ) {
        let error = &self.error;
        if let Completion::Enqueue { confirm: None, .. } = message.completion {
            cx.record_notice(queue, Notice::Dropped, || error.text.clone());
        } else if matches!(
            error.kind,
            ErrorKind::Full | ErrorKind::DiskFull | ErrorKind::NotJoined
        ) {
            cx.record_notice(queue, Notice::Rejected, || error.text.clone());
        }
    }

    /// Returns the rejection of a message that would take a queue above twice its limits.
    #[cold]
    pub(super) fn at_hard_limit(queue: &Queue, length: u64) -> Rejection {
        let text = match queue.settings().limits.max_bytes {
            Some(max) if queue.capacity().never_fits(length) => format!(
                "a message of {length} bytes is too large for queue \"{}\", which takes at most {max} bytes",
                queue.name()
            ),
            Some(_) => describe_full(queue, queue.capacity().full().unwrap_or(Limit::Bytes)),
            None => describe_full(queue, Limit::Messages),
        };
        let cause = if queue.capacity().never_fits(length) {
            Cause::TooLarge
        } else {
            Cause::Full
        };
        Rejection::full(text, cause)
    }

    #[cold]
    fn full(text: String, cause: Cause) -> Rejection {
        let mut error = Error::new(ErrorKind::Full, text);
        error.never_fits = cause == Cause::TooLarge;
        Rejection { error, cause }
    }

    /// Drops a message for queue `id`, and tells its producer or its transaction's home.
    #[cold]
    pub(super) fn send(
        self,
        cx: &mut Context,
        driver: &mut Driver,
        id: QueueId,
        message: &Message<'_>,
    ) {
        cx.storage.discard(&message.payload);
        self.answer(cx, driver, id, message);
    }

    /// Returns whether `queue` keeps the rejected message as a dead letter.
    ///
    /// A transaction fails as a whole instead. The broker's own producers retry, and each attempt
    /// would leave another letter, unless it is confirmed as for [`Pacing::Rerouted`].
    #[cold]
    pub(super) fn leaves_dead_letter(
        &self,
        cx: &Context,
        queue: &Queue,
        message: &Message<'_>,
    ) -> bool {
        let Completion::Enqueue { from, .. } = message.completion else {
            return false;
        };
        let is_retried = from.connection == STORE_OUTBOX
            || (from.connection == AGENT && from.link != PUBLICATION_LINK);

        matches!(self.cause, Cause::Full | Cause::TooLarge)
            && queue.can_dead_letter_rejected()
            && (!is_retried || message.pacing == Pacing::Rerouted)
            && cx.storage.has_space_for(&message.head, &message.payload)
    }

    /// As [`Rejection::send`], but the caller keeps the message's body.
    #[cold]
    pub(super) fn answer(
        self,
        cx: &mut Context,
        driver: &mut Driver,
        id: QueueId,
        message: &Message<'_>,
    ) {
        self.record(cx, driver.slots.get(id).map(Queue::name), message);

        let Rejection { error, cause } = self;
        match message.completion {
            Completion::Enqueue {
                from,
                confirm: Some(tag),
            } => cx.outbox.answer(from, Answer::Rejected { tag, error }),
            Completion::Enqueue { .. } if message.pacing == Pacing::Credit => {}
            Completion::Enqueue { from, .. } => cx.outbox.answer(from, Answer::Discarded(error)),
            Completion::Stage(txn) if cause == Cause::QueueGone => fail_for_deletion(cx, id, txn),
            Completion::Stage(txn) => {
                // Report the failure first. The refused operation may be the last that the queue
                // waits for before it hands its part to the home, which would then commit.
                cx.outbox
                    .tell_coordinator(CoordinatorInput::Failed { txn, cause });
                driver.apply_to(cx, id, Input::StageRefused { txn });
            }
        }
    }
}

/// Tells a queue that will have space again from a message that no retry can send.
#[cold]
fn cause_of_refusal(queue: &Queue, message: &Message<'_>) -> Cause {
    let mut length = message.payload.length();
    if queue.capacity().limits_bodies() {
        length -= header_bytes(&message.head, &message.payload);
    }

    if queue
        .settings()
        .limits
        .max_bytes
        .is_some_and(|max| length > max)
    {
        Cause::TooLarge
    } else {
        Cause::Full
    }
}

/// Whether a queue that has accepted a message may still refuse it, as its home on another node does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Finality {
    Refusable,
    /// Other queues store their copies only if this one does, or the confirm cannot wait.
    Final,
}

impl Finality {
    pub(super) fn of(send: &RoutedSend) -> Finality {
        let can_wait = send.confirm.is_none() || send.may_delay_confirm;
        if can_wait && send.on_refusal == OnRefusal::StoreOthers {
            Finality::Refusable
        } else {
            Finality::Final
        }
    }
}

/// Returns whether the queue's home checks the message against the limits. This node knows only
/// how full the home was a moment ago.
fn is_checked_by_home(queue: &Queue, message: &Message<'_>, finality: Finality) -> bool {
    let Completion::Enqueue { from, confirm } = message.completion else {
        return false;
    };
    finality == Finality::Refusable
        && Gate::of(queue).is_some_and(|gate| gate.home_checks_sends)
        && RefusableSender::of(queue, from, confirm, message.pacing).is_some()
}

/// Checks a message against the limits of its queue, the disk, and the memory for transactions.
#[inline(always)]
pub(super) fn check_limits(
    cx: &Context,
    queue: &Queue,
    message: &Message<'_>,
    finality: Finality,
) -> Result<(), Rejection> {
    if queue.policy().has_provisional_ttl
        && (is_refusable(message) || matches!(message.completion, Completion::Stage(_)))
    {
        return Err(Rejection::provisional_ttl(queue));
    }

    if queue.capacity().limited()
        && let Some(limit) = refusing_limit(queue, message)
        && !is_checked_by_home(queue, message, finality)
    {
        let cause = cause_of_refusal(queue, message);
        return Err(Rejection::full(describe_full(queue, limit), cause));
    }

    // Skip the disk check if the producer waits for space. Its link has checked the space already,
    // and that link's shard may have learned of freed space before this one.
    if !cx.storage.has_space_for(&message.head, &message.payload)
        && !message.pacing.waits_for_space()
    {
        return Err(Rejection {
            error: Error::disk_full(),
            cause: Cause::Unavailable,
        });
    }

    if let Completion::Stage(_) = message.completion
        && !cx
            .storage
            .cache()
            .may_pin(message.payload.bytes_in_memory())
    {
        return Err(Rejection {
            error: Cause::Memory.into(),
            cause: Cause::Memory,
        });
    }
    Ok(())
}

fn refusing_limit(queue: &Queue, message: &Message<'_>) -> Option<Limit> {
    let length = message.payload.length();
    let body_length = || length - header_bytes(&message.head, &message.payload);
    queue.backlog_view().refuses_publish(
        &message.head,
        length,
        body_length,
        matches!(message.completion, Completion::Stage(_)),
    )
}

/// Returns how many bytes a message has besides its body. The headers of a large message are too
/// small to matter.
#[cold]
pub(super) fn header_bytes(head: &Head, payload: &Payload<'_>) -> u64 {
    let Some(content) = payload.bytes() else {
        return 0;
    };

    let delivery = Delivery {
        head,
        deliveries: 0,
        overlay: None,
    };
    content
        .len()
        .saturating_sub(Outgoing::whole(delivery, content).body.len()) as u64
}

#[cold]
pub(super) fn describe_full(queue: &Queue, limit: Limit) -> String {
    let limits = queue.settings().limits;
    let maximum = match limit {
        Limit::Messages => limits.max_messages,
        Limit::Bytes => limits.max_bytes,
    };
    let what = if queue.id().kind() == QueueKind::Topic {
        "a subscription of topic"
    } else {
        "queue"
    };

    format!(
        "{what} \"{}\" is full: it takes at most {} {}",
        queue.name(),
        maximum.unwrap_or_default(),
        limit.as_str()
    )
}
