//! Finds the waiting and retained messages of this node that have a message id or correlation id.

use super::generated_ids::GeneratedId;
use super::producers::{self, Found};
use super::{ask, listing, reports, require_reports, timeline};
use crate::api::{Answer, Shared};
use crate::clients::Links;
use crate::messages::sentences::shell_quote;
use crate::messages::single::Subject;
use crate::messages::{PREFIX_BYTES, QueueHandle, shapes};
use crate::node::wall_ms;
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::messages::Explanation;
use packhorse_api::retention::Trace;
use packhorse_broker::{
    MessageReport, MessageState, RetainedCommand, RetentionReport, Scan, scheduled_message,
};
use packhorse_content::{for_each_id, id_spellings};
use packhorse_model::{
    Head, QueueId, SCHEDULER_QUEUE, Sequence, SortedMap, SortedSet, sort_by, sort_by_key,
};
use std::time::{Duration, Instant};

const MAX_ID_BYTES: usize = 4096;
const MAX_COPIES: usize = 1000;
const MAX_LISTED_QUEUES: usize = 1000;
/// Both time limits are below those with which another node waits for the answer.
const DEFAULT_TIME_MS: u64 = 6_000;
const MAX_TIME_MS: u64 = 20_000;

/// Trace a message
///
/// Searches the waiting and retained messages of all queues that the caller may browse.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/api/v1/trace",
    params(
        ("id" = String, Query, min_length = 1, description = "A message id or a correlation id"),
        ("queue" = Option<String>, Query, description = "Search only the queue of this name"),
        ("wait" = Option<u64>, Query, description = "Time limit in milliseconds; 6000 by default, and at most 20000"),
    ),
    responses((status = 200, body = Trace, description = "The copies that were found, and what was searched"))
))]
pub(crate) async fn trace(State(app): Shared, request: ApiRequest) -> Answer<Trace> {
    let query = &request.query;
    query.allow(&["id", "queue", "wait"])?;
    let id = query.get("id").map_or("", String::as_str);
    if !(1..=MAX_ID_BYTES).contains(&id.len()) {
        let detail = format!("id must have 1 to {MAX_ID_BYTES} bytes, got {}", id.len());
        return Err(Problem::bad("invalid-parameter", detail));
    }
    let time_ms = query
        .whole_number("wait")?
        .unwrap_or(DEFAULT_TIME_MS)
        .min(MAX_TIME_MS);

    let _permit = app.node.deep_scans.acquire().await;
    let name = query.get("queue").cloned().unwrap_or_default();
    let handle = QueueHandle::new(app.clone(), &request.caller, name);
    let queues = if handle.name.is_empty() {
        reports(&app, &handle.user, None).await?
    } else {
        require_reports(&handle).await?
    };

    let search = Search {
        handle,
        id,
        spellings: id_spellings(id),
        generated: GeneratedId::parse(&app.node, id),
        copies: SortedMap::new(),
        unfinished: SortedSet::new(),
    };
    search
        .run(queues, Duration::from_millis(time_ms))
        .await
        .map(Json)
}

struct Search<'a> {
    handle: QueueHandle,
    id: &'a str,
    spellings: Vec<Vec<u8>>,
    generated: Option<GeneratedId<'a>>,
    copies: SortedMap<(QueueId, Sequence), Found>,
    /// The queues that were not searched to their end.
    unfinished: SortedSet<QueueId>,
}

impl Search<'_> {
    async fn run(
        mut self,
        mut queues: Vec<RetentionReport>,
        time: Duration,
    ) -> Result<Trace, Problem> {
        let started = Instant::now();

        // Waiting messages come first, so that one that leaves meanwhile is found as a retained one.
        // They have no index, so the deepest queues come last and must leave time for the rest.
        sort_by_key(&mut queues, |queue| queue.waiting);
        let mut hidden = SortedSet::new();
        for queue in queues.iter().filter(|queue| queue.waiting > 0) {
            match self.search_waiting(queue, started + time * 3 / 4).await {
                Err(problem) if problem.status == StatusCode::FORBIDDEN => {
                    hidden.insert(queue.id);
                }
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
                result => result?,
            }
        }
        queues.retain(|queue| !hidden.contains(&queue.id));

        for queue in &queues {
            if queue.messages > 0 || queue.since_ms.is_some() {
                match self.search_retained(queue, started + time).await {
                    // The user may manage the predecessor of a named queue, but not browse it.
                    Err(problem)
                        if problem.status == StatusCode::FORBIDDEN && queue.is_replaced =>
                    {
                        hidden.insert(queue.id);
                    }
                    result => result?,
                }
            }
        }
        queues.retain(|queue| !hidden.contains(&queue.id));
        self.finish(queues).await
    }

    /// Returns whether the search is within its limits. Otherwise marks the queue as unfinished.
    fn may_continue(&mut self, queue: QueueId, deadline: Instant) -> bool {
        let is_within_limits = self.copies.len() < MAX_COPIES && Instant::now() < deadline;
        if !is_within_limits {
            self.unfinished.insert(queue);
        }
        is_within_limits
    }

    async fn search_waiting(
        &mut self,
        queue: &RetentionReport,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let handle = QueueHandle {
            name: queue.name.clone(),
            ..self.handle.clone()
        };
        let mut scan = Scan {
            states: MessageState::ALL.into(),
            content_bytes: PREFIX_BYTES,
            ..Scan::default()
        };

        while scan.from < scan.below && self.may_continue(queue.id, deadline) {
            let mut messages = handle.advance(&mut scan).await?.messages;
            let now_ms = wall_ms();
            if messages.iter().any(|message| message.content.is_none()) {
                self.unfinished.insert(queue.id);
            }
            messages.retain(|message| self.matches(queue, message));

            let holders = messages
                .iter()
                .filter_map(|message| Some(message.holder?.link))
                .collect();
            let links = Links::fetch(&handle.app, &handle.user, holders).await?;
            for report in messages {
                let message = shapes::listed(&report, &links);
                let arrived_ms = now_ms.saturating_sub_unsigned(message.age_ms);
                self.add(
                    queue.id,
                    report.sequence,
                    timeline::copy(queue, &report, message, arrived_ms),
                );
            }
        }
        Ok(())
    }

    fn matches(&self, queue: &RetentionReport, message: &MessageReport) -> bool {
        if self.generated.is_some_and(|id| id.names(queue.id, message)) {
            return true;
        }

        let Some(content) = &message.content else {
            return false;
        };
        if queue.name == SCHEDULER_QUEUE
            && let Some((head, sent)) = scheduled_message(content)
        {
            return self.has_id(&head, &sent, sent.len() as u64);
        }
        self.has_id(&message.head, content, message.bytes)
    }

    fn has_id(&self, head: &Head, start: &[u8], length: u64) -> bool {
        let mut is_match = false;
        for_each_id(head, start, length, &mut |id| {
            is_match |= self.spellings.iter().any(|spelling| spelling == id);
        });
        is_match
    }

    async fn search_retained(
        &mut self,
        queue: &RetentionReport,
        deadline: Instant,
    ) -> Result<(), Problem> {
        if !self.may_continue(queue.id, deadline) {
            return Ok(());
        }

        let mut found = ask(
            &self.handle,
            RetainedCommand::Find(queue.id, self.id.into()),
        )
        .await?;
        if found.is_truncated {
            self.unfinished.insert(queue.id);
        }
        if let Some(id) = self.generated {
            found.messages.extend(id.read(&self.handle, queue).await?);
        }

        for retained in found.messages {
            let copy = timeline::copy(
                queue,
                &retained.message,
                listing::listed(queue, &retained),
                retained.arrived_ms,
            );
            self.add(queue.id, retained.message.sequence, copy);
        }
        Ok(())
    }

    fn add(&mut self, queue: QueueId, sequence: Sequence, copy: Found) {
        if self.copies.len() < MAX_COPIES {
            self.copies.insert((queue, sequence), copy);
        } else {
            self.unfinished.insert(queue);
        }
    }

    async fn finish(self, mut queues: Vec<RetentionReport>) -> Result<Trace, Problem> {
        let rank = |queue: &RetentionReport| {
            (
                !self.unfinished.contains(&queue.id),
                queue.since_ms.is_none(),
            )
        };
        sort_by(&mut queues, |a, b| {
            (rank(a), &a.name).cmp(&(rank(b), &b.name))
        });

        let unlisted = queues.len().saturating_sub(MAX_LISTED_QUEUES) as u64;
        let mut searched = Vec::new();
        for queue in queues.into_iter().take(MAX_LISTED_QUEUES) {
            let is_partial = self.unfinished.contains(&queue.id);
            searched.push(timeline::searched(queue, is_partial));
        }

        let QueueHandle { app, user, .. } = &self.handle;
        let found = self.copies.into_values().collect();
        let mut trace = Trace {
            copies: producers::attribute(app, found).await?,
            unroutable: producers::unroutable(app, user, self.id).await?,
            searched,
            unlisted,
            partial: !self.unfinished.is_empty(),
        };
        trace.sort();
        Ok(trace)
    }
}

/// Explains how a message left its queue. Otherwise adds to `absence` what was searched.
pub(in crate::messages) async fn explain_retained(
    subject: &Subject,
    mut absence: Problem,
) -> Result<Explanation, Problem> {
    let queue = &subject.queue;
    let mut sources = reports(&queue.app, &queue.user, Some(&queue.name)).await?;
    sources.retain(|source| !source.is_replaced);

    for source in sources.iter().rev() {
        let mut found = None;
        if let Some(sequence) = subject.sequence {
            found = listing::read(queue, source, sequence).await?;
        }
        if let Some(id) = GeneratedId::parse(&queue.app.node, &subject.id) {
            found = id.read(queue, source).await?;
        }
        if found.is_none() {
            let slice = ask(queue, RetainedCommand::Find(source.id, subject.id.clone())).await?;
            found = slice
                .messages
                .into_iter()
                .max_by_key(|retained| retained.left_ms);
        }

        if let Some(retained) = found {
            let message = listing::listed(source, &retained);
            return timeline::explanation(&source.name, message)
                .ok_or_else(Problem::unexpected_reply);
        }
    }

    if let Some(source) = sources.last() {
        absence.detail += &format!(
            "; the search covered {}; `packhorse message trace {}` searches all queues",
            timeline::coverage(source),
            shell_quote(&subject.id)
        );
    }
    Err(absence)
}
