//! Lists, searches and erases retained messages for a user.

use super::{Executor, Step};
use packhorse_access::Right;
use packhorse_content::replay::remove_origin;
use packhorse_engine::command::{
    Command, MessageReport, Reply, RetainedCommand, RetainedRange, RetainedReply, RetainedReport,
    RetainedSlice, RetentionReport,
};
use packhorse_engine::mail::{CommandStep, HandedOver, Principal};
use packhorse_engine::retained::{
    Asker, Found, ListReport, OutcomeKind, Query, RetainedMessage, RetainedScan, Section,
};
use packhorse_model::{QueueId, SortedMap};
use packhorse_queue::entry::State;

/// How much a search by id returns of each message. That covers all usual properties.
const FOUND_CONTENT_BYTES: u64 = 16 << 10;

impl Executor<'_> {
    pub(super) fn run_retained(
        &mut self,
        id: u64,
        user: Principal,
        command: RetainedCommand,
    ) -> Step {
        let (queue, query) = match &command {
            RetainedCommand::Queues(name) => {
                let reports = self.list_retention(&user, name.as_deref());
                return reply(RetainedReply::Queues(reports));
            }
            RetainedCommand::Trace(query) => {
                return reply(RetainedReply::Trace(self.answer_trace(&user, query)));
            }
            RetainedCommand::Retaining => {
                return reply(RetainedReply::Queues(self.list_retaining(&user)));
            }
            RetainedCommand::Scan(queue, range) => (*queue, Query::Scan(self.retained_scan(range))),
            RetainedCommand::Find(queue, wanted) => {
                let query = Query::Find {
                    id: wanted.clone(),
                    content_bytes: FOUND_CONTENT_BYTES,
                };
                (*queue, query)
            }
            RetainedCommand::Erase(queue, sequences) => (*queue, Query::Erase(sequences.clone())),
        };

        if !self.cx.owns(queue) {
            let command = Command::As {
                user,
                command: Box::new(command.into()),
            };
            return self.continue_on(
                self.cx.outbox.owner(queue),
                CommandStep::Run(command).of(id),
            );
        }

        let list = self.queues.retained_list(self.cx, queue);
        let need = |right| match (&list, self.queues.get(queue)) {
            (Some(list), _) => self.need_on_list(&user, right, list),
            (None, Some(queue)) => self.need(&user, right, queue.name().as_str()),
            (None, None) => Ok(()),
        };
        match &query {
            Query::Erase(_) | Query::Lend(_) | Query::MarkForwarded { .. } => need(Right::Manage)?,
            Query::Scan(scan) if scan.content_bytes == 0 => {
                need(Right::Manage).or(need(Right::Browse))?
            }
            Query::Scan(_) | Query::Find { .. } => need(Right::Browse)?,
        }

        if list.is_none() {
            return reply(RetainedReply::Slice(Box::default()));
        }
        self.queues
            .retention(self.cx)
            .ask(queue, Asker::Command(id), query);
        Ok(None)
    }

    pub(super) fn on_retained(&self, found: Found) -> Step {
        let mut slice = RetainedSlice {
            next: found.next,
            is_truncated: found.is_truncated,
            erased: found.erased,
            messages: Vec::new(),
        };
        for message in found.messages {
            slice.messages.push(self.retained_report(message));
        }
        reply(RetainedReply::Slice(Box::new(slice)))
    }

    fn list_retention(&self, user: &Principal, address: Option<&str>) -> Vec<RetentionReport> {
        let rights: &[Right] = match address {
            Some(_) => &[Right::Browse, Right::Manage],
            None => &[Right::Browse],
        };
        let resolved = address.and_then(|address| self.topology.queue_name(address).ok());
        let name = resolved.as_ref().map(|name| name.as_str()).or(address);

        let directory = self.topology.directory();
        let existing = match name {
            Some(name) => Vec::from_iter(directory.by_name(name)),
            None => directory.owned(self.cx.shard(), None).collect(),
        };

        let mut reports = SortedMap::<QueueId, RetentionReport>::new();
        for queue in existing
            .iter()
            .filter_map(|queue| self.queues.get(queue.id))
        {
            let name = queue.name().as_str();
            if rights
                .iter()
                .any(|right| self.need(user, *right, name).is_ok())
            {
                let statistics = queue.stats();
                let report = RetentionReport {
                    id: queue.id(),
                    name: name.into(),
                    is_deleted: false,
                    is_replaced: false,
                    waiting: statistics.depth + statistics.staged,
                    messages: 0,
                    bytes: 0,
                    restorable: 0,
                    restorable_bytes: 0,
                    unretained_total: 0,
                    since_ms: None,
                };
                reports.insert(queue.id(), report);
            }
        }

        for list in self.queues.retained_lists(self.cx) {
            let is_allowed = |right: &Right| self.need_on_list(user, *right, &list).is_ok();
            if name.is_none_or(|name| name == list.name.as_str()) && rights.iter().any(is_allowed) {
                let mut report = self.retention_report(&list);
                if let Some(existing) = reports.remove(&list.queue) {
                    report.name = existing.name;
                    report.waiting = existing.waiting;
                }
                reports.insert(list.queue, report);
            }
        }
        reports.into_values().collect()
    }

    fn list_retaining(&self, user: &Principal) -> Vec<RetentionReport> {
        let mut reports = Vec::new();
        for list in self.queues.retained_lists(self.cx) {
            // The broker's own statistics cover every list.
            if *user == Principal::System || self.need_on_list(user, Right::Browse, &list).is_ok() {
                reports.push(self.retention_report(&list));
            }
        }
        reports
    }

    /// Reports on a retained list. The messages that are still in its queue are not counted.
    fn retention_report(&self, list: &ListReport) -> RetentionReport {
        let current = self.topology.directory().by_name(list.name.as_str());
        let heir = self.admin.deleted.heir_of(list.queue);
        let queue = self.queues.get(list.queue);
        RetentionReport {
            id: list.queue,
            name: list.name.to_string(),
            is_deleted: list.deleted_ms.is_some(),
            is_replaced: current
                .is_some_and(|current| current.id != list.queue && heir != Some(current.id)),
            waiting: 0,
            messages: list.history.messages + list.undo.messages,
            bytes: list.history.bytes + list.undo.bytes,
            restorable: list.undo.messages,
            restorable_bytes: list.undo.bytes,
            unretained_total: queue.map_or(0, |queue| queue.retention().unretained_total()),
            since_ms: list.complete_since_ms.map(|ms| self.broker_to_wall_ms(ms)),
        }
    }

    fn retained_scan(&self, range: &RetainedRange) -> RetainedScan {
        let to_broker_ms = |wall_ms: i64| {
            let from_now = wall_ms.saturating_sub(self.cx.now.wall_ms);
            self.cx.broker_ms().saturating_add_signed(from_now)
        };
        RetainedScan {
            from: range.from,
            since_ms: range.since_ms.map_or(0, to_broker_ms),
            until_ms: range.until_ms.map_or(u64::MAX, to_broker_ms),
            limit: range.limit.unwrap_or(usize::MAX),
            content_bytes: range.content_bytes,
            ..RetainedScan::default()
        }
    }

    fn retained_report(&self, mut retained: RetainedMessage) -> RetainedReport {
        remove_origin(&mut retained.overlay);
        let handed_over = HandedOver::of(&retained.overlay);
        let (arrived_ms, left_ms) = match handed_over {
            Some(times) => (
                times.arrived_ms.min(times.left_ms).cast_signed(),
                times.left_ms.cast_signed(),
            ),
            None => (
                self.broker_to_wall_ms(retained.head.arrived_ms.min(retained.left_ms)),
                self.broker_to_wall_ms(retained.left_ms),
            ),
        };
        let message = MessageReport {
            sequence: retained.sequence,
            state: State::Available,
            head: retained.head,
            bytes: retained.bytes,
            content: retained.content,
            deliveries: retained.deliveries,
            attempts: 0,
            overlay: retained.overlay,
            routed_letter: None,
            holder: None,
            due_in_ms: None,
            now_ms: self.cx.broker_ms(),
        };

        let outcome = retained.outcome;
        let reason = match outcome.kind {
            OutcomeKind::DeadLettered(reason) => Some(reason.as_str()),
            _ => None,
        };
        let unless_empty = |text: String| (!text.is_empty()).then_some(text);
        RetainedReport {
            message,
            outcome: outcome.kind.as_str(),
            reason,
            arrived_ms,
            left_ms,
            user: unless_empty(outcome.user),
            consumer: unless_empty(outcome.consumer),
            target: unless_empty(outcome.target),
            is_restorable: retained.section == Section::Undo,
        }
    }

    fn broker_to_wall_ms(&self, broker_ms: u64) -> i64 {
        let age_ms = self.cx.broker_ms().saturating_sub(broker_ms);
        self.cx.now.wall_ms.saturating_sub_unsigned(age_ms)
    }
}

fn reply(reply: RetainedReply) -> Step {
    Ok(Some(Reply::Retained(reply)))
}
