//! Bridges, lanes and the cluster, against a shard that has 150 bridges with one lane each.

use crate::start;
use packhorse_broker::{BridgeReport, LaneReport, NetworkCommand, NetworkReply, Secret};
use packhorse_http::HttpLimits;
use serde_json::json;

pub(crate) fn play(command: NetworkCommand) -> NetworkReply {
    let names = (0..150).map(|n| format!("n{n:03}"));
    let bridge = |name| {
        let mut report = BridgeReport::default();
        report.definition.name = name;
        report.traffic.sent_total = 7;
        report
    };

    match command {
        NetworkCommand::RemoveNode(_) => NetworkReply::Removal { obstacle: None },
        NetworkCommand::BridgeList | NetworkCommand::ClusterBridges => {
            NetworkReply::Bridges(names.map(bridge).collect())
        }
        NetworkCommand::BridgeGet(name) | NetworkCommand::BridgeEnable { name, .. } => {
            NetworkReply::Bridge {
                bridge: Box::new(bridge(name)),
                new: false,
            }
        }
        NetworkCommand::BridgePut(definition) => {
            let mut bridge = Box::<BridgeReport>::default();
            assert_eq!(
                definition.password,
                definition.user.as_ref().map(|_| Secret::new("hunter2"))
            );
            bridge.definition = *definition;
            NetworkReply::Bridge { bridge, new: true }
        }
        NetworkCommand::LaneList(filter) => {
            let wanted = filter.id.or(filter.queue);
            let mut ids = names.filter(|id| {
                Some(id) > filter.after.as_ref() && wanted.iter().all(|only| only == id)
            });
            let lanes = ids
                .by_ref()
                .take(filter.limit.unwrap_or(usize::MAX))
                .map(|id| LaneReport {
                    id,
                    ..LaneReport::default()
                });
            NetworkReply::Lanes {
                lanes: lanes.collect(),
                more: ids.next().is_some(),
            }
        }
        NetworkCommand::ClusterStatus | NetworkCommand::ClusterDrain(_) => {
            NetworkReply::Cluster(Box::default())
        }
        NetworkCommand::Catalog | NetworkCommand::ResolveConflicts { .. } => {
            NetworkReply::Catalog(Box::default())
        }
        NetworkCommand::AbandonPeer(_) => NetworkReply::Abandoned {
            lanes: 1,
            messages: 2,
        },
        _ => NetworkReply::Done,
    }
}

/// Returns a valid request body for the operations that require one.
pub(crate) fn body(method: &str, path: &str) -> Option<&'static str> {
    match (method, path) {
        ("put", "/api/v1/bridges/{bridge}") => Some(r#"{"peer": "b", "include": ["q"]}"#),
        ("post", "/api/v1/cluster/remove") => Some(r#"{"node": "b"}"#),
        ("post", "/api/v1/cluster/resolve") => Some(r#"{"from": "b"}"#),
        ("post", "/api/v1/cluster/abandon-peer") => Some(r#"{"peer": "b"}"#),
        _ => None,
    }
}

#[test]
fn lists_are_paged_and_metric_labels_are_bounded() {
    let broker = start(HttpLimits::default());
    for list in ["bridges", "lanes"] {
        for (query, count, next) in [
            ("", 100, json!("n099")),
            ("?after=n099&limit=50", 50, json!(null)),
        ] {
            let (_, page) = broker.ask("GET", &format!("/api/v1/{list}{query}"), "");
            assert_eq!(
                (page[list].as_array().unwrap().len(), &page["next"]),
                (count, &next),
                "{list}{query}"
            );
        }
    }

    assert_eq!(
        broker.ask("GET", "/api/v1/lanes/other", "").1["code"],
        "lane-not-found"
    );

    let metrics = broker.text("GET", "/metrics");
    assert!(
        metrics.contains("\npackhorse_bridge_sent_total{bridge=\"n000\"} 7\n"),
        "{metrics}"
    );
    assert_eq!(metrics.matches("\npackhorse_bridge_up{").count(), 100);
    broker.server.stop();
}

#[test]
fn a_definition_is_checked_and_its_password_is_never_shown() {
    let broker = start(HttpLimits::default());
    for (key, value, status, expected) in [
        ("mode", json!("Dynamic"), 201, r#""mode":"dynamic""#),
        (
            "exclude",
            json!("a.#, b\\,c"),
            201,
            r#""exclude":["a.#","b,c"]"#,
        ),
        (
            "peer",
            json!("amqps://ann:hunter2@b/shop"),
            201,
            r#""hostname":"vhost:shop""#,
        ),
        ("peer", json!("amqp://ann:hunter2"), 400, "the port must be"),
        (
            "peer",
            json!(["amqp://ann:hunter2@b"]),
            400,
            "must be one URL",
        ),
        ("password", json!(["hunter2"]), 400, "must be a string"),
        ("pasword", json!("hunter2"), 400, "unknown argument pasword"),
        ("direction", json!("up"), 400, "must be push, pull or both"),
        ("include", json!(null), 400, "include is required"),
        ("window", json!(0), 400, "must be 1 to 65536"),
        ("ca_file", json!("ca.pem"), 400, "amqps://"),
    ] {
        let mut body = json!({ "peer": "amqp://ann:hunter2@b", "include": ["q"] });
        body[key] = value;
        let (actual, answer) = broker.ask("PUT", "/api/v1/bridges/b", &body.to_string());
        let answer = answer.to_string();
        assert!(
            actual == status && answer.contains(expected) && !answer.contains("hunter2"),
            "{body}: {answer}"
        );
    }

    for (method, path, body) in [
        (
            "PUT",
            "bridges/ann%3Ahunter2%40b",
            r#"{"peer": "b", "include": "q"}"#,
        ),
        (
            "PUT",
            "bridges/b",
            r#"{"peer": "amqps://b", "include": "q", "ca_file": "missing.pem"}"#,
        ),
        (
            "POST",
            "cluster/abandon-peer",
            r#"{"peer": "amqp://ann:hunter2@b"}"#,
        ),
    ] {
        let (status, answer) = broker.ask(method, &format!("/api/v1/{path}"), body);
        assert!(
            status == 400 && !answer.to_string().contains("hunter2"),
            "{path}: {answer}"
        );
    }
    broker.server.stop();
}
