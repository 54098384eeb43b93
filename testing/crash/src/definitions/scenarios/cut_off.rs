//! One node is cut off while its clock is ahead. What it has sent arrives after healing.

use super::protocols::Jms;
use super::{A, B, C, Cluster, SILENCE_C};
use serde_json::Value;
use std::thread;

const CLIENT: &str = "ID:app-1-1-0:1";

on_both_stores!(the_minority_undoes_loses_and_repeats_nothing);

fn the_minority_undoes_loses_and_repeats_nothing(cluster: &mut Cluster) {
    cluster.set_clock(C, "+30");
    cluster.start();
    subscribe_and_bind(cluster);
    cluster.cli(A, "topic create late");

    let mut jms = Jms::connect(&cluster.nodes[C], CLIENT);
    jms.work("replayed");
    assert!(jms.commit("replayed"));

    let confirmed = work_on_both_sides(cluster);
    subscribe_and_bind(cluster);
    cluster.cli(A, "send topic://news before");
    cluster.heal();
    cluster.await_health();

    // A change through node C is ordered behind all that it has sent before.
    cluster.cli(C, "queue create healed");
    cluster.publish(B, "bound");
    cluster.await_depth("bound", 1);
    assert_eq!(
        cluster.receive(B, "topic://news --subscription kept"),
        "before"
    );

    for _ in 0..confirmed {
        assert_eq!(
            cluster.receive(A, "topic://late --subscription late"),
            "text"
        );
    }
    assert_eq!(cluster.depth("replayed"), 1);
}

fn subscribe_and_bind(cluster: &Cluster) {
    cluster.cli(A, "subscription create kept --topic news");
    cluster.create_bound(A, "bound");
}

/// Cuts node C off. Returns how many messages it confirms for a subscription that it cannot know.
fn work_on_both_sides(cluster: &Cluster) -> usize {
    let mut channel = cluster.channel(C);
    let mut publisher = cluster.stomp(C);
    let minority = &cluster.ports[C];
    cluster.isolate(SILENCE_C);

    thread::scope(|scope| {
        scope.spawn(|| assert!(channel.unbind("bound").is_none()));
        scope.spawn(|| {
            let (status, body) =
                minority.request("DELETE", "subscriptions/kept?force=true", &Value::Null);
            assert_eq!(status, 503, "{body}");
        });

        cluster.cli(A, "subscription create late --topic late");
        let sends = scope.spawn(|| {
            (0..10)
                .map_while(|_| publisher.send("/topic/late", "", "text"))
                .count()
        });

        let mut replay = Jms::reconnect(&cluster.nodes[A], CLIENT);
        replay.work("replayed");
        replay.commit("replayed");
        sends.join().unwrap()
    })
}
