//! `packhorse topic` and `packhorse subscription`.

use crate::End;
use crate::cli::Online;
use crate::http::{Method, encode, get, query, request, text};
use crate::network::{Column, Paging, print_fields};
use crate::operation::count_of;
use clap::{Args, Subcommand};
use serde_json::json;

const TOPIC_COLUMNS: [Column; 6] = [
    ("TOPIC", "name"),
    ("SUBSCRIPTIONS", "subscriptions"),
    ("PUBLISHED", "published_total"),
    ("UNROUTED", "unrouted_total"),
    ("PENDING", "pending"),
    ("FORWARDING", "forwarding"),
];

const SUBSCRIPTION_COLUMNS: [Column; 8] = [
    ("QUEUE", "queue"),
    ("NAME", "name"),
    ("CLIENT ID", "client_id"),
    ("DURABLE", "durable"),
    ("SHARED", "shared"),
    ("CONSUMERS", "consumers"),
    ("MESSAGES", "messages"),
    ("SELECTOR", "selector"),
];

#[derive(Subcommand)]
pub(crate) enum TopicVerb {
    /// List topics
    List(Paging),
    /// Show the statistics of a topic
    Show(Topic),
    /// Create a topic
    Create(Topic),
    /// Delete a topic and the subscriptions that name it
    Delete {
        #[command(flatten)]
        topic: Topic,
        /// Delete it even if it has subscriptions or messages
        #[arg(long)]
        force: bool,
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
    List {
        /// List only those that get the messages of this topic
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        #[command(flatten)]
        list: Paging,
    },
    /// Show the definition and backlog of a subscription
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
    },
    /// Delete a subscription
    Delete {
        #[command(flatten)]
        subscription: Subscription,
        /// Delete it even if it has messages or consumers
        #[arg(long)]
        force: bool,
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
        let client = self.client_id.as_ref().map_or(String::new(), |client_id| format!("{client_id}/"));
        format!("/api/v1/subscriptions/{}{}", encode(&client), encode(&self.name))
    }
}

pub(crate) fn topic(verb: &TopicVerb) -> End {
    match verb {
        TopicVerb::List(list) => list.print("topics", &[], &TOPIC_COLUMNS),
        TopicVerb::Show(topic) => get(&topic.online, &topic.path(), |fields| print_fields(("TOPIC", "name"), fields)),
        TopicVerb::Create(topic) => request(&topic.online, Method::PUT, &topic.path(), "", |status, topic| {
            outln!("topic {} {}", text(&topic["name"]), creation(status));
        }),
        TopicVerb::Delete { topic, force } => delete(&topic.online, "topic", topic.path(), *force),
    }
}

pub(crate) fn subscription(verb: &SubscriptionVerb) -> End {
    match verb {
        SubscriptionVerb::List { topic, list } => {
            list.print("subscriptions", &[("topic", topic.as_deref())], &SUBSCRIPTION_COLUMNS)
        }
        SubscriptionVerb::Show(named) => {
            get(&named.online, &named.path(), |fields| print_fields(("SUBSCRIPTION", "queue"), fields))
        }
        SubscriptionVerb::Create { subscription, topic, selector, shared, no_local } => {
            let body = json!({
                "name": subscription.name,
                "client_id": subscription.client_id,
                "topic": topic,
                "selector": selector,
                "shared": shared,
                "no_local": no_local,
            });
            request(&subscription.online, Method::POST, "/api/v1/subscriptions", &body.to_string(), |status, answer| {
                outln!("subscription {} {}", text(&answer["queue"]), creation(status));
            })
        }
        SubscriptionVerb::Delete { subscription, force } => {
            delete(&subscription.online, "subscription", subscription.path(), *force)
        }
    }
}

fn creation(status: u16) -> &'static str {
    if status == 201 { "created" } else { "already exists" }
}

fn delete(online: &Online, noun: &str, path: String, force: bool) -> End {
    request(online, Method::DELETE, &(path + &query(&[("force", force.then_some("true"))])), "", |_, answer| {
        outln!("{noun} {} deleted with {}", text(&answer["name"]), count_of(&answer["messages"]));
    })
}
