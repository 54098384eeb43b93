//! Virtual hosts, exchanges and their bindings.

use super::table::Table;
use crate::console::client::List;
use crate::console::form::url;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::routing::{Binding, Exchange, Route, Vhost};
use serde_json::json;

#[derive(Template)]
#[template(path = "exchanges.html")]
struct Exchanges<'a> {
    visit: &'a Visit,
    exchanges: Vec<Exchange>,
    hosts: Vec<Vhost>,
    table: Table<'a>,
}

#[derive(Template)]
#[template(path = "exchange.html")]
struct Detail<'a> {
    visit: &'a Visit,
    exchange: &'a Exchange,
    bindings: List<Binding>,
    route: Option<Route>,
}

impl Detail<'_> {
    fn unbind_url(&self, binding: &Binding) -> String {
        url(
            "/console/actions/unbind",
            &[
                ("name", &self.exchange.name),
                ("binding", &json!(binding).to_string()),
            ],
        )
    }
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut exchanges = visit
        .list_all(routes::list_exchanges().largest_pages())
        .await?;
    exchanges.retain(|exchange| table.matches(&[&exchange.name]));

    let mut hosts = visit
        .list_all(routes::list_vhosts().largest_pages())
        .await?;
    hosts.retain(|host| table.matches(&[&host.name, &host.prefix]));

    let content = Exchanges {
        visit,
        exchanges: table.page(exchanges),
        hosts,
        table,
    };
    Ok(Page::new("Exchanges", &content))
}

pub(super) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let query = &visit.query;
    let name = query.get("name");
    let exchange = visit.get(routes::get_exchange(name)).await?;
    let request = routes::list_bindings(name).optional("after", query.get("after"));
    let bindings = visit.list(request).await?;

    let key = query.get("key");
    let route = if key.is_empty() {
        None
    } else {
        let request = routes::explain_route(name).query("key", key);
        Some(visit.get(request).await?)
    };
    let content = Detail {
        visit,
        exchange: &exchange,
        bindings,
        route,
    };
    Ok(Page::new(&exchange.name, &content))
}
