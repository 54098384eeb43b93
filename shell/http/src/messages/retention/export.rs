//! Reads retained messages for an export.

use super::listing::{Position, outcome, resume_at};
use super::selection::{RetainedConditions, Selection};
use super::{CLOCK_MARGIN_MS, ask, require_reports};
use crate::messages::transfer::Line;
use crate::messages::{MAX_MESSAGE_BYTES, QueueHandle};
use crate::node::wall_ms;
use crate::problem::Problem;
use crate::request::Parameters;
use packhorse_api::messages::Message;
use packhorse_api::{field, to_json};
use packhorse_broker::{RetainedCommand, RetentionReport};
use packhorse_model::Sequence;
use std::collections::VecDeque;

/// A queue whose messages are still to be read, and where they begin.
struct Unread {
    source: RetentionReport,
    from: Sequence,
}

pub(in crate::messages) struct RetainedExport {
    selection: Selection,
    unread: VecDeque<Unread>,
}

impl RetainedExport {
    pub(in crate::messages) async fn begin(
        queue: &QueueHandle,
        query: &Parameters,
    ) -> Result<RetainedExport, Problem> {
        let mut selection = RetainedConditions::from_query(query)?.parse()?;
        let after = query.given("after");
        let after = after.map(|text| Position::parse("after", text));
        let after = after.transpose()?;

        // Without an end, the export could follow a busy queue forever.
        let range = &mut selection.range;
        let until_ms = range.until_ms.unwrap_or(i64::MAX);
        range.until_ms = Some(until_ms.min(wall_ms() + CLOCK_MARGIN_MS));
        range.content_bytes = MAX_MESSAGE_BYTES;

        let mut unread = VecDeque::new();
        for source in require_reports(queue).await? {
            if !source.is_replaced
                && let Some(from) = resume_at(after, &source)
            {
                unread.push_back(Unread { source, from });
            }
        }
        Ok(RetainedExport { selection, unread })
    }

    pub(in crate::messages) fn is_exhausted(&self) -> bool {
        self.unread.is_empty()
    }

    /// Reads the next slice.
    pub(in crate::messages) async fn read(
        &mut self,
        queue: &QueueHandle,
    ) -> Result<Vec<Line>, Problem> {
        let Some(Unread { source, from }) = self.unread.pop_front() else {
            return Ok(Vec::new());
        };

        let mut range = self.selection.range.clone();
        range.from = from;
        let slice = ask(queue, RetainedCommand::Scan(source.id, range)).await?;

        let mut lines = Vec::new();
        for retained in &slice.messages {
            let message = &retained.message;
            let may_match = message.content.is_none() && self.selection.has_outcome(retained);
            if !may_match && !self.selection.matches(retained) {
                continue;
            }

            let mut line = Line::of(message);
            line.sequence = Position::new(&source, message.sequence).to_string();
            if let Some(object) = &mut line.object {
                object[field!(Message.sequence)] = line.sequence.clone().into();
                object[field!(Message.retained)] = to_json(&outcome(retained));
            }
            lines.push(line);
        }

        if let Some(from) = slice.next {
            self.unread.push_front(Unread { source, from });
        }
        Ok(lines)
    }
}
