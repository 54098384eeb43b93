//! Topics and their subscriptions.

use super::table::Table;
use crate::console::format::Number;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::topics::{Subscription, Topic};

#[derive(Template)]
#[template(path = "topics.html")]
struct Topics<'a> {
    visit: &'a Visit,
    topics: Vec<Topic>,
    table: Table<'a>,
}

#[derive(Template)]
#[template(path = "topic.html")]
struct Detail<'a> {
    visit: &'a Visit,
    topic: &'a Topic,
    subscriptions: Vec<Subscription>,
    table: Table<'a>,
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut topics = visit
        .list_all(routes::list_topics().largest_pages())
        .await?;
    topics.retain(|topic| table.matches(&[&topic.name]));

    let topics = table.sorted_page(topics, |topic, column| match column {
        "subscriptions" => topic.subscriptions,
        "published" => topic.published_total,
        "unrouted" => topic.unrouted_total,
        "pending" => topic.pending,
        _ => 0,
    });
    let content = Topics {
        visit,
        topics,
        table,
    };
    Ok(Page::new("Topics", &content))
}

pub(super) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let topic = visit
        .get(routes::get_topic(visit.query.get("name")))
        .await?;

    let mut table = Table::new(visit);
    let request = routes::list_subscriptions()
        .largest_pages()
        .optional("topic", &topic.name);
    let mut all = visit.list_all(request).await?;
    all.retain(|subscription| table.matches(&[&subscription.queue]));

    let subscriptions = table.sorted_page(all, |subscription, column| match column {
        "consumers" => subscription.consumers,
        "messages" => subscription.messages,
        _ => 0,
    });
    let content = Detail {
        visit,
        topic: &topic,
        subscriptions,
        table,
    };
    Ok(Page::new(&topic.name, &content))
}
