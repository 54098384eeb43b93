//! Reads the paged lists of the management API.

use crate::client::http::{Method, Reply, fetch};
use crate::client::options::Online;
use crate::client::url::query;
use crate::output::escape;
use crate::output::format::quoted;
use crate::output::nodes::NodeColumn;
use crate::output::table::Row;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_api::Page;

/// The largest page that the API serves.
const MAX_PAGE: u32 = 1000;

/// Calls `show` for each page of a list. With `--limit` or `--json` there is only one page.
pub(crate) fn get_pages<P: Page>(
    online: &Online,
    path: &str,
    filters: &[(&str, Option<&str>)],
    limit: Option<u32>,
    after: Option<&str>,
    show: impl FnMut(P),
) -> CommandResult {
    get_node_pages(online, path, filters, limit, after, show).map(drop)
}

/// Like [`get_pages`], and returns what the pages say about the nodes of a cluster.
pub(crate) fn get_node_pages<P: Page>(
    online: &Online,
    path: &str,
    filters: &[(&str, Option<&str>)],
    limit: Option<u32>,
    after: Option<&str>,
    mut show: impl FnMut(P),
) -> Result<NodeColumn, End> {
    let mut visit = |reply: Reply| {
        let page = reply.decode::<P>()?.body;
        let next = page.next().map(Into::into);
        show(page);
        Ok(next)
    };
    visit_pages(online, path, filters, limit, after, &mut visit)
}

/// `visit` returns the `after` value of the next page.
fn visit_pages(
    online: &Online,
    path: &str,
    filters: &[(&str, Option<&str>)],
    limit: Option<u32>,
    after: Option<&str>,
    visit: &mut dyn FnMut(Reply) -> Result<Option<String>, End>,
) -> Result<NodeColumn, End> {
    let mut column = NodeColumn::default();
    let size = match limit {
        Some(limit) => Some(limit.to_string()),
        None if online.json => None,
        None => Some(MAX_PAGE.to_string()),
    };
    let mut after = after.map(str::to_string);

    loop {
        let paging = [("limit", size.as_deref()), ("after", after.as_deref())];
        let query = query(&[filters, &paging].concat());
        let Some(reply) = fetch(online, &Method::GET, &format!("{path}{query}"), "")? else {
            return Ok(column);
        };

        let reply = reply.widened();
        column.add_page(&reply.json);
        after = visit(reply)?;
        let Some(after) = &after else {
            return Ok(column);
        };
        if limit.is_some() {
            errln!(
                "packhorse: there are more; continue with --after {}",
                escape(&quoted(after))
            );
            return Ok(column);
        }
    }
}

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
