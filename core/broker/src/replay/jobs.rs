//! The table of this node's jobs, and the commands that wait for them. Registry only.

use super::job::ReplayJob;

use packhorse_engine::command::{Refusal, ReplayReply, ReplayReport, Reply, conflict};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, CommandStep, JobEnd, JobFilter, JobKind, JobRecord, PeersMail, ReplayMail, Service,
    SourceList,
};
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_model::{BrokerId, QueueId, QueueName, SortedMap, sort_by};
use packhorse_store::Meta;

/// Maximum running jobs. Each holds a page of messages for each of its cursors.
const MAX_RUNNING: usize = 32;
/// Maximum finished jobs that are remembered.
const MAX_FINISHED: usize = 100;
/// A job continues this long after a start, when the node has its users and knows its cluster.
pub(super) const RESUME_DELAY_MS: u64 = 100;

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    by_id: SortedMap<u64, ReplayJob>,
    /// The job that each command has begun or canceled, by the command's id.
    commands: SortedMap<u64, u64>,
    /// The number of running jobs that the peers were last told.
    reported: u64,
}

/// Returns a random id that JSON can represent, and that is none of the service's other tokens.
pub(crate) fn new_id(cx: &mut Context) -> u64 {
    (cx.random() ^ cx.incarnation()) >> 16 | 1 << 47
}

/// Returns the record of a job that has neither lists nor a target yet.
pub(crate) fn new_record(cx: &mut Context, kind: JobKind, queue: &QueueName) -> JobRecord {
    JobRecord {
        id: new_id(cx),
        kind,
        queue: queue.clone(),
        to: queue.clone(),
        target: None,
        is_target_explicit: false,
        has_created_queue: false,
        owner: None,
        started_ms: cx.wall_ms(),
        ended_ms: 0,
        filter: JobFilter::default(),
        unopened: Vec::new(),
        lists: Vec::new(),
        cursors: Vec::new(),
        total: 0,
        messages: 0,
        notes: Vec::new(),
        skipped_nodes: Vec::new(),
        end: None,
        extension: Trailing::default(),
    }
}

fn is_handover(record: &JobRecord) -> bool {
    matches!(record.kind, JobKind::Handover(_))
}

impl Jobs {
    pub(super) fn recover(&mut self, cx: &mut Context, meta: &Meta) {
        let Ok(record) = JobRecord::decode(meta.value.as_deref().unwrap_or_default()) else {
            return cx
                .outbox
                .warn("the stored record of a replay is invalid, so it does not continue".into());
        };

        cx.set_timer(
            Service::Replay,
            record.id,
            Some(cx.now.mono_ms() + RESUME_DELAY_MS),
        );
        self.by_id.insert(record.id, ReplayJob::new(record));
        self.report_running(cx);
    }

    /// Tells the peers how many jobs a drain must wait for.
    fn report_running(&mut self, cx: &mut Context) {
        let running = self.running().count() as u64;
        if running != self.reported {
            self.reported = running;
            cx.outbox.post(Body::Peers(PeersMail::RunningJobs(running)));
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &JobRecord> {
        self.by_id.values().map(ReplayJob::record)
    }

    fn running(&self) -> impl Iterator<Item = &JobRecord> {
        let running = self.by_id.values().filter(|job| !job.is_finished());
        running.map(ReplayJob::record)
    }

    pub(crate) fn check_limit(&self) -> Result<(), Refusal> {
        if self.running().count() < MAX_RUNNING {
            return Ok(());
        }
        let detail = format!(
            "this node runs {MAX_RUNNING} replays and restores, which is the limit; wait for one or cancel it"
        );
        Err(conflict("replay-limit", detail))
    }

    /// Begins a job. `command` is answered when the job is durable.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        record: JobRecord,
        command: Option<u64>,
    ) {
        self.forget_oldest(cx);

        let id = record.id;
        self.by_id.insert(id, ReplayJob::new(record));
        if let Some(command) = command {
            self.commands.insert(command, id);
        }
        self.update(cx, topology, id, |job, _| job.wake());
    }

    /// Ends a job that exists. `command` is answered when that is durable.
    pub(crate) fn cancel(&mut self, cx: &mut Context, topology: &Topology, id: u64, command: u64) {
        self.commands.insert(command, id);
        self.update(cx, topology, id, |job, _| job.cancel());
    }

    /// Gives a job an input, and lets it continue.
    pub(super) fn update(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        id: u64,
        input: impl FnOnce(&mut ReplayJob, &mut Context),
    ) {
        let Some(job) = self.by_id.get_mut(&id) else {
            return;
        };
        let was_finished = job.is_finished();
        input(job, cx);
        job.run(cx, topology);

        if job.is_settled() {
            for (command, _) in self.commands.extract_if(.., |_, awaited| *awaited == id) {
                let reply = ReplayReply::Job(Box::new(job.report(cx)));
                cx.outbox
                    .post(CommandStep::Reply(Reply::Replay(reply)).of(command));
            }
        }
        if job.is_finished() && !was_finished && job.record().target.is_some() {
            log_end(cx, job.record());
        }
        self.report_running(cx);
    }

    /// Takes the commands that wait, at a shutdown.
    pub(crate) fn take_commands(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.commands).keys().copied().collect()
    }

    fn forget_oldest(&mut self, cx: &mut Context) {
        let finished = || {
            self.by_id
                .values()
                .filter(|job| job.is_finished())
                .map(ReplayJob::record)
        };
        if finished().count() >= MAX_FINISHED
            && let Some(oldest) = finished().min_by_key(|record| record.started_ms)
        {
            self.forget(cx, oldest.id);
        }
    }

    pub(super) fn forget(&mut self, cx: &mut Context, id: u64) {
        if let Some(job) = self.by_id.remove(&id)
            && let Some(target) = job.record().target
        {
            cx.outbox
                .send(cx.outbox.owner(target), ReplayMail::Forget(id).into());
        }
    }

    pub(super) fn get(&self, id: u64) -> Option<&ReplayJob> {
        self.by_id.get(&id)
    }

    /// Reports on the operators' jobs that are `wanted`, oldest first.
    pub(crate) fn reports(
        &self,
        cx: &Context,
        wanted: impl Fn(&JobRecord) -> bool,
    ) -> Vec<ReplayReport> {
        let jobs = self
            .by_id
            .values()
            .filter(|job| !is_handover(job.record()) && wanted(job.record()));
        let mut reports = Vec::from_iter(jobs.map(|job| job.report(cx)));
        sort_by(&mut reports, |a, b| a.started_ms.cmp(&b.started_ms));
        reports
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = QueueId> {
        self.running().filter_map(|record| record.target)
    }

    /// Returns whether a running restore may take the same messages as the new job `other`.
    pub(crate) fn is_restoring(&self, other: &JobRecord) -> bool {
        let overlaps = |record: &JobRecord| {
            // A job does not know the lists of other nodes before it has asked for them.
            let may_share_remote_list = !other.unopened.is_empty() && record.queue == other.queue;
            let is_shared = |list: &SourceList| other.lists.iter().any(|own| own.id == list.id);
            may_share_remote_list || record.lists.iter().any(is_shared)
        };

        self.running()
            .filter(|record| record.kind == JobKind::Restore && record.target.is_some())
            .any(overlaps)
    }

    /// Returns whether a running replay or restore would miss messages that left a node's lists.
    pub(super) fn reads_from(&self, node: BrokerId) -> bool {
        self.running()
            .filter(|record| !is_handover(record))
            .any(|record| {
                record.lists.iter().any(|list| list.id.node == node)
                    || record
                        .unopened
                        .iter()
                        .any(|(unopened, _)| *unopened == node)
            })
    }
}

fn log_end(cx: &mut Context, record: &JobRecord) {
    let kind = match record.kind {
        JobKind::Replay => "replay",
        JobKind::Restore => "restore",
        JobKind::Handover(_) => "handover from a draining node",
    };
    let JobRecord {
        id,
        queue,
        to,
        messages,
        total,
        ..
    } = record;

    let text = format!(
        "queue \"{queue}\": {kind} {id} has taken {messages} of {total} retained messages to queue \"{to}\""
    );

    match &record.end {
        Some(JobEnd::Failed(why)) => cx.outbox.warn(format!("{text}, and has failed: {why}")),
        Some(JobEnd::Canceled) => cx.outbox.info(format!("{text}, and was canceled")),
        _ => cx.outbox.info(text),
    }
}
