//! The scope of a count, purge or deletion decides which nodes are asked, and what a silent one means.

use super::catalog::{delete, exists, heal, isolate};
use super::{A, B, C, cluster};
use crate::address_settings::declaration;
use crate::world::{Mesh, address};
use packhorse_broker::coordinator::{Coordinator, Counts, Decision, NodeResult, Operation, Scope};
use packhorse_broker::{Command, MessageCommand, MessageReply, RemovalLimits, Reply, Scan};

const FORCED: Operation = Operation::Delete { force: true };

/// Declares `q` as a spread queue, and gives each node so many messages.
fn fill(mesh: &mut Mesh, depths: [u64; 3]) {
    mesh.execute(A, declaration("q", "home=none"));
    for (node, depth) in depths.into_iter().enumerate() {
        mesh[node].fill("q", 0..depth);
    }
}

/// Purges or counts `q` on the nodes that the coordinator selects, except those that are isolated.
fn coordinate(
    mesh: &mut Mesh,
    operation: Operation,
    scope: Scope<usize>,
) -> Coordinator<usize, Counts> {
    let mut coordinator = Coordinator::new(operation, scope, vec![A, B, C]);
    for node in coordinator.nodes() {
        if mesh.isolated.contains(&node) {
            continue;
        }

        let name = "q".into();
        let command = match operation {
            Operation::Change => Command::QueuePurge { name, by: None },
            Operation::Count | Operation::Delete { .. } => Command::QueueGet { name },
        };
        let counts = match mesh.execute(node, command) {
            Reply::Purged { messages } => Counts {
                messages,
                consumers: 0,
            },
            Reply::Queue(queue) => Counts {
                messages: queue.counters.depth,
                consumers: queue.counters.consumers,
            },
            other => panic!("{other:?}"),
        };
        coordinator.record(node, NodeResult::Done(counts));
    }
    coordinator
}

#[test]
fn a_purge_for_one_node_leaves_the_others_alone() {
    cluster(|mesh| {
        fill(mesh, [1, 2, 4]);

        let purge = coordinate(mesh, Operation::Change, Scope::Node(B));

        assert_eq!(purge.decide(), Decision::Proceed);
        assert_eq!(purge.messages(), 2);
        assert_eq!(mesh.depths("q"), [1, 0, 4]);
    });
}

#[test]
fn a_silent_node_makes_only_the_operations_incomplete_whose_scope_needs_it() {
    cluster(|mesh| {
        fill(mesh, [1, 2, 4]);
        isolate(mesh, C);

        for (operation, scope, expected) in [
            (Operation::Count, Scope::Reachable, Decision::Proceed),
            (Operation::Count, Scope::All, Decision::Incomplete(C)),
            (FORCED, Scope::Reachable, Decision::Proceed),
            (FORCED, Scope::All, Decision::Incomplete(C)),
            (Operation::Change, Scope::Node(A), Decision::Proceed),
            (Operation::Change, Scope::Node(C), Decision::Incomplete(C)),
            (Operation::Change, Scope::Reachable, Decision::Proceed),
            (Operation::Change, Scope::All, Decision::Incomplete(C)),
        ] {
            let decision = coordinate(mesh, operation, scope.clone()).decide();
            assert_eq!(decision, expected, "{operation:?} for {scope:?}");
        }
        assert_eq!(mesh.depths("q"), [0, 0, 4]);
    });
}

#[test]
fn a_forced_deletion_for_one_node_becomes_a_purge_while_another_may_use_the_queue() {
    cluster(|mesh| {
        let decide = |mesh: &mut Mesh, node| coordinate(mesh, FORCED, Scope::Node(node)).decide();
        fill(mesh, [0, 2, 0]);

        assert_eq!(decide(mesh, A), Decision::PurgeInstead(A));
        assert_eq!(decide(mesh, B), Decision::Proceed);

        isolate(mesh, C);
        assert_eq!(decide(mesh, B), Decision::PurgeInstead(B));
        heal(mesh);

        let client = mesh[C].client("consumer");
        mesh[C][client].receiver("q", 0);
        mesh.run();
        assert_eq!(decide(mesh, B), Decision::PurgeInstead(B));
    });
}

#[test]
fn a_refusal_makes_a_purge_incomplete_and_an_absent_queue_does_not() {
    let decide = |result| {
        let mut purge = Coordinator::new(Operation::Change, Scope::Reachable, vec![A, B]);
        purge.record(A, NodeResult::Done(Counts::default()));
        purge.record(B, result);
        purge.decide()
    };

    assert_eq!(decide(NodeResult::Failed), Decision::Incomplete(B));
    assert_eq!(decide(NodeResult::Absent), Decision::Proceed);
    assert_eq!(decide(NodeResult::Running), Decision::Proceed);
}

#[test]
fn a_forced_deletion_counts_the_reachable_nodes_and_reaches_the_others_later() {
    cluster(|mesh| {
        fill(mesh, [1, 2, 4]);
        isolate(mesh, C);

        assert_eq!(delete(mesh, A, "q"), Reply::Deleted { messages: 3 });
        assert_eq!(exists(mesh, "q"), [false, false, true]);

        heal(mesh);
        assert_eq!(exists(mesh, "q"), [false; 3]);
    });
}

/// Returns a deletion of `q` that is forced only on one node.
fn deletion_for(node: usize) -> Command {
    let limits = RemovalLimits {
        node: Some(address(node).host),
        ..RemovalLimits::default()
    };

    let deletion = Command::QueueDelete {
        name: "q".into(),
        force: true,
        by: None,
    };
    Command::ByOperator {
        command: Box::new(deletion),
        is_permanent: true,
        limits,
    }
}

fn is_in_use(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(refusal) if refusal.code == "queue-in-use")
}

#[test]
fn a_deletion_for_one_node_takes_its_messages_despite_its_consumer() {
    cluster(|mesh| {
        fill(mesh, [0, 2, 0]);
        let client = mesh[B].client("consumer");
        mesh[B][client].receiver("q", 1);
        mesh.run();

        assert_eq!(
            mesh.execute(A, deletion_for(B)),
            Reply::Deleted { messages: 2 }
        );
        assert_eq!(exists(mesh, "q"), [false; 3]);
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn a_deletion_for_one_node_is_refused_if_another_has_a_message() {
    cluster(|mesh| {
        fill(mesh, [0, 2, 1]);

        assert!(is_in_use(&mesh.execute(A, deletion_for(B))));
        assert_eq!(mesh.depths("q"), [0, 2, 1]);
    });
}

#[test]
fn a_deletion_for_one_node_is_refused_if_another_is_silent() {
    cluster(|mesh| {
        fill(mesh, [0, 2, 0]);
        isolate(mesh, C);

        assert!(is_in_use(&mesh.execute(A, deletion_for(B))));
        assert_eq!(mesh.depths("q"), [0, 2, 0]);
    });
}

#[test]
fn a_purge_leaves_the_messages_beyond_its_limit() {
    cluster(|mesh| {
        fill(mesh, [5, 0, 0]);

        let scan = Command::Messages {
            queue: "q".into(),
            command: MessageCommand::Scan(Scan::default()),
        };
        let Reply::Messages(MessageReply::Slice(slice)) = mesh.execute(A, scan) else {
            panic!("the scan has failed");
        };
        let limits = RemovalLimits {
            keeps_from: Some(slice.end),
            ..RemovalLimits::default()
        };
        mesh[A].fill("q", 5..8);

        let purge = Command::QueuePurge {
            name: "q".into(),
            by: None,
        };
        let purge = Command::ByOperator {
            command: Box::new(purge),
            is_permanent: true,
            limits,
        };
        let reply = mesh.execute(A, purge);

        assert_eq!(reply, Reply::Purged { messages: 5 });
        assert_eq!(mesh.depths("q"), [3, 0, 0]);
    });
}
