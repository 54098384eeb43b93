//! What operators do regularly: monitor, poll, deploy in parts and rotate credentials.

use super::{Api, permission, wait_until};
use serde_json::{Value, json};

fn peek(api: &Api, user: &str) -> u16 {
    let request = json!({ "count": 1, "ackmode": "ack_requeue_true" });
    api.ask(user, "POST queues/shop/q/get", &request).0
}

#[test]
fn a_tag_and_an_empty_permission_show_a_host_but_not_its_messages() {
    let api = Api::start();
    for host in ["shop", "%2F"] {
        let file = json!({
            "queues": [{ "name": "q" }],
            "bindings": [{ "source": "amq.fanout", "destination": "q" }],
            "policies": [{ "name": "p", "pattern": "q", "definition": { "max-length": 5 } }],
        });
        api.change(&format!("POST definitions/{host}"), file);
    }

    for user in ["monitoring", "management"] {
        api.add_user(user, user);
        api.change(
            &format!("PUT permissions/shop/{user}"),
            permission("", "", ""),
        );
        let get = |path: &str| api.ask(user, &format!("GET {path}"), &Value::Null).1;

        for list in ["queues", "exchanges", "bindings", "policies"] {
            assert_eq!(get(list), api.get(&format!("{list}/shop")), "{list}");
            assert_eq!(api.status(user, &format!("GET {list}/%2F")), 403);
        }
        assert_eq!(get("queues/detailed"), get("queues"));
        assert_eq!(get("queues/shop/q/bindings")[1]["source"], "amq.fanout");

        assert_eq!(peek(&api, user), 403);
        for path in [
            "queues/shop/q",
            "queues/shop/q/contents",
            "policies/shop/p",
            "bindings/shop/e/amq.fanout/q/q/~",
        ] {
            assert_eq!(api.status(user, &format!("DELETE {path}")), 403, "{path}");
        }
    }
}

#[test]
fn polling_keeps_a_queue_from_expiring() {
    let api = Api::start();
    for (name, ms) in [("q", 2_000), ("idle", 2_500)] {
        api.change(
            &format!("PUT queues/shop/{name}"),
            json!({ "arguments": { "x-expires": ms } }),
        );
    }

    wait_until(|| {
        assert_eq!(peek(&api, "admin"), 200);
        api.status("admin", "GET v1/queues/vhost:shop.idle") == 404
    });
}

#[test]
fn a_file_binds_what_the_broker_already_has() {
    let api = Api::start();
    api.change("PUT exchanges/shop/e", json!({ "type": "fanout" }));
    api.change("PUT v1/queues/vhost:shop.q", json!({ "max_messages": 5 }));

    let file = json!({ "bindings": [{ "source": "e", "destination": "q" }] });
    api.change("POST definitions/shop", file);
    assert_eq!(api.get("bindings/shop/e/e/q/q")[0]["source"], "e");
    assert_eq!(
        api.get("v1/queues/vhost:shop.q")["settings"]["max_messages"],
        5
    );
}

#[test]
fn dead_letter_routes_outlast_the_retirement_of_their_user() {
    let api = Api::start();
    api.add_user("ann", "policymaker");
    api.change("PUT permissions/shop/ann", permission(".*", ".*", ".*"));
    api.change("PUT queues/shop/dead", json!({}));
    api.change("POST bindings/shop/e/amq.fanout/q/dead", json!({}));

    let arguments = json!({ "x-message-ttl": 1, "x-dead-letter-exchange": "amq.fanout" });
    let keys = json!({ "message-ttl": 1, "dead-letter-exchange": "amq.fanout" });
    for (line, body) in [
        ("PUT queues/shop/own", json!({ "arguments": arguments })),
        ("PUT queues/shop/matched", json!({})),
        (
            "PUT policies/shop/p",
            json!({ "pattern": "^matched", "definition": keys }),
        ),
    ] {
        assert_eq!(api.ask("ann", line, &body).0, 201, "{line}");
    }

    for (line, letters) in [("DELETE permissions/shop/ann", 2), ("DELETE users/ann", 4)] {
        api.change(line, Value::Null);
        for key in ["own", "matched"] {
            let message =
                json!({ "routing_key": key, "payload": "x", "payload_encoding": "string" });
            api.ask("admin", "POST exchanges/shop/amq.default/publish", &message);
        }
        wait_until(|| api.get("queues/shop/dead")["messages"] == letters);
    }
}

#[test]
fn an_import_warns_of_a_queue_named_dlq() {
    let file = json!({ "queues": [{ "name": "DLQ" }] });
    let (_, answer) = Api::start().ask("admin", "POST definitions/shop", &file);
    assert!(
        answer.to_string().contains("queues.dead_letter"),
        "{answer}"
    );
}
