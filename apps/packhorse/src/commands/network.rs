//! The commands `bridge`, `lane` and `cluster`, and the columns that they share.

pub(crate) mod bridge;
pub(crate) mod cluster;
pub(crate) mod lane;

use crate::output::format::age;
use packhorse_api::network::Progress;
use std::time::Duration;

/// The last columns of the tables of bridges, lanes and nodes.
const PROGRESS: [&str; 7] = [
    "STATE",
    "BACKLOG",
    "MOVING",
    "SENT",
    "RECEIVED",
    "LAST PROGRESS",
    "REASON",
];

/// Appends the headings of [`PROGRESS`].
fn progress_headings(first: &[&'static str]) -> Vec<&'static str> {
    [first, &PROGRESS].concat()
}

/// Appends the cells of [`PROGRESS`].
fn with_progress(mut row: Vec<String>, progress: &Progress) -> Vec<String> {
    let last_progress = progress
        .last_progress_ms
        .map(|ms| format!("{} ago", age(ms)));
    row.extend(cells![
        progress.state,
        progress.backlog,
        progress.moving,
        progress.confirmed_total,
        progress.received_total,
        last_progress,
        progress.reason
    ]);
    row
}

#[expect(
    clippy::disallowed_methods,
    reason = "the API has no notifications, so commands poll it"
)]
pub(super) fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}
