//! `packhorse topic` and `packhorse subscription`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, body, call, get, request, try_get};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::scope;
use crate::client::url::{encode, query};
use crate::commands::deletion;
use crate::commands::impact::{print_impact, print_warnings};
use crate::commands::queue::settings::{Changes, change_settings};
use crate::commands::undo::{self, Undo};
use crate::output::escape;
use crate::output::nodes::print_fields;
use clap::{Args, Subcommand};
use packhorse_api::field;
use packhorse_api::topics::{self as api, SubscriptionArguments, SubscriptionPage, TopicPage};
use packhorse_http::values::{parse_lifetime, parse_size};
use packhorse_model::SortedSet;

const TOPIC_HEADINGS: [&str; 6] = [
    "TOPIC",
    "SUBSCRIPTIONS",
    "PUBLISHED",
    "UNROUTED",
    "PENDING",
    "FORWARDING",
];
const SUBSCRIPTION_HEADINGS: [&str; 8] = [
    "QUEUE",
    "NAME",
    "CLIENT ID",
    "DURABLE",
    "SHARED",
    "CONSUMERS",
    "MESSAGES",
    "SELECTOR",
];

#[derive(Subcommand)]
pub(crate) enum TopicVerb {
    /// List topics
    #[command(arg = scope::node_flag())]
    List(Paging),
    /// Show the statistics of a topic
    #[command(arg = scope::node_flag())]
    Show(Topic),
    /// Create a topic
    Create(Topic),
    /// Delete a topic and the subscriptions that name it
    #[command(args = scope::flags())]
    Delete {
        #[command(flatten)]
        topic: Topic,
        /// Delete it even if it has subscriptions or messages
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        undo: Undo,
    },
}

#[derive(Args)]
pub(crate) struct Topic {
    /// Name of the topic
    name: String,
    #[command(flatten)]
    online: Online,
}

impl Topic {
    fn path(&self) -> String {
        format!("/api/v1/topics/{}", encode(&self.name))
    }
}

#[derive(Subcommand)]
pub(crate) enum SubscriptionVerb {
    /// List subscriptions and their backlogs
    #[command(arg = scope::node_flag())]
    List {
        /// List only those that get the messages of this topic
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        #[command(flatten)]
        list: Paging,
    },
    /// Show the definition and backlog of a subscription
    #[command(arg = scope::node_flag())]
    Show(Subscription),
    /// Create a durable subscription, which keeps messages until its consumer connects
    Create {
        #[command(flatten)]
        subscription: Subscription,
        /// Topic to subscribe to, or a pattern such as "prices.#"
        #[arg(long, value_name = "NAME")]
        topic: String,
        /// Keep only messages that match this JMS selector
        #[arg(long)]
        selector: Option<String>,
        /// Allow several consumers; implied without --client-id
        #[arg(long)]
        shared: bool,
        /// Leave out the messages that the same client publishes
        #[arg(long, requires = "client_id")]
        no_local: bool,
        /// Keep the messages that leave it for this long, for traces and replays
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        retain: Option<u64>,
        /// Maximum size of the retained messages
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        retain_bytes: Option<u64>,
    },
    /// Change the settings of a subscription's queue, such as --retain
    Update {
        #[command(flatten)]
        subscription: Subscription,
        #[command(flatten)]
        changes: Changes,
    },
    /// Delete a subscription
    #[command(args = scope::flags())]
    Delete {
        #[command(flatten)]
        subscription: Subscription,
        /// Delete it even if it has messages or consumers
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        undo: Undo,
    },
}

#[derive(Args)]
pub(crate) struct Subscription {
    /// Name of the subscription, or of the queue of an existing one
    name: String,
    /// Client id that the name belongs to
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    #[command(flatten)]
    online: Online,
}

impl Subscription {
    fn path(&self) -> String {
        let client = self
            .client_id
            .as_ref()
            .map_or(String::new(), |client_id| format!("{client_id}/"));
        format!(
            "/api/v1/subscriptions/{}{}",
            encode(&client),
            encode(&self.name)
        )
    }
}

pub(crate) fn topic(verb: &TopicVerb) -> CommandResult {
    match verb {
        TopicVerb::List(list) => {
            list.print::<TopicPage>("/api/v1/topics", &[], &TOPIC_HEADINGS, topic_row)
        }
        TopicVerb::Show(topic) => get(&topic.online, &topic.path(), |topic: Answer<api::Topic>| {
            print_fields("TOPIC", field!(api::Topic.name), &topic.json)
        }),
        TopicVerb::Create(topic) => request(
            &topic.online,
            Method::PUT,
            &topic.path(),
            "",
            |topic: Answer<api::Topic>| {
                outln!(
                    "topic {} {}",
                    escape(&topic.body.name),
                    creation(topic.status)
                );
            },
        ),
        TopicVerb::Delete { topic, force, undo } => {
            let queues = || queues_of_topic(topic);
            delete(&topic.online, "topic", topic.path(), *force, *undo, &queues)
        }
    }
}

pub(crate) fn subscription(verb: &SubscriptionVerb) -> CommandResult {
    match verb {
        SubscriptionVerb::List { topic, list } => {
            let filters = [("topic", topic.as_deref())];
            list.print::<SubscriptionPage>(
                "/api/v1/subscriptions",
                &filters,
                &SUBSCRIPTION_HEADINGS,
                subscription_row,
            )
        }

        SubscriptionVerb::Show(named) => get(
            &named.online,
            &named.path(),
            |answer: Answer<api::Subscription>| {
                print_fields(
                    "SUBSCRIPTION",
                    field!(api::Subscription.queue),
                    &answer.json,
                )
            },
        ),

        SubscriptionVerb::Create {
            subscription,
            topic,
            selector,
            shared,
            no_local,
            retain,
            retain_bytes,
        } => {
            let body = body(&SubscriptionArguments {
                name: subscription.name.clone(),
                client_id: subscription.client_id.clone(),
                topic: topic.clone(),
                selector: selector.clone(),
                shared: Some(*shared),
                no_local: Some(*no_local),
                retain_ms: *retain,
                retain_bytes: *retain_bytes,
                ..SubscriptionArguments::default()
            });

            let show = |answer: Answer<api::Subscription>| {
                outln!(
                    "subscription {} {}",
                    escape(&answer.body.queue),
                    creation(answer.status)
                );
                print_impact(&subscription.online, answer.body.impact.as_ref());
                print_warnings(&answer.body.warnings);
            };
            request(
                &subscription.online,
                Method::POST,
                "/api/v1/subscriptions",
                &body,
                show,
            )
        }

        SubscriptionVerb::Update {
            subscription,
            changes,
        } => {
            let reply = call(&subscription.online, Method::GET, &subscription.path(), "")?;
            let queue = reply.decode::<api::Subscription>()?.body.queue;
            change_settings(&queue, changes, &subscription.online)
        }
        SubscriptionVerb::Delete {
            subscription,
            force,
            undo,
        } => delete(
            &subscription.online,
            "subscription",
            subscription.path(),
            *force,
            *undo,
            &|| queue_of_subscription(subscription),
        ),
    }
}

fn topic_row(topic: &api::Topic) -> Vec<String> {
    cells![
        topic.name,
        topic.subscriptions,
        topic.published_total,
        topic.unrouted_total,
        topic.pending,
        topic.forwarding
    ]
}

fn subscription_row(subscription: &api::Subscription) -> Vec<String> {
    cells![
        subscription.queue,
        subscription.name,
        subscription.client_id,
        subscription.durable,
        subscription.shared,
        subscription.consumers,
        subscription.messages,
        subscription.selector
    ]
}

fn creation(status: u16) -> &'static str {
    if status == 201 {
        "created"
    } else {
        "already exists"
    }
}

/// Returns the queues of a topic's subscriptions, including deleted ones that can be restored.
fn queues_of_topic(topic: &Topic) -> SortedSet<String> {
    let Topic { name, online } = topic;
    let prefix = format!("{name}::");

    let mut queues = SortedSet::new();
    let mut next = Some(String::new());
    while let Some(after) = next.take() {
        let query = query(&[("topic", Some(name)), ("after", Some(&after))]);
        let path = format!("/api/v1/subscriptions{query}");
        if let Some(page) = try_get::<SubscriptionPage>(online, &path) {
            queues.extend(page.subscriptions.into_iter().map(|found| found.queue));
            next = page.next;
        }
    }
    if let Some(list) = undo::restorable(online, None) {
        queues.extend(list.removals.into_iter().map(|removal| removal.queue));
    }

    queues.retain(|queue| queue.starts_with(&prefix));
    queues
}

fn queue_of_subscription(subscription: &Subscription) -> SortedSet<String> {
    let found = try_get::<api::Subscription>(&subscription.online, &subscription.path());
    found.into_iter().map(|found| found.queue).collect()
}

/// `queues` returns the names under which earlier messages may outlast a permanent deletion.
fn delete(
    online: &Online,
    noun: &str,
    path: String,
    force: bool,
    undo: Undo,
    queues: &dyn Fn() -> SortedSet<String>,
) -> CommandResult {
    let queues = undo.is_permanent().then(queues).unwrap_or_default();
    let path = undo.apply(path + &query(&[("force", force.then_some("true"))]));
    undo.run(online, None, || deletion::run(online, noun, &path))?;

    for queue in queues.iter() {
        undo::print_remains(online, queue);
    }
    Ok(())
}
