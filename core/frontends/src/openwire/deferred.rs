//! Batches the messages for transacted consumers that have a backlog.
//!
//! Such a consumer needs several commits to reach a new message, and each commit reports its
//! progress. Sending messages one at a time would wake two client threads for each, without getting
//! any to the application sooner.

/// A batch is sent at this age at the latest, in case the consumer's next transaction is much
/// larger.
const MAX_DELAY_MS: u64 = 50;
const MAX_BYTES: usize = 64 << 10;
/// The least backlog, in messages and in transactions of the latest size.
const MIN_BACKLOG: usize = 16;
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
    /// The sequence number of the first message, and when the batch is due.
    first: Option<(i64, u64)>,
}

impl Deferred {
    /// Returns the buffer for the dispatch with this sequence number.
    pub(super) fn buffer(&mut self, sequence: i64, now_ms: u64) -> &mut Vec<u8> {
        self.first.get_or_insert((sequence, now_ms + MAX_DELAY_MS));
        &mut self.bytes
    }

    /// Returns whether a message with this much content may join the batch.
    pub(super) fn has_room(&self, content_bytes: usize) -> bool {
        self.bytes.len() + content_bytes < MAX_BYTES
    }

    pub(super) fn first_sequence(&self) -> Option<i64> {
        self.first.map(|(sequence, _)| sequence)
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.first.map(|(_, due_ms)| due_ms)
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
