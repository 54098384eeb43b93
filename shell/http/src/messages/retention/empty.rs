//! Names the likely cause when a replay or a listing finds no retained message.

use super::selection::Selection;
use crate::messages::QueueHandle;
use crate::nodes::{self, Nodes};
use crate::values::{count_messages, format_time};
use packhorse_api::queues::Queue;
use serde_json::Value;

const ONLY_PERSISTENT: &str = "non-persistent messages are never retained, and some clients send \
    those by default, as pika does without delivery_mode=2";

/// What was looked for.
#[derive(Clone, Copy)]
pub(crate) struct Question {
    since_ms: Option<i64>,
    until_ms: Option<i64>,
    /// There are other conditions than the period.
    pub(super) has_conditions: bool,
    /// Only this node's messages were looked at.
    pub(super) is_for_one_node: bool,
    pub(super) is_for_deleted: bool,
}

impl Question {
    pub(super) fn new(selection: &Selection) -> Question {
        Question {
            since_ms: selection.range.since_ms,
            until_ms: selection.range.until_ms,
            has_conditions: !selection.outcomes.is_empty() || selection.filter.reads_content(),
            is_for_one_node: false,
            is_for_deleted: false,
        }
    }

    /// Says why nothing was found, from what the user may know of the queue.
    pub(crate) async fn explain(self, queue: &QueueHandle) -> String {
        let on_all = !self.is_for_one_node;
        if !self.is_for_deleted
            && let Ok(nodes) = Nodes::list(&queue.app, &queue.user).await
            && let Some(queue) = nodes::queue(&nodes, &queue.name, on_all).await
        {
            return self.causes(&queue).join("; ");
        }

        "the deleted queue has no retained message that matches; it kept the persistent messages \
         that left while it had retention, and those that an operator removed"
            .into()
    }

    /// Returns the causes for which there is evidence. The most likely comes first.
    fn causes(self, queue: &Queue) -> Vec<String> {
        let retained = queue.retained.unwrap_or(0);
        let Some(start_ms) = queue.retained_since_ms else {
            let mut causes = vec![why_off(queue)];
            if retained > 0 {
                causes.push(self.mismatch(retained));
            }
            return causes;
        };

        let start = format_time(start_ms);
        if self.until_ms.is_some_and(|until_ms| until_ms < start_ms) {
            return vec![format!(
                "the period ends before {start}, and retention reaches back only to then"
            )];
        }

        let mut causes = Vec::new();
        if retained > 0 {
            causes.push(self.mismatch(retained));
        }

        let unretained = queue.unretained_total.unwrap_or(0);
        if unretained > 0 {
            let count = count_messages(unretained);
            causes.push(format!(
                "{count} left the queue without being persistent: {ONLY_PERSISTENT}"
            ));
        }

        if causes.is_empty() {
            return why_unused(queue, &start);
        }
        if self.since_ms.is_some_and(|since_ms| since_ms < start_ms) {
            causes.push(format!("retention reaches back only to {start}"));
        }
        causes
    }

    fn mismatch(self, retained: u64) -> String {
        let has_period = self.since_ms.is_some() || self.until_ms.is_some();
        let none = match (has_period, self.has_conditions) {
            (true, true) => "none that left in this period matches the conditions",
            (true, false) => "none of them left in this period",
            (false, true) => "none matches the conditions",
            (false, false) => "none was selected",
        };
        format!("the queue retains {}, but {none}", count_messages(retained))
    }
}

fn why_off(queue: &Queue) -> String {
    let name = &queue.name;
    let retain_ms = queue.settings.0.get("retain_ms").and_then(Value::as_u64);
    if retain_ms.is_some_and(|ms| ms > 0) {
        return format!(
            "queue {name:?} retains nothing despite retain_ms, because it is temporary, not durable, \
             or one of the broker's own"
        );
    }
    format!(
        "queue {name:?} has no retention; `packhorse queue update --retain` keeps its messages from \
         now on"
    )
}

/// Explains a queue that has retention, but has neither kept nor passed over a message.
fn why_unused(queue: &Queue, start: &str) -> Vec<String> {
    let counts = &queue.counts;
    let left = counts.acknowledged_total
        + counts.dead_lettered_total
        + counts.expired_total
        + counts.purged_total;

    let mut causes = vec![format!(
        "retention reaches back only to {start}, and has no message from since then"
    )];
    if counts.depth > 0 {
        causes.push(format!(
            "the queue still has {}, and a message is retained only when it leaves",
            count_messages(counts.depth)
        ));
    }
    if left > 0 {
        causes.push(
            "those that have left did so earlier, were erased, or were not persistent".into(),
        );
    } else if counts.depth == 0 {
        // The count of such messages does not survive a restart.
        causes.push(ONLY_PERSISTENT.into());
    }
    causes
}
