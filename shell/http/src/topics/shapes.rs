//! Converts topics and subscriptions between the API's types and the broker's.

use crate::arguments::Arguments;
use crate::problem::Problem;
use packhorse_api::topics::{Subscription, SubscriptionArguments, Topic};
use packhorse_broker::{SubscriptionDefinition, SubscriptionReport, TopicReport};
use packhorse_model::PolicyPatch;

pub(super) fn topic(report: TopicReport) -> Topic {
    let TopicReport {
        name,
        subscriptions,
        published_total,
        unrouted_total,
        pending,
        forwarding,
        ..
    } = report;

    Topic {
        name,
        subscriptions,
        published_total,
        unrouted_total,
        pending,
        forwarding,
    }
}

pub(super) fn subscription(report: SubscriptionReport) -> Subscription {
    let SubscriptionReport {
        queue,
        definition,
        durable,
        consumers,
        messages,
        bytes,
        ..
    } = report;

    let configured = !definition.is_client_defined;
    let SubscriptionDefinition {
        topic,
        name,
        client_id,
        shared,
        selector,
        no_local,
        ..
    } = definition;

    Subscription {
        queue,
        topic,
        name,
        client_id,
        durable,
        shared,
        selector,
        no_local,
        configured,
        consumers,
        messages,
        bytes,
        impact: None,
        warnings: Vec::new(),
    }
}

impl Arguments for SubscriptionArguments {
    const RULES: &[(&str, &str)] = &[
        ("topic", "the name of a topic, or a pattern"),
        ("name", "a string"),
        ("client_id", "a string"),
        ("shared", "true or false"),
        ("selector", "a string"),
        ("no_local", "true or false"),
        ("configured", "true or false"),
        ("core_filter", "a string"),
        ("retain_ms", "a duration"),
        ("retain_bytes", "a whole number"),
    ];
}

pub(crate) fn subscription_definition(
    arguments: SubscriptionArguments,
) -> Result<SubscriptionDefinition, Problem> {
    if arguments.topic.is_empty() || arguments.name.is_empty() {
        return Err(Problem::bad(
            "invalid-argument",
            "a subscription must have a topic and a name",
        ));
    }

    Ok(SubscriptionDefinition {
        topic: arguments.topic,
        name: Some(arguments.name),
        client_id: arguments.client_id,
        shared: arguments.shared == Some(true),
        selector: arguments.selector,
        no_local: arguments.no_local == Some(true),
        is_client_defined: arguments.configured == Some(false),
        core_filter: arguments.core_filter,
    })
}

/// Returns the settings that a new subscription's queue gets.
pub(super) fn retention(arguments: &SubscriptionArguments) -> Result<PolicyPatch, Problem> {
    let mut patch = PolicyPatch::default();
    for (name, value) in [
        ("retain_ms", arguments.retain_ms),
        ("retain_bytes", arguments.retain_bytes),
    ] {
        if let Some(value) = value {
            patch
                .set(name, &value.to_string())
                .map_err(|why| Problem::bad("invalid-argument", why))?;
        }
    }
    Ok(patch)
}
