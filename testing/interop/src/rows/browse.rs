//! Browsers: receivers that look at a queue and take nothing from it.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::cell::{
    Arrived, Batch, Cell, Check, MANY, PATIENCE_MS, QUIET_MS, all_counted, in_order,
};

/// A browser sees every message once and in order, including those that a consumer holds. Its outcomes have no effect,
/// so a consumer then receives every message unchanged.
pub(crate) fn browse(cell: &mut Cell<'_>) -> Check {
    const HELD: u64 = 100;
    cell.open()?;
    cell.fill(Batch::of(MANY))?;

    // With credit that the client renews by itself, for JMS ahead of the application.
    cell.browser("look", 50)?;
    let messages = cell.receive("look", MANY, "accept")?;
    in_order(&messages, 0, 1024)?;
    all_counted(&messages, 0)?;
    at_once(|| cell.receive_nothing("look"))?;
    // Once the link is closed, the broker has read the browser's outcomes.
    cell.detach("look")?;
    untouched(cell, 0)?;

    // With prefetch 0 a JMS consumer asks for one at a time, so that it too holds just as many as it was asked for.
    cell.receiver("holder", "", 0)?;
    if cell.kind.grants_credit() {
        cell.call(json!({"do": "credit", "link": "holder", "count": HELD}))?;
    }
    let messages = cell.receive("holder", HELD, "hold")?;
    in_order(&messages, 0, 1024)?;
    all_counted(&messages, 0)?;
    untouched(cell, HELD)?;

    // Browse again with a drain, whose answer marks the end of the queue.
    cell.browser("again", 0)?;
    let messages = at_once(|| drained(cell, "again", MANY))?;
    if messages.len() as u64 != MANY {
        return Err(format!("{} of {MANY} were shown", messages.len()));
    }
    in_order(&messages, 0, 1024)?;
    all_counted(&messages, 0)?;
    cell.receive_nothing("again")?;
    cell.detach("again")?;
    untouched(cell, HELD)?;

    cell.call(json!({"do": "settle", "link": "holder", "outcome": "release"}))?;
    cell.detach("holder")?;
    untouched(cell, 0)?;
    cell.receiver("in", "", 100)?;
    let messages = cell.receive("in", MANY, "accept")?;
    in_order(&messages, 0, 1024)?;
    all_counted(&messages, 0)?;
    cell.receive_nothing("in")?;
    cell.counters_at_rest(MANY)
}

/// Drains a browser that can see `available` messages, and returns them.
fn drained(cell: &mut Cell<'_>, link: &str, available: u64) -> Check<Vec<Arrived>> {
    let mut messages = Vec::new();
    if cell.kind.grants_credit() {
        cell.call(json!({"do": "credit", "link": link, "count": MANY + 100}))?;
        let first = if cell.kind.takes_credit_back_to_drain() {
            available
        } else {
            1
        };
        messages = cell.receive(link, first, "accept")?;
        cell.call(json!({"do": "drain", "link": link}))?;
    }

    messages.extend(cell.receive_within(link, MANY + 100, "accept", QUIET_MS)?);
    Ok(messages)
}

/// Checks that a browse ends promptly. Its end is silence, or for JMS the broker's answer to a drain. The JMS client
/// also ends it by timing out after a minute, which must not pass.
fn at_once<T>(end: impl FnOnce() -> Check<T>) -> Check<T> {
    let begin = Instant::now();
    let told = end()?;
    let took = begin.elapsed();
    if took < Duration::from_millis(PATIENCE_MS) {
        Ok(told)
    } else {
        Err(format!(
            "the end of what can be browsed came after {} s, by a limit of the client",
            took.as_secs()
        ))
    }
}

/// Checks that all messages are still queued and none is acknowledged. A consumer holds `held` of them.
fn untouched(cell: &Cell<'_>, held: u64) -> Check {
    cell.counters(&[
        ("ready", MANY - held),
        ("acquired", held),
        ("depth", MANY),
        ("enqueued_total", MANY),
        ("acknowledged_total", 0),
        ("dead_lettered_total", 0),
    ])
}
