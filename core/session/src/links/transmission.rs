//! How much of a connection's output can have reached its peer.
//!
//! An *offset* counts bytes from the start of that output. Each delivery records the offset of its
//! end, which shows whether the client had it at the time of a loss or of a refused send.

use packhorse_engine::error::{Error, ErrorKind};

/// The progress of one connection's output.
#[derive(Clone, Copy, Debug, Default)]
pub struct Transmission {
    written: u64,
    /// The written bytes that the socket still had when it was lost.
    discarded: u64,
    /// The bytes that were written when a full queue or disk last refused a send.
    written_at_refusal: Option<u64>,
    /// The client will fail one of its later sends by itself.
    is_refusal_deferred: bool,
}

impl Transmission {
    /// Records that the socket has taken bytes.
    #[inline]
    pub fn on_written(&mut self, count: usize) {
        self.written += count as u64;
    }

    /// Records that the last bytes that were written will never be sent.
    pub fn on_discarded(&mut self, count: usize) {
        self.discarded = count as u64;
    }

    /// Records that a send of this connection has failed.
    #[cold]
    pub fn on_refused(&mut self, error: &Error) {
        if is_lack_of_room(error) {
            self.on_full_queue();
        }
    }

    /// Records a refusal that the client applies to its next send. It concerns all deliveries until
    /// [`Transmission::on_rollback`].
    pub fn on_credit_refused(&mut self, error: &Error) {
        self.is_refusal_deferred |= is_lack_of_room(error);
    }

    /// Takes a rollback for the reaction to a deferred refusal, so that later ones count again.
    pub fn on_rollback(&mut self) {
        if std::mem::take(&mut self.is_refusal_deferred) {
            self.on_full_queue();
        }
    }

    pub(super) fn on_full_queue(&mut self) {
        self.written_at_refusal = Some(self.written);
    }

    /// Returns the offset at which the output that waits for the socket ends.
    #[inline]
    pub(super) fn offset_after(&self, unwritten: usize) -> u64 {
        self.written + unwritten as u64
    }

    pub(super) fn has_sent(&self, offset: u64) -> bool {
        offset <= self.written.saturating_sub(self.discarded)
    }

    pub(super) fn precedes_refusal(&self, offset: u64) -> bool {
        if self.is_refusal_deferred {
            return offset <= self.written;
        }
        self.written_at_refusal
            .is_some_and(|written| offset <= written)
    }
}

fn is_lack_of_room(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Full | ErrorKind::DiskFull) && !error.never_fits
}
