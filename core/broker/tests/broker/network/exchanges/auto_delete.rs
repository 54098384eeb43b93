//! Auto-delete queues whose last consumer's node does not delete them.

use super::{A, B, C, Client, cluster, heal, isolate, run};
use crate::address_settings::change;
use crate::network::{run_in_cluster, share_database};
use crate::world::{Mesh, meshes};

const MINUTE_MS: u64 = 60_000;

const DECLARE: &str = "queue q +auto-delete";
const DECLARE_TRANSIENT: &str = "queue q +auto-delete +transient";
const SUBSCRIBE: &str = "queue q +auto-delete; bind amq.direct q k; consume q";
const PUBLISH: &str = "send amq.direct k x +mandatory";

fn restart(mesh: &mut Mesh, node: usize) {
    mesh.crash(node);
    mesh.pass(3_000);
}

fn shut_down(mesh: &mut Mesh, node: usize) {
    mesh[node].stop();
    mesh.run();
}

/// Leaves one message with a consumer on C, and another one waiting on A.
fn leave_backlog(mesh: &mut Mesh, declare: &str) {
    let subscribe = format!("{declare}; send - q x; qos 1; consume q");
    run(mesh, C, &subscribe, "x");
    run(mesh, A, "send - q y", "");
    mesh.pass(6_000);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_ends_half_an_hour_after_the_node_of_its_last_consumer() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        run(mesh, C, "queue unread +auto-delete; get unread", "empty");
        for node in [C, B] {
            run(mesh, node, "queue shared +auto-delete; consume shared", "");
        }
        mesh.pass(6_000);

        shut_down(mesh, C);
        restart(mesh, C);
        mesh.pass(31 * MINUTE_MS);

        run(mesh, A, PUBLISH, "returned:x");
        run(
            mesh,
            A,
            "count unread; count shared; count q",
            "0/0 0/1 404",
        );
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn nodes_that_have_restarted_know_that_a_queue_has_had_a_consumer() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        for node in [A, B, C] {
            restart(mesh, node);
        }

        mesh.pass(31 * MINUTE_MS);
        run(mesh, A, "count q", "404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_waits_through_a_restart_of_all_nodes_and_then_ends() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        mesh.isolated = vec![A, B, C];
        for node in [A, B, C] {
            mesh.crash(node);
        }

        heal(mesh);
        run(mesh, A, "send - q x; count q", "1/0");

        mesh.pass(31 * MINUTE_MS);
        run(mesh, B, "count DLQ; count q", "1/0 404");
    });
}

#[test]
fn no_node_refuses_a_publisher_while_a_queue_waits_for_its_consumer() {
    cluster(|mesh| {
        let declare = format!("{DECLARE} x-max-length=1 x-overflow=reject-publish");
        run(mesh, C, &format!("{declare}; consume q"), "");
        restart(mesh, C);
        mesh.pass(3_000);

        for node in [A, A, B, B, C, C] {
            run(mesh, node, "confirms; send - q x", "ack:1");
        }
    });
}

#[test]
fn an_empty_queue_keeps_its_binding_through_the_restart_of_a_node() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        restart(mesh, C);
        mesh.pass(6_000);

        run(mesh, A, DECLARE, "");
        run(mesh, B, PUBLISH, "");
        run(mesh, A, "consume q +no-ack", "x");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_message_that_races_with_the_return_of_its_consumer_is_delivered() {
    cluster(|mesh| {
        let mut producer = Client::connect(mesh, B);
        run(mesh, C, SUBSCRIBE, "");

        for turns in 0..8 {
            restart(mesh, C);

            let mut consumer = Client::connect(mesh, C);
            consumer.write(mesh, &format!("{DECLARE}; consume q +no-ack"));
            for _ in 0..turns {
                mesh.turn();
            }
            producer.expect(mesh, PUBLISH, "");

            mesh.pass(1_000);
            assert_eq!(consumer.read(mesh), "x", "after {turns} turns");
        }
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_that_is_declared_without_a_consumer_stays_like_a_new_one() {
    for declarer in [A, C] {
        cluster(|mesh| {
            run(mesh, C, SUBSCRIBE, "");
            restart(mesh, C);
            run(mesh, declarer, &format!("{DECLARE}; send - q y"), "");

            // The other nodes remember the declaration.
            restart(mesh, declarer);
            mesh.pass(31 * MINUTE_MS);

            run(mesh, B, PUBLISH, "");
            run(mesh, B, "count q", "2/0");
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_node_that_has_missed_a_declaration_does_not_end_the_queue() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        restart(mesh, C);

        isolate(mesh, B);
        run(mesh, A, &format!("{DECLARE}; send - q y"), "");
        heal(mesh);

        mesh.pass(31 * MINUTE_MS);
        run(mesh, B, "count q", "1/0");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_declaration_outlasts_a_consumer_that_only_an_absent_node_remembers() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        isolate(mesh, B);
        mesh.crash(A);
        mesh.crash(C);
        mesh.pass(15_000);

        run(mesh, A, &format!("{DECLARE}; send - q y"), "");
        heal(mesh);

        mesh.pass(31 * MINUTE_MS);
        run(mesh, B, "count q", "1/0");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_that_was_declared_again_ends_after_its_next_consumer() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        restart(mesh, C);
        run(mesh, A, DECLARE, "");

        run(mesh, B, "consume q", "");
        restart(mesh, B);

        mesh.pass(31 * MINUTE_MS);
        run(mesh, A, "count q", "404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_declaration_that_races_with_the_last_consumer_leaves_a_queue_that_can_end() {
    cluster(|mesh| {
        let [mut consumer, mut declarer] = [A, B].map(|node| Client::connect(mesh, node));

        for turns in 0..8 {
            consumer.expect(mesh, SUBSCRIBE, "");
            declarer.write(mesh, DECLARE);
            for _ in 0..turns {
                mesh.turn();
            }
            consumer.expect(mesh, "cancel q", "");

            declarer.expect(mesh, &format!("{DECLARE}; consume q; cancel q"), "");
            declarer.expect(mesh, PUBLISH, "returned:x");
        }
    });
}

#[test]
fn a_dismissed_consumer_finds_its_backlog_at_another_node() {
    let declare = format!("{DECLARE} x-consumer-timeout=1000");

    cluster(|mesh| {
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, &format!("{declare}; send - q x; consume q"), "x");
        mesh.pass(12_000);
        assert_eq!(client.read(mesh), "406");

        run(mesh, A, &format!("{declare}; consume q +no-ack"), "*x");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_backlog_waits_for_a_consumer_whose_node_has_ended() {
    for end in [shut_down, restart, isolate] {
        for arguments in ["", "x-consumer-timeout=1000"] {
            cluster(|mesh| {
                let declare = format!("queue q +auto-delete {arguments}");
                leave_backlog(mesh, &declare);

                end(mesh, C);
                mesh.pass(62_000);
                restart(mesh, C);
                heal(mesh);

                run(mesh, B, &format!("{declare}; count q"), "2/0");
                assert_eq!(mesh.depths("DLQ"), [0, 0, 0]);
            });
        }
    }
}

#[test]
fn a_consumer_that_returns_during_a_restart_gets_its_backlog_and_ends_the_queue() {
    cluster(|mesh| {
        run(mesh, C, &format!("{DECLARE}; send - q x; consume q"), "x");
        shut_down(mesh, C);

        let mut consumer = Client::connect(mesh, A);
        consumer.expect(mesh, &format!("{DECLARE}; consume q +no-ack"), "");

        restart(mesh, C);
        assert_eq!(consumer.read(mesh), "*x");

        consumer.expect(mesh, "cancel q; count q", "404");
        assert_eq!(mesh.depths("DLQ"), [0, 0, 0]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_transient_backlog_becomes_dead_letters_half_an_hour_after_the_latest_restart() {
    cluster(|mesh| {
        leave_backlog(mesh, DECLARE_TRANSIENT);
        restart(mesh, C);

        // A consumer may have returned to this node meanwhile.
        mesh.pass(2 * MINUTE_MS);
        restart(mesh, B);

        mesh.pass(29 * MINUTE_MS);
        run(mesh, A, "count q", "2/0");

        mesh.pass(2 * MINUTE_MS);
        run(mesh, A, "count DLQ; count q", "2/0 404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_that_was_declared_on_a_cut_off_node_stays_unless_that_node_forgets_it() {
    for (crashes, expected) in [(true, [0, 1]), (false, [1, 0])] {
        cluster(|mesh| {
            run(mesh, A, DECLARE, "");
            isolate(mesh, C);
            mesh.pass(20_000);

            run(mesh, A, SUBSCRIBE, "");
            restart(mesh, A);
            run(mesh, C, &format!("{DECLARE}; send - q y"), "");

            if crashes {
                restart(mesh, C);
            }
            mesh.pass(10_000);
            heal(mesh);

            mesh.pass(32 * MINUTE_MS);
            let found = ["q", "DLQ"].map(|name| mesh.depths(name).iter().sum::<u64>());
            assert_eq!(found, expected, "crashes: {crashes}");
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_does_not_end_while_the_disk_of_any_node_is_full() {
    cluster(|mesh| {
        leave_backlog(mesh, DECLARE_TRANSIENT);
        restart(mesh, C);

        mesh[B].memory.set_low_space(true);
        mesh.pass(32 * MINUTE_MS);
        mesh[B].memory.set_low_space(false);
        run(mesh, A, "count q", "2/0");

        mesh.pass(32 * MINUTE_MS);
        run(mesh, A, "count DLQ; count q", "2/0 404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_that_expires_after_a_restart_leaves_dead_letters() {
    cluster(|mesh| {
        let subscribe = format!("{DECLARE} x-expires=10000; send - q x; consume q");
        run(mesh, C, &subscribe, "x");
        restart(mesh, C);

        mesh.pass(MINUTE_MS);
        run(mesh, A, "count DLQ; count q", "1/0 404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_restart_beside_a_consumer_does_not_keep_its_durable_queue_for_good() {
    cluster(|mesh| {
        let declare = format!("{DECLARE} x-consumer-timeout=30000");
        let mut consumer = Client::connect(mesh, A);
        let subscribe = format!("{declare}; send - q x; qos 1; consume q");
        consumer.expect(mesh, &subscribe, "x");

        run(mesh, C, "send - q y", "");
        restart(mesh, C);

        mesh.pass(33 * MINUTE_MS);
        assert_eq!(consumer.read(mesh), "406");
        run(mesh, B, "count DLQ; count q", "2/0 404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn the_transient_queue_of_a_node_that_stays_away_ends_after_half_an_hour() {
    cluster(|mesh| {
        leave_backlog(mesh, DECLARE_TRANSIENT);

        isolate(mesh, C);
        mesh.pass(32 * MINUTE_MS);
        run(mesh, A, "count q", "404");

        heal(mesh);
        run(mesh, A, "count DLQ", "2/0");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_queue_and_its_consumer_outlast_most_of_a_minute_of_silence() {
    for option in ["+auto-delete", "x-expires=2000"] {
        cluster(|mesh| {
            let mut consumer = Client::connect(mesh, C);
            consumer.expect(mesh, &format!("queue q {option}; qos 1; consume q"), "");
            run(mesh, A, "send - q x y z", "");
            assert_eq!(consumer.read(mesh), "x");

            isolate(mesh, C);
            mesh.pass(55_000);
            heal(mesh);

            consumer.expect(mesh, "ack 1", "y");
            run(mesh, A, "count q", "1/1");
            assert_eq!(mesh.depths("DLQ"), [0, 0, 0]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_consumer_that_leaves_before_the_node_returns_does_not_end_its_backlog() {
    for end in [shut_down, isolate] {
        cluster(|mesh| {
            run(mesh, C, &format!("{DECLARE}; send - q x; consume q"), "x");
            end(mesh, C);
            mesh.pass(70_000);

            run(mesh, A, &format!("{DECLARE}; consume q; cancel q"), "");
            mesh.pass(6_000);
            restart(mesh, C);
            heal(mesh);

            run(mesh, A, "count q", "1/0");
            assert_eq!(mesh.depths("DLQ"), [0, 0, 0]);
        });
    }
}

#[test]
fn a_consumer_ends_a_queue_of_which_a_stopped_node_has_nothing() {
    cluster(|mesh| {
        let mut consumer = Client::connect(mesh, A);
        consumer.expect(mesh, SUBSCRIBE, "");
        run(mesh, C, "queue other; send - other x", "");

        shut_down(mesh, C);
        consumer.expect(mesh, "cancel q; count q", "404");

        restart(mesh, C);
        heal(mesh);
        run(mesh, C, "count other; count q", "1/0 404");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_earlier_dismissal_does_not_shorten_the_wait_for_a_later_consumer() {
    cluster(|mesh| {
        let declare = format!("{DECLARE} x-consumer-timeout=1000");
        let mut dismissed = Client::connect(mesh, A);
        dismissed.expect(mesh, &format!("{declare}; send - q x; consume q"), "x");
        mesh.pass(2_500);
        assert_eq!(dismissed.read(mesh), "406");

        let mut later = Client::connect(mesh, C);
        later.expect(mesh, "consume q +no-ack", "*x");

        // The node restarts just before the dismissed consumer's time is up.
        mesh.pass(30 * MINUTE_MS - 6_000);
        mesh.crash(C);
        run(mesh, A, "send - q y", "");

        mesh.pass(MINUTE_MS);
        run(mesh, A, "count q", "1/0");
    });
}

#[test]
fn a_cancellation_leaves_the_queue_to_a_consumer_whose_node_is_unreachable() {
    cluster(|mesh| {
        run(mesh, C, SUBSCRIBE, "");
        let mut leaving = Client::connect(mesh, A);
        leaving.expect(mesh, "consume q", "");

        isolate(mesh, C);
        leaving.expect(mesh, "cancel q", "");
        mesh.pass(10_000);
        run(mesh, B, PUBLISH, "");

        restart(mesh, C);
        heal(mesh);
        run(mesh, A, "consume q +no-ack", "x");
    });
}

/// Runs a test on both stores, with an auto-delete queue whose consumer on A needs no
/// acknowledgements.
fn with_consumer_on_a(home: &str, test: impl Fn(&mut Mesh, &mut Client)) {
    for has_database in [false, true] {
        meshes(3, |mesh| {
            if has_database {
                share_database(mesh);
            }
            run_in_cluster(mesh, |mesh| {
                run(mesh, A, DECLARE, "");
                mesh.execute(A, change("q", &format!("home={home}")));
                let mut consumer = Client::connect(mesh, A);
                consumer.expect(mesh, "bind amq.direct q k; consume q +no-ack", "");
                mesh.pass(1_000);

                test(mesh, &mut consumer);
                run(mesh, B, "count q", "404");
            });
        });
    }
}

fn hundred_bodies() -> String {
    Vec::from_iter((0..100).map(|n| format!("m{n}"))).join(" ")
}

fn commit_on_b(mesh: &mut Mesh) {
    let commands = format!("transacted; send amq.direct k {}; commit", hundred_bodies());
    Client::connect(mesh, B).write(mesh, &commands);
    mesh.pass(100);
}

#[test]
fn a_cancelling_consumer_gets_what_was_committed_on_another_node() {
    for home in ["a", "b", "c"] {
        with_consumer_on_a(home, |mesh, consumer| {
            commit_on_b(mesh);
            consumer.expect(mesh, "unbind amq.direct q k; cancel q", &hundred_bodies());
        });
    }
}

#[test]
fn a_cancellation_waits_for_the_messages_of_the_home() {
    with_consumer_on_a("b", |mesh, consumer| {
        mesh.muted = vec![B];
        commit_on_b(mesh);
        consumer.expect(mesh, "cancel q", "");

        mesh.muted.clear();
        consumer.expect(mesh, "", &hundred_bodies());
    });
}

#[test]
fn messages_that_are_too_late_for_a_cancellation_become_dead_letters() {
    with_consumer_on_a("b", |mesh, consumer| {
        mesh.muted = vec![B];
        commit_on_b(mesh);
        consumer.write(mesh, "cancel q");
        mesh.pass(1_200);

        mesh.muted.clear();
        mesh.pass(5_000);
        assert_eq!(consumer.read(mesh), "");
        assert_eq!(mesh.depths("DLQ").iter().sum::<u64>(), 100);
    });
}
