//! Connections and their links.

use super::table::Table;
use crate::console::client::List;
use crate::console::format::{Number, amounts};
use crate::console::layout::Page;
use crate::console::meters::{self, Rates};
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::clients::{Connection, Link};
use packhorse_model::{SortedMap, sort_by};
use std::time::Instant;

#[derive(Template)]
#[template(path = "connections.html")]
struct Connections<'a> {
    visit: &'a Visit,
    connections: Vec<(Connection, Rates)>,
    table: Table<'a>,
}

#[derive(Template)]
#[template(path = "connection.html")]
struct Detail<'a> {
    visit: &'a Visit,
    connection: Connection,
    rates: [String; 2],
    links: List<Link>,
    /// Empty, because only a queue's page compares consumers.
    link_rates: SortedMap<String, String>,
    table: Table<'a>,
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut all = visit
        .list_all(routes::list_connections().largest_pages())
        .await?;
    all.retain(|connection| {
        table.matches(&[
            &connection.client.container,
            &connection.client.peer,
            &connection.client.user,
            &connection.protocol,
        ])
    });
    if table.sort == "name" {
        sort_by(&mut all, |a, b| a.client.container.cmp(&b.client.container));
    }

    let rates = Vec::from_iter(all.iter().map(|connection| rates(visit, connection)));
    let connections = table.sorted_page(
        all.into_iter().zip(rates).collect(),
        |(connection, rates), column| match column {
            "" => connection.blocked.blocked.into(),
            "links" => connection.links,
            "age" => connection.age_ms,
            _ => meters::rank(*rates, column),
        },
    );
    let content = Connections {
        visit,
        connections,
        table,
    };
    Ok(Page::new("Connections", &content))
}

fn rates(visit: &Visit, connection: &Connection) -> Rates {
    visit.console.connection_meters.read(
        connection.id.clone(),
        [connection.published_total, connection.delivered_total],
        Instant::now(),
    )
}

/// Returns a page of the links that a filter of the API selects.
pub(super) async fn links(
    visit: &Visit,
    table: &mut Table<'_>,
    filter: &'static str,
    value: &str,
) -> Result<List<Link>, Problem> {
    let request = routes::list_links().largest_pages().optional(filter, value);
    let all = visit.list_all(request).await?;
    let items = table.sorted_page(all, |link, column| match column {
        "credit" => link.credit,
        "unacknowledged" => link.unsettled,
        _ => link.blocked.blocked.into(),
    });
    Ok(List {
        items,
        next: table.next(),
    })
}

pub(super) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let id = visit.query.get("id");
    let mut table = Table::new(visit);
    let connection = visit.get(routes::get_connection(id)).await?;
    let rates = amounts(&rates(visit, &connection));
    let links = links(visit, &mut table, "connection", id).await?;
    let content = Detail {
        visit,
        connection,
        rates,
        links,
        link_rates: SortedMap::new(),
        table,
    };
    Ok(Page::new(&format!("Connection {id}"), &content))
}
