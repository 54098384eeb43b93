//! A deletion ends one generation of a queue on all nodes, and destroys only what it covers.

use super::catalog::{assert_unavailable, delete, exists, heal, isolate, refusal};
use super::fairness::clusters;
use super::{A, B, C, cluster, fresh, run_in_cluster, send, share_database};
use crate::address_settings::declaration;
use crate::amqp091::client::Rabbit;
use crate::amqp091::virtual_hosts::put_host;
use crate::coordinator::controlled;
use crate::permissions::users;
use crate::topics::{DURABLE, TOPIC};
use crate::world::{Mesh, Msg, mesh, number};
use packhorse_amqp10::transaction::{
    Request, XaCommit, XaEnd, XaForget, XaPrepare, XaRollback, XaStart, flags,
};
use packhorse_broker::{
    By, Command, ManagementCommand, ManagementReply, MessageCommand, NewMessage, Reply,
    RoutingCommand, TopicCommand, TopicReply, Window,
};
use packhorse_model::PRIVATE_DEAD_LETTER_QUEUE;

/// Runs commands on a new connection, and returns what it has received a second later.
fn run(mesh: &mut Mesh, node: usize, commands: &str) -> String {
    let mut client = Rabbit::connect(&mut mesh[node]);
    client.write(&mut mesh[node], commands);
    mesh.pass(1_000);
    client.exchange(&mut mesh[node], "")
}

/// Deletes `q` as an operator, who also gives up the messages of nodes that are unreachable.
fn delete_permanently(mesh: &mut Mesh) {
    let command = Command::QueueDelete {
        name: "q".into(),
        force: true,
        by: None,
    };
    let is_permanent = true;
    mesh.execute(A, command.by_operator(is_permanent));
}

fn delete_if_empty() -> Command {
    Command::QueueDelete {
        name: "q".into(),
        force: false,
        by: None,
    }
}

/// Prepares a branch that sends the message 1 to `q`.
pub(super) fn prepare(mesh: &mut Mesh, node: usize) {
    let format_id = 1;
    let global_id = &b"g"[..];
    let branch_qualifier = &b"b"[..];
    let (c, control) = controlled(&mut mesh[node], "manager");
    let ask = |mesh: &mut Mesh, request| {
        mesh[node][c].request(control, &request);
        mesh.run();
    };

    let sender = mesh[node][c].sender("q");
    ask(
        mesh,
        Request::Start(XaStart {
            format_id,
            global_id,
            branch_qualifier,
            flags: flags::NONE,
            timeout: 0,
        }),
    );
    let txn = mesh[node][c].links[control].declared[0].clone();
    mesh[node][c].send_in(&txn, sender, number(1), false);
    mesh.run();

    ask(
        mesh,
        Request::End(XaEnd {
            format_id,
            global_id,
            branch_qualifier,
            flags: flags::SUCCESS,
        }),
    );
    ask(
        mesh,
        Request::Prepare(XaPrepare {
            format_id,
            global_id,
            branch_qualifier,
        }),
    );
    mesh[node][c].close();
    mesh.run();
}

const COMMIT: Request<'_> = Request::Commit(XaCommit {
    format_id: 1,
    global_id: b"g",
    branch_qualifier: b"b",
    one_phase: false,
});
const ROLLBACK: Request<'_> = Request::Rollback(XaRollback {
    format_id: 1,
    global_id: b"g",
    branch_qualifier: b"b",
});

fn decide(mesh: &mut Mesh, node: usize, decision: &Request<'_>) {
    let (c, control) = controlled(&mut mesh[node], "decider");
    mesh[node][c].request(control, decision);
    mesh.pass(1_000);
}

#[test]
fn a_queue_and_its_bindings_go_together_or_not_at_all() {
    clusters(|mesh| {
        mesh.spread();
        run(mesh, A, "queue q x-max-length=50; bind amq.direct q k");
        run(mesh, B, "send amq.direct k old");

        assert_eq!(refusal(mesh, A, delete_if_empty()), "queue-in-use");
        for node in [A, B, C] {
            assert_eq!(run(mesh, node, "send amq.direct k x +mandatory"), "");
        }
        assert_eq!(mesh.depths("q"), [1, 2, 1]);

        assert_eq!(delete(mesh, A, "q"), Reply::Deleted { messages: 4 });
        assert_eq!(exists(mesh, "q"), [false; 3]);
        assert_eq!(
            run(mesh, C, "queue q; send amq.direct k x +mandatory; count q"),
            "returned:x 0/0"
        );
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_late_node_dead_letters_the_deleted_generation_and_leaves_its_successor_alone() {
    for restarts in [false, true] {
        clusters(|mesh| {
            run(mesh, A, "queue q; bind amq.direct q k");
            mesh[C].fill("q", 0..3);
            isolate(mesh, C);

            let again = "delete q; queue q x-max-length=50; bind amq.direct q k; send - q new";
            assert_eq!(run(mesh, A, again), "");
            if restarts {
                mesh.crash(C);
            }
            heal(mesh);

            assert_eq!(mesh.depths("q"), [1, 0, 0]);
            assert_eq!(mesh.depths("DLQ"), [0, 0, 3]);
            assert_eq!(
                run(
                    mesh,
                    C,
                    "queue q x-max-length=50; send amq.direct k x +mandatory"
                ),
                ""
            );
            assert_eq!(mesh.depths("q"), [2, 0, 0]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn what_a_node_confirms_without_knowing_of_the_deletion_becomes_dead_letters() {
    for restarts in [false, true] {
        clusters(|mesh| {
            mesh.options[C].window = Some(Window::new(64, 16));
            mesh.configure(C);
            run(mesh, A, "queue q x-dead-letter-exchange=amq.fanout");
            mesh[C].fill("q", 0..300);
            isolate(mesh, C);
            delete_permanently(mesh);
            assert_eq!(run(mesh, A, "queue q"), "");

            mesh[C].fill("q", 300..900);
            if restarts {
                mesh.crash(C);
            }
            let c = mesh[C].client("holder");
            let r = mesh[C][c].receiver("q", 310);
            heal(mesh);

            assert!(mesh[C][c].links[r].ended.is_some());
            assert_eq!(mesh.depths("q"), [0; 3]);
            let letters = mesh[C][c].receiver("DLQ", 1_000);
            mesh.pass(1_000);
            assert_eq!(mesh[C][c].numbers(letters), Vec::from_iter(300..900));
            let detail = mesh[C][c].links[letters].got[0].annotation("x-opt-packhorse-detail");
            assert!(detail.unwrap().starts_with("queue-deleted"));
        });
    }
}

#[test]
fn an_earlier_outage_does_not_turn_deleted_messages_into_dead_letters() {
    clusters(|mesh| {
        mesh.spread();
        mesh.execute(A, declaration("q", ""));
        isolate(mesh, C);
        mesh[C].fill("q", 0..3);
        heal(mesh);

        isolate(mesh, C);
        delete_permanently(mesh);
        send(mesh, C, "q", [Msg::new(3).durable(false)]);
        heal(mesh);

        assert_eq!(mesh.consume(C, "DLQ", 1_000), fresh([3]));
    });
}

#[test]
fn a_stopped_node_prevents_a_conditional_deletion_only_of_the_queues_that_it_has_messages_of() {
    clusters(|mesh| {
        run(
            mesh,
            C,
            "queue q; queue empty; queue replaced; send - q x; send - replaced y",
        );
        mesh[C].stop();
        mesh.run();
        isolate(mesh, C);

        assert_eq!(refusal(mesh, A, delete_if_empty()), "queue-in-use");
        assert_eq!(run(mesh, B, "delete q +if-empty"), "320");
        assert_eq!(run(mesh, B, "delete empty +if-empty; count empty"), "404");
        assert_eq!(
            run(
                mesh,
                B,
                "delete replaced; queue replaced; delete replaced +if-empty"
            ),
            ""
        );

        mesh.crash(C);
        heal(mesh);
        assert_eq!(exists(mesh, "empty"), [false; 3]);
        assert_eq!(run(mesh, A, "get q +no-ack"), "x");

        // The client that has deleted this message's queue could not see it.
        assert_eq!(run(mesh, C, "get DLQ +no-ack"), "y");
        assert_eq!(mesh.depths("DLQ"), [0; 3]);

        // The record of the earlier run no longer counts.
        isolate(mesh, C);
        assert_eq!(
            mesh.execute(A, delete_if_empty()),
            Reply::Deleted { messages: 0 }
        );
    });
}

#[test]
fn a_conditional_deletion_destroys_no_message_of_a_failed_node() {
    cluster(|mesh| {
        run(mesh, C, "queue q; send - q x y");
        isolate(mesh, C);
        assert_eq!(
            mesh.execute(A, delete_if_empty()),
            Reply::Deleted { messages: 0 }
        );

        heal(mesh);
        assert_eq!(exists(mesh, "q"), [false; 3]);
        assert_eq!(mesh.depths("DLQ"), [0, 0, 2]);
    });
}

#[test]
fn a_conditional_deletion_leaves_a_failed_node_of_a_database_to_its_adopter() {
    mesh(
        1,
        3,
        |_, _| {},
        |mesh| {
            share_database(mesh);
            run_in_cluster(mesh, |mesh| {
                run(mesh, C, "queue q; send - q x");
                mesh.without_log = vec![C];
                isolate(mesh, C);
                mesh.pass(10_000);
                assert_unavailable(&mesh.execute(A, delete_if_empty()));

                mesh.without_log.clear();
                heal(mesh);
                assert_eq!(mesh.depths("q"), [0, 0, 1]);
            });
        },
    );
}

#[test]
fn only_a_node_that_lacks_an_acknowledged_change_is_behind() {
    cluster(|mesh| {
        let declare = |mesh: &mut Mesh, queue: &str| {
            mesh.execute(A, declaration(queue, ""));
            mesh.run();
            match mesh.execute(A, Command::Management(ManagementCommand::Behind)) {
                Reply::Management(ManagementReply::Behind(names)) => names.join(" "),
                other => panic!("{other:?}"),
            }
        };

        assert_eq!(declare(mesh, "before"), "");
        isolate(mesh, C);
        assert_eq!(declare(mesh, "during"), "c");
        heal(mesh);
        assert_eq!(declare(mesh, "after"), "");
    });
}

#[test]
fn a_provisional_queue_does_not_pass_to_the_successor_of_its_virtual_host() {
    clusters(|mesh| {
        mesh.spread();
        mesh.execute(A, put_host("shop", None));
        mesh.muted.push(C);
        mesh.run();
        mesh[C].fill("vhost:shop.q", [1]);

        let deletion = RoutingCommand::HostDelete("shop".into());
        let reply = mesh.execute(A, Command::Routing(deletion));
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
        isolate(mesh, C);
        mesh.execute(A, put_host("shop", None));
        mesh.execute(A, declaration("vhost:shop.q", ""));

        mesh[C].set_users(users(&[("ann", "#=all")]));
        heal(mesh);
        assert_eq!(exists(mesh, "vhost:shop.q"), [true; 3]);
        assert_eq!(mesh.depths("vhost:shop.q"), [0; 3]);
        assert_eq!(mesh.depths(PRIVATE_DEAD_LETTER_QUEUE), [0, 0, 1]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn deleting_a_queue_makes_dead_letters_on_a_node_that_could_not_be_asked() {
    clusters(|mesh| {
        mesh.execute(
            A,
            declaration("dead", "max_messages=2 full=reject home=none"),
        );
        mesh.execute(A, declaration("q", "dead_letter=dead home=none"));
        mesh[C].fill("q", 0..5);
        mesh[B].fill("q", [5]);
        isolate(mesh, C);
        mesh.pass(5_000);
        assert_eq!(run(mesh, A, "delete q +if-unused"), "320");
        assert_eq!(run(mesh, A, "delete q"), "");
        heal(mesh);

        // The letters that do not fit keep neither the name nor the node from being used.
        assert_eq!(exists(mesh, "q"), [false; 3]);
        mesh.execute(C, declaration("q", ""));
        mesh[C].fill("q", [9]);
        mesh.crash(C);
        heal(mesh);

        assert_eq!(mesh.consume(A, "q", 1_000), fresh([9]));
        assert_eq!(mesh.consume(C, "dead", 2_000), fresh(0..5));
        assert!(mesh[C].logged("queue \"q\" deleted"));
    });
}

#[test]
fn the_late_messages_of_a_deleted_dead_letter_queue_go_to_its_successor() {
    clusters(|mesh| {
        mesh[C].fill("DLQ", [0]);
        mesh.pass(1_000);
        isolate(mesh, C);
        delete(mesh, A, "DLQ");
        mesh[C].fill("DLQ", [1]);
        heal(mesh);

        assert_eq!(mesh.consume(A, "DLQ", 1_000), fresh([0, 1]));
    });
}

#[test]
fn the_late_messages_of_an_exclusive_queue_stay_private() {
    clusters(|mesh| {
        let mut owner = Rabbit::connect(&mut mesh[A]);
        owner.write(&mut mesh[A], "queue q +exclusive");
        mesh.pass(1_000);
        isolate(mesh, C);
        owner.expect(&mut mesh[A], "delete q", "");
        run(mesh, C, "send - q secret");

        mesh.crash(C);
        mesh[C].set_users(users(&[("ann", "#=all")]));
        heal(mesh);

        assert_eq!(mesh.depths("DLQ"), [0; 3]);
        assert_eq!(mesh.depths(PRIVATE_DEAD_LETTER_QUEUE), [0, 0, 1]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn either_a_conditional_deletion_or_a_racing_send_fails() {
    clusters(|mesh| {
        let c = mesh[B].client("producer");
        let mut deletions = 0;
        for turns in 0..40 {
            mesh.execute(A, declaration("q", ""));
            let sender = mesh[B][c].sender("q");
            mesh.run();

            let id = mesh[A].command(0, delete_if_empty());
            for _ in 0..turns {
                mesh.turn();
            }
            if mesh[B][c].links[sender].ended.is_none() {
                mesh[B][c].send(sender, number(turns));
            }
            mesh.pass(100);

            let is_deleted = matches!(mesh[A].reply(id).unwrap(), Reply::Deleted { .. });
            assert_eq!(
                mesh[B][c].confirmed(sender).is_empty(),
                is_deleted,
                "{turns}"
            );
            assert_eq!(exists(mesh, "q"), [!is_deleted; 3], "{turns}");
            if is_deleted {
                deletions += 1;
            } else {
                // No node may still hold sends back.
                mesh.fill(C, "q", [turns]);
                assert_eq!(delete(mesh, A, "q"), Reply::Deleted { messages: 2 });
            }
        }

        assert!((1..40).contains(&deletions), "{deletions}");
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn either_a_conditional_deletion_or_a_racing_commit_fails() {
    clusters(|mesh| {
        for turns in 0..30 {
            mesh.execute(A, declaration("q", ""));
            let mut producer = Rabbit::connect(&mut mesh[B]);
            producer.expect(&mut mesh[B], "transacted", "");

            let id = mesh[A].command(0, delete_if_empty());
            for _ in 0..turns {
                mesh.turn();
            }
            producer.write(&mut mesh[B], "send - q x +mandatory; commit");
            mesh.pass(100);

            let is_committed = producer.exchange(&mut mesh[B], "").is_empty();
            let is_deleted = matches!(mesh[A].reply(id).unwrap(), Reply::Deleted { .. });
            assert_ne!(is_committed, is_deleted, "{turns}");
            assert_eq!(exists(mesh, "q"), [is_committed; 3], "{turns}");
            assert_eq!(mesh.depths("q"), [0, u64::from(is_committed), 0], "{turns}");
            delete(mesh, A, "q");
        }
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn a_deletion_that_one_node_must_refuse_changes_nothing_on_the_others() {
    clusters(|mesh| {
        mesh.spread();
        run(mesh, A, "queue q; bind amq.direct q k; send - q x");
        prepare(mesh, B);

        assert_eq!(run(mesh, A, "delete q"), "406");
        assert_eq!(mesh.depths("q"), [1, 0, 0]);

        assert_eq!(run(mesh, C, "send amq.direct k y +mandatory"), "");
        assert_eq!(mesh.depths("q"), [1, 0, 1]);
        decide(mesh, B, &ROLLBACK);
    });
}

#[test]
fn a_deletion_with_a_reason_rolls_back_prepared_work_on_another_node() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", ""));
        prepare(mesh, B);
        let forced = |by| Command::QueueDelete {
            name: "q".into(),
            force: true,
            by,
        };
        assert_eq!(refusal(mesh, A, forced(None)), "queue-in-doubt");

        let by = By {
            who: "ann".into(),
            reason: "obsolete".into(),
        };
        assert_eq!(
            mesh.execute(A, forced(Some(by))),
            Reply::Deleted { messages: 0 }
        );
        assert_eq!(exists(mesh, "q"), [false; 3]);
        assert!(mesh[B].logged("obsolete"));

        let forget = XaForget {
            format_id: 1,
            global_id: b"g",
            branch_qualifier: b"b",
        };
        decide(mesh, B, &Request::Forget(forget));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn prepared_work_in_a_deleted_queue_can_still_be_decided() {
    for (decision, letters) in [(COMMIT, vec![1]), (ROLLBACK, vec![])] {
        clusters(|mesh| {
            mesh.execute(A, declaration("q", ""));
            mesh[C].fill("q", [0]);
            prepare(mesh, C);
            isolate(mesh, C);
            delete_permanently(mesh);
            mesh.execute(A, declaration("q", ""));
            heal(mesh);

            mesh[C].fill("q", [2]);
            mesh.crash(C);
            heal(mesh);
            decide(mesh, C, &decision);

            assert!(mesh[C].logged("queue \"q\" deleted"));
            assert_eq!(mesh.consume(A, "q", 1_000), fresh([2]));
            assert_eq!(mesh.consume(A, "DLQ", 1_000), fresh(letters.clone()));
        });
    }
}

#[test]
fn messages_on_their_way_to_another_node_do_not_keep_a_deleted_queue() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", ""));
        let c = mesh[A].client("consumer");
        mesh[A][c].receiver("q", 10);
        mesh[C].fill("q", [0]);
        mesh.pass(1_000);
        mesh.muted.push(C);
        mesh[C].fill("q", [1]);

        isolate(mesh, C);
        delete_permanently(mesh);
        mesh[C].fill("q", [2]);
        heal(mesh);

        assert!(mesh[C].logged("queue \"q\" deleted"));
        assert_eq!(exists(mesh, "q"), [false; 3]);
        assert_eq!(mesh.consume(C, "DLQ", 1_000), fresh([2]));
    });
}

#[test]
fn no_message_becomes_a_dead_letter_while_the_log_decides_on_an_empty_queue() {
    const QUEUE: &str = "Consumer.A.VirtualTopic.T";

    let small_memory = |_, config: &mut packhorse_broker::Config| config.memory_bytes = 1 << 20;
    mesh(1, 3, small_memory, |mesh| {
        mesh.spread();
        for node in [A, B] {
            mesh.join(node, "main", "secret");
        }
        mesh.execute(A, declaration(QUEUE, ""));
        mesh.bridge(C, B, |_| {});
        mesh[B].fill("topic://VirtualTopic.T", []);
        let c = mesh[B].client("producer");
        let sender = mesh[B][c].sender(QUEUE);
        mesh.pass(100);

        mesh.log().behavior.loss_percent = 100;
        let deletion = Command::QueueDelete {
            name: QUEUE.into(),
            force: false,
            by: None,
        };
        let id = mesh[A].command(0, deletion);
        mesh.run();

        mesh[C].fill(QUEUE, [0]);
        mesh[B].fill("topic://VirtualTopic.T", [1]);
        mesh[B][c].send(sender, Msg::new(2).length(100_000).bytes());
        let insertion = MessageCommand::Insert(vec![NewMessage::new(number(3), 0).unwrap()]);
        mesh.execute(
            B,
            Command::Messages {
                queue: QUEUE.into(),
                command: insertion,
            },
        );
        assert_eq!(mesh.depths(QUEUE), [0, 1, 1]);

        mesh.log().behavior.loss_percent = 0;
        mesh.pass(15_000);
        assert!(matches!(mesh[A].reply(id), Some(Reply::Deleted { .. })));
        assert!(mesh[B][c].confirmed(sender).is_empty());
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
        assert_eq!(mesh.consume(B, QUEUE, 10_000), fresh([0]));
    });
}

/// Runs `check` after sends on B have kept `q` from being evicted there by `deletion`.
fn outlive_deletion(deletion: &Command, check: impl Fn(&mut Mesh)) {
    let small_memory = |_, config: &mut packhorse_broker::Config| config.memory_bytes = 1 << 20;
    mesh(1, 2, small_memory, |mesh| {
        for node in [A, B] {
            mesh.join(node, "main", "secret");
        }
        mesh.execute(A, declaration("q", ""));
        let c = mesh[B].client("producer");
        let sender = mesh[B][c].sender("q");
        mesh.pass(100);

        mesh.log().behavior.loss_percent = 100;
        let id = mesh[A].command(0, deletion.clone());
        mesh.run();
        let is_settled = true;
        for number in 0..3 {
            mesh[B][c].send_as(
                sender,
                Msg::new(number).length(40_000).bytes(),
                is_settled,
                0,
            );
        }
        mesh.run();

        mesh.log().behavior.loss_percent = 0;
        mesh.pass(3_000);
        assert_eq!(mesh[A].reply(id), Some(Reply::Deleted { messages: 0 }));
        assert_eq!(mesh.depths("DLQ"), [0; 2]);
        check(mesh);
    });
}

#[test]
fn sends_that_can_neither_wait_nor_be_refused_outlive_a_conditional_deletion() {
    outlive_deletion(&delete_if_empty(), |mesh| {
        assert_eq!(mesh.consume(A, "q", 3_000), fresh(0..3));
    });
}

#[test]
fn a_permanent_deletion_that_a_queue_has_outlived_does_not_affect_the_next() {
    for restarts in [false, true] {
        outlive_deletion(&delete_if_empty().by_operator(true), |mesh| {
            if restarts {
                mesh.crash(B);
                mesh.pass(15_000);
            }
            let queue = mesh[B].queue("q").id;
            mesh.execute(B, crate::address_settings::change("q", "retain_ms=3600000"));
            assert_eq!(delete(mesh, A, "q"), Reply::Deleted { messages: 3 });
            mesh.pass(1_000);
            assert_eq!(crate::retention::numbers(&mut mesh[B], queue), [0, 1, 2]);
        });
    }
}

/// Runs a deletion at node A, and calls `meanwhile` between its count and its entry in the log.
fn delete_slowly(mesh: &mut Mesh, deletion: Command, meanwhile: impl Fn(&mut Mesh)) -> Reply {
    mesh.pass(100);
    mesh.log().behavior.loss_percent = 100;
    let id = mesh[A].command(0, deletion);
    mesh.run();
    meanwhile(mesh);

    mesh.log().behavior.loss_percent = 0;
    mesh.pass(3_000);
    mesh[A].reply(id).expect("the deletion is answered")
}

#[test]
fn a_forced_deletion_counts_what_it_has_removed() {
    clusters(|mesh| {
        mesh.spread();
        mesh.execute(A, declaration("q", ""));
        mesh[C].fill("q", 0..2);
        let deletion = Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        };

        let reply = delete_slowly(mesh, deletion, |mesh| {
            assert_eq!(mesh.consume(C, "q", 10), fresh(0..2));
            mesh[A].fill("q", 2..5);
            mesh[B].fill("q", 5..9);
        });
        assert_eq!(reply, Reply::Deleted { messages: 7 });
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn a_forced_deletion_of_a_topic_counts_what_its_subscriptions_had() {
    clusters(|mesh| {
        mesh.spread();
        DURABLE.take_at(mesh, A, "a");
        DURABLE.take_at(mesh, B, "b");
        mesh[C].fill(TOPIC, [0]);
        let deletion = Command::Topics(TopicCommand::Delete {
            name: TOPIC.into(),
            force: true,
        });

        let reply = delete_slowly(mesh, deletion, |mesh| {
            mesh[B].fill(TOPIC, 1..4);
        });
        assert!(
            matches!(reply, Reply::Topics(TopicReply::Deleted(_, 8))),
            "{reply:?}"
        );
    });
}
