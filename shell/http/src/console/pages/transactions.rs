//! XA branches: those in doubt, or all.

use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use serde::Deserialize;

#[derive(Deserialize)]
struct Branches {
    #[serde(rename = "transactions")]
    items: Vec<Branch>,
    next: Option<String>,
    #[serde(default)]
    unavailable_nodes: Vec<String>,
    other_nodes_error: Option<String>,
}

impl Branches {
    fn is_complete(&self) -> bool {
        self.unavailable_nodes.is_empty() && self.other_nodes_error.is_none()
    }

    fn empty_text(&self) -> &'static str {
        if self.is_complete() { "No branch is in doubt." } else { "No branch is in doubt on the nodes that answered." }
    }
}

#[derive(Deserialize)]
struct Branch {
    xid: String,
    state: String,
    in_doubt: bool,
    age_ms: u64,
    client: String,
    queues: Vec<Part>,
    decision: Option<Decision>,
}

#[derive(Deserialize)]
struct Part {
    queue: Option<String>,
    adds: u64,
    removes: u64,
}

#[derive(Deserialize)]
struct Decision {
    who: String,
    reason: String,
}

#[derive(Template)]
#[template(path = "transactions.html")]
struct Transactions<'a> {
    visit: &'a Visit,
    shows_all: bool,
    branches: Branches,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let shows_all = visit.query.get("show") == "all";
    let path = if shows_all { "/transactions" } else { "/transactions?state=in-doubt" };
    let branches = visit.get(&visit.query.forward(path, &["after"])).await?;
    Ok(Page::new("Transactions", &Transactions { visit, shows_all, branches }))
}
