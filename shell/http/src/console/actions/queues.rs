//! Actions on queues, topics and subscriptions.

use super::{Action, FLAG, Input, Kind};
use crate::console::form::{Fields, url};
use crate::console::format::{Json, Number};
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Field, Request, body_field};
use packhorse_api::queues::{Counts, Queue};
use packhorse_api::settings::{AddressSettings, Settings};
use packhorse_api::topics::SubscriptionArguments;
use packhorse_model::{PolicySetting, SettingKind};

const SETTINGS_HINT: &str = "An empty setting follows the address patterns or the default. Sizes \
                             and times take units, as in 500 MiB or 30s.";

const MAX_MESSAGES: Field<Settings> = Field::setting("max_messages");
const MAX_BYTES: Field<Settings> = Field::setting("max_bytes");
const FULL: Field<Settings> = Field::setting("full");

/// Begins an action on the queue that the query names. `route` gets the name of that queue.
pub(super) fn on_queue<T, B>(
    query: &Fields,
    route: impl FnOnce(&str) -> Request<T, B>,
) -> Action<B> {
    Action {
        back: query.forward("/console/queue", &["name"]),
        ..Action::new(route(query.get("name")))
    }
}

async fn current(visit: &Visit) -> Result<Queue, Problem> {
    visit.get(routes::get_queue(visit.query.get("name"))).await
}

fn name<B>() -> Input<B> {
    Input::named("name", "Name", Kind::Parameter).required()
}

/// Returns a field for each setting of a queue. Those that are neither common nor set are folded
/// away.
fn settings(own: &Settings) -> impl Iterator<Item = Input<Settings>> {
    const COMMON: [Field<Settings>; 7] = [
        MAX_MESSAGES,
        MAX_BYTES,
        FULL,
        Field::setting("max_deliveries"),
        Field::setting("dead_letter"),
        Field::setting("ttl_ms"),
        Field::setting("retain_ms"),
    ];

    PolicySetting::ALL.iter().map(|setting| {
        let kind = match setting.kind {
            SettingKind::Flag => Kind::Choice(&["", "true", "false"]),
            SettingKind::Overflow => Kind::Choice(&["", "block", "reject", "drop-oldest"]),
            _ => Kind::Text,
        };
        let value = own.0.get(setting.name).unwrap_or_default().plain();
        let is_common = COMMON.iter().any(|field| field.name() == setting.name);

        let mut input = Input::new(Field::of_setting(setting), setting.name, kind);
        input.advanced = value.is_empty() && !is_common;
        input.hint(setting.help).value(value)
    })
}

pub(super) async fn configure(visit: &Visit) -> Result<Action<Settings>, Problem> {
    let AddressSettings { name, own, .. } = visit
        .get(routes::get_address(visit.query.get("name")))
        .await?;
    Ok(Action {
        title: format!("Change the settings of {name}"),
        consequence: SETTINGS_HINT.into(),
        button: "Save",
        inputs: settings(&own).collect(),
        has_impact: true,
        done: "Settings changed",
        ..on_queue(&visit.query, routes::update_queue)
    })
}

pub(super) fn create(form: &Fields) -> Action<Settings> {
    Action {
        title: "Create a queue".into(),
        consequence: SETTINGS_HINT.into(),
        button: "Create",
        inputs: [name()]
            .into_iter()
            .chain(settings(&Settings::default()))
            .collect(),
        done: "The queue is ready",
        back: url("/console/queues", &[("search", form.get("name").trim())]),
        ..Action::new(routes::put_queue(form.get("name").trim()))
    }
}

pub(super) async fn limit(visit: &Visit) -> Result<Action<Settings>, Problem> {
    let Queue { name, settings, .. } = current(visit).await?;
    let input = |field: Field<Settings>, label, kind| {
        let value = settings.0.get(field.name()).unwrap_or_default();
        Input::new(field, label, kind).value(value.plain())
    };

    Ok(Action {
        title: format!("Change the limits of {name}"),
        button: "Save",
        inputs: vec![
            input(MAX_MESSAGES, "Maximum messages", Kind::Count)
                .hint("Empty for the default. With 0, the queue is always full."),
            input(MAX_BYTES, "Maximum size", Kind::Size)
                .hint("Such as 500 MiB. Empty for the default."),
            input(
                FULL,
                "When full",
                Kind::Choice(&["block", "reject", "drop-oldest"]),
            )
            .hint("With drop-oldest, messages above a limit leave the queue at once."),
        ],
        has_impact: true,
        done: "Limits changed",
        ..on_queue(&visit.query, routes::update_queue)
    })
}

pub(super) fn pause(query: &Fields) -> Action {
    Action {
        title: format!("Pause {}?", query.get("name")),
        consequence: "The queue still accepts messages, but delivers none until it is resumed, \
                      even after a restart."
            .into(),
        button: "Pause",
        done: "Queue paused",
        ..on_queue(query, routes::pause)
    }
}

pub(super) fn resume(query: &Fields) -> Action {
    let title = format!("Resume deliveries from {}?", query.get("name"));
    Action {
        title,
        button: "Resume",
        done: "Queue resumed",
        ..on_queue(query, routes::resume)
    }
}

pub(super) async fn purge(visit: &Visit) -> Result<Action, Problem> {
    let Queue {
        name,
        counts: Counts { depth, .. },
        ..
    } = current(visit).await?;

    Ok(Action {
        title: format!("Purge {name}?"),
        consequence: format!(
            "The queue has {}. All that no consumer holds are deleted.",
            depth.of("message")
        ),
        button: "Purge",
        destructive: true,
        done: "Purged",
        ..on_queue(&visit.query, |queue| {
            routes::purge_queue(queue).query("wait", "5000")
        })
    })
}

pub(super) async fn delete(visit: &Visit) -> Result<Action, Problem> {
    let Queue {
        name,
        counts: Counts {
            depth, consumers, ..
        },
        ..
    } = current(visit).await?;

    let messages = depth.of("message");
    let consumers = consumers.of("consumer");
    Ok(Action {
        title: format!("Delete the queue {name}?"),
        consequence: format!("This deletes {messages} and detaches {consumers}."),
        button: "Delete",
        destructive: true,
        done: "Queue deleted",
        back: "/console/queues".into(),
        ..on_queue(&visit.query, |queue| {
            routes::delete_queue(queue).flag("force")
        })
    })
}

pub(super) fn create_topic(form: &Fields) -> Action {
    Action {
        title: "Create a topic".into(),
        button: "Create",
        inputs: vec![name()],
        done: "The topic is ready",
        back: url("/console/topics", &[("search", form.get("name").trim())]),
        ..Action::new(routes::put_topic(form.get("name").trim()))
    }
}

pub(super) fn delete_topic(query: &Fields) -> Action {
    Action {
        title: format!("Delete the topic {}?", query.get("name")),
        consequence: "Its subscriptions and their messages are deleted.".into(),
        button: "Delete",
        destructive: true,
        done: "Topic deleted",
        back: "/console/topics".into(),
        ..Action::new(routes::delete_topic(query.get("name")).flag("force"))
    }
}

pub(super) fn create_subscription(query: &Fields) -> Action<SubscriptionArguments> {
    Action {
        title: "Create a durable subscription".into(),
        consequence: "It collects the topic's messages from now on, also while it has no consumer."
            .into(),
        button: "Create",
        inputs: vec![
            Input::new(
                body_field!(SubscriptionArguments.topic),
                "Topic",
                Kind::Text,
            )
            .required()
            .value(query.get("name"))
            .hint("A name, or a pattern such as prices.#"),
            Input::new(body_field!(SubscriptionArguments.name), "Name", Kind::Text).required(),
            Input::new(
                body_field!(SubscriptionArguments.client_id),
                "Client ID",
                Kind::Text,
            )
            .hint("Empty to share it among the clients that set none."),
            Input::new(
                body_field!(SubscriptionArguments.retain_ms),
                "Retention",
                Kind::Duration,
            )
            .hint("How long to keep consumed messages, such as 24h."),
            Input::new(
                body_field!(SubscriptionArguments.selector),
                "Selector",
                Kind::Text,
            ),
            Input::new(
                body_field!(SubscriptionArguments.shared),
                "Shared",
                Kind::Choice(&["", "no", "yes"]),
            )
            .advanced(),
            Input::new(
                body_field!(SubscriptionArguments.no_local),
                "Skip the client's own messages",
                FLAG,
            )
            .advanced(),
        ],
        done: "Subscription created",
        back: query.forward("/console/topic", &["name"]),
        ..Action::new(routes::create_subscription())
    }
}

pub(super) fn delete_subscription(query: &Fields) -> Action {
    Action {
        title: format!("Delete the subscription {}?", query.get("name")),
        consequence: "Its messages are deleted, and its consumers are detached.".into(),
        request: routes::delete_subscription(query.get("name"))
            .flag("force")
            .untyped(),
        done: "Subscription deleted",
        ..delete_topic(query)
    }
}
