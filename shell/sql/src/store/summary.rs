//! A row of the table `page`.

use super::message::Message;
use crate::codec::Hex;
use bytes::Bytes;
use packhorse_model::{QueueId, Sequence};
use packhorse_store::{OriginRun, RecoveredPage, Run, Summary};
use serde::{Deserialize, Serialize};

/// A queue, and the first sequence number that a page covers.
pub(super) type PageKey = (u64, Sequence);

/// Describes all messages in the range of a page.
#[derive(Serialize, Deserialize)]
pub(super) struct PageSummary {
    pub(super) key: PageKey,
    /// Half-open ranges.
    sequences: Vec<(Sequence, Sequence)>,
    /// Each level with its [`stored_fields`].
    levels: Vec<(u8, [u64; 9])>,
    /// The first sequence number, count, first number at the origin, and route of each run.
    origins: Vec<(Sequence, u64, Sequence, Hex<Bytes>)>,
}

/// Returns the fields of a summary in their stored order.
fn stored_fields(summary: &mut Summary) -> [&mut u64; 9] {
    let Summary {
        first,
        last,
        count,
        bytes,
        arrived_ms,
        expires_ms,
        delayed,
        first_due_ms,
        last_due_ms,
        ..
    } = summary;
    [
        first,
        last,
        count,
        bytes,
        arrived_ms,
        expires_ms,
        delayed,
        first_due_ms,
        last_due_ms,
    ]
}

/// Returns a page of those messages that are pageable.
pub(super) fn page_of(queue: QueueId, messages: &[Message]) -> RecoveredPage {
    let mut page = RecoveredPage::new(queue);
    for Message { entry, .. } in messages.iter().filter(|message| message.is_pageable()) {
        page.push(entry.key.sequence, &entry.head, entry.content.length());
    }
    page
}

impl PageSummary {
    /// Summarizes the messages of a page. Returns `None` if there are none, or if one is not
    /// pageable and recovery must therefore read the rows.
    pub(super) fn new(key: PageKey, messages: &[Message]) -> Option<PageSummary> {
        let (queue, _) = key;
        let page = page_of(QueueId(queue), messages);
        if messages.is_empty() || page.count() != messages.len() as u64 {
            return None;
        }

        let mut origins = Vec::new();
        for run in messages.iter().filter_map(Message::origin) {
            run.append_to(&mut origins);
        }

        let sequences = page.sequences.iter().map(|range| (range.start, range.end));
        let levels = page.levels.into_iter().map(|mut summary| {
            let values = stored_fields(&mut summary).map(|field| *field);
            (summary.level, values)
        });
        let origins = origins
            .into_iter()
            .map(|run| (run.first, run.count, run.value, Hex(run.tag)));
        Some(PageSummary {
            key,
            sequences: sequences.collect(),
            levels: levels.collect(),
            origins: origins.collect(),
        })
    }

    pub(super) fn origins(&self) -> impl Iterator<Item = OriginRun> {
        self.origins
            .iter()
            .cloned()
            .map(|(first, count, value, Hex(tag))| Run {
                first,
                count,
                value,
                tag,
            })
    }

    pub(super) fn into_page(self) -> RecoveredPage {
        let mut page = RecoveredPage::new(QueueId(self.key.0));
        page.sequences = self
            .sequences
            .into_iter()
            .map(|(start, end)| start..end)
            .collect();

        let levels = self.levels.into_iter().map(|(level, values)| {
            let mut summary = Summary::new(level);
            for (field, value) in stored_fields(&mut summary).into_iter().zip(values) {
                *field = value;
            }
            summary
        });
        page.levels = levels.collect();
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_of_schema_version_7_keeps_its_meaning() {
        let row = r#"{"key": [1, 0], "sequences": [[2, 4], [8, 9]], "levels": [[4, [2, 8, 3, 90, 10, 40, 1, 20, 30]]],
                      "origins": [[2, 1, 77, "\\x61"]]}"#;
        let summary: PageSummary = serde_json::from_str(row).unwrap();
        assert!(summary.origins().eq([Run::single(2, 77, Bytes::from("a"))]));
        let page = summary.into_page();
        let level = page.levels[0];
        assert_eq!(
            (page.queue, page.sequences, level.level),
            (QueueId(1), vec![2..4, 8..9], 4)
        );
        assert_eq!(
            [
                level.first,
                level.last,
                level.count,
                level.bytes,
                level.delayed
            ],
            [2, 8, 3, 90, 1]
        );
        assert_eq!(
            [
                level.arrived_ms,
                level.first_due_ms,
                level.last_due_ms,
                level.expires_ms
            ],
            [10, 20, 30, 40]
        );
    }
}
