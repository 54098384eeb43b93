//! Files of RabbitMQ that were written by hand or by a template.

use crate::rabbitmq::{Translation, translate};
use serde_json::{Value, json};

fn translated(file: &Value) -> Translation {
    translate(&file.to_string(), None, &Value::Null, &|_| Ok(())).unwrap()
}

#[test]
fn a_policy_that_mirrors_skips_quorum_queues_unless_the_file_is_of_version_4() {
    for (version, skips) in [
        (None, true),
        (Some(""), true),
        (Some("3.13.0"), true),
        (Some("4.2.5"), false),
    ] {
        for key in ["ha-mode", "ha-sync-mode"] {
            let policy = json!({ "name": "p", "definition": { key: "all", "message-ttl": 5 } });
            let parameter = json!({ "component": "operator_policy", "name": "o", "value": policy });
            let file = json!({ "rabbit_version": version, "policies": [policy], "parameters": [parameter] });

            let definitions = translated(&file).definitions;
            assert_eq!(definitions.contains("queue-mode"), skips, "{definitions}");
            assert_eq!(
                definitions.contains("classic_queues"),
                skips,
                "{definitions}"
            );
        }
    }
}

#[test]
fn a_limit_is_imported_or_reported() {
    for (limits, imported, reported) in [
        (json!({ "max-connections": "100" }), 3, 0),
        (json!({ "max-connections": 100.0 }), 3, 0),
        (json!({ "max-connections": "-1" }), 0, 0),
        (json!({ "max-connections": "many" }), 0, 3),
        (json!({ "max_connections": 100 }), 0, 3),
        (json!([]), 0, 0),
        (json!(100), 0, 3),
    ] {
        let result = translated(&json!({
            "vhosts": [{ "name": "a", "limits": limits }],
            "parameters": [{ "component": "vhost-limits", "vhost": "b", "value": limits }],
            "users": [{ "name": "ann", "limits": limits }],
        }));

        let count = result
            .definitions
            .matches("max_connections = 100\n")
            .count();
        assert_eq!(count, imported, "{limits}");
        assert_eq!(result.losses.len(), reported, "{limits}");
    }
}

#[test]
fn a_priority_and_a_flag_may_be_strings() {
    let result = translated(&json!({
        "policies": [{ "name": "p", "priority": "7" }],
        "queues": [{ "name": "q", "durable": "false" }],
        "exchanges": [{ "name": "e", "internal": "true" }],
    }));

    for line in ["priority = 7", "durable = false", "internal = true"] {
        assert!(result.definitions.contains(line), "{}", result.definitions);
    }
}
