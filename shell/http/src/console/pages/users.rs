//! Users with their roles, permissions and tokens.

use super::table::Table;
use crate::console::format::Timestamp;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::users::User;

#[derive(Template)]
#[template(path = "users.html")]
struct Users<'a> {
    visit: &'a Visit,
    users: Vec<User>,
    table: Table<'a>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut users = visit.list_all(routes::list_users().largest_pages()).await?;
    users.retain(|user| table.matches(&[&user.name]));
    let content = Users {
        visit,
        users: table.page(users),
        table,
    };
    Ok(Page::new("Users", &content))
}
