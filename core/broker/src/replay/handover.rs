//! Moves the retained lists of a draining node to other nodes. Registry only.
//!
//! The draining node records which node takes a list, and asks that node until its job has ended.
//! Meanwhile nobody else may take the list, because some of its messages exist on both nodes. No
//! handover begins while a replay or a restore reads from this node.

use super::jobs::{Jobs, RESUME_DELAY_MS, new_id, new_record};
use super::wire::{Offer, Request, Response};
use super::{DRAIN, DeletedQueues, Replayer, has_left, subject_of, to_wall_ms};
use bytes::Bytes;
use packhorse_engine::context::Context;
use packhorse_engine::gather::{Call, Gather, Nodes};
use packhorse_engine::mail::{
    CallError, ClusterMail, DeletedList, DeletedQueue, JobKind, ListId, REGISTRY, Service,
    SourceList,
};
use packhorse_engine::retained::ListReport;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, QueueId, SortedMap};
use packhorse_store::{Meta, MetaKind};

/// Maximum lists that move at a time.
const MAX_HANDOVERS: usize = 16;
/// The offers that a poll needs to replace all handovers that end in it.
pub(super) const MAX_OFFERS: usize = 2 * MAX_HANDOVERS;
const CALL_TIMEOUT_MS: u64 = 3_000;
/// The time between two polls, with and without a running handover.
const BUSY_INTERVAL_MS: u64 = 50;
const IDLE_INTERVAL_MS: u64 = 500;

wire_struct! {
    struct Handover {
        to: BrokerId,
        offer: Box<Offer>,
    }
}

/// A [`Request::Take`] or [`Request::Standing`].
#[derive(Debug)]
struct DrainCall(Request);

impl Call for DrainCall {
    const SERVICE: Service = Service::Replay;
    type Answer = Response;

    fn timeout_ms(&self) -> u64 {
        CALL_TIMEOUT_MS
    }

    fn payload(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn decode_answer(payload: &[u8]) -> Option<Response> {
        Response::get(&mut &*payload).ok()
    }
}

/// One call for each handover, and one to each node if more lists wait.
#[derive(Debug, Default)]
struct HandoverPoll {
    offers: Vec<Offer>,
    /// By their token, which is a handover's id or [`DRAIN`].
    calls: SortedMap<u64, Gather<DrainCall>>,
    takers: Vec<BrokerId>,
    has_reader: bool,
}

impl HandoverPoll {
    fn is_complete(&self) -> bool {
        self.calls.values().all(Gather::is_complete)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Drain {
    is_draining: bool,
    /// A poll is running or scheduled.
    is_active: bool,
    /// By the id of the other node's job.
    handovers: SortedMap<u64, Handover>,
    poll: HandoverPoll,
}

impl Drain {
    pub(super) fn recover(&mut self, cx: &mut Context, meta: &Meta) {
        let value = meta.value.as_deref().unwrap_or_default();
        if let (Ok(id), Ok(handover)) = (u64::decode(&meta.key), Handover::decode(value)) {
            self.handovers.insert(id, handover);
            self.schedule(cx, RESUME_DELAY_MS);
        }
    }

    pub(crate) fn set_draining(&mut self, cx: &mut Context, is_draining: bool) {
        self.is_draining = is_draining;
        if is_draining && cx.shard() == REGISTRY {
            self.schedule(cx, 0);
        }
    }

    /// Schedules a poll. It waits for the flush, so that it asks only for recorded handovers.
    fn schedule(&mut self, cx: &mut Context, delay_ms: u64) {
        if !self.is_active {
            self.is_active = true;
            let timer =
                ClusterMail::Timer(Service::Replay, DRAIN, Some(cx.now.mono_ms() + delay_ms));
            cx.send_when_durable(REGISTRY, timer.into());
        }
    }

    pub(super) fn can_take(&self, cx: &Context) -> bool {
        !self.is_draining
            && cx.is_current()
            && cx.cluster.closure().is_none()
            && !cx.storage.pressure().low_space
    }

    pub(crate) fn is_handing_over(&self, list: QueueId) -> bool {
        self.handovers
            .values()
            .any(|handover| handover.offer.list == list)
    }

    /// Notes a replay that may have begun after its node has answered in this poll.
    pub(super) fn on_opened(&mut self) {
        self.poll.has_reader = true;
    }

    pub(super) fn has_called(&self, token: u64) -> bool {
        token == DRAIN || self.handovers.contains_key(&token)
    }

    pub(super) fn begin_poll(&mut self, cx: &mut Context, jobs: &Jobs, mut offers: Vec<Offer>) {
        offers.retain(|offer| !self.is_handing_over(offer.list));

        let mut calls = SortedMap::new();
        for (&id, Handover { to, offer }) in &self.handovers {
            let take = DrainCall(Request::Take {
                id,
                offer: offer.clone(),
            });
            calls.insert(id, Gather::begin(cx, id, Nodes::Only(&[*to]), &take));
        }
        if self.is_draining && !offers.is_empty() {
            let nodes = Vec::from_iter(cx.members.others.keys().copied());
            let standing = DrainCall(Request::Standing);
            calls.insert(
                DRAIN,
                Gather::begin(cx, DRAIN, Nodes::Only(&nodes), &standing),
            );
        }

        self.poll = HandoverPoll {
            offers,
            calls,
            ..HandoverPoll::default()
        };
        if self.poll.is_complete() {
            self.end_poll(cx, jobs);
        }
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        jobs: &Jobs,
        token: u64,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) {
        let Some(calls) = self.poll.calls.get_mut(&token) else {
            return;
        };

        let response = calls.accept(from, result);
        if let Some(Response::Standing {
            is_reading,
            can_take,
        }) = response
        {
            self.poll.has_reader |= is_reading;
            if can_take {
                self.poll.takers.push(from);
            }
        } else if token != DRAIN && (response == Some(Response::Ended) || has_left(cx, from)) {
            self.handovers.remove(&token);
            cx.storage
                .set_meta(MetaKind::Handover, token.encode(), None);
        }

        if self.poll.is_complete() {
            self.end_poll(cx, jobs);
        }
    }

    fn end_poll(&mut self, cx: &mut Context, jobs: &Jobs) {
        let HandoverPoll {
            offers,
            takers,
            has_reader,
            ..
        } = std::mem::take(&mut self.poll);
        let is_read = has_reader || jobs.reads_from(cx.storage.broker_id());
        if self.is_draining && !is_read {
            let free = MAX_HANDOVERS.saturating_sub(self.handovers.len());
            for (offer, &to) in offers.into_iter().take(free).zip(takers.iter().cycle()) {
                let id = new_id(cx);
                let handover = Handover {
                    to,
                    offer: Box::new(offer),
                };
                cx.storage
                    .set_meta(MetaKind::Handover, id.encode(), Some(handover.encode()));
                self.handovers.insert(id, handover);
            }
        }

        self.is_active = false;
        if !self.handovers.is_empty() {
            self.schedule(cx, BUSY_INTERVAL_MS);
        } else if self.is_draining {
            self.schedule(cx, IDLE_INTERVAL_MS);
        }
    }
}

/// Describes a list for the node that takes it, unless it is empty or the cluster does not know its
/// queue.
pub(super) fn offer(
    cx: &Context,
    topology: &Topology,
    deleted: &DeletedQueues,
    list: &ListReport,
) -> Option<Offer> {
    if list.history.messages + list.undo.messages == 0 {
        return None;
    }

    let queue = match list.deleted_ms {
        None => Some(subject_of(topology, list.queue)?),
        Some(_) => deleted
            .heir_of(list.queue)
            .and_then(|heir| subject_of(topology, heir)),
    };
    Some(Offer {
        list: list.queue,
        name: list.name.clone(),
        queue,
        deleted: list.deleted_ms.map(|at_ms| DeletedList {
            deleted_ms: to_wall_ms(cx, at_ms),
            retain_ms: list.retain_ms,
            retain_bytes: list.retain_bytes,
            undo_ms: list.undo_ms,
        }),
        undo: deleted.get(list.queue).map(|queue| queue.undo.clone()),
    })
}

/// Begins the job that takes a list from the draining node `from`, or says whether it has ended.
pub(super) fn take(replayer: &mut Replayer<'_>, from: BrokerId, id: u64, offer: Offer) -> Response {
    let queue = offer.queue.and_then(|subject| replayer.find(&subject));
    let Replayer {
        state,
        deleted,
        cx,
        topology,
        queues,
    } = replayer;
    if let Some(job) = state.jobs.get(id) {
        if !job.is_finished() {
            return Response::Busy;
        }
        state.jobs.forget(cx, id);
        return Response::Ended;
    }
    if !state.drain.can_take(cx) || state.jobs.check_limit().is_err() {
        return Response::Ended;
    }

    let target = match (&offer.deleted, queue) {
        (None, Some(queue)) => queue,
        (None, None) => return Response::Ended,
        (Some(_), heir) => {
            let list = topology.reserve_id(cx, offer.list.kind());
            if let Some(undo) = offer.undo {
                deleted.set(cx, queues, list, Some(DeletedQueue { undo, heir }));
            }
            list
        }
    };

    let mut record = new_record(cx, JobKind::Handover(offer.deleted), &offer.name);
    record.id = id;
    record.target = Some(target);
    record.lists.push(SourceList {
        id: ListId {
            node: from,
            queue: offer.list,
        },
        oldest_ms: None,
        horizon_ms: u64::MAX,
        count_from: Some(0),
    });
    state.jobs.begin(cx, topology, record, None);
    Response::Busy
}
