//! Actions on queues, topics and subscriptions.

use super::{Action, Input, Kind};
use crate::console::form::{Fields, encode, url};
use crate::console::format::{Json, Number};
use crate::console::visit::Visit;
use crate::problem::Problem;
use axum::http::Method;
use packhorse_api::queues::{Counts, Queue};

/// Begins an action on the queue that the query names. `path` is relative to the queue.
pub(super) fn on_queue(query: &Fields, method: Method, path: &str) -> Action {
    let request = (method, format!("/queues/{}{path}", encode(query.get("name"))));
    Action { request, back: query.forward("/console/queue", &["name"]), ..Action::default() }
}

async fn current(visit: &Visit) -> Result<Queue, Problem> {
    visit.get(&format!("/queues/{}", encode(visit.query.get("name")))).await
}

pub(super) fn create(form: &Fields) -> Action {
    Action {
        title: "Create a queue".into(),
        button: "Create",
        inputs: vec![Input::new("name", "Name", Kind::Parameter).required()],
        request: (Method::PUT, format!("/queues/{}", encode(form.get("name").trim()))),
        done: "The queue is ready",
        back: url("/console/queues", &[("search", form.get("name").trim())]),
        ..Action::default()
    }
}

pub(super) async fn limit(visit: &Visit) -> Result<Action, Problem> {
    let Queue { name, settings, .. } = current(visit).await?;
    let input =
        |name, label, kind| Input::new(name, label, kind).value(settings.0.get(name).unwrap_or_default().plain());
    Ok(Action {
        title: format!("Change the limits of {name}"),
        button: "Save",
        inputs: vec![
            input("max_messages", "Maximum messages", Kind::Count)
                .hint("Empty for the default. With 0, the queue is always full."),
            input("max_bytes", "Maximum size", Kind::Size).hint("Such as 500 MiB. Empty for the default."),
            input("full", "When full", Kind::Choice(&["block", "reject", "drop-oldest"]))
                .hint("With drop-oldest, messages above a limit leave the queue at once."),
        ],
        done: "Limits changed",
        ..on_queue(&visit.query, Method::PATCH, "")
    })
}

pub(super) fn pause(query: &Fields) -> Action {
    Action {
        title: format!("Pause {}?", query.get("name")),
        consequence: "The queue still accepts messages, but delivers none until it is resumed, even after a restart."
            .into(),
        button: "Pause",
        done: "Queue paused",
        ..on_queue(query, Method::POST, "/pause")
    }
}

pub(super) fn resume(query: &Fields) -> Action {
    let title = format!("Resume deliveries from {}?", query.get("name"));
    Action { title, button: "Resume", done: "Queue resumed", ..on_queue(query, Method::POST, "/resume") }
}

pub(super) async fn purge(visit: &Visit) -> Result<Action, Problem> {
    let Queue { name, counts: Counts { depth, .. }, .. } = current(visit).await?;
    Ok(Action {
        title: format!("Purge {name}?"),
        consequence: format!(
            "The queue has {}. All that no consumer holds are deleted permanently.",
            depth.of("message")
        ),
        button: "Purge",
        destructive: true,
        done: "Purged",
        ..on_queue(&visit.query, Method::DELETE, "/messages?wait=5000")
    })
}

pub(super) async fn delete(visit: &Visit) -> Result<Action, Problem> {
    let Queue { name, counts: Counts { depth, consumers, .. }, .. } = current(visit).await?;
    let (messages, consumers) = (depth.of("message"), consumers.of("consumer"));
    Ok(Action {
        title: format!("Delete the queue {name}?"),
        consequence: format!("This permanently deletes {messages} and detaches {consumers}."),
        button: "Delete",
        destructive: true,
        done: "Queue deleted",
        back: "/console/queues".into(),
        ..on_queue(&visit.query, Method::DELETE, "?force")
    })
}

pub(super) fn create_topic(form: &Fields) -> Action {
    Action {
        title: "Create a topic".into(),
        request: (Method::PUT, format!("/topics/{}", encode(form.get("name").trim()))),
        done: "The topic is ready",
        back: url("/console/topics", &[("search", form.get("name").trim())]),
        ..create(form)
    }
}

pub(super) fn delete_topic(query: &Fields) -> Action {
    Action {
        title: format!("Delete the topic {}?", query.get("name")),
        consequence: "Its subscriptions and their messages are deleted permanently.".into(),
        button: "Delete",
        destructive: true,
        request: (Method::DELETE, format!("/topics/{}?force", encode(query.get("name")))),
        done: "Topic deleted",
        back: "/console/topics".into(),
        ..Action::default()
    }
}

pub(super) fn delete_subscription(query: &Fields) -> Action {
    Action {
        title: format!("Delete the subscription {}?", query.get("name")),
        consequence: "Its messages are deleted permanently, and its consumers are detached.".into(),
        request: (Method::DELETE, format!("/subscriptions/{}?force", encode(query.get("name")))),
        done: "Subscription deleted",
        ..delete_topic(query)
    }
}
