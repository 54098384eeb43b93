//! Protects transactions from what a `failover:` client loses and keeps when it reconnects.

use packhorse_engine::mail::TxnHandle;
use packhorse_openwire::{Command, Frame, TransactionOperation};

/// One such failure is normal for the transaction that a reconnect has interrupted.
const MAX_STALE_TRANSACTIONS: u32 = 2;

/// Detects commands that are missing from a replay.
///
/// The client replays the begin and the sends of an open transaction, but not its acks. A commit
/// would then store the sends, while the received messages are delivered again. The client numbers
/// its commands consecutively, so a lost ack leaves a gap.
#[derive(Debug, Default)]
pub(super) struct Replay {
    has_ended: bool,
    last_command: i32,
    gaps: u64,
}

/// A transaction that may have begun on an earlier socket.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplayedTransaction {
    gaps_at_begin: u64,
}

impl Replay {
    pub(super) fn observe(&mut self, frame: &Frame<'_>) {
        // The client never replays these commands.
        self.has_ended |= match &frame.command {
            Command::MessageAck(_) => true,
            Command::TransactionInfo(info) => {
                info.operation == TransactionOperation::CommitOnePhase
            }
            _ => false,
        };

        // The transport's own commands have no number, and a command that has stalled runs again.
        if frame.command_id == 0 || frame.command_id == self.last_command {
            return;
        }
        if frame.command_id != self.last_command.wrapping_add(1) {
            self.gaps += 1;
        }
        self.last_command = frame.command_id;
    }

    /// Returns `None` for a begin after the replay, when gaps only mean that threads have raced.
    pub(super) fn on_begin(&self) -> Option<ReplayedTransaction> {
        if self.has_ended {
            return None;
        }
        Some(ReplayedTransaction {
            gaps_at_begin: self.gaps,
        })
    }

    pub(super) fn has_gap_in(&self, transaction: &ReplayedTransaction) -> bool {
        self.gaps != transaction.gaps_at_begin
    }
}

/// Counts a consumer's consecutive transactions that have failed for a stale ack.
///
/// A client that reconnects during its redelivery delay keeps the rolled-back copies from its old
/// socket. No transaction with such a copy can commit, and the client would retry until it gives
/// up the whole batch. Another reconnect makes it drop the copy.
#[derive(Debug, Default)]
pub(super) struct StaleTransactions {
    latest: Option<TxnHandle>,
    count: u32,
}

impl StaleTransactions {
    /// Returns whether the client must be made to reconnect.
    pub(super) fn add(&mut self, handle: TxnHandle) -> bool {
        if self.latest.replace(handle) != Some(handle) {
            self.count += 1;
        }
        self.count >= MAX_STALE_TRANSACTIONS
    }

    /// Returns whether the consumer's latest transaction had a stale ack.
    pub(super) fn includes_latest(&self) -> bool {
        self.count > 0
    }

    pub(super) fn on_decided(&mut self, handle: TxnHandle) {
        if self.latest < Some(handle) {
            self.count = 0;
        }
    }
}
