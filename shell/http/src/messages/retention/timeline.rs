//! Says in words what happened to a message, and what a trace could see.

use super::producers::Found;
use crate::messages::sentences::{duration, finding, quoted, shell_quote};
use crate::node::wall_ms;
use crate::values::{format_time, text_of};
use packhorse_api::messages::{Explanation, Message, MessageFields};
use packhorse_api::retention::{Retained, SearchedQueue, TraceEvent, TracedCopy};
use packhorse_broker::{MessageReport, RetentionReport};
use serde_json::Value;

const REPLAY_MARK: &str = "x-opt-packhorse-replayed";

pub(super) fn copy(
    queue: &RetentionReport,
    report: &MessageReport,
    message: Message,
    arrived_ms: i64,
) -> Found {
    let content = message.content();
    let mut timeline = Vec::new();
    let mut add = |at_ms, text| timeline.push(TraceEvent { at_ms, text });

    let mut arrival_index = 0;
    if let Some(created_ms @ 1..) = content.creation_time {
        add(Some(created_ms), "created, by the producer's clock".into());
        arrival_index += 1;
    }
    if let Some(restoration) = report.restoration() {
        let mut removal = outcome_text(&restoration.outcome);
        if !restoration.user.is_empty() {
            removal += &format!(" by user {}", quoted(&restoration.user));
        }
        add(
            Some(restoration.arrived_ms.cast_signed()),
            arrival(&content),
        );
        add(Some(restoration.removed_ms.cast_signed()), removal);
        add(
            Some(restoration.restored_ms.cast_signed()),
            "restored".into(),
        );
    } else {
        add(Some(arrived_ms), arrival(&content));
    }

    if let Some(holder) = &message.holder {
        let consumer = match (&holder.container, &holder.user) {
            (Some(client), Some(user)) => {
                format!("consumer {}, user {}", quoted(client), quoted(user))
            }
            _ => "a consumer".into(),
        };
        let delivered_ms = wall_ms().saturating_sub_unsigned(holder.held_ms);
        add(
            Some(delivered_ms),
            format!("delivered to {consumer}, on link {}", holder.link),
        );
    }
    match &message.retained {
        Some(retained) => add(Some(retained.left_ms), departure(retained)),
        None => add(None, present_state(&message, &content)),
    }

    let copy = TracedCopy {
        queue: queue.name.clone(),
        node: None,
        deleted: queue.is_deleted,
        sequence: message.sequence,
        message_id: content.message_id.as_ref().map(id_text),
        correlation_id: content.correlation_id.as_ref().map(id_text),
        state: message.state,
        arrived_ms,
        retained: message.retained,
        producer: None,
        timeline,
    };
    Found {
        copy,
        arrival: arrival_index,
        producer: report.head.producer(),
    }
}

fn id_text(id: &Value) -> String {
    format!("{:.300}", text_of(id.get("base64").unwrap_or(id)))
}

fn arrival(content: &MessageFields) -> String {
    let mut text = String::from("arrived");
    if let Some(letter) = &content.dead_letter {
        text += &format!(
            " as a dead letter ({}) from queue {}",
            letter.reason,
            quoted(&letter.origin)
        );
    }

    let mut maps = content.annotations.iter().chain(&content.properties);
    if let Some(operation) = maps.find_map(|map| map.get(REPLAY_MARK)) {
        text += &format!(", replayed by operation {}", quoted(&text_of(operation)));
    }
    text
}

fn present_state(message: &Message, content: &MessageFields) -> String {
    let state = match message.state.as_str() {
        "ready" => "waiting, ready for a consumer",
        "acquired" => "unacknowledged",
        "staged" => "sent, but not yet committed or durable",
        "removing" => "acknowledged in a transaction that has not completed",
        "moving" => "moving to another queue or broker",
        other => other,
    };
    let due = message
        .due_in_ms
        .map(|ms| format!(", due in {}", duration(ms)))
        .unwrap_or_default();
    format!(
        "{state}{due}; earlier deliveries {}",
        content.delivery_count.unwrap_or(0)
    )
}

fn outcome_text(outcome: &str) -> String {
    match outcome {
        "acknowledged" | "dead-lettered" | "moved" | "forwarded" | "purged" => outcome.into(),
        reason => format!("discarded ({reason})"),
    }
}

fn departure(retained: &Retained) -> String {
    let mut text = outcome_text(&retained.outcome);
    if let Some(reason) = &retained.reason {
        text += &format!(" ({reason})");
    }
    if let Some(target) = &retained.target {
        text += &format!(" to {}", quoted(target));
    } else if retained.reason.is_some() {
        text += " through its dead-letter exchange";
    }

    let mut separator = " by";
    for (noun, name) in [("consumer", &retained.consumer), ("user", &retained.user)] {
        if let Some(name) = name {
            text += &format!("{separator} {noun} {}", quoted(name));
            separator = ",";
        }
    }
    text += &format!(", delivery count {}", retained.deliveries);
    if retained.reason.is_some() && retained.target.is_none() {
        text += "; the queue had no dead-letter exchange to keep it";
    }
    text
}

/// Returns `None` unless the message is a retained one.
pub(super) fn explanation(queue: &str, message: Message) -> Option<Explanation> {
    let retained = message.retained.as_ref()?;
    let why = format!(
        "Message {} left queue {} at {}: it was {}",
        message.sequence,
        quoted(queue),
        format_time(retained.left_ms),
        departure(retained)
    );
    let remedy = if retained.restorable {
        format!(
            "bring it back with `packhorse queue restore {}`",
            shell_quote(queue)
        )
    } else {
        "to send it again, see `packhorse queue replay --help`".into()
    };

    let main = finding(&retained.outcome, false, why, &remedy);
    Some(Explanation {
        queue: queue.into(),
        main,
        also: Vec::new(),
        consumers: Vec::new(),
        message: Some(message),
    })
}

pub(super) fn coverage(queue: &RetentionReport) -> String {
    match (queue.since_ms.map(format_time), queue.is_deleted) {
        (Some(since), false) => {
            format!("waiting messages, and persistent ones that left since {since}")
        }
        (Some(since), true) => {
            format!("persistent messages that left this deleted queue since {since}")
        }
        (None, true) => "the messages that were deleted with this queue".into(),
        (None, false) if queue.messages > 0 => {
            "waiting messages, and those that are still kept (no retention now)".into()
        }
        (None, false) => "waiting messages only (no retention)".into(),
    }
}

pub(super) fn searched(queue: RetentionReport, partial: bool) -> SearchedQueue {
    let limit = if partial { "only a part of: " } else { "" };
    SearchedQueue {
        coverage: format!("{limit}{}", coverage(&queue)),
        queue: queue.name,
        node: None,
        deleted: queue.is_deleted,
        since_ms: queue.since_ms,
        partial,
    }
}
