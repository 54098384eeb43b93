//! The trace of a message, a queue's retained messages, and the offers to undo a removal.

use crate::console::client::List;
use crate::console::format::{Number, Text, Timestamp};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::database::unless_unavailable;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::filter::NameFilter;
use packhorse_api::messages::Message;
use packhorse_api::queues::Queue;
use packhorse_api::retention::{Restorable, RestorableList, Trace};

/// The parameters that select retained messages, in the console and in the API.
const FILTERS: [&str; 4] = ["since", "until", "outcome", "selector"];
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
    offers: Vec<Restorable>,
    /// An invalid filter fails only this part.
    messages: Result<List<Message>, Problem>,
}

impl Retained<'_> {
    fn has_predecessor(&self) -> bool {
        self.queue.is_some() && self.offers.iter().any(|offer| offer.deleted)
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
    let request = routes::browse_retained(name)
        .query("limit", &MESSAGES.to_string())
        .optional("after", visit.query.get("after"));
    let messages = visit.list(visit.query.add_to(request, &FILTERS));

    let page = Retained {
        visit,
        name,
        queue: visit.find(routes::get_queue(name)).await?,
        offers: offers(visit, Some(name)).await,
        messages: unless_unavailable(&visit.console.app.node, messages).await,
    };
    Ok(Page::new(&format!("Retained messages of {name}"), &page))
}

/// Returns the latest removals from one queue, or else of the queues that the page's search matches.
pub(super) async fn offers(visit: &Visit, queue: Option<&str>) -> Vec<Restorable> {
    if visit.is_refresh {
        return Vec::new();
    }

    // The rest of the page is still useful if this fails.
    let request = routes::list_restorable().optional("queue", queue.unwrap_or_default());
    let list = unless_unavailable(&visit.console.app.node, visit.get(request)).await;
    let mut offers = list.map(RestorableList::merged).unwrap_or_default();
    if queue.is_none() {
        let filter = NameFilter::new(visit.query.get("search"));
        offers.retain(|offer| offer.deleted && filter.matches(&offer.queue));
    }

    offers.truncate(MAX_OFFERS);
    offers
}
