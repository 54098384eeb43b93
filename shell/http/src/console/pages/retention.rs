//! The trace of a message, a queue's retained messages, and what can be restored.

use super::table::Table;
use crate::console::format::{Number, Text, Timestamp};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::database::unless_unavailable;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::filter::NameFilter;
use packhorse_api::messages::MessagePage;
use packhorse_api::queues::Queue;
use packhorse_api::retention::{Restorable, Trace};

/// The parameters that select retained messages, in the console and in the API.
const FILTERS: [&str; 5] = ["since", "until", "outcome", "selector", "search"];
const MESSAGES: usize = 25;
const MAX_OFFERS: usize = 5;

#[derive(Template)]
#[template(path = "trace.html")]
struct Tracing<'a> {
    visit: &'a Visit,
    /// `None` until the form is submitted.
    trace: Option<Trace>,
}

pub(super) async fn trace(visit: &Visit) -> Result<Page, Problem> {
    let mut page = Tracing { visit, trace: None };
    let id = visit.query.get("id").trim();
    if !id.is_empty() {
        let request = routes::trace()
            .query("id", id)
            .optional("queue", visit.query.get("queue").trim());
        let mut trace = unless_unavailable(&visit.console.app.node, visit.get(request)).await?;
        trace.sort();
        page.trace = Some(trace);
    }
    Ok(Page::new("Trace", &page))
}

#[derive(Template)]
#[template(path = "retained.html")]
struct Retained<'a> {
    visit: &'a Visit,
    name: &'a str,
    /// `None` if the queue was deleted.
    queue: Option<Queue>,
    offers: Offers,
    /// An invalid filter fails only this part.
    messages: Result<MessagePage, Problem>,
}

impl Retained<'_> {
    fn has_predecessor(&self) -> bool {
        self.queue.is_some() && self.offers.latest.iter().any(|offer| offer.deleted)
    }

    /// Returns a bound of the period as the broker has understood it.
    fn bound(&self, name: &str) -> Option<i64> {
        self.visit.zone.resolve(self.visit.query.get(name))
    }

    /// Returns the URL of an action whose form begins with this page's filters.
    fn action_url(&self, action: &str) -> String {
        let query = &self.visit.query;
        let path = query.forward(&format!("/console/actions/{action}"), &["name"]);
        query.forward(&path, &FILTERS)
    }
}

pub(super) async fn retained(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.query.get("name");
    let query = &visit.query;
    let request = routes::browse_retained(name)
        .query("limit", &MESSAGES.to_string())
        .optional("since", &visit.zone.for_api(query.get("since")))
        .optional("until", &visit.zone.for_api(query.get("until")));
    let others = ["outcome", "selector", "search", "after"];
    let messages = visit.get(query.add_to(request, &others));

    let page = Retained {
        visit,
        name,
        queue: visit.find(routes::get_queue(name)).await?,
        offers: offers(visit, Some(name)).await,
        messages: unless_unavailable(&visit.console.app.node, messages).await,
    };
    Ok(Page::new(&format!("Retained messages of {name}"), &page))
}

#[derive(Template)]
#[template(path = "restorable.html")]
struct Removals<'a> {
    visit: &'a Visit,
    removals: Vec<Restorable>,
    table: Table<'a>,
}

pub(super) async fn restorable(visit: &Visit) -> Result<Page, Problem> {
    let request = routes::list_restorable().optional("queue", visit.query.get("name"));
    let all = unless_unavailable(&visit.console.app.node, visit.list_all(request)).await?;

    let mut table = Table::new(visit);
    let mut removals = Restorable::merge(all);
    removals.retain(|removal| table.matches(&[&removal.queue]));

    let page = Removals {
        visit,
        removals: table.page(removals),
        table,
    };
    Ok(Page::new("Restorable", &page))
}

/// The removals that a page offers to undo.
#[derive(Default)]
pub(super) struct Offers {
    pub(super) latest: Vec<Restorable>,
    /// There are further removals, which only the full list shows.
    pub(super) has_more: bool,
}

/// Returns the latest removals from one queue, or else of the queues that the page's search matches.
pub(super) async fn offers(visit: &Visit, queue: Option<&str>) -> Offers {
    if visit.is_refresh {
        return Offers::default();
    }

    // The rest of the page is still useful if this fails.
    let request = routes::list_restorable().optional("queue", queue.unwrap_or_default());
    let Ok(list) = unless_unavailable(&visit.console.app.node, visit.get(request)).await else {
        return Offers::default();
    };

    let has_next_page = list.next.is_some();
    let mut latest = list.merged();
    if queue.is_none() {
        let filter = NameFilter::new(visit.query.get("search"));
        latest.retain(|offer| offer.deleted && filter.matches(&offer.queue));
    }

    let has_more = has_next_page || latest.len() > MAX_OFFERS;
    latest.truncate(MAX_OFFERS);
    Offers { latest, has_more }
}
