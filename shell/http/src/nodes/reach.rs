//! Which routes extend to other nodes, and how.

use crate::request::Parameters;
use axum::http::Method;

/// How the answers of the nodes combine. Each of these routes can also be directed at one node.
#[derive(Clone, Copy, PartialEq)]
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
    /// A report whose lists with these names are joined whole. Its statistics are summed.
    Joined(&'static [&'static str]),
    /// The list of removals, of which each node has its own parts.
    Restorable,
    /// An object on one node, which any node can look up by the same name.
    Anywhere,
    /// An object whose id is valid only on its own node.
    One,
    /// A file of any size, which another node sends in pieces.
    Download,
    /// Acts on one node, or on all if the request says so.
    Change,
}

/// The names of the fields that are shown for each node.
type Statistics = &'static [&'static str];

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct List {
    /// The field with the items.
    pub(super) field: &'static str,
    /// The field of an item that `after` refers to. Without one, a page cannot be shortened.
    pub(super) key: &'static str,
}

const QUEUE: Statistics = &[
    "depth",
    "ready",
    "acquired",
    "scheduled",
    "moving",
    "bytes",
    "retained_bytes",
    "consumers",
    "paused",
];
const TOPIC: Statistics = &[
    "subscriptions",
    "published_total",
    "unrouted_total",
    "pending",
    "forwarding",
];
const SUBSCRIPTION: Statistics = &["messages", "bytes", "consumers"];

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
            ("GET", "queues/{name}/count") => Reach::Sum(&["messages", "partial"]),
            ("GET", "topics/{name}") => Reach::Sum(TOPIC),
            ("GET", "subscriptions/{name}") => Reach::Sum(SUBSCRIPTION),
            ("GET", "queues/{name}/explain") => Reach::Explanation,
            ("GET", "dead-letters") => Reach::Names,
            ("GET", "queues/{name}/dead-letters") => Reach::Chained(list("groups", "")),
            ("GET", "trace") => Reach::Joined(&["copies", "searched", "unroutable"]),
            ("GET", "restorable") => Reach::Restorable,
            ("GET", "queues/{name}/retained") => Reach::Sum(&["retained", "retained_bytes"]),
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
