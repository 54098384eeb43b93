//! Joining a cluster and removing a bridge, as an operator sees them.

use crate::common::{Broker, get, refused};
use std::net::TcpListener;

#[test]
fn a_node_whose_seed_does_not_answer_is_not_ready_and_refuses_topic_messages() {
    let dir = tempfile::tempdir().unwrap();
    let seed = TcpListener::bind("127.0.0.1:0").unwrap();
    let join = seed.local_addr().unwrap().to_string();
    let flags = [
        "--cluster",
        "shop",
        "--set",
        "cluster.secret=a secret of the cluster",
        "--join",
        &join,
    ];
    let broker = Broker::start(dir.path(), &flags);
    assert_eq!(get(&broker.url(), "/readyz")["code"], "not-joined");
    let (code, said) = refused(broker.command(&["send", "topic://t", "x"]));
    assert!(
        code != Some(0) && said.contains("has not joined its cluster"),
        "{said}"
    );
    assert!(broker.done(&["status"]).contains("ALARM not-joined"));
}

#[test]
fn bridge_remove_needs_force_to_discard_topic_messages() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [a, b] = dirs.each_ref().map(|dir| Broker::start(dir.path(), &[]));
    b.done(&["subscription", "create", "s", "--topic", "t"]);
    a.done(&[
        "bridge",
        "add",
        "out",
        "--peer",
        &b.amqp(),
        "--include",
        "#",
    ]);
    // A message of a queue arrives after the brokers have exchanged their subscriptions.
    a.done(&["send", "q", "x"]);
    b.done(&["receive", "q", "--count", "1", "--timeout", "2min"]);
    b.kill();
    a.done(&["send", "topic://t", "1"]);
    a.done(&["send", "topic://t", "2"]);

    let (code, said) = refused(a.command(&["bridge", "remove", "out"]));
    assert!(
        code == Some(1) && said.contains("2 topic messages") && said.contains("--force"),
        "{said}"
    );
    assert_eq!(
        a.done(&["bridge", "remove", "out", "--force"]),
        "bridge out removed\n2 messages are discarded\n"
    );
    assert_eq!(
        a.done(&["cluster", "discard-stranded"]),
        "0 messages are discarded\n"
    );
}
