//! One queue: why it is stuck, its statistics, its links and its messages.

use super::message::filter_names;
use super::queue_routes::QueueRoutes;
use super::retention::Offers;
use super::table::Table;
use crate::console::chart::Chart;
use crate::console::client::List;
use crate::console::form::url;
use crate::console::format::{Json, Number, Text, Timestamp, amount};
use crate::console::layout::Page;
use crate::console::nodes::NodeColumn;
use crate::console::snapshot::QueueRow;
use crate::console::visit::Visit;
use crate::database::{outage, unless_unavailable};
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::clients::Link;
use packhorse_api::field;
use packhorse_api::messages::{Explanation, Finding, Message};
use packhorse_api::nodes::{NodePart, parts};
use packhorse_api::queues::{self, Counts};
use packhorse_broker::{Alarm, QueueFilter};
use packhorse_model::SortedMap;
use serde_json::{Map, Value};

const MESSAGES: usize = 25;

const NODE_COLUMNS: &[NodeColumn] = &[
    NodeColumn::new("Depth", &[field!(Counts.depth)]),
    NodeColumn::new("Ready", &[field!(Counts.ready)]),
    NodeColumn::new("Unacked", &[field!(Counts.acquired)]),
    NodeColumn::new("Consumers", &[field!(Counts.consumers)]),
    NodeColumn::new("Paused", &[field!(queues::Queue.paused)]),
];

/// The value and label of each choice in the state filter.
const STATES: [(&str, &str); 7] = [
    ("", "Any state"),
    ("ready", "Ready"),
    ("acquired", "Unacknowledged"),
    ("scheduled", "Scheduled"),
    ("removing", "In a transaction"),
    ("moving", "Moving"),
    ("damaged", "Damaged"),
];

/// Stands in for an explanation that failed, so that the rest of the page is still shown.
pub(super) fn unexplained(problem: &Problem) -> Explanation {
    let explanation = format!(
        "the queue cannot be explained now: {}",
        problem.detail.replace('`', "'")
    );
    let main = Finding {
        cause: "unknown".into(),
        stuck: true,
        explanation,
    };

    Explanation {
        queue: String::new(),
        main,
        also: Vec::new(),
        consumers: Vec::new(),
        message: None,
    }
}

#[derive(Template)]
#[template(path = "queue.html")]
struct Queue<'a> {
    visit: &'a Visit,
    queue: &'a QueueRow,
    settings: Map<String, Value>,
    home_node: Option<String>,
    outage: Option<Alarm>,
    offers: Offers,
    nodes: Vec<NodePart<'a>>,
    why: Explanation,
    charts: [Chart; 2],
    links: List<Link>,
    /// The messages per second of each consumer, by the id of its link.
    link_rates: SortedMap<String, String>,
    routing: QueueRoutes,
    table: Table<'a>,
    /// An invalid selector fails only this part. A refresh omits it, so that searches are not
    /// repeated.
    messages: Option<Result<List<Message>, Problem>>,
}

impl Queue<'_> {
    fn is_filtered(&self) -> bool {
        filter_names()
            .iter()
            .any(|name| !self.visit.query.get(name).is_empty())
    }

    /// Returns the URL of an action on the messages that the filters select.
    fn bulk_url(&self, verb: &str) -> String {
        let action = url(
            &format!("/console/actions/{verb}-messages"),
            &[("name", &self.queue.name)],
        );
        self.visit.query.forward(&action, &filter_names())
    }
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let console = &visit.console;
    let query = &visit.query;
    let address = query.get("name");
    let reply = visit.call(routes::get_queue(address)).await?;
    let queues::Queue {
        name,
        settings,
        home_node,
        ..
    } = reply.body;

    let (rows, _) = visit.survey(QueueFilter::Named(name.clone())).await?;
    let deleted = || Problem::not_found("queue-not-found", format!("there is no queue {name:?}"));
    let queue = rows.first().ok_or_else(deleted)?;

    let node = &console.app.node;
    let explain = unless_unavailable(node, visit.get(routes::explain_queue(address)));
    let (why, messages) = tokio::join!(explain, browse(visit, address));

    let why = why.unwrap_or_else(|problem| unexplained(&problem));
    let link_rates = SortedMap::from_iter(
        why.consumers
            .iter()
            .map(|consumer| (consumer.link.clone(), amount(Some(consumer.per_second)))),
    );

    // The parameter `after` pages the messages.
    let mut table = Table::new(visit);
    table.skip = 0;

    let page = Queue {
        visit,
        queue,
        settings: settings.0,
        home_node,
        outage: outage(node),
        offers: super::retention::offers(visit, Some(&name)).await,
        nodes: parts(&reply.by_node),
        why,
        link_rates,
        routing: QueueRoutes::of(&console.app, &name).await?,
        charts: Chart::pair(visit, Some(queue.id)),
        links: super::connections::links(visit, &mut table, "queue", &name).await?,
        table,
        messages,
    };
    Ok(Page::new(&name, &page))
}

/// Returns one page of the messages that the filters select, or `None` for a refresh.
async fn browse(visit: &Visit, address: &str) -> Option<Result<List<Message>, Problem>> {
    if visit.is_refresh {
        return None;
    }

    let request = routes::browse(address).query("limit", &MESSAGES.to_string());
    let request = visit
        .query
        .add_to(request, &filter_names())
        .optional("after", visit.query.get("after"));
    Some(unless_unavailable(&visit.console.app.node, visit.list(request)).await)
}
