//! A queue whose producer and consumer are on different nodes of a cluster.

use serde_json::json;

use crate::cell::{Batch, Cell, Check, in_order};

/// The consumer grants one credit and drains it at once, as JMS `receiveNoWait` does without prefetch.
pub(crate) fn polling(cell: &mut Cell<'_>) -> Check {
    const MESSAGES: u64 = 20;
    /// A poll that precedes the connection between the nodes finds nothing.
    const MAX_POLLS: u64 = 600;
    cell.broker.join("a", None)?;
    let mut other = cell.broker.another()?;
    other.join("b", Some(cell.broker.amqp()))?;
    cell.open()?;
    cell.fill(Batch::of(MESSAGES))?;
    cell.call(json!({"do": "close", "connection": "c"}))?;

    cell.connect(other.amqp(), None)?;
    cell.call(json!({"do": "session", "connection": "c", "session": "s"}))?;
    cell.receiver("in", "", 0)?;
    for _ in 0..MAX_POLLS {
        cell.call(json!({"do": "drain", "link": "in"}))?;
        let queue = other.get(&format!("/api/v1/queues/{}", cell.queue))?;
        if queue.is_some_and(|(_, queue)| queue["acquired"] == MESSAGES) {
            in_order(&cell.receive("in", MESSAGES, "accept")?, 0, 1024)?;
            cell.call(json!({"do": "close", "connection": "c"}))?;
            return cell.counters(&[("depth", 0)]);
        }
        packhorse_test_support::pause(std::time::Duration::from_millis(100));
    }

    Err(format!(
        "{MAX_POLLS} polls did not fetch {MESSAGES} messages\n{}",
        other.log_tail()
    ))
}
