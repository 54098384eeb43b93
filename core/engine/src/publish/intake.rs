//! A target shard's side: enqueues the copies of a round, and reports on its queues.

use super::is_recorded;
use crate::context::Context;
use crate::mail::{
    Fill, Payload, Position, REGISTRY, Report, Round, RoundCopy, RoundMessage, TopicsMail,
};
use crate::per_slot::PerSlot;
use bytes::Bytes;
use packhorse_model::{Content, EntryKey, Head, OnFull, Overlay, QueueId, Resident};
use packhorse_queue::{Answer, Enqueue, Input, Queue};
use std::collections::VecDeque;

/// The queues of this shard. A slot is a small number that stands for a queue until it is deleted.
pub(crate) trait Targets {
    fn find(&mut self, id: QueueId) -> Option<(usize, &mut Queue)>;

    fn apply(&mut self, cx: &mut Context, slot: usize, input: Input<'_>) -> Answer;
}

/// Whether a consumer's drain waits for the publishing shard to send what it has accepted so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Poll {
    #[default]
    Idle,
    Sent,
    /// A later drain needs another answer after the outstanding one.
    Outdated,
}

#[derive(Debug, Default)]
struct Target {
    /// The number and the total size of all copies so far.
    received_messages: u64,
    received_bytes: u64,
    reported: Fill,
    /// The number of the last round that has reserved a position, counted from 1.
    last_reserved: u64,
    poll: Poll,
}

#[derive(Debug, Default)]
pub(crate) struct Intake {
    targets: PerSlot<Target>,
    /// The reserved entries of each round that awaits its release, with their priority levels.
    reserved: VecDeque<Vec<(EntryKey, u8)>>,
    released: u64,
    /// What this turn has to report.
    report: Option<Report>,
}

impl Intake {
    pub(crate) fn remove_queue(&mut self, slot: usize) {
        self.targets.remove(slot);
    }

    /// Enqueues or reserves the copies of a round.
    pub(crate) fn on_round(&mut self, cx: &mut Context, queues: &mut impl Targets, round: Round) {
        let Round {
            bodies,
            messages,
            copies,
            awaits_release,
        } = round;
        let mut bodies = Bodies {
            bytes: bodies.into_boxed_slice().into(),
            stored: None,
            volatile: None,
        };

        if awaits_release {
            self.reserved.push_back(Vec::new());
        }
        let number = self.released + self.reserved.len() as u64;
        let report = self.report.get_or_insert_with(|| Report::new(cx.shard()));
        report.rounds += 1;

        for copy in copies {
            let RoundCopy {
                to,
                message: index,
                is_annotated,
            } = copy;
            let RoundMessage {
                head,
                content,
                applies_defaults,
                ref annotations,
            } = messages[index as usize];
            let mut head = head.for_queue(to);
            let stored = is_recorded(&head, matches!(content, Content::Large { .. }));
            let Some((slot, queue)) = queues.find(to) else {
                // The deletion reaches the store before the record, which then ignores this copy.
                if stored {
                    report.positions.push(Position { sequence: 0, head });
                }
                continue;
            };

            if applies_defaults {
                queue.apply_default_times(&mut head);
            }
            if stored {
                queue.register(cx.storage.batch());
            }

            let target = self.targets.get_or_default(slot);
            target.received_messages += 1;
            target.received_bytes += content.length();
            if stored {
                target.last_reserved = number;
            }

            let content = bodies.cache(cx, index, content, &head);
            let overlay = match annotations {
                Some(annotations) if is_annotated => Some(Box::new(Overlay {
                    annotations: annotations.clone(),
                    dead_letter: None,
                })),
                _ => None,
            };

            // A copy behind a reserved one is released with it.
            let release = target.last_reserved.checked_sub(self.released + 1);
            let input = match release {
                Some(_) => Input::ReserveCopy {
                    head,
                    content,
                    stored,
                    overlay,
                },
                None => Input::Enqueue(Enqueue {
                    head,
                    content,
                    stored: None,
                    overlay,
                }),
            };

            let sequence = queues
                .apply(cx, slot, input)
                .sequence()
                .expect("a new entry has a sequence number");
            let key = EntryKey {
                queue: to,
                sequence,
            };

            if let Some(round) = release {
                self.reserved[round as usize].push((key, head.level()));
            }
            if stored {
                report.positions.push(Position { sequence, head });
            } else {
                cx.storage.register_volatile(content, head.level(), key);
            }
        }
    }

    /// Shows the entries of the oldest round to consumers, because its record is durable.
    pub(crate) fn on_release(&mut self, cx: &mut Context, queues: &mut impl Targets) {
        self.released += 1;
        let entries = self
            .reserved
            .pop_front()
            .expect("a release follows its round");
        for (EntryKey { queue, sequence }, level) in entries {
            if let Some((slot, _)) = queues.find(queue) {
                queues.apply(cx, slot, Input::Arrived { level, sequence });
            }
        }
    }

    /// Reports the occupancy of a queue after its dispatch, unless the publishing shard can work it
    /// out.
    pub(crate) fn observe(&mut self, cx: &Context, slot: usize, queue: &Queue) {
        let target = self.targets.get_or_default(slot);
        let (messages, bytes) = queue.occupancy();
        let offset = (
            messages.wrapping_sub(target.received_messages),
            bytes.wrapping_sub(target.received_bytes),
        );
        let fill = Fill {
            offset,
            drops_oldest: queue.on_full() == OnFull::DropOldest,
        };

        if target.reported != fill {
            target.reported = fill;
            self.report(cx).fills.push((queue.id(), fill));
        }
    }

    /// Returns this turn's report, which is sent even if it stays empty.
    pub(crate) fn report(&mut self, cx: &Context) -> &mut Report {
        self.report.get_or_insert_with(|| Report::new(cx.shard()))
    }

    pub(crate) fn has_report(&self) -> bool {
        self.report.is_some()
    }

    /// Mails the report. The turn's batch must be submitted before the mail leaves, because the
    /// record may depend on it.
    pub(crate) fn send_report(&mut self, cx: &mut Context) {
        if let Some(report) = self.report.take() {
            cx.outbox
                .send(REGISTRY, TopicsMail::Report(Box::new(report)).into());
        }
    }

    /// Asks the publishing shard for a sign that all messages confirmed so far have been sent to
    /// this queue.
    pub(crate) fn poll(&mut self, cx: &mut Context, slot: usize, id: QueueId) {
        let poll = &mut self.targets.get_or_default(slot).poll;
        if *poll == Poll::Idle {
            *poll = Poll::Sent;
            cx.outbox.send(REGISTRY, TopicsMail::Poll(id).into());
        } else {
            *poll = Poll::Outdated;
        }
    }

    pub(crate) fn on_polled(&mut self, cx: &mut Context, slot: usize, id: QueueId) {
        if std::mem::take(&mut self.targets.get_or_default(slot).poll) == Poll::Outdated {
            self.poll(cx, slot, id);
        }
    }

    /// Returns whether a message whose producer may have its confirm is still on the way to the
    /// queue's consumers.
    pub(crate) fn awaits_copies(&self, slot: usize) -> bool {
        self.targets
            .get(slot)
            .is_some_and(|target| target.poll != Poll::Idle || target.last_reserved > self.released)
    }

    /// Counts the rounds that await their release.
    pub(crate) fn len(&self) -> usize {
        self.reserved.len()
    }
}

/// The bodies of a round, which its copies share in this shard's cache.
struct Bodies {
    bytes: Bytes,
    /// The cache buffer with all bodies, for the persistent copies.
    stored: Option<u64>,
    /// The last message with a non-persistent copy, and its place in the cache.
    volatile: Option<(u32, Content)>,
}

impl Bodies {
    #[inline]
    fn cache(&mut self, cx: &mut Context, message: u32, content: Content, head: &Head) -> Content {
        let Content::Body(place @ Resident { offset, length, .. }) = content else {
            return content;
        };

        if head.persistent() {
            let buffer = *self
                .stored
                .get_or_insert_with(|| cx.storage.cache_stored(self.bytes.clone()));
            return Content::Body(Resident { buffer, ..place });
        }

        if let Some((cached_message, content)) = self.volatile
            && cached_message == message
        {
            return content;
        }
        let body = Payload::Slice(&self.bytes[offset as usize..][..length as usize]);
        let (content, _) = cx.storage.keep(body, false);
        self.volatile = Some((message, content));
        content
    }
}
