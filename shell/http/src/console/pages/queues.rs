//! The list of queues. The shards search and sort it.

use super::table::{ROWS, Table};
use crate::console::format::{Number, amount};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_broker::{QueueFilter, QueueOrder, SurveyQuery, SurveyedQueue};

#[derive(Template)]
#[template(path = "queues.html")]
struct Queues<'a> {
    visit: &'a Visit,
    table: Table<'a>,
    queues: Vec<SurveyedQueue>,
}

impl Queues<'_> {
    fn rates(&self, queue: &SurveyedQueue) -> [String; 2] {
        let (incoming, outgoing) = self.visit.console.history.rates(queue.id).unzip();
        [incoming, outgoing].map(amount)
    }
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let order = match table.sort {
        "state" => QueueOrder::Attention,
        "depth" => QueueOrder::Depth,
        "ready" => QueueOrder::Ready,
        "unacknowledged" => QueueOrder::Unacknowledged,
        "consumers" => QueueOrder::Consumers,
        "size" => QueueOrder::Bytes,
        "age" => QueueOrder::Age,
        _ if visit.query.get("sort").is_empty() => QueueOrder::BlockedFirst,
        _ => QueueOrder::Name,
    };
    let mut query = SurveyQuery::new(QueueFilter::Containing(table.search.clone()), order, table.skip + ROWS);
    query.reverse = table.reverse;
    query.hides_temporary = !visit.is_admin;
    let survey = visit.survey(query, table.skip).await?;
    table.total = survey.matching;
    Ok(Page::new("Queues", &Queues { visit, table, queues: survey.queues }))
}
