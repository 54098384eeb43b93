//! The steps of one job. It takes one at a time, and derives the next from its record:
//!
//! 1. It asks the other nodes for their lists.
//! 2. It counts each list. That fixes the ranges of its cursors.
//! 3. It reads, copies the files of large messages, and has the target store a batch. A restore
//!    moves the entries of this node's lists instead.
//! 4. Unless it is a replay, it erases what it has copied from the lists before it goes on or ends.

use super::ending;
use super::feeds::{Feeds, needs_file_copy};
use super::outages::Outages;
use super::repeats::{add_earlier, as_new_replay};
use super::wire::{
    CHUNK_BYTES, Count, HOLD_MS, ListRequest, Narrowing, ReplayScope, Request, Response, Selection,
};
use super::{UNAWAITED, has_left};
use bytes::Bytes;
use packhorse_access::Right;
use packhorse_catalog::Kind;
use packhorse_engine::command::{ReplayReport, ReplayState};
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{
    EarlierReplay, FreeCapacity, JobBatch, JobContent, JobCursor, JobEnd, JobItem, JobKind,
    JobRecord, ListId, LocalBacklog, Principal, ReplayMail, Service, SourceList, StoreResult,
};
use packhorse_engine::storage::Client;
use packhorse_engine::topology::{Scope, Topology};
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_model::{BrokerId, LargeId, Sequence, SortedSet};
use packhorse_network::lanes::node_name;

/// How long a node may take to name its lists before the job begins without it.
const OPEN_TIMEOUT_MS: u64 = 3_000;
const CALL_TIMEOUT_MS: u64 = 10_000;
/// A job that must wait doubles its pause between these bounds.
const MIN_PAUSE_MS: u64 = 2;
const MAX_PAUSE_MS: u64 = 250;
/// How long a waiting job relies on the messages that it has read.
const READ_AHEAD_MS: u64 = 50;
/// Maximum bytes of a file's copy that wait for the disk.
const UNWRITTEN_BYTES: u64 = 4 << 20;

/// What a job waits for. A number is the index of a list or a cursor in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaiting {
    Nothing,
    Timer,
    Lists,
    Count(usize),
    Page(usize),
    Chunk,
    FileWrite,
    FileSync,
    Capacity,
    Store,
    Probe,
    Erasure(usize),
    /// The job is finished.
    Removal,
}

/// The unfinished copy of the next message's file.
#[derive(Debug)]
struct FileCopy {
    id: LargeId,
    appended: u64,
    written: u64,
}

#[derive(Debug)]
pub(super) struct ReplayJob {
    record: JobRecord,
    awaiting: Awaiting,
    /// The record must be stored before the next step.
    must_store: bool,
    is_canceled: bool,
    /// The nodes that have not named their lists. They are asked again when all else is done.
    silent: SortedSet<BrokerId>,
    outages: Outages,
    /// The node that the job cannot do without, and that is down.
    missing: Option<BrokerId>,
    /// The job's age when it last asked a node for its lists.
    asked_after_ms: u64,
    feeds: Feeds,
    copy: Option<FileCopy>,
    /// See [`StoreResult::backlog`].
    backlog: Option<LocalBacklog>,
    obstacle: Option<String>,
    pause_ms: u64,
    /// When the lists must be held again, in monotonic milliseconds.
    next_hold_ms: u64,
    /// When the job last dropped all that it had read, in monotonic milliseconds.
    read_ms: u64,
}

impl ReplayJob {
    /// Returns a job that begins or continues with [`ReplayJob::wake`].
    pub(super) fn new(record: JobRecord) -> ReplayJob {
        let is_finished = record.end.is_some() && unerased_cursor(&record).is_none();
        ReplayJob {
            record,
            awaiting: if is_finished {
                Awaiting::Removal
            } else {
                Awaiting::Timer
            },
            must_store: !is_finished,
            is_canceled: false,
            silent: SortedSet::new(),
            outages: Outages::default(),
            missing: None,
            asked_after_ms: 0,
            feeds: Feeds::default(),
            copy: None,
            backlog: None,
            obstacle: None,
            pause_ms: 0,
            next_hold_ms: 0,
            read_ms: 0,
        }
    }

    pub(super) fn record(&self) -> &JobRecord {
        &self.record
    }

    pub(super) fn is_finished(&self) -> bool {
        self.awaiting == Awaiting::Removal
    }

    /// Returns whether a crash would keep what commands have asked for: the start, and any cancel.
    pub(super) fn is_settled(&self) -> bool {
        self.is_finished() || !(self.must_store || self.is_canceled)
    }

    pub(super) fn wake(&mut self) {
        if self.awaiting == Awaiting::Timer {
            self.awaiting = Awaiting::Nothing;
        }
    }

    pub(super) fn cancel(&mut self) {
        self.is_canceled = true;
        self.wake();
    }

    /// Takes steps until the job has to wait.
    pub(super) fn run(&mut self, cx: &mut Context, topology: &Topology) {
        while self.awaiting == Awaiting::Nothing {
            self.step(cx, topology);
        }
    }

    fn step(&mut self, cx: &mut Context, topology: &Topology) {
        if self.must_store {
            return self.store_record(cx);
        }
        if let Some(index) = self.next_erasure(cx) {
            let cursor = &self.record.cursors[index];
            let request = ListRequest::Erase(cursor.unerased.clone());
            return self.ask_list(cx, cursor.list, request, Awaiting::Erasure(index));
        }
        if self.record.end.is_some() {
            return self.finish(cx);
        }

        if self.is_canceled {
            return self.end(JobEnd::Canceled);
        }
        if let Err(error) = check_rights(cx, topology, &self.record) {
            return self.end(JobEnd::Failed(error.text));
        }

        self.hold_lists(cx);
        let mut unopened = self.record.unopened.iter();
        if let Some((node, subject)) = unopened.find(|(node, _)| !self.silent.contains(node)) {
            self.asked_after_ms = cx.wall_ms().saturating_sub(self.record.started_ms);
            let request = Request::Open {
                subject: subject.clone(),
                replay: Trailing(as_new_replay(&self.record)),
            };
            return self.call(cx, *node, &request, Awaiting::Lists);
        }
        if let Some((index, from)) = self.next_count() {
            let list = self.record.lists[index].id;
            let request = ListRequest::Count(self.selection(list, from, Sequence::MAX));
            return self.ask_list(cx, list, request, Awaiting::Count(index));
        }

        if self.record.target.is_some() {
            self.transfer(cx);
        } else {
            self.end(JobEnd::Done);
        }
    }

    /// Returns the cursor whose copied messages must be erased now. Those on a node that is down
    /// wait until all else is done.
    fn next_erasure(&self, cx: &Context) -> Option<usize> {
        let can_wait = |cursor: &JobCursor| {
            self.record.end.is_none()
                && cursor.next >= cursor.below
                && self.outages.is_down(cursor.list.node, cx.now.mono_ms())
        };
        let mut cursors = self.record.cursors.iter();
        cursors.position(|cursor| !cursor.unerased.is_empty() && !can_wait(cursor))
    }

    /// Keeps the lists that the job still needs from expiring. They expire oldest first, which is
    /// just where the job reads.
    fn hold_lists(&mut self, cx: &mut Context) {
        if self.record.target.is_none() || cx.now.mono_ms() < self.next_hold_ms {
            return;
        }
        self.next_hold_ms = cx.now.mono_ms() + HOLD_MS / 3;

        for list in &self.record.lists {
            let is_unread =
                |cursor: &JobCursor| cursor.list == list.id && cursor.next < cursor.below;
            if list.count_from.is_some() || self.record.cursors.iter().any(is_unread) {
                let request = Request::List {
                    queue: list.id.queue,
                    request: ListRequest::Hold,
                    narrowing: Trailing::default(),
                };
                cx.call(
                    list.id.node,
                    Service::Replay,
                    UNAWAITED,
                    HOLD_MS,
                    request.encode(),
                );
            }
        }
    }

    fn next_count(&self) -> Option<(usize, Sequence)> {
        let mut lists = self.record.lists.iter().enumerate();
        lists.find_map(|(index, list)| Some((index, list.count_from?)))
    }

    /// Takes the next step with the messages that have been counted.
    fn transfer(&mut self, cx: &mut Context) {
        self.feeds.extend(&self.record.cursors);
        if let Some((index, from)) = self.feeds.next_read() {
            let cursor = &self.record.cursors[index];
            let request = ListRequest::Read {
                selection: self.selection(cursor.list, from, cursor.below),
                left_on: cursor.left_on,
            };
            return self.ask_list(cx, cursor.list, request, Awaiting::Page(index));
        }

        let Some(first) = self.feeds.first() else {
            return match std::mem::take(&mut self.silent).first() {
                Some(&node) => self.await_node(cx, node),
                None => self.end(JobEnd::Done),
            };
        };
        if let JobContent::File { id, length } = first.message.content
            && needs_file_copy(first)
        {
            let list = self.record.cursors[first.cursor].list;
            return self.copy_file(cx, list, id, length);
        }

        match self.remote_home(cx) {
            Some(home) => self.call(
                cx,
                home,
                &Request::Capacity(self.record.to.clone()),
                Awaiting::Capacity,
            ),
            None => self.store_batch(cx, None),
        }
    }

    /// Returns the other node to which the target passes its messages, if it can be full there.
    fn remote_home(&self, cx: &Context) -> Option<BrokerId> {
        if self.backlog.is_none() || matches!(self.record.kind, JobKind::Handover(_)) {
            return None;
        }
        let home = BrokerId::decode(cx.catalog.value(Kind::Home, self.record.to.as_str())?).ok()?;
        cx.members.others.contains_key(&home).then_some(home)
    }

    fn selection(&self, id: ListId, from: Sequence, below: Sequence) -> Selection {
        let list = self.record.lists.iter().find(|list| list.id == id);
        Selection {
            horizon_ms: list.expect("a cursor has its list").horizon_ms,
            from,
            below,
            filter: self.record.filter.clone(),
            is_undo_only: self.record.kind == JobKind::Restore,
            replay: (self.record.kind == JobKind::Replay).then(|| self.scope()),
        }
    }

    fn scope(&self) -> ReplayScope {
        let record = &self.record;
        ReplayScope {
            id: record.id,
            started_ms: record.started_ms,
            fills_own_queue: record.to == record.queue,
            lists: record.lists.clone(),
        }
    }

    fn ask_list(
        &mut self,
        cx: &mut Context,
        list: ListId,
        request: ListRequest,
        awaiting: Awaiting,
    ) {
        let ListId { node, queue } = list;
        let extension = &self.record.extension.0;
        let narrowing = Trailing(Narrowing {
            sequences: extension.sequences.clone(),
            earlier: extension.earlier.clone(),
        });

        let request = Request::List {
            queue,
            request,
            narrowing,
        };
        self.call(cx, node, &request, awaiting);
    }

    fn call(&mut self, cx: &mut Context, node: BrokerId, request: &Request, awaiting: Awaiting) {
        let timeout_ms = if awaiting == Awaiting::Lists {
            OPEN_TIMEOUT_MS
        } else {
            CALL_TIMEOUT_MS
        };
        cx.call(
            node,
            Service::Replay,
            self.record.id,
            timeout_ms,
            request.encode(),
        );
        self.awaiting = awaiting;
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        from: BrokerId,
        mut response: Option<Response>,
    ) {
        let awaited = std::mem::replace(&mut self.awaiting, Awaiting::Nothing);
        if response.is_none() && has_left(cx, from) {
            response = Some(empty_response(awaited));
            self.note_once("a node has left the cluster with its retained messages");
        }

        self.missing = None;
        if response.is_some() || from == cx.storage.broker_id() {
            self.outages.on_answer(from);
        } else if awaited != Awaiting::Lists {
            self.outages.on_failure(from, cx.now.mono_ms());
        }

        match (awaited, response.unwrap_or(Response::Busy)) {
            (Awaiting::Lists, Response::Lists { lists, earlier }) => {
                self.on_earlier_replays(earlier.0);
                self.on_lists(from, lists)
            }
            (Awaiting::Lists, Response::HandingOver) => self.on_handing_over(cx, from),
            (Awaiting::Lists, _) => self.on_silence(cx, from),

            (
                Awaiting::Count(list),
                Response::Counted {
                    counts,
                    next,
                    skipped,
                },
            ) => {
                self.record.extension.0.skipped += skipped.0;
                self.on_counted(list, counts, next)
            }
            (Awaiting::Page(cursor), Response::Page { messages, next }) => {
                let is_moved =
                    self.record.kind == JobKind::Restore && from == cx.storage.broker_id();
                self.feeds.add_page(cursor, messages, next, is_moved)
            }
            (Awaiting::Chunk, Response::Chunk(bytes)) => self.on_chunk(cx, bytes),
            (Awaiting::Capacity, Response::Capacity(free)) => self.on_home_capacity(cx, free),
            (Awaiting::Erasure(cursor), Response::Erased) => {
                self.record.cursors[cursor].unerased.clear();
                self.must_store = self.record.end.is_some();
            }
            _ if self.outages.is_down(from, cx.now.mono_ms()) => self.on_down(cx, from, awaited),
            _ => self.await_node(cx, from),
        }
    }

    /// A restore goes on without the node's lists, because it can be repeated. Any other job waits.
    fn on_down(&mut self, cx: &mut Context, node: BrokerId, awaited: Awaiting) {
        let can_skip = self.record.kind == JobKind::Restore
            && self.record.end.is_none()
            && awaited != Awaiting::Capacity;
        if !can_skip {
            self.missing = Some(node);
            return self.await_node(cx, node);
        }

        self.drop_read_ahead(cx);
        for list in &mut self.record.lists {
            if list.id.node == node {
                list.count_from = None;
            }
        }
        for cursor in &mut self.record.cursors {
            if cursor.list.node == node {
                cursor.below = cursor.next;
            }
        }

        let name = node_name(cx, node);
        if !self.record.skipped_nodes.contains(&name) {
            self.record.skipped_nodes.push(name);
        }
    }

    fn note_once(&mut self, note: &str) {
        if self.record.notes.iter().all(|earlier| earlier != note) {
            self.record.notes.push(note.into());
        }
    }

    /// Those of a node that answers late are ignored, because the job reads what it has counted.
    fn on_earlier_replays(&mut self, earlier: Vec<EarlierReplay>) {
        if self.record.cursors.is_empty() {
            add_earlier(&mut self.record.extension.0.earlier, earlier);
        }
    }

    fn on_lists(&mut self, from: BrokerId, lists: Vec<SourceList>) {
        self.record.unopened.retain(|(node, _)| *node != from);
        for mut list in lists {
            list.horizon_ms = list.horizon_ms.saturating_sub(self.asked_after_ms);
            self.record.lists.push(list);
        }
        self.next_hold_ms = 0;
    }

    fn on_handing_over(&mut self, cx: &Context, from: BrokerId) {
        // The node that takes the list restores all of it.
        if self.record.kind == JobKind::Restore {
            return self.on_lists(from, Vec::new());
        }

        self.end(JobEnd::Failed(format!(
            "node {} is moving its retained messages to other nodes; try again when it has drained",
            node_name(cx, from)
        )));
    }

    /// A replay asks a silent node again later. A restore does not, because it can be repeated.
    fn on_silence(&mut self, cx: &Context, from: BrokerId) {
        if self.record.kind != JobKind::Restore {
            self.silent.insert(from);
            return;
        }

        self.on_lists(from, Vec::new());
        self.record.skipped_nodes.push(node_name(cx, from));
    }

    fn on_counted(&mut self, index: usize, counts: Vec<Count>, next: Option<Sequence>) {
        if counts.iter().any(|count| count.is_in_doubt) {
            self.note_once(
                "some messages were crossing a bridge at the deletion, and its target does not answer; it may get them twice",
            );
        }

        let JobRecord {
            lists,
            cursors,
            total,
            ..
        } = &mut self.record;
        let list = lists[index].id;
        lists[index].count_from = next;

        for Count {
            left_on,
            first,
            last,
            messages,
            ..
        } in counts
        {
            *total = total.saturating_add(messages);
            let below = last.saturating_add(1);
            match cursors
                .iter_mut()
                .find(|cursor| cursor.list == list && cursor.left_on == left_on)
            {
                Some(cursor) => cursor.below = below,
                None => cursors.push(JobCursor {
                    list,
                    left_on,
                    next: first,
                    below,
                    unerased: Vec::new(),
                }),
            }
        }
        self.must_store = self.next_count().is_none();
    }

    fn on_home_capacity(&mut self, cx: &mut Context, mut free: FreeCapacity) {
        // The backlog was measured first, so a message on its way may count twice, but never not at
        // all.
        if let Some(backlog) = self.backlog {
            free.messages = free.messages.saturating_sub(backlog.messages);
            free.bytes = free.bytes.saturating_sub(backlog.bytes);
        }
        self.store_batch(cx, Some(free));
    }

    fn copy_file(&mut self, cx: &mut Context, list: ListId, file: u64, length: u64) {
        if self.copy.is_none() && cx.storage.pressure().low_space {
            return self.pause(cx, "the disk is full; free some space".into());
        }
        let copy = self.copy.get_or_insert_with(|| FileCopy {
            id: cx.storage.large().create(Client::Replay(self.record.id)),
            appended: 0,
            written: 0,
        });

        if copy.appended >= length {
            cx.storage.large().finish(copy.id);
            self.awaiting = Awaiting::FileSync;
        } else if copy.appended > copy.written + UNWRITTEN_BYTES {
            self.awaiting = Awaiting::FileWrite;
        } else {
            let request = ListRequest::Chunk {
                file,
                offset: copy.appended,
                length: (length - copy.appended).min(CHUNK_BYTES.into()) as u32,
            };
            self.ask_list(cx, list, request, Awaiting::Chunk);
        }
    }

    fn on_chunk(&mut self, cx: &mut Context, chunk: Option<Bytes>) {
        let copy = self.copy.as_mut().expect("a chunk is read for a copy");
        if let Some(chunk) = chunk
            && !chunk.is_empty()
        {
            copy.appended += chunk.len() as u64;
            return cx.storage.large().append(copy.id, chunk);
        }

        cx.storage.large().abort(copy.id);
        self.copy = None;
        self.copied_item().message.content = JobContent::Unreadable;
    }

    fn copied_item(&mut self) -> &mut JobItem {
        self.feeds.first().expect("only the next message is copied")
    }

    pub(super) fn on_file_written(&mut self, bytes: u64) {
        if let Some(copy) = &mut self.copy {
            copy.written = bytes;
        }
        if self.awaiting == Awaiting::FileWrite {
            self.awaiting = Awaiting::Nothing;
        }
    }

    pub(super) fn on_file_synced(&mut self) {
        let file = self.copy.take().map(|copy| copy.id);
        self.copied_item().copy = file;
        self.awaiting = Awaiting::Nothing;
    }

    fn store_record(&mut self, cx: &mut Context) {
        if self.record.end.is_some() {
            self.record.ended_ms = cx.wall_ms();
        }
        let Some(target) = self.record.target else {
            self.must_store = false;
            return;
        };

        // What the registry has written for this job, such as the target's id, must not be lost
        // without it.
        let mail = ReplayMail::Store(JobBatch {
            record: self.record.clone(),
            items: Vec::new(),
            home: None,
            is_probe: false,
            lender: None,
        });
        cx.send_when_durable(cx.outbox.owner(target), mail.into());
        self.awaiting = Awaiting::Store;
    }

    fn store_batch(&mut self, cx: &mut Context, home: Option<FreeCapacity>) {
        let target = self.record.target.expect("a dry run reads no message");
        let mut items = self.feeds.take_batch();
        // On a nearly full disk, the copies must not take more space than their sources free.
        let count = count_within(&items, cx.storage.dense_batch_bytes());
        self.feeds.put_back(items.split_off(count));

        // During a wait, an operator may erase messages that have been read. So the job reads
        // them again once the target has capacity.
        let is_probe = self.obstacle.is_some()
            && cx.now.mono_ms() >= self.read_ms + READ_AHEAD_MS
            && !matches!(self.record.kind, JobKind::Handover(_));

        let moved = items.first().filter(|item| item.is_moved && !is_probe);
        let lender = moved.map(|item| self.record.cursors[item.cursor].list.queue);
        let batch = JobBatch {
            record: self.record.clone(),
            items,
            home,
            is_probe,
            lender: None,
        };

        let (queue, mail) = match lender {
            Some(list) => (list, ReplayMail::Borrow(list, batch)),
            None => (target, ReplayMail::Store(batch)),
        };
        cx.outbox.send(cx.outbox.owner(queue), mail.into());
        self.awaiting = if is_probe {
            Awaiting::Probe
        } else {
            Awaiting::Store
        };
    }

    pub(super) fn on_stored(&mut self, cx: &mut Context, result: StoreResult) {
        let has_progressed = result.record.messages > self.record.messages;
        self.record = result.record;
        self.backlog = result.backlog;
        self.feeds.put_back(result.rest);
        if self.awaiting == Awaiting::Probe && result.obstacle.is_none() {
            self.drop_read_ahead(cx);
        }
        self.must_store = false;
        self.awaiting = Awaiting::Nothing;

        match result.obstacle {
            Some(why) if !has_progressed => self.pause(cx, why),
            obstacle => {
                self.obstacle = obstacle;
                self.pause_ms = 0;
            }
        }
    }

    fn await_node(&mut self, cx: &mut Context, node: BrokerId) {
        let why = if node == cx.storage.broker_id() {
            "waiting for other jobs, or for a peer to say which messages it has received".into()
        } else {
            format!("waiting for node {}", node_name(cx, node))
        };
        self.pause(cx, why);
    }

    fn pause(&mut self, cx: &mut Context, why: String) {
        self.obstacle = Some(why);
        self.pause_ms = (self.pause_ms * 2).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS);
        cx.set_timer(
            Service::Replay,
            self.record.id,
            Some(cx.now.mono_ms() + self.pause_ms),
        );
        self.awaiting = Awaiting::Timer;
    }

    fn end(&mut self, end: JobEnd) {
        ending::conclude(&mut self.record, end);
        self.must_store = true;
    }

    fn drop_read_ahead(&mut self, cx: &mut Context) {
        self.read_ms = cx.now.mono_ms();
        let unfinished = self.copy.take().map(|copy| copy.id);
        for file in self.feeds.clear().into_iter().chain(unfinished) {
            cx.storage.large().abort(file);
        }
    }

    fn finish(&mut self, cx: &mut Context) {
        self.drop_read_ahead(cx);
        self.obstacle = None;
        self.awaiting = Awaiting::Removal;

        if ending::has_reported_losses(&self.record) {
            for losses in &self.record.extension.0.losses {
                let mail = ReplayMail::Reported(losses.clone());
                cx.outbox.send(cx.outbox.owner(losses.list), mail.into());
            }
        }
    }

    pub(super) fn report(&self, cx: &Context) -> ReplayReport {
        let record = &self.record;
        let (state, cause) = match &record.end {
            Some(JobEnd::Done) if self.is_finished() => (ReplayState::Done, None),
            Some(JobEnd::Canceled) if self.is_finished() => (ReplayState::Canceled, None),
            Some(JobEnd::Failed(why)) if self.is_finished() => (ReplayState::Failed, Some(why)),
            _ => (ReplayState::Running, self.obstacle.as_ref()),
        };
        let details = Vec::from_iter(cause.into_iter().chain(&record.notes).map(String::as_str));

        // A node counts as missing only after a first attempt.
        let is_opening = self.obstacle.is_none() && self.silent.len() < record.unopened.len();
        let is_counting =
            state == ReplayState::Running && (is_opening || self.next_count().is_some());

        let until_ms = if self.is_finished() {
            record.ended_ms
        } else {
            cx.wall_ms()
        };

        let mut missing = SortedSet::from_iter(self.missing);
        if !is_counting {
            missing.extend(record.unopened.iter().map(|(node, _)| *node));
        }
        let members = missing
            .iter()
            .filter_map(|node| cx.members.others.get(node));

        ReplayReport {
            id: record.id,
            is_restore: record.kind == JobKind::Restore,
            is_dry_run: record.target.is_none(),
            queue: record.queue.to_string(),
            to: record.to.to_string(),
            user: record
                .owner
                .as_ref()
                .map(|owner| owner.account.name.clone()),
            started_ms: record.started_ms,
            elapsed_ms: until_ms.saturating_sub(record.started_ms),
            state,
            is_counting,
            total: record.total,
            messages: record.messages,
            has_created_queue: record.has_created_queue,
            detail: (!details.is_empty()).then(|| details.join("; ")),
            missing_nodes: members.map(|member| member.name.clone()).collect(),
        }
    }
}

/// Returns how many of the first items have at most `max_bytes` of bodies to write. The first
/// always counts.
fn count_within(items: &[JobItem], max_bytes: u64) -> usize {
    let mut bytes = 0;
    for (count, item) in items.iter().enumerate() {
        if let JobContent::Body(body) = &item.message.content
            && !item.is_moved
        {
            bytes += body.len() as u64;
        }
        if bytes > max_bytes {
            return count.max(1);
        }
    }
    items.len()
}

fn unerased_cursor(record: &JobRecord) -> Option<usize> {
    record
        .cursors
        .iter()
        .position(|cursor| !cursor.unerased.is_empty())
}

/// Returns the answer of a node that has nothing.
fn empty_response(awaited: Awaiting) -> Response {
    match awaited {
        Awaiting::Lists => Response::Lists {
            lists: Vec::new(),
            earlier: Trailing::default(),
        },
        Awaiting::Count(_) => Response::Counted {
            counts: Vec::new(),
            next: None,
            skipped: Trailing::default(),
        },
        Awaiting::Page(_) => Response::Page {
            messages: Vec::new(),
            next: None,
        },
        Awaiting::Chunk => Response::Chunk(None),
        Awaiting::Erasure(_) => Response::Erased,
        _ => Response::Busy,
    }
}

/// Fails if a job's user has lost a right that it needs. The broker cannot ask an identity provider.
fn check_rights(cx: &Context, topology: &Topology, record: &JobRecord) -> Result<(), Error> {
    if let Some(owner) = &record.owner
        && let Some(id) = owner.account.id
        && !cx.access.is_open()
    {
        let name = owner.account.name.as_str().into();
        let user = Principal::User { name, id };
        let need = |right, address: &str, queue: &str| {
            // Only a subscription has another address than its name. A source may have been deleted.
            let scope = if address == queue {
                topology.declarable_scope(address)
            } else {
                Scope::pattern(address)
            };
            topology.authorize(&cx.access, &user, right, scope)
        };

        need(Right::Manage, &owner.manages, record.queue.as_str())?;
        if let Some(address) = &owner.anycast_address {
            cx.access
                .authorize(&user, Right::Manage, address.as_str())?;
        }
        if let Some(target) = &owner.sends_to {
            need(Right::Send, target, record.to.as_str())?;
        }
    }
    Ok(())
}
