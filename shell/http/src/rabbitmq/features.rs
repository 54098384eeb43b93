//! `/api/feature-flags` and `/api/deprecated-features`. Both lists are fixed.

use crate::problem::Problem;
use axum::http::StatusCode;
use serde_json::{Value, json};

/// The flags that tools look for, each with its description. Nothing here depends on one.
const FLAGS: [(&str, &str); 5] = [
    (
        "implicit_default_bindings",
        "Every queue is bound to the default exchange",
    ),
    ("quorum_queue", "Queues of the type quorum"),
    // NServiceBus does not start without this flag, although it declares no stream.
    (
        "stream_queue",
        "Listed for tools that require it; a stream is refused when it is declared",
    ),
    ("user_limits", "A limit on the connections of a user"),
    (
        "virtual_host_metadata",
        "Settings of virtual hosts, such as the default queue type",
    ),
];

/// What RabbitMQ has deprecated, and whether it works here.
const DEPRECATED: [(&str, bool); 4] = [
    ("classic_queue_mirroring", false),
    ("global_qos", true),
    ("ram_node_type", false),
    ("transient_nonexcl_queues", true),
];

pub(super) fn flags() -> Vec<Value> {
    let show = |(name, description)| {
        json!({
            "name": name,
            "desc": description,
            "doc_url": "",
            "state": "enabled",
            "stability": "required",
            "provided_by": "rabbit",
        })
    };
    FLAGS.map(show).into()
}

/// Succeeds for the flags that are listed, which are always enabled.
pub(super) fn enable(name: &str) -> Result<StatusCode, Problem> {
    if FLAGS.iter().any(|(known, _)| *known == name) {
        return Ok(StatusCode::OK);
    }
    Err(super::unsupported(format!(
        "the feature flag {name:?} is not supported"
    )))
}

pub(super) fn deprecated() -> Vec<Value> {
    let show = |(name, works)| {
        json!({
            "name": name,
            "desc": "",
            "doc_url": "",
            "state": if works { "permitted" } else { "denied" },
            "deprecation_phase": if works { "permitted_by_default" } else { "removed" },
            "provided_by": "rabbit",
        })
    };
    DEPRECATED.map(show).into()
}
