//! The rights and the routes of a message that is published over HTTP.

use super::Api;
use serde_json::{Value, json};

/// Starts a broker with these queues, and the user `ann`, who may send to all but the secret ones.
fn start(queues: &[&str]) -> Api {
    let api = Api::start();
    api.add_user("ann", "management");

    // The expression is `^(?!.*secret)`.
    let grant = "PUT v1/permissions/ann/%5E(%3F!.*secret)?regex=true&vhost=shop";
    let (status, answer) = api.ask("admin", grant, &json!({ "rights": ["send"] }));
    assert!(status < 300, "{answer}");

    for queue in queues {
        api.change(
            &format!("PUT queues/shop/{queue}"),
            json!({ "durable": true }),
        );
    }
    api
}

fn publish(api: &Api, exchange: &str, key: &str, headers: &Value) -> u16 {
    let message = json!({
        "routing_key": key,
        "payload": "x",
        "payload_encoding": "string",
        "properties": { "headers": headers },
    });
    let line = format!("POST exchanges/shop/{exchange}/publish");
    api.ask("ann", &line, &message).0
}

fn ready(api: &Api, queue: &str) -> Value {
    api.get(&format!("queues/shop/{queue}"))["messages_ready"].clone()
}

#[test]
fn a_declared_name_is_matched_as_it_is_written() {
    let api = start(&["svc.*.events", "secret.*"]);

    assert_eq!(
        publish(&api, "amq.default", "svc.*.events", &json!({})),
        200
    );
    assert_eq!(publish(&api, "amq.default", "secret.*", &json!({})), 403);
    assert_eq!(ready(&api, "svc.*.events"), 1);

    let send = "POST v1/queues/vhost:shop.svc.*.events/messages";
    assert_eq!(api.ask("ann", send, &json!({ "body": "x" })).0, 201);
}

#[test]
fn each_key_in_cc_gets_a_copy_and_needs_the_right() {
    let api = start(&["a", "b", "secret"]);

    for (keys, status) in [
        (json!(["b"]), 200),
        (json!(["secret"]), 403),
        (json!("b"), 400),
    ] {
        assert_eq!(
            publish(&api, "amq.default", "a", &json!({ "CC": keys })),
            status
        );
    }
    for (queue, count) in [("a", 1), ("b", 1), ("secret", 0)] {
        assert_eq!(ready(&api, queue), count);
    }
}

#[test]
fn a_delayed_exchange_holds_a_message_back() {
    let api = start(&["q"]);
    let arguments = json!({ "x-delayed-type": "fanout" });
    api.change(
        "PUT exchanges/shop/e",
        json!({ "type": "x-delayed-message", "arguments": arguments }),
    );
    api.change("POST bindings/shop/e/e/q/q", json!({}));

    for delay_ms in [3_600_000, 0] {
        assert_eq!(publish(&api, "e", "", &json!({ "x-delay": delay_ms })), 200);
    }
    assert_eq!(ready(&api, "q"), 1);
}

#[test]
fn cc_is_refused_for_a_reply_queue() {
    let api = start(&["a"]);
    let temporary = format!("$temp.queue.{0}.{0}", "0".repeat(32));
    let direct = format!("amq.rabbitmq.reply-to.{temporary}");
    let headers = json!({ "CC": ["a"] });

    for key in [temporary, direct] {
        assert_eq!(publish(&api, "amq.default", &key, &headers), 400);
    }
}
