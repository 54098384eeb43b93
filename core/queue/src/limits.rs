//! Limits of a queue (`docs/guides/queues.md`): whether it is full, what credit its producers may
//! have, and what it drops.
//!
//! Limits count all entries, including staged ones, unless they are set to count only ready ones. A
//! dead-letter queue limits only bytes, and drops nothing. A queue without limits does no work here
//! per message.

use crate::counts::PackedCounts;
use crate::entry::State;
use crate::latency::Latency;
use crate::paging::SequenceSet;
use packhorse_model::{OnFull, Policy, QueueType};

/// A limit of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// [`packhorse_model::QueueLimits::max_messages`].
    Messages,
    /// [`packhorse_model::QueueLimits::max_bytes`].
    Bytes,
}

impl Limit {
    /// The stable word for logs and API.
    pub fn as_str(self) -> &'static str {
        match self {
            Limit::Messages => "messages",
            Limit::Bytes => "bytes",
        }
    }
}

/// Capacity of a queue that is occupied by open transactions. Only the end of those transactions
/// frees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenWork {
    /// The messages that open transactions have sent fill the queue by themselves, so consumers
    /// cannot free any capacity.
    pub fills: bool,
    /// At least one open transaction has consumed from the queue.
    pub consumes: bool,
}

/// The oldest ready messages that a queue would drop under other limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Overflow {
    /// The messages above the limit on their number.
    pub excess_messages: u64,
    /// The bytes above the limit on their size.
    pub excess_bytes: u64,
    /// `excess_bytes` counts only bodies, and no headers.
    pub counts_bodies: bool,
    /// The messages that would be dropped, if all had the same size.
    pub messages: u64,
}

/// Messages, and their bytes as they count against a limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    /// Returns the usage after removing `messages` messages of average size.
    pub(crate) fn without(self, messages: u64) -> Usage {
        let messages = self.messages.saturating_sub(messages);
        let bytes =
            u128::from(self.bytes) * u128::from(messages) / u128::from(self.messages.max(1));
        Usage {
            messages,
            bytes: bytes as u64,
        }
    }
}

/// A queue's hard limit is its configured limit times this factor. Credit stops at the latter;
/// messages that arrive anyway are stored up to the hard limit.
const HARD_LIMIT_FACTOR: u64 = 2;

/// The limits in force. `u64::MAX` means no limit.
#[derive(Clone, Copy, Debug)]
struct Limits {
    messages: u64,
    bytes: u64,
    on_full: OnFull,
    /// Only ready messages count, and only their bodies, as in RabbitMQ.
    is_ready_only: bool,
    /// The queue rejects only once it is over a limit, as a quorum queue of RabbitMQ does.
    overshoots: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            messages: u64::MAX,
            bytes: u64::MAX,
            on_full: OnFull::Block,
            is_ready_only: false,
            overshoots: false,
        }
    }
}

impl Limits {
    fn hard_limit(self) -> Limits {
        let raise = |limit: u64| limit.saturating_mul(HARD_LIMIT_FACTOR);
        Limits {
            messages: raise(self.messages),
            bytes: raise(self.bytes),
            ..self
        }
    }

    /// Returns the limit that one more message of `length` bytes would exceed, given what is stored
    /// already.
    fn exceeded_by(&self, (messages, bytes): (u64, u64), length: u64) -> Option<Limit> {
        if messages >= self.messages {
            Some(Limit::Messages)
        } else if bytes.saturating_add(length.max(1)) > self.bytes {
            Some(Limit::Bytes)
        } else {
            None
        }
    }

    /// Returns how many messages and bytes fit beside the given ones. `None` means no limit.
    fn remaining(&self, (messages, bytes): (u64, u64)) -> (Option<u64>, Option<u64>) {
        let free = |limit: u64, used| (limit != u64::MAX).then(|| limit.saturating_sub(used));
        (free(self.messages, messages), free(self.bytes, bytes))
    }
}

/// How much a queue holds, and how much it may hold. Knows no single entry.
#[derive(Debug, Default)]
pub struct Capacity {
    counts: PackedCounts,
    limits: Limits,
    /// What counts against the limits, but is not in this queue: the fullest subscription of one that
    /// fans out, or the messages on the other nodes of a cluster.
    downstream: Usage,
}

impl Capacity {
    /// Returns whether the queue has limits, so that producers must ask for their credit.
    #[inline]
    pub fn limited(&self) -> bool {
        self.limits.messages != u64::MAX || self.limits.bytes != u64::MAX
    }

    /// Returns the limit that is reached, if any.
    pub fn full(&self) -> Option<Limit> {
        self.full_for(1)
    }

    /// Returns the limit that a message of `length` bytes would exceed. An empty message counts as
    /// one byte.
    fn full_for(&self, length: u64) -> Option<Limit> {
        if self.limits.is_ready_only {
            let body = self.counts.bodies.estimate(length);
            return self.backlog_refuses(self.ready_and_staged(), body);
        }
        self.limits.exceeded_by(self.occupancy(), length)
    }

    /// Returns the usage of the entries that are ready, or that will be after a flush or a commit.
    /// One that is still to be measured counts with its headers, so that no excess gets in meanwhile.
    pub(crate) fn ready_and_staged(&self) -> Usage {
        let measured = self.counts.bodies.ready() + self.counts.bodies.staged();
        Usage {
            messages: self.counts.of(State::Available)
                + self.counts.of(State::Staged)
                + self.downstream.messages,
            bytes: measured + self.counts.unmeasured_bytes() + self.downstream.bytes,
        }
    }

    /// Returns whether the limits count only ready messages.
    pub fn counts_only_ready(&self) -> bool {
        self.limits.is_ready_only
    }

    /// Returns the messages and bytes that a new message is added to when it is checked.
    pub fn usage(&self) -> (u64, u64) {
        if self.limits.is_ready_only {
            let Usage { messages, bytes } = self.ready_and_staged();
            (messages, bytes)
        } else {
            self.occupancy()
        }
    }

    /// Returns whether the queue limits only its ready messages, and rejects the excess.
    pub(crate) fn rejects_by_backlog(&self) -> bool {
        self.limits.is_ready_only && self.limits.on_full == OnFull::Reject
    }

    /// Returns how many messages of `mean_bytes` a backlog may have.
    pub(crate) fn backlog_capacity(&self, mean_bytes: u64) -> u64 {
        let by_bytes = if self.limits.bytes == u64::MAX {
            u64::MAX
        } else {
            self.limits.bytes.div_ceil(mean_bytes.max(1))
        };
        self.limits.messages.min(by_bytes)
    }

    /// Returns the limit that keeps a body of `length` bytes from joining a backlog.
    pub(crate) fn backlog_refuses(&self, backlog: Usage, length: u64) -> Option<Limit> {
        if !self.limits.overshoots {
            return self
                .limits
                .exceeded_by((backlog.messages, backlog.bytes), length);
        }

        // A quorum queue accepts the message that takes it over a limit, and rejects the next.
        if backlog.messages > self.limits.messages {
            Some(Limit::Messages)
        } else if backlog.bytes > self.limits.bytes {
            Some(Limit::Bytes)
        } else {
            None
        }
    }

    /// Returns what the queue does when it is full. A dead-letter queue blocks instead of dropping.
    pub fn on_full(&self) -> OnFull {
        self.limits.on_full
    }

    /// Returns which hard limit (twice the configured one) the queue would exceed with one
    /// more message of `length` bytes.
    pub fn exceeds_hard_limit(&self, length: u64) -> Option<Limit> {
        self.limits
            .hard_limit()
            .exceeded_by(self.occupancy(), length)
    }

    /// Returns whether a message of `length` bytes is by itself larger than twice the byte limit.
    pub fn never_fits(&self, length: u64) -> bool {
        length > self.limits.hard_limit().bytes
    }

    /// Returns how many more messages, and how many more bytes, fit within twice the limits. `None`
    /// means no limit.
    pub fn free_below_hard_limit(&self) -> (Option<u64>, Option<u64>) {
        self.limits.hard_limit().remaining(self.occupancy())
    }

    /// Returns how many more messages, and how many more bytes, fit within the limits. `None` means
    /// no limit.
    pub fn free_capacity(&self) -> (Option<u64>, Option<u64>) {
        self.limits.remaining(self.occupancy())
    }

    /// Returns whether the queue holds strictly more than a limit allows.
    pub fn is_over_limit(&self) -> bool {
        let (messages, bytes) = self.counts.live();
        messages > self.limits.messages || bytes > self.limits.bytes
    }

    /// Returns the messages and the bytes that the queue holds above its limits.
    pub fn excess(&self) -> (u64, u64) {
        let (messages, bytes) = self.occupancy();
        (
            messages.saturating_sub(self.limits.messages),
            bytes.saturating_sub(self.limits.bytes),
        )
    }

    /// Returns whether the queue would still be full after `messages` and `bytes` were removed.
    pub fn is_full_without(&self, messages: u64, bytes: u64) -> bool {
        let (held_messages, held_bytes) = self.occupancy();
        let remaining = (
            held_messages.saturating_sub(messages),
            held_bytes.saturating_sub(bytes),
        );
        self.is_filled_with(remaining, 1)
    }

    /// Returns the limit for which a message of `length` bytes must be rejected, if any.
    pub fn refuses(&self, length: u64) -> Option<Limit> {
        if self.limits.on_full == OnFull::Reject {
            self.full_for(length)
        } else {
            None
        }
    }

    /// Returns whether the queue needs [`Capacity::measure_header`] for each arriving message.
    #[inline]
    pub fn limits_bodies(&self) -> bool {
        self.limits.is_ready_only && self.limits.bytes != u64::MAX
    }

    /// Records the header size of the next message, which a limit on bodies does not count.
    pub fn measure_header(&mut self, bytes: u64) {
        if self.counts.live_count() == 0 && !self.counts.bodies.is_tracking() {
            self.counts.bodies.begin_tracking(SequenceSet::EMPTY, 0);
        }
        self.counts.bodies.measure_next(bytes);
    }

    /// Returns whether the queue accepts an entry of `length` bytes from another queue.
    pub fn takes(&self, length: u64) -> bool {
        self.limits.on_full == OnFull::DropOldest || self.full_for(length).is_none()
    }

    /// Returns whether an entry of `length` bytes fits without pushing another out.
    pub fn fits(&self, length: u64) -> bool {
        // The sizes of bodies are only lower bounds, so this counts whole messages.
        let (_, bytes) = self.counts.live();
        let may_drop = self.drops_oldest() && bytes.saturating_add(length) > self.limits.bytes;
        !may_drop && self.full_for(length).is_none()
    }

    /// Returns whether an entry of `length` bytes stays within the limits together with these
    /// `(messages, bytes)` of another node.
    pub fn fits_beside(&self, elsewhere: (u64, u64), length: u64) -> bool {
        let (messages, bytes) = self.usage();
        let usage = (messages + elsewhere.0, bytes + elsewhere.1);
        self.limits.exceeded_by(usage, length).is_none()
    }

    /// Returns what [`Capacity::set_downstream`] has set.
    pub fn downstream(&self) -> (u64, u64) {
        (self.downstream.messages, self.downstream.bytes)
    }

    /// Sets the `(messages, bytes)` that count against this queue's limits although they are elsewhere:
    /// in the fullest subscription that it fans out to, or on other nodes.
    pub fn set_downstream(&mut self, occupancy: (u64, u64)) {
        let (messages, bytes) = occupancy;
        self.downstream = Usage { messages, bytes };
    }

    /// Returns the messages and bytes that count against the limits.
    pub fn occupancy(&self) -> (u64, u64) {
        let (messages, bytes) = self.counts.live();
        (
            messages + self.downstream.messages,
            bytes + self.downstream.bytes,
        )
    }

    /// Returns whether this queue is full because of a subscription with these `(messages, bytes)`:
    /// no other subscription has more of whichever has reached its limit.
    pub fn is_filled_by(&self, (messages, bytes): (u64, u64)) -> bool {
        match self.full() {
            Some(Limit::Messages) => messages >= self.downstream.messages,
            Some(Limit::Bytes) => bytes >= self.downstream.bytes,
            None => false,
        }
    }

    /// Returns the totals `(enqueued, acknowledged)`, or `None` if no entry is ready or unsettled.
    #[inline]
    pub fn totals_during_backlog(&self) -> Option<(u64, u64)> {
        self.counts.totals_during_backlog()
    }

    /// Returns the queue's latency histograms.
    pub fn latency(&self) -> Latency {
        *self.counts.with_totals().latency
    }

    /// Returns whether [`crate::Entries::take_discards`] has anything to report.
    #[inline]
    pub fn has_discards(&self) -> bool {
        self.counts.unreported > 0
    }

    #[inline(always)]
    pub(crate) fn counts(&self) -> &PackedCounts {
        &self.counts
    }

    #[inline(always)]
    pub(crate) fn counts_mut(&mut self) -> &mut PackedCounts {
        &mut self.counts
    }

    /// Derives the limits in force from the configured ones and from the queue's roles.
    #[cold]
    pub(crate) fn set_limits(&mut self, policy: &Policy, dead_letters: bool, fans_out: bool) {
        let mut configured = policy.queue.limits;
        let drops = configured.on_full == OnFull::DropOldest;
        // A queue that fans out leaves dropping to its subscriptions.
        if fans_out && drops {
            configured.max_messages = None;
            configured.max_bytes = None;
        }
        if dead_letters {
            configured.max_messages = None;
        }

        let keeps_rejected = policy.dead_letter_rejected && configured.on_full == OnFull::Reject;
        self.limits = Limits {
            messages: configured.max_messages.unwrap_or(u64::MAX),
            bytes: configured.max_bytes.unwrap_or(u64::MAX),
            // A dead-letter queue has no queue of its own to drop messages into.
            on_full: if dead_letters && drops {
                OnFull::Block
            } else {
                configured.on_full
            },
            is_ready_only: (policy.limit_ready_only || keeps_rejected)
                && configured.on_full != OnFull::Block
                && !dead_letters
                && !fans_out,
            overshoots: policy.queue_type == Some(QueueType::Quorum)
                && configured.on_full == OnFull::Reject,
        };
    }

    /// Returns what the queue would drop at once with the settings in `policy`.
    pub(crate) fn overflow_under(
        &self,
        policy: &Policy,
        dead_letters: bool,
        fans_out: bool,
    ) -> Overflow {
        let mut proposed = Capacity::default();
        proposed.set_limits(policy, dead_letters, fans_out);
        if !proposed.drops_oldest() {
            return Overflow::default();
        }

        let limits = proposed.limits;
        let ready = self.counts.of(State::Available);
        let (messages, bytes) = if limits.is_ready_only {
            let bytes = self.counts.bodies.ready() + self.counts.unmeasured_bytes();
            (ready, bytes)
        } else {
            self.counts.live()
        };

        let excess_messages = messages.saturating_sub(limits.messages);
        let excess_bytes = bytes.saturating_sub(limits.bytes);
        let by_bytes =
            (u128::from(excess_bytes) * u128::from(messages)).div_ceil(u128::from(bytes.max(1)));
        Overflow {
            excess_messages,
            excess_bytes,
            counts_bodies: limits.is_ready_only,
            messages: excess_messages.max(by_bytes as u64).min(ready),
        }
    }

    /// Returns whether the queue has a limit at which it drops its oldest entries.
    pub fn drops_oldest(&self) -> bool {
        self.limited() && self.limits.on_full == OnFull::DropOldest
    }

    /// Returns whether the queue must drop an entry. The entries that are already `leaving` for
    /// other queues do not count. A limit on ready messages also ignores the `awaited` ones, for
    /// which consumers have credit.
    pub(crate) fn overflows(&self, leaving: Usage, awaited: u64) -> bool {
        if !self.drops_oldest() {
            return false;
        }

        let usage = if self.limits.is_ready_only {
            let ready = Usage {
                messages: self.counts.of(State::Available),
                bytes: self.counts.bodies.ready(),
            };
            ready.without(awaited)
        } else {
            let (messages, bytes) = self.counts.live();
            Usage {
                messages: messages - leaving.messages,
                bytes: bytes - leaving.bytes,
            }
        };
        usage.messages > self.limits.messages || usage.bytes > self.limits.bytes
    }

    /// Returns whether a message of `length` bytes would exceed a limit, if the queue `held` these
    /// messages and bytes.
    pub(crate) fn is_filled_with(&self, held: (u64, u64), length: u64) -> bool {
        self.limits.exceeded_by(held, length).is_some()
    }

    /// Divides the free capacity among `producers`, and returns the credit of each. Returns `None`
    /// while they must wait. `is_target_full` says that dropped or expired entries cannot leave.
    pub(crate) fn credit_share(
        &self,
        producers: u64,
        mean_bytes: u64,
        is_target_full: bool,
    ) -> Option<u64> {
        // A queue that rejects or drops gives unlimited credit. The exception is a full queue that
        // drops, while the dropped entries cannot leave.
        match self.limits.on_full {
            OnFull::Reject => return Some(u64::MAX),
            OnFull::DropOldest if is_target_full && self.full().is_some() => return None,
            OnFull::DropOldest => return Some(u64::MAX),
            OnFull::Block => {}
        }
        if self.full().is_some() {
            return None;
        }

        let (messages, bytes) = self.free_capacity();
        let by_bytes = bytes.map_or(u64::MAX, |bytes| bytes / mean_bytes.max(1));
        let free = messages.unwrap_or(u64::MAX).min(by_bytes);
        Some((free / producers.max(1)).max(1))
    }
}
