//! RabbitMQ's definitions and HTTP API.

mod messages;
mod regex_permissions;
mod tools;

use crate::common::Broker;
use crate::rig::Rig;
use crate::users::{basic, call};
use packhorse_amqp091_client::{Client, Login};
use serde_json::{Value, json};
use std::net::TcpStream;

fn definitions() -> Value {
    json!({
        "rabbit_version": "4.2.5",
        "vhosts": [{ "name": "shop", "limits": { "max-queues": 9 } }],
        "policies": [{ "vhost": "shop", "name": "ttl", "pattern": "^ord", "definition": { "message-ttl": 600_000, "ha-mode": "all" } }],
        "queues": [
            { "vhost": "shop", "name": "orders", "durable": true, "arguments": { "x-queue-type": "quorum", "x-max-length": 5 } },
            { "vhost": "shop", "name": "log", "arguments": { "x-queue-type": "stream" } },
            { "vhost": "/", "name": "secret" },
        ],
        "exchanges": [{ "vhost": "shop", "name": "e", "type": "topic" }, { "name": "h", "type": "x-random" }],
        "bindings": [
            { "vhost": "shop", "source": "e", "destination": "orders", "routing_key": "a.*" },
            { "vhost": "shop", "source": "amq.match", "destination": "orders", "arguments": { "n": 1, "any": null } },
            { "vhost": "shop", "source": "e", "destination": "log" },
        ],
    })
}

#[test]
fn an_import_reads_utf16_and_refuses_invalid_bytes() {
    let rig = Rig::start();
    let marked = "\u{feff}{\"queues\":\r\n[{\"name\": \"grün\", \"durable\": true}]}";
    let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
    rig.write("good.json", utf16);
    rig.run("import good.json");
    rig.run("definitions import definitions.toml");
    assert!(rig.run("queue list").contains("grün"));

    rig.write("bad.json", b"{\"queues\":\n[{\"name\": \"gr\xfcn\"}]}");
    for command in ["import --force", "definitions import"] {
        rig.assert_refused(
            &format!("{command} bad.json"),
            "bad.json: line 2: must be UTF-8",
        );
    }
}

#[test]
fn an_import_reports_what_it_leaves_out_and_can_be_exported() {
    let rig = Rig::start();
    let other = Rig::start();
    rig.write("old.json", format!("\u{feff}{:#}", definitions()));
    let report = rig.run("import old.json --partial");
    for part in [
        "ha-mode is left out",
        "must be classic or quorum",
        "x-random",
        "log\" is not imported",
        "quorum queues: they are not replicated",
        "changed: 5",
    ] {
        assert!(report.contains(part), "{part} in {report}");
    }
    rig.run("definitions import definitions.toml");
    assert_eq!(
        rig.run("definitions import old.json --partial"),
        "7 unchanged\n"
    );
    assert!(
        rig.run("queue explain vhost:shop.orders")
            .contains("with the key \"a.*\"")
    );
    assert_eq!(
        rig.json("exchange explain vhost:shop.e --routing-key a.b")["queues"],
        json!(["vhost:shop.orders"])
    );
    rig.run("queue update vhost:shop.orders --max-messages 7");
    let document = rig.run("definitions export");
    other.write("saved", &document);
    other.run("definitions import saved");
    let other = other.crash();
    assert_eq!(other.run("definitions export"), document);
    assert_eq!(
        other.broker.queue("vhost:shop.orders")["settings"]["max_ttl_ms"],
        600_000
    );
    other.assert_refused("vhost delete shop", "has 1 queues");
    other.run("vhost delete shop --force");
    assert!(!other.run("definitions export").contains("shop"));
}

#[test]
fn imported_users_see_and_change_only_what_they_may() {
    let rig = Rig::start();
    let mut all = definitions();
    rig.write("old.json", all.to_string());
    rig.run("definitions import old.json --partial");
    rig.run("send /exchanges/vhost:shop.e/a.b text");
    let user = |(name, tags)| json!({ "name": name, "tags": tags, "password_hash": "c2FsdG77MIjIiqb/TskYgL0aSVP7BxPbwCKZYP3jqPBTt2hD" });
    all["users"] = [
        ("admin", "administrator"),
        ("ann", "management"),
        ("guest", "administrator"),
    ]
    .map(user)
    .into();
    all["permissions"] =
        json!([{ "user": "ann", "vhost": "shop", "configure": "", "write": ".*", "read": "^log" }]);
    rig.write("old.json", all.to_string());
    rig.run("definitions import old.json --partial");
    let rig = rig.crash();
    let fields = json!({ "type": "direct", "routing_key": "k", "count": 1, "ackmode": "ack_requeue_true", "payload": "", "payload_encoding": "string" }).to_string();
    let ask = |user, line: &str| {
        let (method, path) = line.split_once(' ').unwrap();
        let body = if matches!(method, "PUT" | "POST") {
            &fields
        } else {
            ""
        };
        call(
            &rig.broker,
            &[basic(user)],
            method,
            &format!("/api/{path}"),
            body,
        )
    };
    let page = ask("ann", "GET queues?page=1&name=%5Eo&use_regex=true").1;
    let queue = &page["items"][0];
    assert_eq!(
        json!([
            page["total_count"],
            queue["vhost"],
            queue["name"],
            queue["messages_ready"]
        ]),
        json!([1, "shop", "orders", 1])
    );
    assert_eq!(queue["message_stats"]["publish_details"]["rate"], 0.0);
    assert_eq!(ask("guest", "GET queues").0, 401);

    // The tag `management` shows the bindings of the user's own hosts.
    let bindings = ask("ann", "GET bindings").1;
    assert_eq!(bindings, ask("admin", "GET bindings/shop").1);
    assert_eq!(bindings[0]["vhost"], "shop");

    for (line, status) in [
        ("GET nodes", 200),
        ("GET connections/", 200),
        ("GET queues/%2F/secret", 200),
        ("GET queues/none", 404),
        ("GET bindings/%2F", 200),
        ("GET queues/%2F/secret/bindings", 200),
        ("POST queues/shop/orders/get", 200),
        ("POST exchanges/%2F/amq.topic/publish", 200),
        ("PUT queues/shop/q", 201),
        ("PUT exchanges/shop/x", 201),
        ("POST bindings/shop/e/x/q/q", 201),
        ("DELETE bindings/shop/e/x/q/q/k", 204),
        ("DELETE exchanges/shop/x", 204),
        ("DELETE queues/shop/orders?if-empty=true", 400),
        ("DELETE queues/shop/orders/contents", 204),
        ("DELETE vhosts/shop", 204),
        ("PUT vhosts/shop", 201),
        ("GET queues/shop", 200),
    ] {
        assert_eq!(
            ["ann", "admin"].map(|user| ask(user, line).0),
            [403, status],
            "{line}"
        );
    }
}

#[test]
fn messages_can_be_published_and_fetched_over_http() {
    let rig = Rig::start();
    rig.write("old.json", definitions().to_string());
    rig.run("definitions import old.json --partial");
    let post = |path: &str, body: Value| {
        call(
            &rig.broker,
            &[],
            "POST",
            &format!("/api/{path}"),
            &body.to_string(),
        )
    };
    let properties = json!({ "delivery_mode": 2, "priority": 3, "type": "t", "timestamp": 7, "headers": { "n": 1 } });
    for (exchange, key, routed) in [
        ("e", "a.b", true),
        ("e", "b", false),
        ("amq.default", "secret", false),
    ] {
        let body = json!({ "routing_key": key, "payload": "/w==", "payload_encoding": "base64", "properties": properties });
        assert_eq!(
            post(&format!("exchanges/shop/{exchange}/publish"), body).1,
            json!({ "routed": routed }),
            "{key}"
        );
    }
    let get = |mode| {
        post(
            "queues/shop/orders/get",
            json!({ "count": "5", "ackmode": mode }),
        )
        .1
    };
    for mode in ["ack_requeue_true", "ack_requeue_false"] {
        let answer = get(mode);
        let fields = ["payload", "exchange", "routing_key"].map(|name| &answer[0][name]);
        assert_eq!(json!(fields), json!(["/w==", "e", "a.b"]), "{answer}");
        for (name, value) in properties.as_object().unwrap() {
            assert_eq!(&answer[0]["properties"][name], value);
        }
    }
    assert_eq!(get("ack_requeue_true"), json!([]));
}

/// Returns a connection of `user` that has declared the exclusive queue `private`.
fn declare_exclusive(broker: &Broker, user: &str) -> Client {
    let socket = TcpStream::connect(broker.amqp()).unwrap();
    let mut client = Client::new(socket, &Login::new(user, "hunter2"));
    client.declare_exclusive("private").unwrap();
    client
}

#[test]
fn the_printed_line_restores_the_messages_of_an_exclusive_queue() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let _connection = declare_exclusive(&broker, "guest");
    broker.done(&["send", "private", "reply"]);

    let deletion = broker.run(&["queue", "delete", "private", "--force"]);
    let printed = String::from_utf8(deletion.stderr).unwrap();
    let line = printed
        .lines()
        .find_map(|line| line.strip_prefix("packhorse "));
    broker.done(&Vec::from_iter(line.expect(&printed).split(' ')));
    assert_eq!(broker.queue("private-restored")["depth"], 1);
}

#[test]
fn no_route_reaches_the_exclusive_queue_of_another_user() {
    let dir = tempfile::tempdir().unwrap();
    let broker = crate::users::start_with_admin(dir.path());
    let ask = |user, line: &str, body: &Value| {
        let (method, path) = line.split_once(' ').unwrap();
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        call(
            &broker,
            &[basic(user)],
            method,
            &format!("/api/{path}"),
            &body,
        )
    };
    let user =
        json!({ "password": "hunter2", "permissions": [{ "pattern": "#", "rights": ["all"] }] });
    for name in ["ann", "bob"] {
        ask("admin", &format!("PUT v1/users/{name}"), &user);
    }
    let _connection = declare_exclusive(&broker, "ann");

    let message = json!({ "routing_key": "private", "payload": "x", "payload_encoding": "string" });
    assert_eq!(
        ask("bob", "POST exchanges/%2F/amq.default/publish", &message).1,
        json!({ "routed": true })
    );

    // As in RabbitMQ, these are refused to administrators too.
    for (line, body) in [
        (
            "POST queues/%2F/private/get",
            json!({ "count": 1, "ackmode": "ack_requeue_false" }),
        ),
        ("DELETE queues/%2F/private/contents", Value::Null),
        ("DELETE queues/%2F/private", Value::Null),
        ("PUT queues/%2F/private", json!({})),
    ] {
        assert_eq!(
            ["bob", "admin"].map(|user| ask(user, line, &body).0),
            [400, 400],
            "{line}"
        );
    }
    assert_eq!(
        ask(
            "admin",
            "POST bindings/%2F/e/amq.direct/q/private",
            &json!({ "routing_key": "k" })
        )
        .0,
        400
    );

    for (line, body) in [
        ("GET v1/queues/private/messages", Value::Null),
        ("GET v1/queues/private/messages/1", Value::Null),
        ("GET v1/queues/private/messages/1/body", Value::Null),
        ("GET v1/queues/private/messages/1/explain", Value::Null),
        ("GET v1/queues/private/messages/export", Value::Null),
        ("GET v1/queues/private/count?selector=a%3D1", Value::Null),
        ("GET v1/queues/private/dead-letters", Value::Null),
        ("POST v1/queues/private/pause", Value::Null),
        (
            "POST v1/queues/private/messages/move",
            json!({ "to": "other" }),
        ),
        ("POST v1/queues/private/messages/retry", json!({})),
        (
            "POST v1/queues/private/messages/delete",
            json!({ "all": true }),
        ),
        ("POST v1/queues/private/messages/1/retry", json!({})),
        ("PATCH v1/queues/private", json!({ "dead_letter": "other" })),
        ("DELETE v1/queues/private/messages/1", Value::Null),
        ("DELETE v1/queues/private/messages", Value::Null),
        ("DELETE v1/queues/private?force=true", Value::Null),
    ] {
        let (status, answer) = ask("bob", line, &body);
        assert_eq!(status, 403, "{line}: {answer}");
    }

    assert_eq!(
        ask("bob", "GET queues/%2F/private", &Value::Null).1["messages"],
        1
    );
    assert_eq!(
        ask("admin", "GET v1/queues/private/messages/1", &Value::Null).0,
        200
    );
}

#[test]
fn an_import_writes_the_setting_for_stomp_topics_but_replaces_no_configuration() {
    let rig = Rig::start();
    rig.write("old.json", definitions().to_string());
    rig.run("import old.json --partial");
    let shown = rig.run("config show --config packhorse.toml");
    let setting = shown.lines().find(|line| line.contains("rabbitmq_topics"));
    assert!(setting.is_some_and(|line| line.contains("true")), "{shown}");

    rig.write("packhorse.toml", "");
    let report = rig.run("import old.json --partial --force");
    assert!(report.contains("set stomp.rabbitmq_topics = true"));
    let kept = std::fs::read(rig.dir.path().join("packhorse.toml")).unwrap();
    assert!(kept.is_empty());
}

#[test]
fn the_command_binds_a_queue_that_only_the_broker_has() {
    let rig = Rig::start();
    rig.run("queue create q");
    let file =
        json!({ "bindings": [{ "vhost": "/", "source": "amq.fanout", "destination": "q" }] });
    rig.write("bindings.json", file.to_string());
    rig.run("definitions import bindings.json");

    let route = rig.json("exchange explain amq.fanout --routing-key k");
    assert_eq!(route["queues"], json!(["q"]));
}
