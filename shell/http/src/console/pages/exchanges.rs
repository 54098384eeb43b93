//! Virtual hosts, exchanges and their bindings.

use super::table::Table;
use crate::console::client::List;
use crate::console::form::{encode, url};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_api::routing::{
    Binding, BindingPage, Exchange, ExchangePage, Route, Vhost, VhostPage,
};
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
        .list_all::<ExchangePage>("/exchanges?limit=1000")
        .await?;
    exchanges.retain(|exchange| table.matches(&[&exchange.name]));
    let mut hosts = visit.list_all::<VhostPage>("/vhosts?limit=1000").await?;
    hosts.retain(|host| table.matches(&[&host.name, &host.prefix]));
    Ok(Page::new(
        "Exchanges",
        &Exchanges {
            visit,
            exchanges: table.page(exchanges),
            hosts,
            table,
        },
    ))
}

pub(super) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let (query, path) = (
        &visit.query,
        format!("/exchanges/{}", encode(visit.query.get("name"))),
    );
    let exchange: Exchange = visit.get(&path).await?;
    let bindings = visit
        .list::<BindingPage>(&query.forward(&format!("{path}/bindings"), &["after"]))
        .await?;
    let explain = query.forward(&format!("{path}/explain"), &["key"]);
    let route = if query.get("key").is_empty() {
        None
    } else {
        Some(visit.get(&explain).await?)
    };
    Ok(Page::new(
        &exchange.name,
        &Detail {
            visit,
            exchange: &exchange,
            bindings,
            route,
        },
    ))
}
