//! RabbitMQ's HTTP routes carry whole messages.

use crate::rig::Rig;
use crate::users::{call, wait_until};
use serde_json::{Value, json};

fn request(rig: &Rig, method: &str, path: &str, body: &Value) -> Value {
    let path = format!("/api/{path}");
    let (status, answer) = call(&rig.broker, &[], method, &path, &body.to_string());
    assert!(status < 300, "{path}: {answer}");
    answer
}

fn publish(rig: &Rig, properties: &Value) {
    let message = json!({
        "routing_key": "q",
        "payload": "x",
        "payload_encoding": "string",
        "properties": properties,
    });
    request(rig, "POST", "exchanges/%2F/amq.default/publish", &message);
}

fn get(rig: &Rig, queue: &str, mode: &str) -> Value {
    let body = json!({ "count": 1, "ackmode": mode });
    request(rig, "POST", &format!("queues/%2F/{queue}/get"), &body)[0].clone()
}

#[test]
fn get_returns_all_that_was_published() {
    let rig = Rig::start();
    request(&rig, "PUT", "queues/%2F/q", &json!({ "durable": true }));
    let properties = json!({
        "app_id": "shop",
        "cluster_id": "east",
        "user_id": "guest",
        "expiration": "6000000",
        "reply_to": "/queues/a%20b",
        "headers": { "table": { "array": [1, 2.5, true, {}] }, "long": 1_u64 << 60 },
    });
    publish(&rig, &properties);
    publish(&rig, &json!({}));

    for mode in ["ack_requeue_true", "ack_requeue_false"] {
        let message = get(&rig, "q", mode);
        assert_eq!(message["properties"], properties);
        assert_eq!(message["message_count"], 1);
    }
    assert_eq!(get(&rig, "q", "ack_requeue_false")["properties"], json!({}));
}

#[test]
fn a_retried_letter_has_its_history_and_its_original_key() {
    let rig = Rig::start();
    let arguments = json!({
        "x-max-length": 1,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
    });
    request(&rig, "PUT", "queues/%2F/dead", &json!({ "durable": true }));
    request(
        &rig,
        "PUT",
        "queues/%2F/q",
        &json!({ "durable": true, "arguments": arguments }),
    );

    for (sequence, edit) in [(1, json!({})), (2, json!({ "body": "edited" }))] {
        publish(&rig, &json!({}));
        publish(&rig, &json!({}));
        wait_until(|| get(&rig, "dead", "ack_requeue_true").is_object());
        get(&rig, "q", "ack_requeue_false");

        let retry = format!("v1/queues/dead/messages/{sequence}/retry");
        request(&rig, "POST", &retry, &edit);

        let message = get(&rig, "q", "ack_requeue_false");
        assert_eq!(
            message["properties"]["headers"]["x-death"][0]["reason"],
            "maxlen"
        );
        assert_eq!(message["routing_key"], "q");
    }
}
