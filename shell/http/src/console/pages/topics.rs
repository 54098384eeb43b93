//! Topics and their subscriptions.

use super::table::Table;
use crate::console::client::List;
use crate::console::form::{encode, url};
use crate::console::format::Number;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_api::topics::{Subscription, SubscriptionPage, Topic, TopicPage};
use packhorse_model::sort_by_key;
use std::cmp::Reverse;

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
    subscriptions: List<Subscription>,
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut topics = visit.list_all::<TopicPage>("/topics?limit=1000").await?;
    topics.retain(|topic| table.matches(&[&topic.name]));
    sort_by_key(&mut topics, |topic| match table.sort {
        "subscriptions" => Reverse(topic.subscriptions),
        "published" => Reverse(topic.published_total),
        "unrouted" => Reverse(topic.unrouted_total),
        "pending" => Reverse(topic.pending),
        _ => Reverse(0),
    });
    Ok(Page::new("Topics", &Topics { visit, topics: table.page(topics), table }))
}

pub(super) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let topic: Topic = visit.get(&format!("/topics/{}", encode(visit.query.get("name")))).await?;
    let path = url("/subscriptions", &[("topic", &topic.name), ("after", visit.query.get("after"))]);
    let subscriptions = visit.list::<SubscriptionPage>(&path).await?;
    Ok(Page::new(&topic.name, &Detail { visit, topic: &topic, subscriptions }))
}
