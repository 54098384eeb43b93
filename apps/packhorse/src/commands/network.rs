//! The commands `bridge`, `lane` and `cluster`, and the columns that they share.

pub(crate) mod bridge;
pub(crate) mod cluster;
pub(crate) mod lane;

use crate::CommandResult;
use crate::cli::Online;
use crate::client::http::get_node_pages;
use crate::output::table::Row;
use clap::Args;
use packhorse_api::Page;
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

/// The flags of a paged list.
#[derive(Args)]
pub(crate) struct Paging {
    /// List at most N entries, from 1 to 1000
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Start after this entry
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    #[command(flatten)]
    online: Online,
}

impl Paging {
    pub(crate) fn print<P: Page>(
        &self,
        path: &str,
        filters: &[(&str, Option<&str>)],
        headings: &[&str],
        row: fn(&P::Item) -> Vec<String>,
    ) -> CommandResult {
        let mut rows = Vec::new();
        let nodes = get_node_pages(
            &self.online,
            path,
            filters,
            self.limit,
            self.after.as_deref(),
            |page: P| {
                rows.extend(page.into_items().iter().map(|item| Row::new(row(item))));
            },
        )?;
        nodes
            .table(headings, rows)
            .print_unless_json(self.online.json);
        Ok(())
    }
}

/// Appends the headings of [`PROGRESS`].
fn progress_headings(first: &[&'static str]) -> Vec<&'static str> {
    [first, &PROGRESS].concat()
}

/// Appends the cells of [`PROGRESS`].
fn with_progress(mut row: Vec<String>, progress: &Progress) -> Vec<String> {
    let last_progress = progress
        .last_progress_ms
        .map(|ms| format!("{} ago", crate::commands::tx::age(ms)));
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
fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}
