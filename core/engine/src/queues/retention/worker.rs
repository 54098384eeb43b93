//! Runs the tasks of one list, which are short and wait for the store.
//!
//! A list runs one task at a time, so no task sees another one's work half done. Queries take turns
//! with upkeep.

use super::chunk::{Position, Posting};
use super::erase::Erase;
use super::io::{Reply, Wait};
use super::list::{List, Unread};
use super::loan::Loan;
use super::lookup::{ChunkReader, Lookup};
use super::remains;
use super::scan::Scan;
use super::trimming::{self, Trim};
use crate::context::Context;
use crate::mail::{AdminMail, Body};
use crate::retained::{Asker, Found, Query};
use packhorse_queue::Section;
use std::collections::VecDeque;

/// A replay that reads nothing for this long no longer keeps its messages on a full disk.
const STALLED_MS: u64 = 10_000;

enum ListTask {
    Scan(Asker, Scan),
    Lookup(Asker, Box<Lookup>),
    Erase(Asker, Erase),
    Loan(Loan),
    WriteUnstored,
    RetainRemains,
    Trim(Trim),
    /// One step of a merge in the index, with the postings that it has read.
    Merge(ChunkReader, Vec<Posting>),
    /// Indexes the messages of a gap.
    FillGap(Section, Scan),
}

impl ListTask {
    /// Returns what the task waits for next, or `None` if it only has to finish.
    fn step(&mut self, list: &mut List, cx: &mut Context, reply: Reply<'_>) -> Option<Wait> {
        match self {
            ListTask::Scan(_, scan) | ListTask::FillGap(_, scan) => scan.step(list, reply),
            ListTask::Lookup(_, lookup) => lookup.step(list, cx, reply),
            ListTask::Erase(_, erase) => erase.step(list, cx, reply),
            ListTask::Loan(loan) => loan.step(list, cx, reply),
            ListTask::WriteUnstored => list.write_unstored(cx).then_some(Wait::Flush),
            ListTask::RetainRemains => remains::step(list, cx, reply),
            ListTask::Trim(trim) => trim.step(list, cx, reply),
            ListTask::Merge(reader, postings) => {
                reader.step(list, cx, reply, |posting| postings.push(posting))
            }
        }
    }

    fn finish(self, list: &mut List, cx: &mut Context) {
        match self {
            ListTask::Scan(asker, Scan { mut found, .. }) => {
                for message in &mut found.messages {
                    message.periods = Some(list.periods(message.left_ms));
                }
                cx.outbox.post(answer(asker, found));
            }
            ListTask::Lookup(asker, lookup) => cx.outbox.post(answer(asker, lookup.found)),
            ListTask::Erase(asker, Erase { erased, .. }) => {
                let found = Found {
                    erased,
                    ..Found::nothing(list.queue)
                };
                cx.send_when_durable(cx.shard(), answer(asker, found));
            }

            ListTask::Merge(reader, postings) if !reader.has_failed => {
                list.index.finish_merge_step(cx.storage.batch(), postings);
                list.is_changed = true;
            }
            ListTask::FillGap(section, Scan { request, found, .. }) => {
                for message in found.messages {
                    if let Some(start) = &message.content {
                        let position = Position::new(section, message.sequence);
                        list.index.add(
                            position,
                            message.left_ms,
                            &message.head,
                            start,
                            message.bytes,
                        );
                    }
                }
                if let Some(next) = found.next {
                    list.index
                        .add_gap(section, next..request.below, request.since_ms);
                }
            }

            ListTask::Loan(_)
            | ListTask::WriteUnstored
            | ListTask::RetainRemains
            | ListTask::Trim(_)
            | ListTask::Merge(..) => {}
        }
    }
}

pub(super) fn answer(asker: Asker, found: Found) -> Body {
    Body::Admin(AdminMail::Retained(asker, Box::new(found)))
}

struct Question {
    asker: Asker,
    query: Query,
    asked_ms: u64,
}

pub(super) struct Worker {
    pub(super) list: List,
    task: Option<ListTask>,
    questions: VecDeque<Question>,
    is_upkeep_next: bool,
}

impl Worker {
    pub(super) fn new(list: List) -> Worker {
        Worker {
            list,
            task: None,
            questions: VecDeque::new(),
            is_upkeep_next: false,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    pub(super) fn is_trimming(&self) -> bool {
        matches!(self.task, Some(ListTask::Trim(_)))
    }

    /// Returns who may be moving messages out of the list.
    pub(super) fn borrower(&self) -> Option<Asker> {
        match &self.task {
            Some(ListTask::Loan(loan)) if loan.is_granted() => Some(loan.asker),
            _ => None,
        }
    }

    pub(super) fn ask(&mut self, asker: Asker, query: Query, asked_ms: u64) {
        if let (Asker::Replay(_), Query::Scan(scan)) = (&asker, &query) {
            self.list.unread = Unread {
                from: scan.from,
                until_ms: asked_ms + STALLED_MS,
            };
        }

        self.questions.push_back(Question {
            asker,
            query,
            asked_ms,
        });
    }

    /// Continues the running task.
    pub(super) fn resume(&mut self, cx: &mut Context, reply: Reply<'_>) {
        let Some(mut task) = self.task.take() else {
            return;
        };
        match task.step(&mut self.list, cx, reply) {
            Some(wait) => {
                wait.submit(cx, self.list.queue);
                self.task = Some(task);
            }
            None => task.finish(&mut self.list, cx),
        }
    }

    /// Runs tasks until one must wait. If none does, returns when the list has work again.
    ///
    /// The queue has reported every message that left before `reported_ms`.
    pub(super) fn run(&mut self, cx: &mut Context, reported_ms: u64) -> Option<u64> {
        let now_ms = cx.broker_ms();
        if self
            .list
            .index
            .pending_due_ms(now_ms)
            .is_some_and(|at_ms| at_ms <= now_ms)
        {
            self.store_postings(cx, reported_ms);
        }
        let oldest_ms = self.list.oldest_ms().unwrap_or(u64::MAX);
        self.list.is_changed |= self.list.index.trim(cx.storage.batch(), oldest_ms);
        self.list.forget_past(now_ms, reported_ms);
        self.list.save(cx);

        while let Some(task) = self.next_task(now_ms) {
            self.task = Some(task);
            self.resume(cx, Reply::Proceed);
            if self.is_busy() {
                return None;
            }
        }

        let trims = Section::ALL.map(|section| trimming::due_ms(&self.list, section));
        trims
            .into_iter()
            .flatten()
            .chain(self.list.index.pending_due_ms(now_ms))
            .chain(self.list.losses.next_end_ms())
            .min()
    }

    /// Stores the pending part of the index, unless a task is running, which may be filling a gap.
    pub(super) fn store_postings(&mut self, cx: &mut Context, reported_ms: u64) {
        if !self.is_busy() && self.list.index.pending_due_ms(cx.broker_ms()).is_some() {
            self.list
                .index
                .store_pending(cx.storage.batch(), reported_ms);
            self.list.is_changed = true;
        }
    }

    fn next_task(&mut self, now_ms: u64) -> Option<ListTask> {
        if self.list.must_write() {
            return Some(ListTask::WriteUnstored);
        }
        self.list.unstored.copy_shared();

        if self.list.record.remains.is_some() {
            return Some(ListTask::RetainRemains);
        }

        self.is_upkeep_next = !self.is_upkeep_next;
        if self.is_upkeep_next {
            self.next_upkeep(now_ms).or_else(|| self.next_query())
        } else {
            self.next_query().or_else(|| self.next_upkeep(now_ms))
        }
    }

    fn next_query(&mut self) -> Option<ListTask> {
        let question = self.questions.pop_front()?;

        // A lookup needs all earlier messages in the index. Other queries pass it meanwhile.
        let has_gap = |section: &Section| {
            self.list
                .index
                .oldest_gap(*section)
                .is_some_and(|(since_ms, _)| since_ms <= question.asked_ms)
        };
        if matches!(question.query, Query::Find { .. })
            && let Some(section) = Section::ALL.into_iter().find(has_gap)
        {
            self.questions.push_back(question);
            return self.fill_gap(section);
        }

        let asker = question.asker;
        Some(match question.query {
            Query::Scan(request) => ListTask::Scan(asker, Scan::new(&self.list, request)),
            Query::Find { id, content_bytes } => {
                ListTask::Lookup(asker, Box::new(Lookup::new(&self.list, &id, content_bytes)))
            }
            Query::Erase(sequences) => ListTask::Erase(asker, Erase::new(sequences, None)),
            Query::Lend(sequences) => ListTask::Loan(Loan::new(asker, sequences)),
            Query::MarkForwarded { sequences, bridge } => {
                ListTask::Erase(asker, Erase::new(sequences, Some(bridge)))
            }
        })
    }

    fn next_upkeep(&mut self, now_ms: u64) -> Option<ListTask> {
        if let Some(trim) = Trim::due(&self.list, now_ms) {
            return Some(ListTask::Trim(trim));
        }
        if let Some(chunks) = self.list.index.next_merge_step() {
            return Some(ListTask::Merge(ChunkReader::new(chunks), Vec::new()));
        }
        self.fill_gap(Section::History)
    }

    fn fill_gap(&mut self, section: Section) -> Option<ListTask> {
        let request = self.list.index.take_gap(section)?;
        Some(ListTask::FillGap(section, Scan::new(&self.list, request)))
    }

    /// Deletes the list, and answers its queries with nothing.
    pub(super) fn delete(self, cx: &mut Context) {
        self.list.delete(cx);

        let running = match self.task {
            Some(
                ListTask::Scan(asker, _) | ListTask::Lookup(asker, _) | ListTask::Erase(asker, _),
            ) => Some(asker),
            Some(ListTask::Loan(loan)) => Some(loan.asker),
            _ => None,
        };
        for asker in running
            .into_iter()
            .chain(self.questions.iter().map(|question| question.asker))
        {
            cx.send_when_durable(cx.shard(), answer(asker, Found::nothing(self.list.queue)));
        }
    }
}
