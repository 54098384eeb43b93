//! Batches the messages for transacted consumers that have a backlog.
//!
//! Such a consumer needs several commits to reach a new message, and each commit reports its
//! progress. Sending messages one at a time would wake two client threads for each, without getting
//! any to the application sooner.

/// A batch is sent at this age at the latest, in case the consumer's next transaction is much
/// larger.
const MAX_DELAY_MS: u64 = 50;
const MAX_BYTES: usize = 64 << 10;
/// Messages are batched only for a consumer that holds at least this many.
const MIN_BACKLOG: usize = 16;
/// The consumer must also hold enough messages for this many transactions like its latest one.
const MIN_TRANSACTIONS: usize = 4;

/// Returns whether messages can wait for a consumer that has `acknowledged` some in a transaction
/// and holds `backlog` more.
pub(super) fn can_wait(acknowledged: usize, backlog: usize) -> bool {
    backlog >= MIN_BACKLOG.max(MIN_TRANSACTIONS * acknowledged)
}

/// The connection's latest dispatches, encoded. Responses overtake them, but other dispatches do
/// not.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    bytes: Vec<u8>,
    /// Set while the batch has messages.
    first: Option<BatchStart>,
}

#[derive(Clone, Copy, Debug)]
struct BatchStart {
    /// The sequence number of the batch's first message.
    sequence: i64,
    /// The monotonic time by which the batch must be sent.
    due_ms: u64,
}

impl Deferred {
    /// Returns the buffer for the dispatch with this sequence number.
    pub(super) fn buffer(&mut self, sequence: i64, now_ms: u64) -> &mut Vec<u8> {
        self.first.get_or_insert(BatchStart {
            sequence,
            due_ms: now_ms + MAX_DELAY_MS,
        });
        &mut self.bytes
    }

    /// Returns whether a message with this much content may join the batch.
    pub(super) fn has_room(&self, content_bytes: usize) -> bool {
        self.bytes.len() + content_bytes < MAX_BYTES
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn first_sequence(&self) -> Option<i64> {
        self.first.map(|first| first.sequence)
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.first.map(|first| first.due_ms)
    }

    pub(super) fn move_to(&mut self, output: &mut Vec<u8>) {
        if self.first.take().is_some() {
            output.append(&mut self.bytes);
        }
    }

    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }
}
