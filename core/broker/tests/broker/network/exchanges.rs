//! AMQP 0-9-1 in a cluster.

mod auto_delete;
mod direct_replies;
mod exclusive;
mod exclusive_consumers;
mod late;
mod limits;
mod missing_nodes;
mod outages;
mod outdated_policies;
mod parameters;
mod pauses;
mod quorum;
mod races;
mod turns;
mod virtual_hosts;

use super::fairness::clusters;
use super::{A, B, C, cluster};
use crate::amqp091::client::Rabbit;
use crate::world::Mesh;
use packhorse_broker::Lost;

/// A connection to one node.
struct Client {
    node: usize,
    rabbit: Rabbit,
}

impl Client {
    fn connect(mesh: &mut Mesh, node: usize) -> Client {
        Client::enter(mesh, node, "/")
    }

    fn enter(mesh: &mut Mesh, node: usize, host: &str) -> Client {
        let rabbit = Rabbit::enter(&mut mesh[node], "guest", host, "");
        Client { node, rabbit }
    }

    fn write(&self, mesh: &mut Mesh, commands: &str) {
        self.rabbit.write(&mut mesh[self.node], commands);
    }

    fn read(&mut self, mesh: &mut Mesh) -> String {
        self.rabbit.exchange(&mut mesh[self.node], "")
    }

    /// Sends commands, and checks what has arrived half a second later.
    #[track_caller]
    fn expect(&mut self, mesh: &mut Mesh, commands: &str, expected: &str) {
        self.write(mesh, commands);
        mesh.pass(500);
        assert_eq!(self.read(mesh), expected, "{commands}");
    }

    fn hang_up(self, mesh: &mut Mesh) {
        mesh[self.node].cut_pipe(self.rabbit.pipe, Lost::Eof);
        mesh[self.node].run();
    }
}

/// Runs commands on a new connection, which stays open.
#[track_caller]
fn run(mesh: &mut Mesh, node: usize, commands: &str, expected: &str) {
    Client::connect(mesh, node).expect(mesh, commands, expected);
}

/// Sends commands to all three nodes at once, and returns what their clients receive, sorted.
fn race(mesh: &mut Mesh, commands: [&str; 3]) -> [String; 3] {
    let clients = [A, B, C].map(|node| Client::connect(mesh, node));
    for client in &clients {
        client.write(mesh, commands[client.node]);
    }
    mesh.pass(500);

    let mut results = clients.map(|mut client| client.read(mesh));
    results.sort();
    results
}

fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated = vec![node];
    mesh.cut(node);
}

fn allow_quorum_queues(mesh: &mut Mesh, is_allowed: bool) {
    for node in [A, B, C] {
        let cluster = mesh.options[node].network.cluster.as_mut().unwrap();
        cluster.allow_quorum_queues = is_allowed;
        mesh.configure(node);
    }
    mesh.pass(1_000);
}

fn heal(mesh: &mut Mesh) {
    mesh.isolated.clear();
    mesh.without_log.clear();
    mesh.pass(15_000);
}

/// Each step has a node, the commands of its client, and what that client has received afterwards.
fn play(steps: &[(usize, &str, &str)]) {
    clusters(|mesh| {
        let mut clients = [A, B, C].map(|node| Rabbit::connect(&mut mesh[node]));
        for &(node, commands, expected) in steps {
            clients[node].write(&mut mesh[node], commands);
            mesh.pass(1_000);
            assert_eq!(
                clients[node].exchange(&mut mesh[node], ""),
                expected,
                "{commands}"
            );
        }
    });
}

#[test]
fn bindings_counts_and_dead_letters_span_the_nodes() {
    play(&[
        (
            A,
            "exchange e topic; queue q x-dead-letter-exchange=e x-dead-letter-routing-key=dead; bind e q a.*",
            "",
        ),
        (B, "queue dead; bind e dead dead; send e a.1 x y z", ""),
        (C, "count q; get q", "3/0 x"),
        (C, "reject 1; purge q", ""),
        (A, "count q; consume dead", "0/0 x"),
        (B, "delete dead +if-unused", "406"),
        (B, "delete q; queue q; bind e q b", ""),
        (
            C,
            "send e a.1 old +mandatory; send e b new; consume q",
            "returned:old new",
        ),
    ]);
}

#[test]
fn a_queue_with_only_unacknowledged_messages_on_any_node_counts_as_empty() {
    play(&[
        (A, "queue q; send - q a b", ""),
        (B, "qos 1; consume q", "a"),
        (C, "delete q +if-empty", "406"),
        (C, "purge q; delete q +if-empty", ""),
        (A, "count q", "404"),
    ]);
}

#[test]
fn a_consumer_on_any_node_keeps_a_queue() {
    play(&[
        (A, "queue q +auto-delete x-expires=1500; consume q", ""),
        (B, "consume q", ""),
        (A, "cancel q", ""),
        (C, "send - q x", ""),
        (B, "", "x"),
        (C, "count q", "0/1"),
        (B, "close", ""),
        (A, "count q", "404"),
    ]);
}

#[test]
fn an_unacknowledged_message_of_a_queue_that_is_deleted_as_empty_becomes_a_dead_letter() {
    play(&[
        (A, "queue q; send - q a", ""),
        (B, "consume q", "a"),
        (C, "delete q +if-empty", ""),
        (A, "consume DLQ +no-ack", "a"),
    ]);
}

#[test]
fn a_queue_expires_only_if_no_node_uses_it() {
    let used = [(B, "get q", "empty"); 4];
    play(
        &[
            &[(A, "queue q x-expires=1500", "")],
            &used[..],
            &[(A, "", ""), (A, "", ""), (C, "count q", "404")],
        ]
        .concat(),
    );
}

#[test]
fn a_deletion_reaches_the_messages_and_consumers_of_other_nodes() {
    play(&[
        (A, "queue q; send - q x y; qos 1; consume q", "x"),
        (B, "delete q", ""),
        (A, "count q", "cancelled 404"),
        (C, "queue q; count q", "0/0"),
    ]);
}

#[test]
fn an_exclusive_queue_ends_everywhere_when_its_node_restarts() {
    clusters(|mesh| {
        for (node, commands) in [(A, "queue q +exclusive"), (B, "send - q x")] {
            Rabbit::connect(&mut mesh[node]).write(&mut mesh[node], commands);
            mesh.pass(1_000);
        }
        mesh.crash(A);
        mesh.pass(30_000);
        assert_eq!([A, B, C].map(|node| mesh[node].exists("q")), [false; 3]);
    });
}

#[test]
fn a_node_that_is_cut_off_confirms_no_unroutable_message() {
    clusters(|mesh| {
        let mut c = Rabbit::connect(&mut mesh[A]);
        c.expect(&mut mesh[A], "confirms; send amq.direct k x", "ack:1");
        isolate(mesh, A);
        mesh.pass(2_500);

        c.expect(&mut mesh[A], "send amq.direct k x", "");
        mesh.pass(10_000);
        c.expect(&mut mesh[A], "", "nack:2");
    });
}

#[test]
fn a_virtual_host_spans_the_nodes() {
    clusters(|mesh| {
        mesh[A].command(0, crate::amqp091::virtual_hosts::put_host("v", None));
        mesh.pass(1_000);
        for (node, commands, expected) in [
            (B, "queue q; bind amq.fanout q -", ""),
            (C, "send amq.fanout - x", ""),
            (A, "consume q", "x"),
        ] {
            let mut c = Rabbit::enter(&mut mesh[node], "guest", "v", "");
            c.write(&mut mesh[node], commands);
            mesh.pass(1_000);
            c.expect(&mut mesh[node], "", expected);
        }
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_consumer_on_another_node_gets_a_burst_that_exceeds_the_limits() {
    for arguments in [
        "x-max-length=2",
        "x-max-length=2 x-overflow=reject-publish",
        "x-message-ttl=0",
    ] {
        play(&[
            (A, &format!("queue q {arguments}"), ""),
            (B, "consume q", ""),
            (A, "transacted; send - q a b c d e; commit", ""),
            (B, "", "a b c d e"),
            (A, "send - q f g h i; commit", ""),
            (B, "", "f g h i"),
        ]);
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_single_active_consumer_on_any_node_gets_a_burst_that_exceeds_the_limits() {
    let limits = [
        "x-max-length=2",
        "x-max-length=0",
        "x-max-length=2 x-overflow=reject-publish",
        "x-message-ttl=0",
    ];

    // The node that declares the queue becomes its home.
    for (producer, consumer) in [(A, B), (B, A), (B, B), (B, C)] {
        for limit in limits {
            let declare = format!("queue q x-single-active-consumer=true {limit}");
            println!("from {producer} to {consumer}: {declare}");

            clusters(|mesh| {
                let owner = Rabbit::connect(&mut mesh[A]);
                let mut sender = Rabbit::connect(&mut mesh[producer]);
                let mut receiver = Rabbit::connect(&mut mesh[consumer]);
                owner.write(&mut mesh[A], &declare);
                mesh.pass(1_000);
                receiver.write(&mut mesh[consumer], "consume q");
                sender.write(&mut mesh[producer], "transacted");
                mesh.pass(2_000);

                for burst in ["a b c d e", "f g h i"] {
                    sender.write(&mut mesh[producer], &format!("send - q {burst}; commit"));
                    mesh.pass(1_000);
                    sender.expect(&mut mesh[producer], "", "");
                    receiver.expect(&mut mesh[consumer], "", burst);
                }
            });
        }
    }
}

#[test]
fn a_busy_single_active_consumer_on_another_node_does_not_lift_the_limit() {
    play(&[
        (
            A,
            "queue q x-single-active-consumer=true x-max-length=2",
            "",
        ),
        (B, "qos 1; consume q", ""),
        (C, "transacted; send - q a b c d e; commit", ""),
        (B, "", "a"),
        (A, "count q", "2/1"),
        (B, "qos 9", "d e"),
    ]);
}

#[test]
fn a_busy_consumer_on_another_node_does_not_lift_the_limit() {
    play(&[
        (A, "queue q x-max-length=2", ""),
        (B, "qos 1; consume q", ""),
        (A, "transacted; send - q a b c d e; commit", ""),
        (B, "", "a"),
        (A, "count q", "2/1"),
        (B, "qos 9", "d e"),
    ]);
}

#[test]
fn a_delayed_message_follows_the_bindings_that_other_nodes_make_meanwhile() {
    play(&[
        (A, "exchange e x-delayed-message x-delayed-type=fanout", ""),
        (B, "send e - x x-delay=2500", ""),
        (C, "queue q +auto-delete; bind e q -; consume q", ""),
        (C, "", "x"),
    ]);
}

#[test]
fn letters_that_are_rejected_just_before_their_queue_ends_on_any_node_arrive() {
    play(&[
        (
            A,
            "queue dead; queue q +auto-delete x-dead-letter-exchange= x-dead-letter-routing-key=dead",
            "",
        ),
        (B, "send - q x y", ""),
        (C, "consume q", "x y"),
        (C, "reject 1; reject 2; close", ""),
        (A, "count dead; count q", "2/0 404"),
    ]);
}
