//! Connections and their links.

use super::table::Table;
use crate::console::client::List;
use crate::console::form::{encode, url};
use crate::console::format::Number;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_api::clients::{Connection, ConnectionPage, Link, LinkPage};
use packhorse_model::sort_by_key;

#[derive(Template)]
#[template(path = "connections.html")]
struct Connections<'a> {
    visit: &'a Visit,
    connections: Vec<Connection>,
    table: Table<'a>,
}

#[derive(Template)]
#[template(path = "connection.html")]
struct Detail<'a> {
    visit: &'a Visit,
    connection: Connection,
    links: List<Link>,
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut all = visit.list_all::<ConnectionPage>("/connections?limit=1000").await?;
    all.retain(|one| table.matches(&[&one.client.container, &one.client.peer, &one.client.user]));
    sort_by_key(&mut all, |one| !one.blocked.blocked);
    Ok(Page::new("Connections", &Connections { visit, connections: table.page(all), table }))
}

pub(super) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let id = visit.query.get("id");
    let connection = visit.get(&format!("/connections/{}", encode(id))).await?;
    let links =
        visit.list::<LinkPage>(&url("/links", &[("connection", id), ("after", visit.query.get("after"))])).await?;
    Ok(Page::new(&format!("Connection {id}"), &Detail { visit, connection, links }))
}
