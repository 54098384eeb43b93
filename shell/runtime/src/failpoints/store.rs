//! The failpoints before a batch is submitted and after it is durable. Its operations decide which
//! ones apply.

use super::pass;
use packhorse_model::{BrokerClock, BrokerId, LaneRole};
use packhorse_store::{
    Batch, Capacity, Event, LaneOp, LargeOp, Load, LoadEntries, LoadLarge, Op, Recovered, Store,
    StoreStatus, Ticket,
};
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// An operation that has failpoints.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Enqueue,
    Acknowledge,
    Redeliver,
    Relocate,
    Commit,
    Prepare,
    Decide,
    Heuristic,
    Fence,
    Leave,
    Release,
    Arrive,
}

impl Kind {
    fn of(op: &Op) -> Option<Kind> {
        Some(match op {
            Op::Enqueue {
                volatile: false, ..
            } => Kind::Enqueue,
            Op::Acknowledge { .. } => Kind::Acknowledge,
            Op::Redeliver { .. } => Kind::Redeliver,
            Op::Relocate { .. } => Kind::Relocate,
            Op::Commit(_) => Kind::Commit,
            Op::Prepare(_) => Kind::Prepare,
            Op::Decide(_) => Kind::Decide,
            Op::Heuristic(_) => Kind::Heuristic,
            Op::Lane(lane) => match lane.1 {
                LaneOp::Open { .. } if lane.0.role == LaneRole::Target => Kind::Fence,
                LaneOp::Leave { .. } => Kind::Leave,
                LaneOp::Release { .. } => Kind::Release,
                LaneOp::Arrive { .. } => Kind::Arrive,
                _ => return None,
            },
            _ => return None,
        })
    }
}

/// The points before a batch is submitted.
const BEFORE_SUBMIT: &[(Kind, &str)] = &[
    (Kind::Enqueue, "entry.enqueue.before_sync"),
    (Kind::Acknowledge, "entry.ack.before_sync"),
    (Kind::Relocate, "entry.relocate.before_sync"),
    (Kind::Commit, "tx.commit.before_sync"),
    (Kind::Prepare, "xa.prepare.before_sync"),
    (Kind::Decide, "xa.decide.before_sync"),
    (Kind::Leave, "lane.src.before_leave_sync"),
    (Kind::Release, "lane.src.after_confirm_recv"),
    (Kind::Arrive, "lane.dst.before_store_sync"),
];

/// The points after a batch is durable, and before the shard is told.
const AFTER_SYNC: &[(Kind, &str)] = &[
    (Kind::Enqueue, "entry.enqueue.after_sync_before_visible"),
    (Kind::Acknowledge, "entry.ack.after_sync_before_reply"),
    (Kind::Relocate, "entry.relocate.after_sync"),
    (Kind::Commit, "tx.commit.after_sync_before_apply"),
    (Kind::Prepare, "xa.prepare.after_sync_before_reply"),
    (Kind::Decide, "xa.decide.after_sync_before_apply"),
    (Kind::Heuristic, "xa.heuristic.after_sync"),
    (Kind::Fence, "lane.attach.after_fence_sync"),
    (Kind::Leave, "lane.src.after_leave_sync"),
    (Kind::Release, "lane.src.after_left_sync"),
    (Kind::Arrive, "lane.dst.after_store_sync"),
];

/// Returns the points of `table` that apply to `kinds`, in the table's order.
pub(super) fn points(
    table: &[(Kind, &'static str)],
    kinds: &BTreeSet<Kind>,
) -> impl Iterator<Item = &'static str> {
    table
        .iter()
        .filter(|(kind, _)| kinds.contains(kind))
        .map(|(_, point)| *point)
}

/// The operations that became durable in this turn. A redelivery counts when it is submitted
/// instead.
pub(crate) type Seen = Rc<RefCell<BTreeSet<Kind>>>;

/// A store wrapper that evaluates the failpoints for a batch's operations on submission and on
/// completion.
pub(crate) struct WatchedStore<S> {
    inner: S,
    seen: Seen,
    /// The submitted batches that are not yet durable, in ticket order.
    in_flight: VecDeque<(Ticket, BTreeSet<Kind>)>,
}

impl<S: Store> WatchedStore<S> {
    /// Wraps `inner`. The shard's `WatchedMachine` must share `seen`.
    pub(crate) fn new(inner: S, seen: Seen) -> WatchedStore<S> {
        WatchedStore {
            inner,
            seen,
            in_flight: VecDeque::new(),
        }
    }
}

impl<S: Store> Store for WatchedStore<S> {
    fn next_ticket(&self) -> Ticket {
        self.inner.next_ticket()
    }

    fn submit(&mut self, batch: Batch) -> Ticket {
        let mut kinds = batch.ops().iter().filter_map(Kind::of).collect();
        points(BEFORE_SUBMIT, &kinds).for_each(pass);
        pass("store.submit");

        let ticket = self.inner.submit(batch);
        self.seen.borrow_mut().extend(kinds.take(&Kind::Redeliver));
        self.in_flight.push_back((ticket, kinds));
        ticket
    }

    fn large(&mut self, op: LargeOp) {
        if matches!(op, LargeOp::End { .. }) {
            pass("store.submit");
        }
        self.inner.large(op);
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
        let start = out.len();
        self.inner.poll(out);

        for event in &out[start..] {
            let Event::Durable { up_to } = event else {
                continue;
            };
            let batches = self
                .in_flight
                .partition_point(|(ticket, _)| ticket <= up_to);
            let durable = self
                .in_flight
                .drain(..batches)
                .flat_map(|(_, kinds)| kinds)
                .collect();
            points(AFTER_SYNC, &durable).for_each(pass);
            self.seen.borrow_mut().extend(durable);
        }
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

    fn unflushed_bytes(&self) -> u64 {
        self.inner.unflushed_bytes()
    }

    fn capacity(&self) -> Capacity {
        self.inner.capacity()
    }

    fn outbox(&mut self, address: std::sync::Arc<str>, request: packhorse_store::OutboxRequest) {
        self.inner.outbox(address, request);
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }
}
