//! Failpoints between a broker and its store, at which a script terminates the process. They mirror the failpoints of
//! the real process (`shell/runtime/src/failpoints`), and select a batch by its operations. Unless one is armed, the
//! wrapper only forwards calls.

use packhorse_journal::sim::{CrashMode, SimStore};
use packhorse_model::{BrokerClock, BrokerId};
use packhorse_store::{
    Batch, Event, LaneOp, LargeOp, Load, LoadEntries, LoadLarge, Op, Recovered, Store, StoreStatus,
    Ticket,
};
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

/// The operation that a batch must contain to trigger a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A persistent message is enqueued.
    Enqueue,
    /// A message is acknowledged.
    Acknowledge,
    /// A message is returned for redelivery.
    Redeliver,
    /// A message is moved to another queue.
    Relocate,
    /// A dispatch mark. The messages that it covers may be delivered once it is durable.
    Mark,
    /// A local transaction commits, or a branch commits in one phase.
    Commit,
    /// A branch is prepared.
    Prepare,
    /// A transaction manager commits or rolls back a prepared branch.
    Decide,
    /// An operator commits or rolls back a prepared branch.
    Heuristic,
    /// The heuristic outcome of a branch is forgotten.
    Forget,
    /// A lane opens an epoch. At a target, this is the fence.
    Epoch,
    /// Messages are handed to a lane.
    Leave,
    /// Messages arrive over a lane.
    Arrive,
    /// Messages that were handed to a lane are deleted or reclaimed.
    Release,
}

impl Kind {
    fn is_in(self, batch: &Batch) -> bool {
        batch.ops().iter().any(|op| match self {
            Kind::Enqueue => matches!(
                op,
                Op::Enqueue {
                    volatile: false,
                    ..
                }
            ),
            Kind::Acknowledge => matches!(op, Op::Acknowledge { .. }),
            Kind::Redeliver => matches!(op, Op::Redeliver { .. }),
            Kind::Relocate => matches!(op, Op::Relocate { .. }),
            Kind::Mark => matches!(op, Op::DispatchMark { .. } | Op::ExactMark { .. }),
            Kind::Commit => matches!(op, Op::Commit(_)),
            Kind::Prepare => matches!(op, Op::Prepare(_)),
            Kind::Decide => matches!(op, Op::Decide(_)),
            Kind::Heuristic => matches!(op, Op::Heuristic(_)),
            Kind::Forget => matches!(op, Op::Forget { .. }),
            Kind::Epoch => matches!(op, Op::Lane(op) if matches!(op.1, LaneOp::Open { .. })),
            Kind::Leave => matches!(op, Op::Lane(op) if matches!(op.1, LaneOp::Leave { .. })),
            Kind::Arrive => matches!(op, Op::Lane(op) if matches!(op.1, LaneOp::Arrive { .. })),
            Kind::Release => matches!(op, Op::Lane(op) if matches!(op.1, LaneOp::Release { .. })),
        })
    }
}

/// The stage of a batch at which the process is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// The batch is about to be submitted to the store.
    BeforeSync,
    /// The store has begun to write the batch, which is not yet durable.
    DuringSync,
    /// The batch is durable, but the shard has not been notified.
    AfterSync,
    /// The shard has been notified, but has sent no frame yet.
    BeforeFrames,
}

impl Point {
    /// All points, in the order in which a batch passes them.
    pub const ALL: [Point; 4] = [
        Point::BeforeSync,
        Point::DuringSync,
        Point::AfterSync,
        Point::BeforeFrames,
    ];
}

/// How a process is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// `kill -9`: unsynced writes survive in the page cache.
    Kill,
    /// Power loss. The mode says which unsynced writes survive.
    Power(CrashMode),
}

impl Death {
    /// One value for each distinct effect on the disk.
    pub const ALL: [Death; 5] = [
        Death::Kill,
        Death::Power(CrashMode::Lose),
        Death::Power(CrashMode::Torn(512)),
        Death::Power(CrashMode::Torn(4096)),
        Death::Power(CrashMode::Torn(usize::MAX)),
    ];
}

#[derive(Clone, Copy, Debug)]
struct Armed {
    kind: Kind,
    point: Point,
    death: Death,
    /// Number of passes left until the failpoint triggers, including the triggering one.
    passes: u64,
}

/// The failpoint state of one host, shared by its shards and the code that drives it. It survives restarts.
#[derive(Debug, Default)]
pub(crate) struct Seam {
    armed: Cell<Option<Armed>>,
    /// Set if the process must be terminated at the end of this turn, before any frame is sent.
    terminate_now: Cell<Option<Death>>,
    /// The failpoint has triggered, so further writes and store events are dropped.
    dead: Cell<bool>,
    /// The disk must be armed to crash during its next block write.
    at_write: Cell<bool>,
    /// How to terminate the process when the disk reaches its crash point.
    at_disk_crash: Cell<Option<Death>>,
}

impl Seam {
    pub(crate) fn arm(&self, kind: Kind, point: Point, passes: u64, death: Death) {
        self.armed.set(Some(Armed {
            kind,
            point,
            death,
            passes,
        }));
    }

    /// Cancels a failpoint that has not triggered yet.
    pub(crate) fn disarm(&self) {
        self.armed.set(None);
        self.at_disk_crash.set(None);
        self.at_write.set(false);
    }

    /// Returns whether a termination is still pending.
    pub(crate) fn is_armed(&self) -> bool {
        self.armed.get().is_some()
            || self.terminate_now.get().is_some()
            || self.at_disk_crash.get().is_some()
    }

    /// Takes the termination that is due at the end of this turn, if any.
    pub(crate) fn take_termination(&self) -> Option<Death> {
        self.terminate_now.take()
    }

    /// Sets how to terminate the process at a crash point that the caller has armed on the disk.
    pub(crate) fn on_disk_crash(&self, death: Death) {
        self.at_disk_crash.set(Some(death));
    }

    /// Takes the termination to apply now that the disk has reached its crash point.
    pub(crate) fn take_disk_termination(&self) -> Option<Death> {
        self.at_disk_crash.take()
    }

    /// Returns true, once, if the disk must now be armed to crash during its next block write.
    pub(crate) fn take_crash_on_write(&self) -> bool {
        self.at_write.take()
    }

    /// Records that a batch of `kind` has reached `point`. Returns whether the failpoint triggers.
    fn pass(&self, kind: Kind, point: Point) -> bool {
        let Some(mut armed) = self
            .armed
            .get()
            .filter(|armed| (armed.kind, armed.point) == (kind, point))
        else {
            return false;
        };

        armed.passes -= 1;
        if armed.passes > 0 {
            self.armed.set(Some(armed));
            return false;
        }

        self.armed.set(None);
        match point {
            Point::DuringSync => {
                self.at_write.set(true);
                self.at_disk_crash.set(Some(armed.death));
            }
            Point::BeforeSync | Point::AfterSync => {
                self.dead.set(true);
                self.terminate_now.set(Some(armed.death));
            }
            Point::BeforeFrames => self.terminate_now.set(Some(armed.death)),
        }
        true
    }
}

/// A shard's store handle, wrapped to check the failpoints.
pub(crate) struct SeamStore {
    inner: SimStore,
    seam: Rc<Seam>,
    /// Submitted batches of the armed kind that are not yet durable.
    in_flight: VecDeque<(Ticket, Kind)>,
    events: Vec<Event>,
}

impl SeamStore {
    /// Wraps the handle of a newly started process.
    pub(crate) fn new(inner: SimStore, seam: Rc<Seam>) -> SeamStore {
        seam.dead.set(false);
        SeamStore {
            inner,
            seam,
            in_flight: VecDeque::new(),
            events: Vec::new(),
        }
    }
}

impl Store for SeamStore {
    fn next_ticket(&self) -> Ticket {
        self.inner.next_ticket()
    }

    fn submit(&mut self, batch: Batch) -> Ticket {
        if self.seam.dead.get() {
            return self.inner.next_ticket();
        }
        let Some(Armed { kind, .. }) = self
            .seam
            .armed
            .get()
            .filter(|armed| armed.kind.is_in(&batch))
        else {
            return self.inner.submit(batch);
        };

        if self.seam.pass(kind, Point::BeforeSync) {
            return self.inner.next_ticket();
        }
        let ticket = self.inner.submit(batch);
        self.seam.pass(kind, Point::DuringSync);
        self.in_flight.push_back((ticket, kind));
        ticket
    }

    fn large(&mut self, op: LargeOp) {
        if !self.seam.dead.get() {
            self.inner.large(op);
        }
    }

    fn load(&mut self, load: Load) {
        self.inner.load(load);
    }

    fn is_paged(&self) -> bool {
        self.inner.is_paged()
    }

    fn load_entries(&mut self, load: LoadEntries) {
        self.inner.load_entries(load);
    }

    fn load_large(&mut self, load: LoadLarge) {
        self.inner.load_large(load);
    }

    fn poll(&mut self, out: &mut Vec<Event>) {
        if self.in_flight.is_empty() {
            return self.inner.poll(out);
        }
        let mut events = std::mem::take(&mut self.events);
        self.inner.poll(&mut events);

        for event in events.drain(..) {
            let mut hit = None;
            while let Event::Durable { up_to } = event
                && let Some((ticket, kind)) = self.in_flight.front().copied()
                && ticket <= up_to
            {
                self.in_flight.pop_front();
                hit = Some(kind);
            }

            if let Some(kind) = hit {
                self.seam.pass(kind, Point::AfterSync);
                self.seam.pass(kind, Point::BeforeFrames);
            }
            if !self.seam.dead.get() {
                out.push(event);
            }
        }
        self.events = events;
    }

    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool {
        self.inner.recover(limit, out)
    }

    fn broker(&self) -> BrokerId {
        self.inner.broker()
    }

    fn run(&self) -> u64 {
        self.inner.run()
    }

    fn started_at_ms(&self) -> u64 {
        self.inner.started_at_ms()
    }

    fn clock(&self) -> BrokerClock {
        self.inner.clock()
    }

    fn capacity(&self) -> packhorse_store::Capacity {
        self.inner.capacity()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.inner.unflushed_bytes()
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }
}
