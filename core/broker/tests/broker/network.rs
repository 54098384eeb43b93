//! Bridges and clusters between whole brokers. The fault scenarios are in the simulator.

mod admission;
mod bridges;
mod catalog;
mod cluster;
mod configured_bridges;
mod control;
mod deletion;
mod exchanges;
mod fairness;
mod holds;
mod homes;
mod identity;
mod joining;
mod life_cycle;
mod log;
mod logins;
mod matching;
mod outdated;
mod plain;
mod policies;
mod propagation;
mod replay;
mod replies;
mod revocation;
mod scopes;
mod services;
mod shutdown;
mod stranded;
mod times;
mod topics;
mod upgrade;
mod users;

use crate::topics::Sub;
use crate::world::{self, Mesh, Msg};
use packhorse_broker::{Command, OnFull, QueueLimits, QueuePatch};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Joins three nodes, runs a test, and disconnects them so that their tables become empty.
fn run_in_cluster(mesh: &mut Mesh, test: impl Fn(&mut Mesh)) {
    for node in [A, B, C] {
        mesh.join(node, "main", "correct horse battery");
    }
    mesh.pass(1_000);
    test(mesh);

    mesh.isolated = vec![A, B, C];
    for node in [A, B, C] {
        mesh.cut(node);
    }
    mesh.pass(3_000);
}

/// Gives the nodes one database before they join.
fn share_database(mesh: &mut Mesh) {
    mesh.log().behavior.is_database = true;
    for options in &mut mesh.options {
        options.network.shares_database = true;
    }
}

/// Runs a long test once, on three nodes that are each in another kind of world.
fn cluster(test: impl Fn(&mut Mesh)) {
    world::mesh(1, 3, |_, _| {}, |mesh| run_in_cluster(mesh, &test));
}

/// Returns what a consumer gets of messages that were never delivered before.
fn fresh(numbers: impl IntoIterator<Item = u64>) -> Vec<(u64, u32)> {
    numbers.into_iter().map(|number| (number, 0)).collect()
}

/// As [`fresh`], if a consumer has closed while it held the first `held` of the messages.
fn after_close(numbers: impl IntoIterator<Item = u64>, held: usize) -> Vec<(u64, u32)> {
    let mut messages = fresh(numbers);
    for (_, deliveries) in &mut messages[..held] {
        *deliveries = 1;
    }
    messages
}

/// A durable subscription in a cluster is acknowledged only while the other nodes run too.
impl Sub<'_> {
    fn listen_at(self, mesh: &mut Mesh, node: usize, client_id: &str) -> (world::C, usize) {
        let c = mesh[node].client(client_id);
        let link = self.attach(&mut mesh[node], c, 0);
        mesh.run();
        assert!(
            mesh[node][c].links[link].attached,
            "{}",
            mesh[node][c].links[link].why
        );
        mesh[node][c].credit(link, 100_000);
        mesh[node].run();
        (c, link)
    }

    pub(crate) fn take_at(self, mesh: &mut Mesh, node: usize, client_id: &str) -> Vec<u64> {
        let (c, link) = self.listen_at(mesh, node, client_id);
        mesh.pass(1_000);
        mesh[node][c].accept_all(link);
        mesh[node][c].close();
        mesh[node].run();
        mesh[node][c].numbers(link)
    }
}

/// Returns the error condition, which is empty on success.
pub(crate) fn unsubscribe_at(mesh: &mut Mesh, node: usize, c: world::C, name: &str) -> String {
    let link = crate::topics::attach(&mut mesh[node], c, name, None);
    mesh.run();
    if mesh[node][c].links[link].attached {
        mesh[node][c].detach(link, true);
        mesh.run();
    }
    mesh[node][c].links[link].ended.clone().unwrap()
}

fn send(mesh: &mut Mesh, node: usize, queue: &str, messages: impl IntoIterator<Item = Msg>) {
    let c = mesh[node].client("producer");
    let s = mesh[node][c].sender(queue);
    let count = messages
        .into_iter()
        .map(|message| mesh[node][c].send(s, message.bytes()))
        .count();
    mesh[node].run();
    // A confirm may wait for the queue's home.
    for ms in [0, 1_000] {
        if mesh[node][c].confirmed(s).len() < count {
            mesh.pass(ms);
        }
    }
    assert_eq!(mesh[node][c].confirmed(s).len(), count);
    mesh[node][c].close();
}

/// Sends messages whose confirms wait for a home. Returns the producer and its link.
fn offer(
    mesh: &mut Mesh,
    node: usize,
    queue: &str,
    messages: impl IntoIterator<Item = Msg>,
) -> (world::C, usize) {
    let c = mesh[node].client("waiting producer");
    let s = mesh[node][c].sender(queue);
    for message in messages {
        mesh[node][c].send(s, message.bytes());
    }
    mesh.pass(100);
    assert_eq!(mesh[node][c].confirmed(s).len(), 0);
    (c, s)
}

fn limit(mesh: &mut Mesh, node: usize, queue: &str, max_messages: u64) {
    let limits = QueueLimits {
        max_messages: Some(max_messages),
        max_bytes: None,
        on_full: OnFull::Reject,
    };
    mesh.execute(
        node,
        Command::QueuePut {
            name: queue.into(),
            patch: QueuePatch {
                limits: Some(limits),
                ..QueuePatch::default()
            },
        },
    );
}
