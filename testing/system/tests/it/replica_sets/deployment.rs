//! The status and RabbitMQ's node routes and health checks describe all members of a set.

use super::fixture::{FOUNDERS, Name, ReplicaSet, await_some};
use crate::cluster_view::has;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const QUORUM_CHECK: &str = "/api/health/checks/node-is-quorum-critical";

fn status_code(set: &ReplicaSet, via: Name, path: &str) -> u16 {
    set.status_of(via, path).expect("the member answers")
}

/// Returns one field of each item in a list, by the item's name.
fn by_name(list: &Value, field: &str) -> Value {
    let mut fields = BTreeMap::new();
    for item in list.as_array().unwrap() {
        fields.insert(item["name"].as_str().unwrap(), &item[field]);
    }
    json!(fields)
}

/// Starts a set that `b` leads, and kills `c`.
fn degraded_set() -> ReplicaSet {
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("b");

    set.kill("c");
    await_some("the leader to miss c", || {
        let roles = by_name(&set.report("b")["members"], "role");
        (roles["c"] == "unreachable").then_some(())
    });
    set
}

#[test]
fn no_member_may_stop_while_one_is_down() {
    let mut set = degraded_set();
    for via in ["a", "b"] {
        assert_eq!(status_code(&set, via, QUORUM_CHECK), 503, "via {via}");
    }
    assert_eq!(status_code(&set, "b", "/api/healthchecks/node/a"), 200);
    assert_eq!(status_code(&set, "b", "/api/healthchecks/node/c"), 503);

    set.start("c");
    set.await_healthy();
    for via in FOUNDERS {
        assert_eq!(status_code(&set, via, QUORUM_CHECK), 200, "via {via}");
    }
}

#[test]
fn rabbitmq_tools_see_three_nodes_of_which_one_is_down() {
    let set = degraded_set();
    let get = |path| set.get("a", path).unwrap();

    let running = by_name(&get("/api/nodes"), "running");
    assert_eq!(running, json!({ "a": true, "b": true, "c": false }));
    assert_eq!(get("/api/nodes/c")["running"], false);
    assert!(get("/api/nodes/a")["disk_free"].is_u64());

    let states = json!({ "a": "running", "b": "running", "c": "nodedown" });
    assert_eq!(get("/api/vhosts/%2F")["cluster_state"], states);

    // The name of the set is not that of its leader.
    assert_eq!(get("/api/overview")["node"], "b");
    assert_eq!(get("/api/overview")["cluster_name"], "a");

    // A follower checks its own listeners.
    for (owner, expected) in [("a", 200), ("b", 503)] {
        let port = set.ports[owner].amqp.address().port();
        let check = format!("/api/health/checks/port-listener/{port}");
        assert_eq!(status_code(&set, "a", &check), expected, "port of {owner}");
    }
    let in_service = status_code(&set, "a", "/api/health/checks/is-in-service");
    assert_eq!(in_service, 200);
}

#[test]
fn the_status_describes_the_members() {
    let set = degraded_set();
    let deployment = &set.get("a", "/api/v1/status").unwrap()["deployment"];
    assert_eq!(deployment["kind"], "replica-set");
    assert_eq!(deployment["tolerated_failures"], 0);

    let field = |name| by_name(&deployment["processes"], name);
    assert_eq!(field("up"), json!({ "a": true, "b": true, "c": false }));
    assert_eq!(field("quorum_critical"), field("up"));
    assert_eq!(field("role")["b"], "leader");

    let printed = set.done("a", "status");
    has(&printed, "2 of 3");
    has(&printed, &format!("c (down) at {}", set.listed["c"]));
}

#[test]
fn a_single_broker_is_one_process_and_has_no_quorum() {
    let set = ReplicaSet::new();
    let amqp = set.ports["a"].amqp.address().to_string();
    let http = set.ports["a"].http.address().to_string();
    let flags = ["--listen", &amqp, "--http", &http, "--shards=1"];
    let _broker = set.spawn_outsider("a", &mut crate::common::serve(&set.home("a"), &flags));
    await_some("the broker", || set.get("a", "/readyz"));

    let deployment = &set.get("a", "/api/v1/status").unwrap()["deployment"];
    assert_eq!(deployment["kind"], "single");
    assert_eq!(deployment["processes"][0]["address"], amqp);
    assert_eq!(status_code(&set, "a", QUORUM_CHECK), 200);
}
