//! Which routes extend to other nodes, and how.

use crate::request::Parameters;
use axum::http::Method;
use packhorse_api::field;
use packhorse_api::merge::{Merge, Rules};
use packhorse_api::messages::MessageCount;
use packhorse_api::queues::{Counts, Queue};
use packhorse_api::retention::RetainedSpace;
use packhorse_api::topics::{Subscription, Topic};

/// How the answers of the nodes combine. Each of these routes can also be directed at one node.
#[derive(Clone, Copy)]
pub(crate) enum Reach {
    Status,
    Explanation,
    /// An object that all nodes have, such as a queue. Its statistics are summed.
    Sum(Statistics),
    /// A list of objects that all nodes have, merged by key.
    Merged(List, Statistics),
    /// The union of lists of names.
    Names,
    /// A list of objects that each belong to one node, listed node after node.
    Chained(List),
    /// The trace of a message, whose lists are joined whole.
    Trace,
    /// The list of removals, of which each node has its own parts.
    Restorable,
    /// An object on one node, which any node can look up by the same name.
    Anywhere,
    /// An object whose id is valid only on its own node.
    One,
    /// A file of any size, which another node sends in pieces.
    Download,
    /// Acts on the nodes that have its subject, unless the request names one.
    Change,
}

/// How the statistics of one type of response combine.
#[derive(Clone, Copy)]
pub(crate) struct Statistics {
    pub(super) rules: Rules,
    /// The fields that are also shown for each node.
    pub(super) per_node: &'static [&'static str],
}

impl Statistics {
    pub(super) const fn of<T: Merge>(per_node: &'static [&'static str]) -> Statistics {
        Statistics {
            rules: T::RULES,
            per_node,
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct List {
    /// The field with the items.
    pub(super) field: &'static str,
    /// The field of an item that `after` refers to. Without one, a page cannot be shortened.
    pub(super) key: &'static str,
}

const QUEUE: Statistics = Statistics::of::<Queue>(&[
    field!(Counts.depth),
    field!(Counts.ready),
    field!(Counts.acquired),
    field!(Counts.scheduled),
    field!(Counts.moving),
    field!(Counts.bytes),
    field!(Queue.retained_bytes),
    field!(Counts.consumers),
    field!(Queue.paused),
    field!(Queue.full),
    field!(Queue.full_limit),
]);
const TOPIC: Statistics = Statistics::of::<Topic>(&[
    field!(Topic.subscriptions),
    field!(Topic.published_total),
    field!(Topic.unrouted_total),
    field!(Topic.pending),
    field!(Topic.forwarding),
]);
const SUBSCRIPTION: Statistics = Statistics::of::<Subscription>(&[
    field!(Subscription.messages),
    field!(Subscription.bytes),
    field!(Subscription.consumers),
]);
const COUNT: Statistics =
    Statistics::of::<MessageCount>(&[field!(MessageCount.messages), field!(MessageCount.partial)]);
const RETAINED: Statistics = Statistics::of::<RetainedSpace>(&[
    field!(RetainedSpace.retained),
    field!(RetainedSpace.retained_bytes),
]);

impl Reach {
    pub(crate) fn of(method: &Method, route: &str) -> Option<Reach> {
        let list = |field, key| List { field, key };
        Some(match (method.as_str(), route.strip_prefix("/api/v1/")?) {
            ("GET", "status") => Reach::Status,
            ("POST", "backup") | ("GET", "queues/{name}/messages/export") => Reach::Download,
            ("GET", "queues") => Reach::Merged(list("queues", "name"), QUEUE),
            ("GET", "topics") => Reach::Merged(list("topics", "name"), TOPIC),
            ("GET", "subscriptions") => Reach::Merged(list("subscriptions", "queue"), SUBSCRIPTION),
            ("GET", "queues/{name}") => Reach::Sum(QUEUE),
            ("GET", "queues/{name}/count") => Reach::Sum(COUNT),
            ("GET", "topics/{name}") => Reach::Sum(TOPIC),
            ("GET", "subscriptions/{name}") => Reach::Sum(SUBSCRIPTION),
            ("GET", "queues/{name}/explain") => Reach::Explanation,
            ("GET", "dead-letters") => Reach::Names,
            ("GET", "queues/{name}/dead-letters") => Reach::Chained(list("groups", "")),
            ("GET", "trace") => Reach::Trace,
            ("GET", "restorable") => Reach::Restorable,
            ("GET", "queues/{name}/retained") => Reach::Sum(RETAINED),
            ("GET", "queues/{name}/retained/messages/{sequence}") => Reach::One,
            ("GET", "queues/{name}/messages" | "queues/{name}/retained/messages") => {
                Reach::Chained(list("messages", "sequence"))
            }
            ("GET", "connections") => Reach::Chained(list("connections", "id")),
            ("GET", "sessions") => Reach::Chained(list("sessions", "id")),
            ("GET", "links") => Reach::Chained(list("links", "id")),
            ("GET", "bridges") => Reach::Chained(list("bridges", "name")),
            ("GET", "operations") => Reach::Chained(list("operations", "")),
            ("GET", "transactions") => Reach::Chained(list("transactions", "xid")),
            ("GET", "bridges/{bridge}") => Reach::Anywhere,
            (
                "GET",
                "queues/{name}/messages/{sequence}" | "queues/{name}/messages/{sequence}/explain",
            ) => Reach::Anywhere,
            ("GET" | "POST", route) if route.starts_with("transactions/") => Reach::Anywhere,
            (
                "GET" | "DELETE",
                "connections/{id}" | "sessions/{id}" | "links/{id}" | "operations/{id}",
            ) => Reach::One,
            ("GET", "lanes" | "lanes/{id}") => Reach::One,
            ("POST", "bridges/{bridge}/start" | "bridges/{bridge}/stop") => Reach::One,
            ("DELETE", "queues/{name}" | "topics/{name}" | "subscriptions/{name}") => Reach::Change,
            ("DELETE", "queues/{name}/messages" | "queues/{name}/messages/{sequence}") => {
                Reach::Change
            }
            ("POST", route) => match route.strip_prefix("queues/{name}/")? {
                "pause" | "resume" | "messages/{sequence}/retry" => Reach::Change,
                "messages/move" | "messages/retry" | "messages/delete" => Reach::Change,
                "restore" | "retained/erase" => Reach::Change,
                // A replay fetches the messages of the other nodes itself, except as `replays` says.
                "replay" => Reach::One,
                _ => return None,
            },
            _ => return None,
        })
    }
}

/// Returns whether a request acts on all nodes unless it names one. Nobody expects a restore, an
/// erasure or an export of retained messages to leave a part out.
pub(super) fn defaults_to_all(route: &str, query: &Parameters) -> bool {
    // Each node numbers its own messages, so `after` refers to one node.
    let exports_all_retained = is_retained_export(route, query) && query.given("after").is_none();
    route.ends_with("/restore") || route.ends_with("/retained/erase") || exports_all_retained
}

pub(super) fn is_retained_export(route: &str, query: &Parameters) -> bool {
    route.ends_with("/messages/export") && query.flag("retained").unwrap_or(false)
}
