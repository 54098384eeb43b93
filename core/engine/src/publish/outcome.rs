//! Combines the verdicts of a routed message's targets, and answers its producer.

use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Answer, Body, CopyVerdict, LinksMail, OnRefusal, RoutedSend};
use packhorse_model::QueueId;

/// What becomes of a routed message.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// No target stores the message, even if it has accepted its copy.
    pub(crate) is_abandoned: bool,
    error: Option<Error>,
    /// The number of targets that delay the confirm.
    delaying_targets: usize,
}

impl Outcome {
    #[inline]
    pub(crate) fn decide<'a>(
        on_refusal: OnRefusal,
        verdicts: impl ExactSizeIterator<Item = (QueueId, &'a CopyVerdict)>,
    ) -> Outcome {
        let targets = verdicts.len();
        let is_atomic = on_refusal == OnRefusal::StoreNone && targets > 1;

        let mut error = None;
        let mut deleted_targets = 0;
        let mut delaying_targets = 0;
        for (queue, verdict) in verdicts {
            match verdict {
                CopyVerdict::Refused(refusal) | CopyVerdict::DeadLettered(refusal)
                    if error.is_none() =>
                {
                    error = Some(Error::clone(refusal));
                }
                // A transient queue may end at any time, and takes its messages with it.
                CopyVerdict::Deleted if is_atomic && !queue.is_transient() => {
                    error.get_or_insert_with(Error::deleted);
                }
                CopyVerdict::Deleted => deleted_targets += 1,
                _ if verdict.delays_confirm() => delaying_targets += 1,
                _ => {}
            }
        }

        if is_atomic && let Some(error) = error {
            return Outcome::abandoned(refusal_of_all(error));
        }
        if !is_atomic && deleted_targets == targets {
            return Outcome::abandoned(Error::deleted());
        }
        Outcome {
            is_abandoned: false,
            error,
            delaying_targets,
        }
    }

    fn abandoned(error: Error) -> Outcome {
        Outcome {
            is_abandoned: true,
            error: Some(error),
            delaying_targets: 0,
        }
    }

    /// Answers the producer. With `awaits_store`, that happens when the turn's batch is durable.
    #[inline]
    pub(crate) fn answer(self, cx: &mut Context, send: &RoutedSend, awaits_store: bool) {
        let link = send.link;
        if self.delaying_targets > 0
            && let Some(tag) = send.delayable_tag()
        {
            // The answer below is one more.
            cx.outbox
                .pending_answers_mut()
                .expect(link, tag, self.delaying_targets + 1);
        }

        match (self.error, send.confirm) {
            (Some(error), _) if awaits_store => {
                let mail = LinksMail::Answer {
                    to: link,
                    answer: send.refusal(error),
                };
                cx.send_when_durable(link.shard, Body::Links(mail));
            }
            (Some(error), _) => cx.outbox.answer(link, send.refusal(error)),
            (None, Some(tag)) if awaits_store => cx.storage.confirm(link, tag, &mut cx.outbox),
            (None, Some(tag)) => cx.outbox.answer(link, Answer::confirmed(tag)),
            (None, None) => {}
        }
    }
}

/// Turns one target's refusal into the error for a message that no target stores. The error names
/// no target, because the sender may have no right to know of it.
#[cold]
fn refusal_of_all(error: Error) -> Error {
    match error.kind {
        ErrorKind::Full => Error {
            text: "one of the message's destinations is full, so none has stored it".into(),
            ..error
        },
        // Some publishers ignore the kind `Deleted`, as they assume that the other targets have
        // their copies.
        ErrorKind::Deleted => Error::new(
            ErrorKind::RolledBack,
            "one of the message's destinations was deleted, so none has stored it; send it again",
        ),
        _ => error,
    }
}
