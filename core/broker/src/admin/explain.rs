//! Finds out what a message or a queue waits for.

use super::scan::Purpose;
use super::{Executor, Step, missing};
use packhorse_content::FIELDS_BYTES;
use packhorse_engine::command::{
    Cause, ClientId, ConsumerReport, Diagnosis, MessageReport, Refusal, Scan, Slice,
};
use packhorse_model::{OnFull, Reason, Sequence, TxnId, sort_by_key};
use packhorse_network::lanes::outgoing_lane_id;
use packhorse_queue::entry::State;
use packhorse_queue::{ConsumerId, EntryView, Gate, Queue};
use std::cmp::Reverse;

/// Maximum selectors that a cause quotes.
const QUOTED_SELECTORS: usize = 3;
/// Maximum consumers that a diagnosis describes.
const LISTED_CONSUMERS: usize = 200;

impl Executor<'_> {
    /// Begins a diagnosis by reading the message, because selectors and groups depend on its
    /// content. Without `sequence`, that is the queue's oldest ready message.
    pub(super) fn explain(&mut self, id: u64, name: &str, sequence: Option<Sequence>) -> Step {
        let queue = self.find(name)?;
        let subject = sequence.or_else(|| {
            self.queues.lend(self.cx, queue, |queue, _, _| {
                queue.indexed_mut().first_ready()
            })?
        });
        // Scan just that one message, or an empty range if there is none.
        let from = subject.unwrap_or(0);
        let below = subject.map_or(0, |sequence| sequence.saturating_add(1));

        // Read the message's content only if the diagnosis depends on it, because a failing store
        // may be the reason why the queue is stuck.
        let is_known = sequence.is_none() && cause_for_all(self.local_queue(name)?).is_some();
        let content_bytes = if is_known { 0 } else { FIELDS_BYTES.into() };

        let scan = Scan {
            from,
            below,
            states: State::ALL.into(),
            content_bytes,
            ..Scan::default()
        };
        let purpose = if sequence.is_some() {
            Purpose::ExplainMessage
        } else {
            Purpose::ExplainQueue
        };
        self.scan(id, name, &scan, purpose)
    }

    pub(super) fn diagnose_message(
        &self,
        queue: &Queue,
        mut slice: Slice,
    ) -> Result<Diagnosis, Refusal> {
        let is_dead_letter = has_dead_letter(&slice);
        let message = slice.messages.pop();
        let gone = || {
            missing(
                "message-not-found",
                format!("queue \"{}\" has no such message", queue.name()),
            )
        };
        let cause = message
            .as_ref()
            .and_then(|message| self.cause_of(queue, message))
            .ok_or_else(gone)?;

        Ok(Diagnosis {
            queue: slice.queue,
            message,
            is_dead_letter,
            causes: vec![cause],
            rates: self.queues.rates(queue, self.cx.now.mono_us),
            consumers: Vec::new(),
        })
    }

    /// Lists everything that holds up messages of a queue. `slice` has its oldest ready message, if
    /// there is one.
    pub(super) fn diagnose_queue(&self, queue: &Queue, slice: Slice) -> Diagnosis {
        let counters = slice.queue.counters;
        let candidates = [
            queue.is_paused().then_some(Cause::Paused),
            self.target_full(queue, Reason::Rejected),
            self.target_full(queue, Reason::Expired),
            queue.prepared().next().map(Cause::InDoubt),
            queue
                .lanes()
                .lane_of(None)
                .map(|lane| Cause::Moving(outgoing_lane_id(lane))),
            slice
                .messages
                .first()
                .and_then(|message| cause_for_all(queue).or_else(|| self.cause_of(queue, message))),
            queue.entries().any_damaged().map(Cause::Damaged),
            queue
                .indexed()
                .longest_held()
                .and_then(|entry| self.holder(&entry))
                .map(Cause::Held),
            queue
                .transactions()
                .undecided()
                .find(|txn| queue.transactions().is_open(*txn))
                .map(Cause::InTransaction),
            queue
                .indexed()
                .next_due_ms()
                .map(|due_ms| Cause::Scheduled(due_ms.saturating_sub(self.cx.broker_ms()))),
            (queue.capacity().full().is_some() && queue.capacity().on_full() != OnFull::DropOldest)
                .then_some(Cause::Full),
        ];

        let mut causes = Vec::new();
        for cause in candidates.into_iter().flatten() {
            if !causes.contains(&cause) {
                causes.push(cause);
            }
        }
        if causes.is_empty() {
            causes.push(if counters.depth + counters.staged == 0 {
                Cause::Empty
            } else {
                Cause::Delivering
            });
        }

        let is_dead_letter = has_dead_letter(&slice)
            || (causes.contains(&Cause::NoConsumer)
                && self
                    .topology
                    .letter_queues()
                    .contains(queue.name().as_str()));
        Diagnosis {
            queue: slice.queue,
            message: None,
            is_dead_letter,
            causes,
            rates: self.queues.rates(queue, self.cx.now.mono_us),
            consumers: self.describe_consumers(queue),
        }
    }

    fn describe_consumers(&self, queue: &Queue) -> Vec<ConsumerReport> {
        let now_ms = self.cx.broker_ms();
        let with_pace = |consumer| Some((consumer, queue.indexed().pace_of(consumer, now_ms)?));
        let mut consumers = Vec::from_iter(queue.indexed().consumer_ids().filter_map(with_pace));
        sort_by_key(&mut consumers, |(_, pace)| Reverse(pace.held_ms));
        consumers.truncate(LISTED_CONSUMERS);

        let mut reports = Vec::new();
        for (consumer, pace) in consumers {
            let options = queue.subscribers().options(consumer);
            let selector = options.and_then(|options| options.selector.as_deref());
            reports.push(ConsumerReport {
                link: self.link_id(consumer),
                client: queue
                    .indexed()
                    .consumers()
                    .actor_of(consumer)
                    .map_or("", |actor| actor.consumer())
                    .into(),
                selector: selector.map(|selector| format!("{:.300}", selector.text())),
                pace,
            });
        }
        reports
    }

    /// Returns what a message waits for, or `None` if it has left the queue since it was read.
    fn cause_of(&self, queue: &Queue, message: &MessageReport) -> Option<Cause> {
        let entry = queue.indexed().entry(message.sequence)?;
        let cause = match entry.state {
            State::Damaged => Some(Cause::Damaged(entry.sequence)),

            // The message was ready during the scan too, but its content could not be read.
            State::Available if message.state == State::Available && message.content.is_none() => {
                Some(Cause::Damaged(entry.sequence))
            }
            State::Available if queue.is_paused() => Some(Cause::Paused),
            State::Available => self.obstacle(queue, &entry, message),

            State::Acquired => self.holder(&entry).map(Cause::Held),
            State::Scheduled if message.due_in_ms.is_some() => {
                message.due_in_ms.map(Cause::Scheduled)
            }
            State::Scheduled => queue
                .relocations()
                .leaves_for(&entry)
                .and_then(|reason| self.target_full(queue, reason)),
            State::Removing => queue
                .transactions()
                .settled_in(entry.sequence)
                .map(|txn| undecided(queue, txn)),
            State::Moving => queue
                .lanes()
                .lane_of(Some(entry.sequence))
                .map(|lane| Cause::Moving(outgoing_lane_id(lane))),
            State::Staged | State::Gone => None,
        };

        Some(cause.unwrap_or(Cause::Delivering))
    }

    /// Returns what keeps every consumer from getting a ready message, if anything does.
    fn obstacle(
        &self,
        queue: &Queue,
        entry: &EntryView<'_>,
        message: &MessageReport,
    ) -> Option<Cause> {
        if let Some(group) = message.stored().group()
            && queue.indexed().group_peer(&group).is_some()
        {
            return Some(Cause::GroupAtPeer(group));
        }
        if let Some(gate) = Gate::of(queue)
            && gate.is_homed
            && Gate::blocks(queue, entry.sequence)
            && (gate.home != Some(self.cx.storage.broker_id())
                || queue.indexed().consumer_ids().next().is_some())
        {
            return Some(Cause::Home(
                gate.home
                    .map(|home| packhorse_network::lanes::node_name(self.cx, home)),
            ));
        }
        if queue.indexed().consumer_ids().next().is_none() {
            // A borrowed message can reach the consumers of other nodes only through its home.
            let home = Gate::of(queue).and_then(|gate| self.cx.members.others.get(&gate.home?));
            if let Some(home) = home
                && home.path.is_none()
            {
                return Some(Cause::Home(Some(home.name.clone())));
            }
            return Some(Cause::NoConsumer);
        }

        self.obstacle_among_consumers(queue, entry, message)
    }

    /// Narrows a queue's consumers down, step by step, to those that can take a message now. The
    /// step that leaves none is the cause.
    fn obstacle_among_consumers(
        &self,
        queue: &Queue,
        entry: &EntryView<'_>,
        message: &MessageReport,
    ) -> Option<Cause> {
        let selector = |consumer| queue.subscribers().options(consumer)?.selector.as_deref();
        let selects = |consumer: &ConsumerId| {
            selector(*consumer).is_none_or(|selector| message.matches(selector))
        };
        let mut candidates: Vec<_> = queue.indexed().consumer_ids().filter(selects).collect();
        let Some(&first) = candidates.first() else {
            let selectors = queue
                .indexed()
                .consumer_ids()
                .filter_map(selector)
                .take(QUOTED_SELECTORS);
            return Some(Cause::NoMatchingSelector(
                selectors.map(|selector| selector.text().into()).collect(),
            ));
        };

        candidates.retain(|consumer| !queue.indexed().has_refused(*consumer, entry));
        let Some(&willing) = candidates.first() else {
            return Some(Cause::Refused(self.link_id(first)));
        };

        candidates.retain(|consumer| queue.subscribers().credit_of(*consumer) > 0);
        if let Some(exclusive) = queue.indexed().exclusive_consumer() {
            if candidates.contains(&exclusive) {
                return None;
            }
            return Some(Cause::ExclusiveConsumer(self.link_id(exclusive)));
        }
        if let Some(group) = message.stored().group()
            && let Some(owner) = queue.indexed().group_owner(&group)
        {
            if candidates.contains(&owner) {
                return None;
            }
            return Some(Cause::GroupOwner {
                group,
                owner: self.link_id(owner),
            });
        }

        let oldest = queue
            .indexed()
            .longest_held()
            .and_then(|entry| self.holder(&entry));
        if !candidates.is_empty() {
            return None;
        }
        Some(Cause::NoCredit {
            link: self.link_id(willing),
            oldest,
        })
    }

    fn link_id(&self, consumer: ConsumerId) -> ClientId {
        self.queues
            .link_of(consumer)
            .map(|link| link.id())
            .unwrap_or_default()
    }

    /// Returns a cause if messages wait for space in the dead-letter or expiry queue for `reason`.
    fn target_full(&self, queue: &Queue, reason: Reason) -> Option<Cause> {
        let waiting = if reason == Reason::Expired {
            queue.relocations().waiting_for_expiry_queue()
        } else {
            queue.relocations().waiting_for_room()
        };
        if waiting == 0 {
            return None;
        }

        let target = self
            .topology
            .dead_letter_target(self.cx, queue.id(), reason);
        Some(Cause::TargetFull {
            target: target.into(),
            waiting,
        })
    }
}

/// Returns what holds back every ready message of a queue, whatever its content.
fn cause_for_all(queue: &Queue) -> Option<Cause> {
    let has_no_taker = queue.indexed().consumer_ids().next().is_none()
        && !queue.indexed().has_groups()
        && Gate::of(queue).is_none_or(|gate| gate.home.is_some() && gate.only_from.is_none());
    if queue.is_paused() {
        Some(Cause::Paused)
    } else if has_no_taker {
        Some(Cause::NoConsumer)
    } else {
        None
    }
}

fn undecided(queue: &Queue, txn: TxnId) -> Cause {
    if queue.prepared().any(|prepared| prepared == txn) {
        Cause::InDoubt(txn)
    } else {
        Cause::InTransaction(txn)
    }
}

fn has_dead_letter(slice: &Slice) -> bool {
    slice
        .messages
        .iter()
        .any(|message| message.dead_letter().is_some())
}
