//! Users with their roles and permissions.

use crate::console::client::List;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_api::users::{User, UserPage};

#[derive(Template)]
#[template(path = "users.html")]
struct Users<'a> {
    visit: &'a Visit,
    users: List<User>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let users = visit.list::<UserPage>(&visit.query.forward("/users", &["after"])).await?;
    Ok(Page::new("Users", &Users { visit, users }))
}
