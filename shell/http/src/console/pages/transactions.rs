//! XA branches: those in doubt, or all.

use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_api::transactions::TransactionPage;

#[derive(Template)]
#[template(path = "transactions.html")]
struct Transactions<'a> {
    visit: &'a Visit,
    shows_all: bool,
    branches: TransactionPage,
}

impl Transactions<'_> {
    fn empty_text(&self) -> &'static str {
        let is_complete = self.branches.unavailable_nodes.is_none()
            && self.branches.other_nodes_error.is_none()
            && self.visit.unknown_nodes().is_empty();
        if is_complete { "No branch is in doubt." } else { "No branch is in doubt on the nodes that answered." }
    }
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let shows_all = visit.query.get("show") == "all";
    let path = if shows_all { "/transactions" } else { "/transactions?state=in-doubt" };
    let branches = visit.get(&visit.query.forward(path, &["after"])).await?;
    Ok(Page::new("Transactions", &Transactions { visit, shows_all, branches }))
}
