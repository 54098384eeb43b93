//! Passes on the entries of a source: committed messages, arrivals from other brokers, and
//! publishes that had to wait.
//!
//! An entry leaves the source in the batch that adds its copies, so a crash keeps either it or all
//! of them.

use super::fan_out::Publication;
use super::{TopicView, Topics, TopicsMut};
use crate::context::Context;
use crate::mail::{Payload, REGISTRY, Report, TargetMail};
use crate::publish::SharedBody;
use crate::queues::POLL_WAIT_MS;
use packhorse_model::{Content, EntryKey, QueueId, QueueKind};

/// The retry delay of a source that has used up its turn's budget or waits for the store.
const RETRY_US: u64 = 1_000;

impl TopicsMut<'_> {
    /// Passes messages on and updates limits after the dispatch of a topic, subscription or
    /// forwarder. Returns the deadline of its next dispatch.
    pub(in crate::queues) fn serve_topics(&mut self, cx: &mut Context, slot: usize) -> Option<u64> {
        if self.driver.sources.get(slot).is_none() {
            // The queue is a target. Its occupancy may have changed, which affects the limits of
            // its sources.
            let queue = &self.driver.slots[slot];
            self.topics.hosted.on_dispatched(cx, queue);
            if cx.shard() == REGISTRY {
                self.wake_limited_sources(queue.id());
            } else {
                self.topics.hosted.reporter.observe(cx, slot, queue);
            }
            return None;
        }

        self.pass_on_backlog(cx, slot);
        if self.source_mut(slot).unreported > 0 {
            self.report_unrouted(cx, slot);
        }
        self.measure_targets(cx, slot);
        self.forget_passed_publishers(cx, slot);

        // A topic that waits for routes from the cluster may do so for long. It does not count as
        // backlogged meanwhile, so that it neither retries on a timer nor delays drain requests.
        let may_pass_on = !self.topics.awaits_routes(cx, self.driver.slots[slot].id());
        if may_pass_on && self.driver.slots[slot].has_backlog() {
            self.topics.backlogged.insert(slot);
        } else {
            self.topics.backlogged.remove(&slot);
        }
        let must_retry = may_pass_on && self.driver.slots[slot].ready() > 0;
        must_retry.then_some(cx.now.mono_us + RETRY_US)
    }

    /// Fans out the entries that wait in a source, as far as this turn's budget allows.
    pub(super) fn pass_on_backlog(&mut self, cx: &mut Context, slot: usize) {
        if self.topics.awaits_routes(cx, self.driver.slots[slot].id()) {
            return self.topics.deferred.note_lapse(cx);
        }

        let queue = &mut self.driver.slots[slot];
        // A topic may fan out entries before they are durable. A forwarder must not: after a crash,
        // the other broker would send those messages again.
        if queue.id().kind() == QueueKind::Topic {
            queue
                .indexed_mut()
                .release_submitted(&mut cx.storage.turn(cx.now));
        }

        while !cx.storage.pressure().pauses_reading && self.may_fan_out(cx) {
            if self.pass_on_next(cx, slot).is_none() {
                break;
            }
        }
    }

    /// Fans out the next entry of a source. Returns `None` if there is none, or if it must wait.
    fn pass_on_next(&mut self, cx: &mut Context, slot: usize) -> Option<()> {
        let (sequence, head, content) = self.driver.lend(cx, slot, |queue, turn, out| {
            queue.indexed_mut().next_to_pass_on(turn, out)
        })?;

        // Selectors need the prefix of a large message, which has its headers and properties.
        let (payload, prefix) = match content {
            Content::Body(place) => (Payload::Shared(cx.storage.cache().get(place)?), Vec::new()),
            Content::Large { id, length } if self.source_mut(slot).has_selectors() => {
                let key = EntryKey {
                    queue: self.driver.slots[slot].id(),
                    sequence,
                };
                (
                    Payload::Large { id, length },
                    self.driver.prefixes.fetch(cx, key, id, length)?.to_vec(),
                )
            }
            Content::Large { id, length } => (Payload::Large { id, length }, Vec::new()),
        };
        if !cx.storage.has_space_for(&head, &payload) {
            return None;
        }

        let publisher = self.source_mut(slot).publishers.of(sequence);
        let overlay = self.driver.slots[slot]
            .entries()
            .overlay(head.level(), sequence);
        let letter = overlay
            .filter(|overlay| overlay.dead_letter.is_some())
            .cloned();
        let publication = Publication {
            head,
            payload: &payload,
            prefix: &prefix,
            publisher,
            sequence,
            letter: letter.as_ref(),
        };
        let is_dead_letter = self.fan_out(cx, slot, &publication, &mut SharedBody::default());

        self.driver.lend(cx, slot, |queue, turn, out| {
            if is_dead_letter {
                queue.dead_letter_unrouted(head.level(), sequence, turn, out);
            } else {
                queue
                    .indexed_mut()
                    .remove_passed_on(head.level(), sequence, turn);
            }
        });
        Some(())
    }

    /// Mails the reports of this turn, and answers polls. The turn's offers must have been sent.
    pub(in crate::queues) fn send_to_shards(
        &mut self,
        cx: &mut Context,
        count_blocked: impl Fn(usize) -> u64,
    ) {
        self.topics.hosted.reporter.send_report(cx);
        self.report_blocked(cx, count_blocked);

        for (id, since_ms) in std::mem::take(&mut self.topics.polls) {
            if self.topics.has_backlog_for(id) && cx.now.mono_ms() < since_ms + POLL_WAIT_MS {
                self.topics.polls.push((id, since_ms));
            } else {
                cx.outbox
                    .send(cx.outbox.owner(id), TargetMail::Polled(id).into());
            }
        }
    }

    pub(super) fn on_report(&mut self, report: Report) {
        self.topics.mirrors.on_report(&report);
        for (id, _) in &report.fills {
            self.wake_limited_sources(*id);
        }
    }
}

impl Topics {
    fn has_backlog_for(&self, target: QueueId) -> bool {
        self.feeds
            .get(&target)
            .is_some_and(|sources| !sources.is_disjoint(&self.backlogged))
    }
}

impl TopicView<'_> {
    /// Returns whether messages that may already be confirmed are still on their way to a
    /// subscription.
    pub(in crate::queues) fn awaits_fan_out(self, slot: usize) -> bool {
        let queue = &self.driver.slots[slot];
        super::is_bindable(queue.id())
            && (queue.entries().has_unflushed()
                || self.topics.has_backlog_for(queue.id())
                || self.topics.hosted.reporter.is_polling(slot))
    }
}
