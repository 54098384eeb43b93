//! The requests of NServiceBus and of Terraform's provider, in their order.

use super::{Api, permission};
use serde_json::{Value, json};

#[test]
fn nservicebus_verifies_the_broker_and_lifts_the_delivery_limit() {
    let api = Api::start();
    api.add_user("ann", "policymaker");
    api.change("PUT permissions/shop/ann", permission(".*", ".*", ".*"));
    api.change(
        "PUT queues/shop/Sales",
        json!({ "arguments": { "x-queue-type": "quorum" } }),
    );
    let get = |path: &str| api.ask("ann", &format!("GET {path}"), &Value::Null).1;

    assert_eq!(get("overview")["rabbitmq_version"], "4.2.0");
    let has_streams = |flag: &Value| flag["name"] == "stream_queue" && flag["state"] == "enabled";
    assert!(
        get("feature-flags")
            .as_array()
            .unwrap()
            .iter()
            .any(has_streams)
    );

    // It waits for this object, and gives up if the queue has a policy or its own limit.
    let queue = get("queues/shop/Sales");
    assert_eq!(queue["effective_policy_definition"], json!({}));
    assert_eq!(queue["arguments"], json!({ "x-queue-type": "quorum" }));
    assert_eq!(queue["policy"], Value::Null);
    assert_eq!(queue["delivery_limit"], 20);

    let policy = json!({
        "pattern": "Sales", "apply-to": "quorum_queues", "priority": 100,
        "definition": { "delivery-limit": -1 },
    });
    let (status, answer) = api.ask("ann", "PUT policies/shop/nsb.Sales.delivery-limit", &policy);
    assert_eq!(status, 201, "{answer}");

    let queue = get("queues/shop/Sales");
    assert_eq!(queue["effective_policy_definition"], policy["definition"]);
    assert_eq!(queue["delivery_limit"], "unlimited");
}

/// Returns the path and the settings of each resource, after those that it depends on.
fn resources() -> [(&'static str, Value); 8] {
    let host = json!({
        "description": "Managed", "tags": ["eu"], "tracing": false, "default_queue_type": "classic",
    });
    let exchange = json!({
        "type": "topic", "durable": true, "auto_delete": false,
        "arguments": { "alternate-exchange": "rest" },
    });
    let queue = json!({
        "durable": true, "auto_delete": false,
        "arguments": { "x-queue-type": "quorum", "x-message-ttl": 5000 },
    });
    let policy = json!({
        "pattern": "^q", "apply-to": "queues", "priority": 1, "definition": { "max-length": 9 },
    });
    let rights = |names: &str| json!({ "configure": names, "write": names, "read": names });

    [
        ("vhosts/tf", host),
        ("users/ann", json!({ "tags": ["management"] })),
        ("permissions/tf/admin", rights(".*")),
        ("permissions/tf/ann", rights("^q")),
        ("exchanges/tf/e", exchange),
        ("queues/tf/q", queue),
        ("policies/tf/p", policy.clone()),
        ("operator-policies/tf/p", policy),
    ]
}

#[test]
fn terraform_applies_sees_no_drift_and_destroys() {
    let api = Api::start();
    for (path, settings) in resources() {
        api.change(&format!("PUT {path}"), settings);
    }
    api.change("PUT vhost-limits/tf/max-queues", json!({ "value": 5 }));
    api.change("PUT user-limits/ann/max-channels", json!({ "value": 6 }));
    api.change("POST bindings/tf/e/e/q/q", json!({ "routing_key": "k" }));

    for (path, settings) in resources() {
        let shown = api.get(path);
        for (field, value) in settings.as_object().unwrap() {
            assert_eq!(shown[field], *value, "{field} of {path}");
        }
    }
    assert_eq!(api.get("vhost-limits/tf")[0]["value"]["max-queues"], 5);
    assert_eq!(api.get("user-limits/ann")[0]["value"]["max-channels"], 6);
    assert_eq!(api.get("bindings/tf/e/e/q/q")[0]["properties_key"], "k");

    api.change("PUT vhosts/tf", json!({ "description": "", "tags": null }));
    assert_eq!(api.get("vhosts/tf")["description"], "");

    api.change("DELETE bindings/tf/e/e/q/q/k", Value::Null);
    for (path, _) in resources().iter().rev() {
        api.change(&format!("DELETE {path}"), Value::Null);
        assert_eq!(api.status("admin", &format!("GET {path}")), 404, "{path}");
    }
}
