//! A revocation that has returned is honored by every node, also by one that has not heard of it.

use super::{A, B, C, Channel, Cluster, SILENCE_C, Site, Stomp};
use crate::definitions::relay::Cut;
use serde_json::{Value, json};
use std::thread;

on_both_stores!(no_node_accepts_what_was_revoked);

fn no_node_accepts_what_was_revoked(cluster: &mut Cluster) {
    cluster.require_login();
    cluster.start();
    a_change_is_in_force_everywhere_when_it_returns(cluster);
    concurrent_changes_all_apply(cluster);
    a_node_that_is_cut_off_is_named_and_admits_nobody(cluster);
}

#[test]
#[ignore = "needs faketime"]
fn a_wiped_first_node_closes_the_logins_that_its_cluster_would_refuse() {
    let cluster = &mut Site::on_journals().cluster;
    cluster.require_login();
    cluster.start();
    let token = create_token(cluster, B, "admin");
    let password = json!({ "password": "another password", "keep_tokens": true });
    cluster.wipe(A);
    cluster.nodes[B].until("the new password", || {
        cluster.ports[B].request("PUT", "users/admin/password", &password);
        cluster.ports[B].request("GET", "users", &Value::Null).0 == 401
    });

    cluster.partition(Cut {
        node: A,
        is_silent: false,
    });
    cluster.nodes[A].start();
    cluster.nodes[A].await_ready();
    let mut outdated = cluster.channel(A);

    cluster.heal();
    cluster.nodes[A].until("the cluster's users", || {
        cluster.ports[A].try_token(&token) == Some(200)
    });
    assert!(outdated.declare_exclusive("spy").is_none());
}

pub(super) fn create_token(cluster: &Cluster, node: usize, user: &str) -> String {
    let resource = format!("users/{user}/tokens");
    let (status, body) = cluster.ports[node].request("POST", &resource, &json!({ "name": "t" }));
    assert_eq!(status, 201, "{body}");
    body["token"].as_str().unwrap().into()
}

#[track_caller]
pub(super) fn assert_all_answer(cluster: &Cluster, token: &str, status: u16) {
    let answers = [A, B, C].map(|node| cluster.ports[node].try_token(token));
    assert_eq!(answers, [Some(status); 3]);
}

fn a_change_is_in_force_everywhere_when_it_returns(cluster: &Cluster) {
    for (granter, revoker) in [(A, B), (B, C), (C, A)] {
        let token = create_token(cluster, granter, "admin");
        assert_all_answer(cluster, &token, 200);

        let (status, body) =
            cluster.ports[revoker].request("DELETE", "users/admin/tokens/t", &Value::Null);
        assert_eq!(status, 200, "{body}");
        assert_all_answer(cluster, &token, 401);
    }
}

fn concurrent_changes_all_apply(cluster: &Cluster) {
    thread::scope(|scope| {
        for (ports, user) in cluster.ports.iter().zip(["ann", "bob", "cid"]) {
            scope.spawn(move || {
                let (status, body) = ports.request("PUT", &format!("users/{user}"), &json!({}));
                assert_eq!(status, 201, "{body}");
            });
        }
    });
    assert_eq!(
        cluster.nodes[B].get("users")["users"]
            .as_array()
            .unwrap()
            .len(),
        4
    );
}

fn a_node_that_is_cut_off_is_named_and_admits_nobody(cluster: &Cluster) {
    let token = create_token(cluster, A, "ann");
    cluster.cli(A, "queue create known");
    let mut established = cluster.channel(C);
    let minority = &cluster.ports[C];

    cluster.isolate(SILENCE_C);
    let (_, removal) = cluster.ports[A].request("DELETE", "users/ann", &Value::Null);
    assert_eq!(removal["nodes_behind"], json!(["node-c"]), "{removal}");
    assert_eq!(cluster.nodes[C].get("cluster")["log"]["current"], false);

    // On a busy machine, it takes itself for slow at first.
    cluster.nodes[C].until("the end of its readiness", || {
        minority.readiness() == Some(false)
    });

    thread::scope(|scope| {
        scope.spawn(|| assert!(Channel::open(minority).is_none()));
        scope.spawn(|| assert!(Stomp::connect(minority, "").is_none()));
        assert_eq!(minority.try_token(&token), Some(503));
    });

    for (method, resource, body) in [
        (
            "PUT",
            "permissions/bob/payroll",
            json!({ "rights": ["send"] }),
        ),
        (
            "POST",
            "cluster/abandon-peer?force=true",
            json!({ "peer": "node-a" }),
        ),
        ("GET", "queues/known/messages", Value::Null),
    ] {
        let (_, problem) = minority.request(method, resource, &body);
        assert_eq!(problem["code"], "not-current", "{resource}: {problem}");
    }

    cluster.heal();
    cluster.await_health();

    // The connection was only paused. A node without its database is suspended, which closes it.
    if cluster.database.is_none() {
        assert!(established.publish("", "known", "text").is_some());
    }
    assert_all_answer(cluster, &token, 401);
    assert!(!cluster.cli(C, "permission list bob").contains("payroll"));
}
