//! Decides how a job ends, and says what it has left out. A job that lacks messages has failed.

use super::to_broker_ms;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{JobEnd, JobFilter, JobKind, JobRecord, ListLosses};
use packhorse_engine::retained::{ListReport, Loss, LossCause};

/// How far two conversions of one broker time may differ.
const ROUNDING_MS: u64 = 2;

/// Returns what the lists of a restore have lost of the messages that left in its period.
pub(crate) fn losses_in_period(
    cx: &Context,
    lists: &[&ListReport],
    filter: &JobFilter,
) -> Vec<ListLosses> {
    let since_ms = filter.since_ms.map_or(0, |at_ms| to_broker_ms(cx, at_ms));
    let until_ms = filter
        .until_ms
        .map_or(u64::MAX, |at_ms| to_broker_ms(cx, at_ms));
    let is_in_period =
        |loss: &&Loss| since_ms <= loss.newest_ms + ROUNDING_MS && loss.oldest_ms <= until_ms;

    let mut all = Vec::new();
    for list in lists {
        let losses = Vec::from_iter(list.losses.iter().filter(is_in_period).copied());
        if !losses.is_empty() {
            all.push(ListLosses {
                list: list.queue,
                losses,
            });
        }
    }
    all
}

/// Returns whether a job has told its operator of its losses, and of all that they concern.
pub(super) fn has_reported_losses(record: &JobRecord) -> bool {
    record.target.is_some()
        && record.end != Some(JobEnd::Canceled)
        && record.filter.selector.is_none()
        && record.filter.outcomes.is_empty()
}

/// Ends a job.
pub(super) fn conclude(record: &mut JobRecord, mut end: JobEnd) {
    let is_complete = end == JobEnd::Done && record.target.is_some();
    let mut missing = describe_losses(record);

    let unread = record.total.saturating_sub(record.messages);
    if is_complete && unread > 0 && record.skipped_nodes.is_empty() {
        missing.push(format!(
            "{} damaged, or no longer retained when their turn came",
            count_were(unread)
        ));
    }
    // A restore that has skipped a node may have left messages there.
    for node in std::mem::take(&mut record.skipped_nodes) {
        missing.push(format!(
            "node {node} did not answer; repeat the restore when it is back"
        ));
    }

    if is_complete && !missing.is_empty() && !matches!(record.kind, JobKind::Handover(_)) {
        end = JobEnd::Failed(missing.join("; "));
    } else {
        record.notes.append(&mut missing);
    }

    let notes = describe_exceptions(record);
    record.notes.extend(notes);
    record.end = Some(end);
}

fn describe_losses(record: &JobRecord) -> Vec<String> {
    let is_selective = record.filter.selector.is_some() || !record.filter.outcomes.is_empty();
    let bound = if is_selective { "up to " } else { "" };

    let mut texts = Vec::new();
    for (cause, why) in [
        (
            LossCause::LowDisk,
            "they were dropped when the disk ran low",
        ),
        (
            LossCause::Restart,
            "they were not persistent, and the broker has restarted",
        ),
    ] {
        let losses = record
            .extension
            .0
            .losses
            .iter()
            .flat_map(|list| &list.losses);
        let messages: u64 = losses
            .filter(|loss| loss.cause == cause)
            .map(|loss| loss.messages)
            .sum();
        if messages > 0 {
            texts.push(format!(
                "{bound}{} cannot be restored, because {why}",
                count(messages)
            ));
        }
    }
    texts
}

/// Names the messages that were treated differently from the others.
fn describe_exceptions(record: &JobRecord) -> Vec<String> {
    let extension = &record.extension.0;
    let mut texts = Vec::new();

    if extension.skipped > 0 {
        texts.push(format!(
            "{} skipped, because copies from an earlier replay are still in queue \"{}\"; --again copies them too",
            count_were(extension.skipped), record.to
        ));
    }
    if extension.expired > 0 {
        texts.push(format!(
            "{} had expired, and will take the queue's route for expired messages",
            count(extension.expired)
        ));
    }
    if extension.renewed > 0 {
        texts.push(format!(
            "{} had expired; the queue would discard them, so they return without their old time to live",
            count(extension.renewed)
        ));
    }
    texts
}

fn count(messages: u64) -> String {
    let noun = if messages == 1 { "message" } else { "messages" };
    format!("{messages} {noun}")
}

fn count_were(messages: u64) -> String {
    let verb = if messages == 1 { "was" } else { "were" };
    format!("{} {verb}", count(messages))
}
