//! Takes retained messages to a queue: replays, restores, and the handovers of a drain.
//!
//! Each is a job on the registry of the node that receives the messages. It reads its lists by
//! calls, also on its own node, and mails the messages to the target's shard. That shard stores the
//! job's cursors in the same batch, so a crash neither repeats nor skips a message.

mod arrival;
mod deleted;
mod ending;
mod feeds;
mod handover;
mod job;
mod jobs;
mod loans;
mod matcher;
mod outages;
mod producers;
mod repeats;
mod source;
mod target;
mod wire;

pub(crate) use deleted::DeletedQueues;
pub(crate) use ending::losses_in_period;
pub(crate) use jobs::{new_id, new_record};
pub(crate) use repeats::{all_copies, as_new_replay, earlier_replays, keep_waiting};
pub(crate) use source::source_list;
pub use wire::fuzz;

use crate::definitions::find_local;
use bytes::Bytes;
use handover::Drain;
use jobs::Jobs;
use loans::Loans;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Caller, CommandStep, EarlierReplay, JobRecord, JobSubject, ListsFor, NewReplay, REGISTRY,
    ReplayCopies, ReplayMail, ServiceEvent,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::ListReport;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_model::{BrokerId, QueueId, ShardId};
use packhorse_store::{Meta, MetaKind};
use source::Readers;
use wire::{Request, Response};

/// The tokens of timers and calls. Any other is the id of a job.
const UNAWAITED: u64 = 0;
const DRAIN: u64 = 1;
const CLEANUP: u64 = 2;
const CATALOG_CLEANUP: u64 = 3;

/// A shard's part in the jobs. `jobs` and `drain` are empty on all shards but the registry.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    /// The store had an unfinished job at the start.
    pub(crate) has_interrupted_job: bool,
    pub(crate) jobs: Jobs,
    pub(crate) drain: Drain,
    pub(crate) readers: Readers,
    pub(crate) loans: Loans,
}

/// Passes mail and events to the owners of that state.
pub(crate) struct Replayer<'a> {
    pub(crate) state: &'a mut Replays,
    pub(crate) deleted: &'a mut DeletedQueues,
    pub(crate) cx: &'a mut Context,
    pub(crate) topology: &'a mut Topology,
    pub(crate) queues: &'a mut QueueSet,
}

impl Replayer<'_> {
    pub(crate) fn recover(&mut self, kind: MetaKind, meta: &Meta) {
        if kind == MetaKind::ReplayJob {
            let job = JobRecord::decode(meta.value.as_deref().unwrap_or_default());
            self.state.has_interrupted_job |= job.is_ok_and(|job| job.end.is_none());
        }

        match kind {
            MetaKind::DeletedQueue => self.deleted.recover(self.cx, self.queues, meta),
            _ if self.cx.shard() != REGISTRY => {}
            MetaKind::Handover => self.state.drain.recover(self.cx, meta),
            _ => self.state.jobs.recover(self.cx, meta),
        }
    }

    pub(crate) fn on_mail(&mut self, mail: ReplayMail) {
        let Replayer {
            state,
            deleted,
            cx,
            queues,
            ..
        } = self;
        match mail {
            ReplayMail::Undo(id, undo) => deleted.record(cx, queues, id, undo),
            ReplayMail::Kept(id) => deleted.set(cx, queues, id, None),
            ReplayMail::RunWhenDurable(id, command) => {
                cx.send_when_durable(REGISTRY, CommandStep::Run(command).of(id))
            }
            ReplayMail::Remover(id, remover) => {
                queues.lifecycle().announce_deletion(id, remover);
                if queues.get(id).is_some_and(|queue| queue.is_paused()) {
                    cx.outbox.send(REGISTRY, ReplayMail::WasPaused(id).into());
                }
            }
            ReplayMail::WasPaused(id) => deleted.set_paused(cx, queues, id),
            ReplayMail::Pause(id) => queues.operator(cx).set_paused(id, true),
            ReplayMail::Deleted(id, queue) => deleted.apply(cx, queues, id, queue),
            ReplayMail::HostDeleted(prefix) => deleted.on_host_deleted(cx, queues, &prefix),

            ReplayMail::Serve(caller, id, payload) => {
                state.readers.serve(cx, queues, caller, id, &payload)
            }
            ReplayMail::FileRead(token, bytes) => state.readers.on_file_read(cx, token, bytes),

            ReplayMail::Store(batch) => target::store(cx, queues, batch),
            ReplayMail::Borrow(list, batch) => state.loans.borrow(cx, queues, list, batch),
            ReplayMail::Moved(list, moved, result) => loans::end(cx, queues, list, moved, result),
            ReplayMail::Reported(reported) => queues
                .retention(cx)
                .forget_losses(reported.list, &reported.losses),
            ReplayMail::Forget(id) => cx.storage.set_meta(MetaKind::ReplayJob, id.encode(), None),
            ReplayMail::Stored(result) => {
                state
                    .jobs
                    .update(cx, self.topology, result.record.id, |job, cx| {
                        job.on_stored(cx, result)
                    })
            }
            ReplayMail::FileWritten { job, bytes } => {
                state
                    .jobs
                    .update(cx, self.topology, job, |job, _| job.on_file_written(bytes))
            }
            ReplayMail::FileSynced { job } => {
                state
                    .jobs
                    .update(cx, self.topology, job, |job, _| job.on_file_synced())
            }

            ReplayMail::Lists(
                ListsFor::OtherNode {
                    caller,
                    subject,
                    replay,
                    copies,
                },
                lists,
            ) => {
                let earlier = replay.map(|replay| self.earlier_than(&replay, &copies));
                let response = self.open(&subject, &lists, earlier.unwrap_or_default());
                self.cx.respond(caller, response.encode());
            }
            ReplayMail::Lists(ListsFor::Drain, lists) => {
                let offers = lists
                    .iter()
                    .filter_map(|list| handover::offer(cx, self.topology, deleted, list));
                let offers = offers.take(handover::MAX_OFFERS).collect();
                state.drain.begin_poll(cx, &state.jobs, offers);
            }
            ReplayMail::Lists(ListsFor::Cleanup, lists) => {
                // A handover may be about to create the list of a deleted queue.
                let in_use = lists
                    .iter()
                    .map(|list| list.queue)
                    .chain(state.jobs.targets());
                deleted.clean_up(cx, self.topology, queues, &in_use.collect());
            }
            ReplayMail::Intent(..)
            | ReplayMail::Remove(..)
            | ReplayMail::Lists(ListsFor::Command { .. }, _) => {
                unreachable!("the executor of commands takes this mail")
            }
        }
    }

    pub(crate) fn on_event(&mut self, event: ServiceEvent) {
        let Replays { jobs, drain, .. } = &mut *self.state;
        match event {
            ServiceEvent::Request(caller, payload) => self.on_request(caller, payload),
            ServiceEvent::Response {
                token,
                from,
                result,
            } => {
                if drain.has_called(token) {
                    drain.on_response(self.cx, jobs, token, from, &result);
                } else {
                    let response = result
                        .ok()
                        .and_then(|payload| producers::decode_response(self.cx, &payload));
                    jobs.update(self.cx, self.topology, token, |job, cx| {
                        job.on_response(cx, from, response)
                    });
                }
            }

            ServiceEvent::Defined(..) => self.deleted.schedule_catalog_cleanup(self.cx),
            ServiceEvent::Timer(CATALOG_CLEANUP) => self.deleted.clean_up_catalog(self.cx),
            ServiceEvent::Timer(CLEANUP) => collect_lists(self.cx, ListsFor::Cleanup),
            ServiceEvent::Timer(DRAIN) => collect_lists(self.cx, ListsFor::Drain),
            ServiceEvent::Timer(id) => jobs.update(self.cx, self.topology, id, |job, _| job.wake()),
            _ => {}
        }
    }

    fn on_request(&mut self, caller: Caller, payload: Bytes) {
        let response = match Request::decode(&payload) {
            Ok(Request::Open { subject, replay }) => {
                let purpose = ListsFor::OtherNode {
                    caller,
                    subject,
                    replay: replay.0,
                    copies: all_copies(&self.state.jobs),
                };
                return collect_lists(self.cx, purpose);
            }
            Ok(Request::List { queue, .. }) => return self.pass_on(caller, queue, payload),
            Ok(Request::Capacity(name)) => match self.topology.directory().by_name(name.as_str()) {
                Some(queue) => return self.pass_on(caller, queue.id, payload),
                None => Response::Busy,
            },
            Ok(Request::Standing) => Response::Standing {
                is_reading: self.state.jobs.reads_from(caller.node),
                can_take: self.state.drain.can_take(self.cx),
            },
            Ok(Request::Take { id, offer }) => handover::take(self, caller.node, id, *offer),
            Err(_) => Response::Busy,
        };
        self.cx.respond(caller, response.encode());
    }

    fn pass_on(&mut self, caller: Caller, queue: QueueId, payload: Bytes) {
        let mail = ReplayMail::Serve(caller, queue, payload);
        self.cx
            .outbox
            .send(self.cx.outbox.owner(queue), mail.into());
    }

    fn earlier_than(&self, new: &NewReplay, waiting: &[ReplayCopies]) -> Vec<EarlierReplay> {
        match self.topology.directory().by_name(new.to.as_str()) {
            Some(target) => earlier_replays(&self.state.jobs, waiting, new, target.id),
            None => Vec::new(),
        }
    }

    /// Names this node's lists for another node's replay.
    fn open(
        &mut self,
        subject: &JobSubject,
        all: &[ListReport],
        earlier: Vec<EarlierReplay>,
    ) -> Response {
        let lists = match subject {
            JobSubject::Deleted { name, removal } => {
                self.deleted.lists_of_removal(all, name, *removal)
            }
            existing => match self.find(existing) {
                Some(queue) => self.deleted.lists_of_queue(all, queue),
                None => Vec::new(),
            },
        };

        if lists.is_empty() && !self.cx.is_current() {
            return Response::Busy;
        }
        if lists
            .iter()
            .any(|list| self.state.drain.is_handing_over(list.queue))
        {
            return Response::HandingOver;
        }
        self.state.drain.on_opened();

        let lists = lists.iter().map(|list| source_list(self.cx, list));
        Response::Lists {
            lists: lists.collect(),
            earlier: Trailing(earlier),
        }
    }

    /// Returns the local queue that another node means, if that exists.
    fn find(&self, subject: &JobSubject) -> Option<QueueId> {
        let JobSubject::Existing { key, generation } = subject else {
            return None;
        };
        let id = self
            .topology
            .directory()
            .by_id(find_local(self.topology, key)?)?
            .id;
        (self.topology.generation(id) == Some(*generation)).then_some(id)
    }
}

/// Names a local queue for other nodes, unless the cluster does not know it.
pub(crate) fn subject_of(topology: &Topology, queue: QueueId) -> Option<JobSubject> {
    Some(JobSubject::Existing {
        key: topology.key_of(queue)?,
        generation: topology.generation(queue)?,
    })
}

/// Has the retained lists of all shards brought to the registry.
pub(crate) fn collect_lists(cx: &mut Context, purpose: ListsFor) {
    let last = ShardId(cx.config.shards - 1);
    cx.outbox
        .send(last, ReplayMail::Lists(purpose, Vec::new()).into());
}

/// Converts broker time to milliseconds since 1970.
pub(crate) fn to_wall_ms(cx: &Context, broker_ms: u64) -> u64 {
    broker_ms
        .saturating_add(cx.wall_ms())
        .saturating_sub(cx.broker_ms())
}

/// Converts milliseconds since 1970 to broker time, which is 0 for a time before its beginning.
fn to_broker_ms(cx: &Context, wall_ms: u64) -> u64 {
    wall_ms
        .saturating_add(cx.broker_ms())
        .saturating_sub(cx.wall_ms())
}

/// Returns whether a node is known to be no member of this broker's cluster any more.
fn has_left(cx: &Context, node: BrokerId) -> bool {
    let knows_members = cx.members.is_complete || cx.network.cluster.is_none();
    knows_members && node != cx.storage.broker_id() && !cx.members.others.contains_key(&node)
}
