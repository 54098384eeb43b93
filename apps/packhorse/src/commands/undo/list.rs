//! `queue restorable`.

use super::PATH;
use crate::client::http::{Method, Reply, call};
use crate::client::options::Online;
use crate::client::url::query;
use crate::output::escape;
use crate::output::format::{quoted, utc};
use crate::output::nodes::NodeColumn;
use crate::output::table::Table;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_api::field;
use packhorse_api::nodes::{CLUSTER, items};
use packhorse_api::retention::{Restorable, RestorableList};
use serde_json::Value;

#[derive(Args)]
pub(crate) struct List {
    /// List only the removals from the queue of this name
    queue: Option<String>,
    /// List one page with at most N entries of each node, from 1 to 1000
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Start where an earlier page has ended
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    #[command(flatten)]
    online: Online,
}

impl List {
    pub(crate) fn run(&self) -> CommandResult {
        let mut nodes = NodeColumn::default();
        let mut reply = self.page(self.after.as_deref())?;
        nodes.add_page(&reply.json);

        while self.limit.is_none()
            && let Some(after) = next(&reply.json)
        {
            let page = self.page(Some(&after))?.json;
            nodes.add_page(&page);
            append(&mut reply.json, &page);
        }

        if self.online.json {
            outln!("{}", reply.json);
            return Ok(());
        }

        let after = next(&reply.json);
        print(reply.widened().decode::<RestorableList>()?.body.merged());
        if let Some(after) = after {
            let after = quoted(&after);
            errln!(
                "packhorse: there are more; continue with --after {}",
                escape(&after)
            );
        }
        Ok(())
    }

    fn page(&self, after: Option<&str>) -> Result<Reply, End> {
        let limit = self.limit.map(|limit| limit.to_string());
        let query = query(&[
            ("queue", self.queue.as_deref()),
            ("limit", limit.as_deref()),
            ("after", after),
        ]);
        call(&self.online, Method::GET, &format!("{PATH}{query}"), "")
    }
}

fn next(page: &Value) -> Option<String> {
    page[field!(RestorableList.next)].as_str().map(Into::into)
}

/// Adds a page to the earlier ones, both for the node that was asked and for its cluster.
fn append(all: &mut Value, page: &Value) {
    const REMOVALS: &str = field!(RestorableList.removals);
    const NEXT: &str = field!(RestorableList.next);

    if let Some(removals) = all[REMOVALS].as_array_mut() {
        removals.extend_from_slice(items(&page[REMOVALS]));
    }
    all[NEXT] = page[NEXT].clone();

    if let Some(cluster) = page.get(CLUSTER) {
        append(&mut all[CLUSTER], cluster);
        if cluster["complete"] == false {
            all[CLUSTER]["complete"] = false.into();
        }
    }
}

fn print(removals: Vec<Restorable>) {
    let mut table = Table::new(&[
        "QUEUE",
        "REMOVED",
        "MESSAGES",
        "AT",
        "DELETED BY",
        "KEPT UNTIL",
        "REMOVAL",
    ]);
    for found in removals {
        let what = if found.deleted { "queue" } else { "messages" };
        table.row(cells![
            found.queue,
            what,
            found.messages,
            utc(found.removed_ms),
            found.user,
            utc(found.until_ms),
            found.removal
        ]);
    }
    table.print();
}
