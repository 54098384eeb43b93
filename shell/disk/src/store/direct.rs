//! A shard writes small blocks itself, through io_uring and past the page cache (`docs/decisions/0050-direct-flushes.md`).
//!
//! A direct write never runs beside a flusher's write. The kernel cannot drop the stale pages of a direct write from its
//! cache while they share a folio with dirty ones.

use super::{Shared, State};
use crate::files::{DirectSegment, io_error};
use packhorse_journal::{DiskOp, FileName, IoDone, IoId, Lane};
use packhorse_model::{Now, Planted, ShardId, planted};
use packhorse_os::WriteRing;
use rustix::io::Errno;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, MutexGuard};

/// With more than this waiting, a flusher takes the block. Waking it then costs less than the copy, and a backlog stays
/// in the page cache for its consumers.
const MAX_WAITING_BYTES: u64 = 96 << 10;
/// A block also has a header, padding and sometimes pages of the index.
const BUFFER_BYTES: usize = 128 << 10;

/// Told why direct writes have ended for the rest of the run.
pub(super) type Fallback = fn(&io::Error);

/// What shards and flushers share about direct writes.
#[derive(Default)]
pub(super) struct DirectWrites {
    /// `None` while only the flushers write.
    fallback: Option<Fallback>,
    /// The segment that a flusher has last written to.
    segment: Option<Arc<DirectSegment>>,
    is_running: bool,
    /// A block that a shard has built and cannot write.
    declined: Option<(IoId, DiskOp)>,
}

impl DirectWrites {
    pub(super) fn enable(&mut self, fallback: Fallback) {
        self.fallback = Some(fallback);
    }

    fn disable(&mut self, why: &io::Error) {
        self.segment = None;
        self.fallback
            .take()
            .into_iter()
            .for_each(|fallback| fallback(why));
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    pub(super) fn has_declined(&self) -> bool {
        self.declined.is_some()
    }

    pub(super) fn take_declined(&mut self) -> Option<(IoId, DiskOp)> {
        self.declined.take()
    }

    /// Returns the segment of a block, if the flusher that writes it must open that for the shards.
    pub(super) fn unopened(&self, block: &DiskOp) -> Option<FileName> {
        let DiskOp::Write { name, .. } = block else {
            return None;
        };
        (self.fallback.is_some() && self.segment.as_ref().is_none_or(|open| open.name < *name))
            .then_some(*name)
    }
}

/// Opens a segment for the shards. This can block, so a flusher does it.
pub(super) fn open_segment(shared: &Shared, name: FileName) {
    let opened = shared.files.open_direct(name).map(Arc::new);
    let mut state = shared.lock();
    let direct = &mut state.direct;
    let old = match opened {
        Ok(new) if direct.fallback.is_some() => direct.segment.replace(new),
        Ok(new) => Some(new),
        Err(error) => return direct.disable(&error),
    };
    // Closing a file can block too.
    drop((state, old));
}

/// One shard's ring.
pub(super) struct DirectWriter {
    shared: Arc<Shared>,
    shard: ShardId,
    ring: WriteRing,
    running: Option<Running>,
    wakes: Vec<ShardId>,
}

struct Running {
    id: IoId,
    block: DiskOp,
    length: usize,
    segment: Arc<DirectSegment>,
}

impl DirectWriter {
    pub(super) fn new(shared: Arc<Shared>, shard: ShardId) -> io::Result<DirectWriter> {
        Ok(DirectWriter {
            shared,
            shard,
            ring: WriteRing::new(BUFFER_BYTES)?,
            running: None,
            wakes: Vec::new(),
        })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.ring.descriptor()
    }

    /// Writes the next block if that is due and small, and otherwise leaves it to the flushers.
    pub(super) fn flush(&mut self, shared: &Shared, mut state: MutexGuard<'_, State>, now: Now) {
        let State {
            log,
            direct,
            flushers,
            ..
        } = &mut *state;
        let is_free = !direct.is_running && direct.declined.is_none() && !flushers.is_writing();
        if let Some(segment) = direct
            .segment
            .as_ref()
            .filter(|_| is_free && log.unflushed_bytes() <= MAX_WAITING_BYTES)
            && log.flush_due(now)
        {
            if let Some((id, block)) = log.next_io(Lane::Flush, now) {
                match direct_length(&block, segment) {
                    Some(length) => {
                        let running = Running {
                            id,
                            block,
                            length,
                            segment: segment.clone(),
                        };
                        direct.is_running = true;
                        log.take_wakes(&mut self.wakes);
                        shared.nudge(&state);
                        shared.release(state, now);
                        self.wakes.drain(..).for_each(&*shared.wake);
                        return self.begin(running);
                    }
                    None => direct.declined = Some((id, block)),
                }
            }
            shared.nudge(&state);
        }
        shared.release(state, now);
    }

    fn begin(&mut self, running: Running) {
        let DiskOp::Write { offset, pieces, .. } = &running.block else {
            unreachable!("a block is one write")
        };
        match self.ring.write(
            &running.segment.file,
            *offset,
            pieces,
            !planted(Planted::SkipFlush),
        ) {
            Ok(()) => self.running = Some(running),
            Err(error) => self.decline(running, Some(error)),
        }
    }

    /// Has a flusher write the whole block. With an error, no further block is written directly.
    #[cold]
    fn decline(&self, Running { id, block, .. }: Running, error: Option<io::Error>) {
        let mut state = self.shared.lock();
        (state.direct.is_running, state.direct.declined) = (false, Some((id, block)));
        error.iter().for_each(|error| state.direct.disable(error));
        self.shared.release(state, self.shared.now());
    }

    /// Reports the running write if it has ended, and returns whether it has. The caller must then see to the next block.
    pub(super) fn try_complete(&mut self) -> bool {
        let Some(result) = self.running.as_ref().and_then(|_| self.ring.take_result()) else {
            return false;
        };
        let running = self.running.take().expect("a write was running");
        // After any other error the data may be lost whatever a second attempt reports.
        match result.as_ref().map_err(Errno::from_io_error) {
            Ok(written) if *written < running.length => self.decline(running, None),
            Err(Some(Errno::AGAIN | Errno::INTR)) => self.decline(running, None),
            Err(Some(Errno::INVAL | Errno::OPNOTSUPP | Errno::CANCELED)) => {
                self.decline(running, result.err())
            }
            _ => self.report(&running, result),
        }
        true
    }

    fn report(&mut self, running: &Running, result: io::Result<usize>) {
        let Shared { files, wake, .. } = &*self.shared;
        let mut state = self.shared.lock();
        state.direct.is_running = false;
        state.log.on_io(
            running.id,
            result.map(|_| IoDone::Done).map_err(io_error),
            self.shared.now(),
        );
        state.log.take_wakes(&mut self.wakes);
        self.shared.nudge(&state);
        let head = state.log.head();
        drop(state);
        files.record_head(head, Some(&running.segment));
        // This shard is about to poll.
        self.wakes
            .drain(..)
            .filter(|shard| *shard != self.shard)
            .for_each(&**wake);
    }
}

impl Drop for DirectWriter {
    fn drop(&mut self) {
        while self.running.is_some() && !std::thread::panicking() {
            self.ring.wait();
            if self.try_complete() {
                self.shared.release(self.shared.lock(), self.shared.now());
            }
        }
    }
}

/// Returns the length of a block, if it fits into a ring's buffer and belongs in the open segment.
fn direct_length(block: &DiskOp, segment: &DirectSegment) -> Option<usize> {
    let DiskOp::Write { name, pieces, .. } = block else {
        return None;
    };
    Some(pieces.iter().map(|piece| piece.len()).sum())
        .filter(|length| *name == segment.name && *length <= BUFFER_BYTES)
}
