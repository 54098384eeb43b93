//! Keeps a listener from committing its sends alone while another thread closes its session.
//!
//! Spring does this after a failover:
//!
//! 1. One listener's commit is in doubt, so its thread closes the shared connection.
//! 2. The close rolls back the transaction in which a second listener has received a message.
//! 3. Before the close completes, that listener sends and commits. This is a new transaction
//!    without the ack, so the message would be processed twice.
//!
//! An application may also send and commit after its own rollback. Only the close that follows
//! tells the two apart, so such a commit waits for it briefly.

use super::Key;
use packhorse_engine::mail::TxnHandle;
use std::collections::VecDeque;

/// The client's default redelivery delay, during which its consumer is idle anyway.
const DELAY_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct DelayedCommit {
    pub(super) handle: TxnHandle,
    /// The reply tag of the command.
    pub(super) tag: u64,
    /// The consumer whose close fails the commit.
    consumer: Key,
    due_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct DelayedCommits {
    waiting: VecDeque<DelayedCommit>,
}

impl DelayedCommits {
    pub(super) fn add(&mut self, handle: TxnHandle, tag: u64, consumer: Key, now_ms: u64) {
        self.waiting.push_back(DelayedCommit {
            handle,
            tag,
            consumer,
            due_ms: now_ms + DELAY_MS,
        });
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.waiting.front().map(|commit| commit.due_ms)
    }

    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<DelayedCommit> {
        self.waiting.pop_front_if(|commit| commit.due_ms <= now_ms)
    }

    pub(super) fn pop_of(&mut self, consumer: Key) -> Option<DelayedCommit> {
        let index = self
            .waiting
            .iter()
            .position(|commit| commit.consumer == consumer)?;
        self.waiting.remove(index)
    }
}
