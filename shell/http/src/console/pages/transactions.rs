//! XA branches: those in doubt, or all.

use super::table::Table;
use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::transactions::TransactionPage;

#[derive(Template)]
#[template(path = "transactions.html")]
struct Transactions<'a> {
    visit: &'a Visit,
    shows_all: bool,
    branches: TransactionPage,
    table: Table<'a>,
}

impl Transactions<'_> {
    fn empty_text(&self) -> &'static str {
        let is_complete = self.branches.unavailable_nodes.is_none()
            && self.branches.other_nodes_error.is_none()
            && self.visit.unknown_nodes().is_empty();
        if is_complete {
            "No branch is in doubt."
        } else {
            "No branch is in doubt on the nodes that answered."
        }
    }
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let shows_all = visit.query.get("show") == "all";
    let mut request = routes::list_transactions().largest_pages();
    if !shows_all {
        request = request.query("state", "in-doubt");
    }

    let mut branches = visit.get(request.clone()).await?;
    while let Some(after) = branches.next {
        let page = visit.get(request.clone().optional("after", &after)).await?;
        branches.transactions.extend(page.transactions);
        branches.next = page.next;
        branches.unavailable_nodes = branches.unavailable_nodes.or(page.unavailable_nodes);
        branches.other_nodes_error = branches.other_nodes_error.or(page.other_nodes_error);
    }

    let mut table = Table::new(visit);
    branches.transactions.retain(|branch| {
        let queues = branch.queues.iter().flat_map(|part| &part.queue);
        queues
            .chain(&branch.xid)
            .chain([&branch.client])
            .any(|text| table.matches(&[text]))
    });
    branches.transactions =
        table.sorted_page(branches.transactions, |branch, column| match column {
            "age" => branch.age_ms,
            "work" => branch.adds + branch.removes,
            _ => 0,
        });

    let content = Transactions {
        visit,
        shows_all,
        branches,
        table,
    };
    Ok(Page::new("Transactions", &content))
}
