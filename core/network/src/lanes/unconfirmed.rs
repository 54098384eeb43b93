//! The messages that this node has taken for a queue and that its home does not have yet.
//!
//! Their confirms and commit replies wait for the home, without a time limit. A message that a client
//! sends after such a reply therefore follows them in the queue, whichever node takes it.

use super::Env;
use super::forwarded_ids::ForwardedIds;
use packhorse_engine::context::Context;
use packhorse_engine::mail::Due;
use packhorse_engine::queues::{ForwardedSend, HeldReply};
use packhorse_model::{BrokerId, DuplicateId, Identity, Origin, Sequence, SortedSet};
use packhorse_queue::entry::State;
use packhorse_queue::{Keep, Limit, Queue, Remover};
use packhorse_store::Ticket;
use std::collections::VecDeque;

/// The most messages of one queue whose checks are remembered. The home refuses no further one, and
/// checks only an id that it finds in the content.
const MAX_SENDS: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    waiters: VecDeque<Waiter>,
    /// What the home must check, in the order of the sequence numbers.
    sends: VecDeque<ForwardedSend>,
    stored_ids: ForwardedIds,
    /// The messages whose ids the home has turned out to know.
    duplicates: SortedSet<Sequence>,
    /// The refused messages whose confirms are still among the waiters.
    refused: SortedSet<Sequence>,
    /// All messages with a lower sequence number have reached the home, or need not go there.
    floor: Sequence,
    /// The messages below this sequence number were committed, or stored before the queue had this home.
    accepted_below: Sequence,
    /// The sequence number after the latest committed message.
    committed_below: Sequence,
}

#[derive(Debug)]
struct Waiter {
    /// The reply waits for all messages with a lower sequence number.
    below: Sequence,
    /// The local write that must also be durable before the reply is sent.
    stored_by: Ticket,
    reply: HeldReply,
}

impl Waiter {
    /// Takes over confirms that continue its own, and returns whether they do.
    fn extend(&mut self, next: &HeldReply) -> bool {
        if let HeldReply::Confirms {
            link, tag, count, ..
        } = &mut self.reply
            && let HeldReply::Confirms {
                link: next_link,
                tag: next_tag,
                sequence,
                count: added,
            } = next
            && (*link, tag.checked_add(*count), self.below)
                == (*next_link, Some(*next_tag), *sequence)
        {
            *count += added;
            return true;
        }
        false
    }
}

impl Unconfirmed {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.sends.is_empty() && self.stored_ids.is_empty()
    }

    /// Notes what the home must check about new messages. `queue` is `None` if that was deleted.
    pub(super) fn add_sends(
        &mut self,
        cx: &mut Context,
        queue: Option<&Queue>,
        sends: &[ForwardedSend],
    ) {
        let Some(queue) = queue else { return };
        let sends = &sends[..sends.len().min(MAX_SENDS - self.sends.len())];
        self.stored_ids.store(cx, queue, sends);

        for send in sends {
            let at = self
                .sends
                .partition_point(|other| other.sequence < send.sequence);
            self.sends.insert(at, *send);
        }
    }

    /// Notes the messages whose ids are among those that the home passes on. This node may become the
    /// home before they can leave.
    pub(super) fn note_duplicates(&mut self, is_known: impl Fn(DuplicateId) -> bool) {
        for send in &self.sends {
            if matches!(send.identity, Some(Identity::Id(id)) if is_known(id)) {
                self.duplicates.insert(send.sequence);
            }
        }
    }

    /// Drops the noted duplicates that are not in transit. Their confirms go out as usual.
    pub(super) fn drop_duplicates(&mut self, env: &mut Env<'_>) {
        if self.duplicates.is_empty() {
            return;
        }

        // One that was taken back in doubt counts as delivered, and may be the only copy.
        self.duplicates.retain(|sequence| {
            let entry = env
                .queue()
                .and_then(|queue| queue.indexed().entry(*sequence));
            entry.is_some_and(|entry| entry.deliveries == 0)
        });
        let remover = Remover {
            keep: Keep::Never,
            ..Remover::default()
        };
        let sequences = Vec::from_iter(self.duplicates.iter().copied());
        env.queues
            .operator(env.cx)
            .delete_entries(env.id, &sequences, &remover);
    }

    /// Holds a reply until the home has its messages. `queue` is `None` if that was deleted.
    pub(super) fn hold(&mut self, cx: &mut Context, queue: Option<&Queue>, reply: HeldReply) {
        let next_sequence = queue.map_or(0, |queue| queue.entries().next_sequence());
        let below = match reply {
            HeldReply::Confirms {
                sequence, count, ..
            } => sequence + count,
            HeldReply::AfterAll(_) => next_sequence,
            HeldReply::Committed => {
                self.committed_below = next_sequence;
                // A queue that drops its oldest has room for any commit.
                if queue.is_some_and(|queue| !queue.capacity().drops_oldest()) {
                    self.accepted_below = next_sequence;
                }
                return;
            }
            // A transaction that has only consumed must not wait behind the sends to a full queue.
            HeldReply::Commit(reply) if self.committed_below <= self.floor => {
                return reply.send(&mut cx.outbox);
            }
            HeldReply::Commit(_) => self.committed_below,
        };

        // A producer that goes on while the home is down extends one waiter.
        if let Some(last) = self.waiters.back_mut()
            && last.extend(&reply)
        {
            last.below = below;
            last.stored_by = cx.storage.last_written();
            return;
        }

        let waiter = Waiter {
            below,
            stored_by: cx.storage.last_written(),
            reply,
        };
        let at = self.waiters.partition_point(|other| other.below <= below);
        self.waiters.insert(at, waiter);
    }

    /// Notes that the messages now in the queue may have been confirmed without its home.
    pub(super) fn accept_all(&mut self, queue: &Queue) {
        let first_waiting = self.waiters.iter().find_map(|waiter| match waiter.reply {
            HeldReply::Confirms { sequence, .. } => Some(sequence),
            _ => None,
        });
        self.accepted_below = first_waiting.unwrap_or(queue.entries().next_sequence());
    }

    /// Returns the sequence number below which no limit of the home may hold messages up or make room for
    /// them, if any of those has yet to leave.
    pub(super) fn accepted_below(&self, queue: &Queue, home: BrokerId) -> Option<Sequence> {
        if self.floor >= self.accepted_below || !queue.capacity().limited() {
            return None;
        }

        // A newer message pushes the oldest ones out, as it would on one broker.
        let displaces = queue.capacity().drops_oldest()
            && first_unsent(queue, self.accepted_below, Some(home)).is_some();
        (!displaces).then_some(self.accepted_below)
    }

    pub(super) fn has_unsent_below(&self, queue: &Queue, home: BrokerId, below: Sequence) -> bool {
        first_unsent(queue, self.floor, Some(home)).is_some_and(|first| first < below)
    }

    /// Returns what the home must check about a message.
    #[inline]
    pub(super) fn send_of(&self, env: &Env<'_>, sequence: Sequence) -> Option<ForwardedSend> {
        let at = self
            .sends
            .binary_search_by_key(&sequence, |send| send.sequence)
            .ok()?;
        let mut send = self.sends[at];
        if sequence < env.queues.remote_homes().repeated_below(env.id) {
            send.sender = None;
        }
        Some(send)
    }

    /// Answers the producer of a message that the home has refused, and that this turn has removed.
    pub(super) fn refuse(&mut self, env: &mut Env<'_>, send: ForwardedSend, limit: Limit) {
        self.refused.insert(send.sequence);
        env.queues
            .publisher()
            .refuse_forwarded(env.cx, env.id, send, limit);
    }

    /// Releases the replies whose messages have left.
    pub(super) fn release_forwarded(&mut self, env: &mut Env<'_>, home: Option<BrokerId>) {
        let Some(queue) = env.queue() else { return };
        if self.is_empty() && self.floor >= self.accepted_below.max(self.committed_below) {
            return;
        }

        let unsent = first_unsent(queue, self.floor, home);
        let unsent = unsent.unwrap_or(queue.entries().next_sequence());
        // A commit in progress may still add entries.
        let drawn = queue.transactions().first_drawn();
        let floor = drawn.map_or(unsent, |drawn| drawn.min(unsent));
        if self.floor < self.accepted_below && floor >= self.accepted_below {
            // This visit has held back the later messages.
            env.revisit();
        }
        self.floor = floor;
        self.release(env.cx, floor);
    }

    /// Releases all replies, because there is no home to wait for.
    pub(super) fn release_all(&mut self, cx: &mut Context) {
        // The ids that a restart has recovered are here before the cluster is configured.
        if cx.network.cluster.is_some() || !self.waiters.is_empty() {
            self.release(cx, Sequence::MAX);
        }
    }

    fn release(&mut self, cx: &mut Context, unsent: Sequence) {
        while let Some(waiter) = self.waiters.front_mut() {
            send_confirms(cx, waiter, unsent, &mut self.refused);
            if waiter.below > unsent {
                break;
            }

            if let Some(waiter) = self.waiters.pop_front()
                && let HeldReply::AfterAll(reply) | HeldReply::Commit(reply) = waiter.reply
            {
                cx.send_once_stored(waiter.stored_by, reply);
            }
        }

        let left = self.sends.partition_point(|send| send.sequence < unsent);
        self.sends.drain(..left);
        self.stored_ids.release(cx, unsent);
        if self.waiters.is_empty() {
            self.refused.clear();
        }
    }
}

/// Sends those of a waiter's confirms whose messages are below `unsent`, except the `refused` ones.
fn send_confirms(
    cx: &mut Context,
    waiter: &mut Waiter,
    unsent: Sequence,
    refused: &mut SortedSet<Sequence>,
) {
    let HeldReply::Confirms {
        link,
        tag,
        sequence,
        count,
    } = &mut waiter.reply
    else {
        return;
    };

    let end = unsent.min(waiter.below);
    while *sequence < end {
        let run = if refused.remove(&*sequence) {
            1
        } else {
            let run_end = refused.range(*sequence..end).next().copied();
            let run = run_end.unwrap_or(end) - *sequence;
            let confirms = Due::Confirm {
                link: *link,
                first: *tag,
                last: *tag + (run - 1),
            };
            cx.send_once_stored(waiter.stored_by, confirms);
            run
        };

        *sequence += run;
        *tag = tag.wrapping_add(run);
        *count -= run;
    }
}

/// Returns the first entry, at or after `from`, that may still have to go to the home. Messages
/// that the home has lent need not, but paged entries always count.
fn first_unsent(queue: &Queue, from: Sequence, home: Option<BrokerId>) -> Option<Sequence> {
    let is_lent = |origin: Origin| home.is_some() && Origin::lender(&origin.route) == home;
    let waiting = queue.indexed().entries(from).filter(|entry| {
        match entry.state {
            State::Staged | State::Available | State::Moving => true,
            // An entry without a due time is on its way to another queue.
            State::Scheduled => queue
                .indexed()
                .due_ms(entry.head.level(), entry.sequence)
                .is_some(),
            State::Acquired | State::Removing | State::Damaged | State::Gone => false,
        }
    });
    let resident = waiting
        .map(|entry| entry.sequence)
        .find(|sequence| !queue.entries().origin_of(*sequence).is_some_and(is_lent));
    resident
        .into_iter()
        .chain(queue.indexed().first_paged(from))
        .min()
}
