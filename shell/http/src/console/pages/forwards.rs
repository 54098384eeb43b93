//! Forwarding rules.

use super::table::Table;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::routing::Forward;

#[derive(Template)]
#[template(path = "forwards.html")]
struct Forwards<'a> {
    visit: &'a Visit,
    rules: Vec<Forward>,
    table: Table<'a>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut rules = visit
        .list_all(routes::list_forwards().largest_pages())
        .await?;
    rules.retain(|rule| {
        table.matches(&[&rule.name, &rule.from]) || rule.to.iter().any(|to| table.matches(&[to]))
    });

    let content = Forwards {
        visit,
        rules: table.page(rules),
        table,
    };
    Ok(Page::new("Forwarding", &content))
}
