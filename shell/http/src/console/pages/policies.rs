//! Policies and operator policies.

use super::table::Table;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::policies::Policy;

#[derive(Template)]
#[template(path = "policies.html")]
struct Policies<'a> {
    visit: &'a Visit,
    policies: Vec<Policy>,
    table: Table<'a>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut policies = visit
        .list_all(routes::list_policies().largest_pages())
        .await?;
    policies.retain(|policy| table.matches(&[&policy.name, &policy.vhost]));

    let content = Policies {
        visit,
        policies: table.page(policies),
        table,
    };
    Ok(Page::new("Policies", &content))
}
