//! A shard writes small blocks itself, through io_uring and past the page cache
//! (`docs/decisions/0050-direct-flushes.md`).
//!
//! A shard's write never runs beside a flusher's, so staggered flushes are left to the flushers.

use super::{Shared, State};
use crate::files::{Block, DirectSegment, io_error};
use packhorse_journal::{DiskOp, FileName, IoDone, IoId, Lane};
use packhorse_model::{Now, Planted, ShardId, planted};
use packhorse_os::WriteRing;
use rustix::io::Errno;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, MutexGuard};

/// With more than this waiting, a flusher takes the block. Waking it then costs less than the copy.
const MAX_WAITING_BYTES: u64 = 96 << 10;
/// The size of a ring's buffer. It exceeds [`MAX_WAITING_BYTES`] because a block also has a header,
/// padding and sometimes pages of the index.
const BUFFER_BYTES: usize = 128 << 10;

/// A callback that is told why direct writes have ended for the rest of the run.
pub(super) type Fallback = fn(&io::Error);

/// What shards and flushers share about direct writes.
#[derive(Default)]
pub(super) struct DirectWrites {
    /// `None` while all blocks go through the page cache.
    fallback: Option<Fallback>,
    /// The segment that a flusher has last written to.
    segment: Option<Arc<DirectSegment>>,
    /// Whether a shard has a direct write in flight.
    is_running: bool,
    /// A block that a shard has built and cannot write.
    declined: Option<(IoId, DiskOp)>,
}

impl DirectWrites {
    pub(super) fn enable(&mut self, fallback: Fallback) {
        self.fallback = Some(fallback);
    }

    fn is_enabled(&self) -> bool {
        self.fallback.is_some()
    }

    pub(super) fn disable(&mut self, why: &io::Error) {
        self.segment = None;
        if let Some(fallback) = self.fallback.take() {
            fallback(why);
        }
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
}

/// Returns the segment for direct writes, or `None` if those are disabled. A new segment is opened,
/// also for the shards. This can block, so a flusher does it.
pub(super) fn segment(shared: &Shared, name: FileName) -> Option<Arc<DirectSegment>> {
    let state = shared.lock();
    if !state.direct.is_enabled() {
        return None;
    }
    if let Some(open) = &state.direct.segment
        && open.name == name
    {
        return Some(open.clone());
    }
    drop(state);

    let opened = match shared.medium.local().open_direct(name) {
        Ok(opened) => Arc::new(opened),
        Err(error) => {
            shared.lock().direct.disable(&error);
            return None;
        }
    };

    let mut state = shared.lock();
    let direct = &mut state.direct;
    let is_newer = direct.segment.as_ref().is_none_or(|open| open.name < name);
    if direct.is_enabled() && is_newer {
        let replaced = direct.segment.replace(opened.clone());
        // Closing a file can block too, so the lock is released first.
        drop(state);
        drop(replaced);
    }
    Some(opened)
}

/// One shard's ring.
pub(super) struct DirectWriter {
    shared: Arc<Shared>,
    shard: ShardId,
    ring: WriteRing,
    running: Option<Running>,
    wakes: Vec<ShardId>,
}

/// A direct write in flight.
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

        if let Some(segment) = &direct.segment
            && is_free
            && !log.staggers_flushes()
            && log.unflushed_bytes() <= MAX_WAITING_BYTES
            && log.flush_due(now)
        {
            if let Some((id, block)) = log.next_io(Lane::Flush, now) {
                if let Some(length) = direct_length(&block, segment) {
                    let running = Running {
                        id,
                        block,
                        length,
                        segment: segment.clone(),
                    };
                    direct.is_running = true;
                    log.take_wakes(&mut self.wakes);
                    shared.notify_workers(&state);
                    shared.release(state, now);

                    self.wakes.drain(..).for_each(&*shared.wake);
                    self.begin(running);
                    return;
                }

                // The block is too large or belongs in another segment, so a flusher writes it.
                direct.declined = Some((id, block));
            }
            shared.notify_workers(&state);
        }

        shared.release(state, now);
    }

    /// Submits the write to the ring.
    fn begin(&mut self, running: Running) {
        let Block { offset, pieces, .. } = Block::of(&running.block);
        let sync = !planted(Planted::SkipFlush);
        match self.ring.write(&running.segment.file, offset, pieces, sync) {
            Ok(()) => self.running = Some(running),
            Err(error) => self.decline(running, Some(error)),
        }
    }

    /// Has a flusher write the whole block. With an error, no further block is written directly.
    #[cold]
    fn decline(&self, Running { id, block, .. }: Running, error: Option<io::Error>) {
        let mut state = self.shared.lock();
        state.direct.is_running = false;
        state.direct.declined = Some((id, block));
        if let Some(error) = &error {
            state.direct.disable(error);
        }

        self.shared.release(state, self.shared.now());
    }

    /// Reports the running write if it has ended, and returns whether it has. The caller must then
    /// see to the next block.
    pub(super) fn try_complete(&mut self) -> bool {
        if self.running.is_none() {
            return false;
        }
        let Some(result) = self.ring.take_result() else {
            return false;
        };
        let running = self.running.take().expect("a write was running");

        // A flusher repeats a write that was short, interrupted, refused or without space. After
        // any other error the data may be lost, whatever a second attempt reports.
        match result.as_ref().map_err(Errno::from_io_error) {
            Ok(written) if *written < running.length => self.decline(running, None),
            Err(Some(Errno::AGAIN | Errno::INTR | Errno::NOSPC | Errno::DQUOT)) => {
                self.decline(running, None)
            }
            Err(Some(Errno::INVAL | Errno::OPNOTSUPP | Errno::CANCELED)) => {
                self.decline(running, result.err())
            }
            _ => self.report(&running, result),
        }
        true
    }

    /// Reports the result to the log, records the log's durable end, and wakes the other shards
    /// that are affected.
    fn report(&mut self, running: &Running, result: io::Result<usize>) {
        let Shared { medium, wake, .. } = &*self.shared;
        let mut state = self.shared.lock();
        state.direct.is_running = false;
        let result = result.map(|_| IoDone::Done).map_err(io_error);
        state.log.on_io(running.id, result, self.shared.now());
        state.log.take_wakes(&mut self.wakes);
        self.shared.notify_workers(&state);

        let head = state.log.head();
        drop(state);
        medium.local().record_head(head, Some(&running.segment));

        for shard in self.wakes.drain(..) {
            // This shard is about to poll, and needs no wakeup.
            if shard != self.shard {
                wake(shard);
            }
        }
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
    let block = Block::of(block);
    let length = block.length();
    if block.name != segment.name || length > BUFFER_BYTES {
        return None;
    }
    Some(length)
}
