//! Exchanges and declared queues while one node is cut off, on both sides of the cut.

use super::{A, B, C, Client, cluster, heal, isolate, run};
use crate::address_settings::declaration;
use crate::forwarding::rule;
use crate::world::{Mesh, Msg};
use packhorse_broker::{RefusalKind, Reply};

fn end_grace_with_leases(mesh: &mut Mesh) {
    for node in [A, B, C] {
        let cluster = mesh.options[node].network.cluster.as_mut().unwrap();
        cluster.silent_node_grace_ms = 0;
        mesh.configure(node);
    }
}

/// Creates a queue whose messages stay on the nodes that they are sent to.
fn spread(mesh: &mut Mesh, queue: &str) {
    mesh.execute(A, declaration(queue, "home=none"));
}

#[test]
fn the_majority_changes_routes_and_confirms_unroutable_messages() {
    cluster(|mesh| {
        isolate(mesh, C);
        run(mesh, A, "confirms; send amq.direct k x", "ack:1");
        run(mesh, A, "transacted; send amq.direct k x; commit", "");

        mesh.pass(3_000);
        run(
            mesh,
            A,
            "exchange e direct; queue q; bind e q k; send e k x; count q",
            "1/0",
        );
        run(
            mesh,
            B,
            "delete q; send e k x +mandatory; count q",
            "returned:x 404",
        );
    });
}

#[test]
fn a_purge_that_has_failed_for_a_paused_node_does_not_reach_it_later() {
    cluster(|mesh| {
        spread(mesh, "q");
        let mut client = Client::connect(mesh, A);
        client.expect(mesh, "queue q; send - q x", "");
        run(mesh, C, "send - q y", "");

        mesh.pause(C);
        client.write(mesh, "purge q; count q");
        mesh.pass(3_100);
        assert_eq!(client.read(mesh), "320");

        mesh.resume();
        mesh.pass(2_000);
        assert_eq!(mesh.depths("q"), [1, 0, 1]);
    });
}

#[test]
fn a_late_purge_leaves_the_messages_that_a_node_has_taken_since_it_was_counted() {
    cluster(|mesh| {
        spread(mesh, "q");
        let [mut purger, mut publisher] = [A, C].map(|node| Client::connect(mesh, node));
        purger.expect(mesh, "queue q", "");
        publisher.expect(mesh, "send - q old", "");

        // The purge waits for the count of B.
        mesh.muted.push(B);
        purger.write(mesh, "purge q");
        mesh.pass(100);
        publisher.write(mesh, "send - q new");
        mesh.pass(100);
        assert_eq!(mesh.depths("q"), [0, 0, 2]);

        mesh.muted.clear();
        mesh.pass(2_000);
        assert_eq!(mesh.depths("q"), [0, 0, 1]);
        publisher.expect(mesh, "get q +no-ack", "new");
    });
}

#[test]
fn a_purge_that_waits_for_a_count_leaves_the_successor_of_its_queue() {
    cluster(|mesh| {
        spread(mesh, "q");
        let [mut purger, mut other] = [A, C].map(|node| Client::connect(mesh, node));
        purger.expect(mesh, "queue q", "");
        other.expect(mesh, "send - q old", "");

        // The oldest connection is that of A and B.
        mesh.frozen_wires = 1;
        purger.write(mesh, "purge q");
        mesh.pass(100);
        other.write(mesh, "delete q; queue q; send - q new");
        mesh.pass(300);
        assert_eq!(other.read(mesh), "");

        mesh.frozen_wires = 0;
        mesh.pass(2_000);
        other.expect(mesh, "get q +no-ack", "new");
    });
}

#[test]
fn a_purge_is_answered_only_when_a_silent_node_can_no_longer_begin_it() {
    cluster(|mesh| {
        spread(mesh, "q");
        let mut purger = Client::connect(mesh, A);
        purger.expect(mesh, "queue q", "");
        run(mesh, C, "send - q x", "");

        // C answers the count, and is paused before the purge arrives.
        mesh.muted.push(B);
        purger.write(mesh, "purge q; count q");
        mesh.pass(100);
        mesh.muted.clear();
        mesh.pause(C);

        mesh.pass(4_500);
        assert_eq!(purger.read(mesh), "");
        mesh.pass(1_500);
        assert_eq!(purger.read(mesh), "406");

        mesh.resume();
        mesh.pass(5_000);
        assert_eq!(mesh.depths("q"), [0, 0, 1]);
    });
}

/// Replaces the first occurrence of `old` in the bytes between nodes.
fn replace(bytes: &mut [u8], old: &[u8], new: &[u8]) {
    let mut windows = bytes.windows(old.len());
    if let Some(at) = windows.position(|window| window == old) {
        bytes[at..at + new.len()].copy_from_slice(new);
    }
}

/// Turns the verb 7 of a call about the queue `purged` into the verb 1.
fn purge_without_count(bytes: &mut [u8]) {
    replace(bytes, b"purged\x07", b"purged\x01");
}

#[test]
fn a_node_refuses_the_uncounted_purge_of_another() {
    cluster(|mesh| {
        spread(mesh, "purged");
        run(mesh, A, "queue purged", "");
        run(mesh, C, "send - purged x", "");

        mesh.rewrite = Some(purge_without_count);
        run(mesh, A, "purge purged", "406");
        assert_eq!(mesh.depths("purged"), [0, 0, 1]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn unused_queues_are_deleted_while_a_node_is_down() {
    cluster(|mesh| {
        end_grace_with_leases(mesh);
        let mut client = Client::connect(mesh, A);
        client.expect(
            mesh,
            "queue q +auto-delete +transient; bind amq.direct q k; consume q",
            "",
        );
        client.expect(mesh, "queue r x-expires=2000", "");
        isolate(mesh, C);

        client.expect(mesh, "cancel q", "");
        mesh.pass(11_000);
        run(mesh, B, "count r", "404");

        // The silent node may have had a consumer too, for which the queue waits.
        mesh.pass(31 * 60_000);
        run(
            mesh,
            B,
            "send amq.direct k x +mandatory; count q",
            "returned:x 404",
        );

        client.expect(
            mesh,
            "queue q +auto-delete; consume q; cancel q; count q",
            "404",
        );
    });
}

#[test]
fn a_queue_that_only_a_lost_node_has_used_gets_its_full_time_to_expire() {
    cluster(|mesh| {
        end_grace_with_leases(mesh);
        run(mesh, C, "queue q x-expires=12000; send - q x", "");
        mesh.pass(10_000);
        run(mesh, C, "count q", "1/0");

        isolate(mesh, C);
        mesh.pass(10_000);
        assert!(mesh[A].exists("q"));
        mesh.pass(12_000);
        assert!(!mesh[A].exists("q"));
    });
}

#[test]
fn a_consumer_keeps_its_auto_delete_queue_through_a_short_cut() {
    cluster(|mesh| {
        let [mut leaving, mut staying] = [A, C].map(|node| Client::connect(mesh, node));
        leaving.expect(mesh, "queue q +auto-delete; consume q", "");
        staying.expect(mesh, "consume q", "");

        isolate(mesh, C);
        leaving.expect(mesh, "cancel q", "");
        heal(mesh);
        leaving.expect(mesh, "count q", "0/1");
    });
}

#[test]
fn a_message_that_is_rejected_after_a_refused_publish_is_delivered_again() {
    cluster(|mesh| {
        let mut worker = Client::connect(mesh, C);
        worker.expect(mesh, "queue q; bind amq.topic q k; send - q x; get q", "x");

        isolate(mesh, C);
        mesh.pass(13_000);
        run(mesh, C, "confirms; send amq.topic k retry", "nack:1");

        heal(mesh);
        mesh.pass(11_000);
        worker.expect(mesh, "reject 1", "");
        worker.expect(mesh, "get q", "*x");

        // In a later delivery, only the message can be at fault.
        worker.expect(mesh, "reject 2", "");
        worker.expect(mesh, "get q", "empty");
    });
}

#[test]
fn a_node_that_is_cut_off_serves_what_it_knows_and_changes_nothing() {
    const DECLARE: &str = "exchange e direct; queue q +auto-delete; bind e q k";

    cluster(|mesh| {
        mesh.spread();
        run(mesh, A, DECLARE, "");
        mesh.execute(A, rule("q + copy"));
        isolate(mesh, C);
        mesh.pass(13_000);

        run(
            mesh,
            C,
            &format!("{DECLARE}; confirms; send - q x"),
            "ack:1",
        );
        run(mesh, C, "consume q", "x");
        run(
            mesh,
            C,
            "confirms; send e k y; send - unknown y",
            "nack:1 nack:2",
        );
        assert_eq!(mesh.depths("copy"), [0, 0, 1]);

        for refused in [
            "transacted; send e k y; commit",
            "queue new",
            "count new",
            "exchange new direct",
            "bind e q new",
            "unbind e q k",
            "unbind e q new",
            "delete-exchange e",
            "purge q",
            "delete q",
            "delete new",
        ] {
            run(mesh, C, refused, "320");
        }
        let reply = mesh.execute(C, rule("q + other"));
        assert!(
            matches!(&reply, Reply::Refused(refusal) if refusal.kind == RefusalKind::Unavailable),
            "{reply:?}"
        );
    });
}

#[test]
fn messages_wait_for_the_bindings_that_their_node_has_missed() {
    cluster(|mesh| {
        run(mesh, A, "queue old; bind amq.fanout old -", "");
        let mut client = Client::connect(mesh, C);
        mesh.without_log = vec![C];
        mesh.pass(3_000);
        run(
            mesh,
            A,
            "queue new; bind amq.fanout new -; count new",
            "0/0",
        );

        client.expect(mesh, "confirms; send amq.fanout - x", "");
        heal(mesh);
        assert_eq!(client.read(mesh), "ack:1");
        run(mesh, A, "count old; count new", "1/0 1/0");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn messages_of_other_protocols_wait_in_order_and_then_are_refused() {
    for (outage_ms, expected) in [(1_000, &[0, 1, 2][..]), (11_000, &[])] {
        cluster(|mesh| {
            run(mesh, A, "queue old; bind amq.fanout old -", "");
            let client = mesh[C].client("producer");
            let link = mesh[C][client].sender("/exchanges/amq.fanout/k");
            mesh.without_log = vec![C];
            mesh.pass(3_000);
            run(mesh, A, "queue new; bind amq.fanout new -", "");

            for message in [Msg::new(0), Msg::new(1).length(1_100_000), Msg::new(2)] {
                mesh[C][client].send(link, message.bytes());
            }
            mesh.pass(outage_ms);
            assert!(mesh[C][client].confirmed(link).is_empty());

            heal(mesh);
            assert_eq!(mesh[C][client].confirmed(link).len(), expected.len());
            for queue in ["old", "new"] {
                let numbers = mesh[C].take(queue).into_iter().map(|(number, _)| number);
                assert_eq!(Vec::from_iter(numbers), expected);
            }
        });
    }
}

#[test]
fn dead_letters_and_delayed_messages_wait_until_their_node_is_current() {
    cluster(|mesh| {
        run(
            mesh,
            C,
            "exchange e x-delayed-message x-delayed-type=fanout; queue old; bind e old -",
            "",
        );
        run(
            mesh,
            C,
            "queue q x-message-ttl=6000 x-dead-letter-exchange=e; send - q x; send e - y x-delay=6000",
            "",
        );
        isolate(mesh, C);
        mesh.pass(3_000);
        run(mesh, A, "queue new; bind e new -", "");

        mesh.pass(15_000);
        heal(mesh);
        run(mesh, A, "count old; count new", "2/0 2/0");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_expired_queue_leaves_dead_letters_of_what_no_client_has_given_up() {
    cluster(|mesh| {
        mesh.spread();
        let subscribe = "queue q x-expires=2000; send - q x y; qos 1; consume q";
        run(mesh, C, subscribe, "x");

        isolate(mesh, C);
        run(mesh, A, "send - q a", "");
        run(mesh, B, "send - q b", "");
        mesh.pass(3_000);
        run(mesh, C, "confirms; send - q late", "ack:1");

        mesh.pass(60_000);
        run(mesh, A, "count q", "404");

        heal(mesh);
        assert_eq!(mesh.depths("DLQ"), [1, 1, 3]);
        run(mesh, C, "get DLQ", "x");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_rule_that_a_node_has_missed_loses_no_confirmed_message() {
    for (source, holder) in [("topic://t", "target"), ("q", "q")] {
        cluster(|mesh| {
            let client = mesh[C].client("producer");
            let link = mesh[C][client].sender(source);
            mesh.run();
            mesh.without_log = vec![C];
            mesh.pass(3_000);
            mesh.execute(A, rule(&format!("{source} > target")));

            mesh[C][client].send(link, Msg::new(0).bytes());
            mesh.pass(1_000);
            heal(mesh);
            assert_eq!(mesh[C][client].confirmed(link).len(), 1);
            assert_eq!(mesh.depths(holder), [0, 0, 1]);
        });
    }
}

#[test]
fn a_topic_behind_a_rule_follows_a_rule_that_its_node_has_missed() {
    cluster(|mesh| {
        mesh.execute(A, rule("q > topic://t"));
        let client = mesh[C].client("producer");
        let link = mesh[C][client].sender("q");
        mesh.run();
        mesh.without_log = vec![C];
        mesh.pass(3_000);
        mesh.execute(A, rule("topic://t > target"));

        mesh[C][client].send(link, Msg::new(0).bytes());
        mesh.pass(1_000);
        heal(mesh);
        assert_eq!(mesh[C][client].confirmed(link).len(), 1);
        assert_eq!(mesh.depths("target"), [0, 0, 1]);
    });
}

#[test]
fn a_node_that_is_cut_off_confirms_nothing_that_a_rule_takes_from_or_to_a_topic() {
    for (source, target) in [("topic://t", "q"), ("q", "topic://t")] {
        cluster(|mesh| {
            mesh.execute(A, rule(&format!("{source} > {target}")));
            let client = mesh[C].client("producer");
            let link = mesh[C][client].sender(source);
            mesh.run();
            mesh.without_log = vec![C];
            mesh.pass(13_000);

            mesh[C][client].send(link, Msg::new(0).bytes());
            mesh.pass(500);
            heal(mesh);
            assert!(mesh[C][client].confirmed(link).is_empty(), "{source}");
        });
    }
}

#[test]
fn an_election_drops_no_unconfirmed_message_even_if_its_sender_hangs_up() {
    cluster(|mesh| {
        mesh.spread();
        run(mesh, A, "queue q; bind amq.fanout q -", "");
        let [mut staying, mut leaving] = [B, C].map(|node| Client::connect(mesh, node));
        mesh.without_log = vec![A, B, C];
        mesh.pass(3_000);

        staying.expect(mesh, "send amq.fanout - x y", "");
        leaving.expect(mesh, "send amq.fanout - x y z", "");
        leaving.hang_up(mesh);
        mesh.pass(2_000);

        heal(mesh);
        assert_eq!(mesh.depths("q"), [0, 2, 3]);
    });
}

#[test]
fn requests_wait_for_a_paused_node_only_until_its_lease_has_run_out() {
    cluster(|mesh| {
        spread(mesh, "q");
        let mut client = Client::connect(mesh, A);
        client.expect(mesh, "queue q; send - q x y", "");
        run(mesh, C, "send - q z", "");

        mesh.muted.push(C);
        client.write(mesh, "count q");
        mesh.pass(3_100);
        assert_eq!(client.read(mesh), "320");

        let mut client = Client::connect(mesh, A);
        client.expect(mesh, "get q +no-ack", "x");

        let c = mesh[A].client("browser");
        let browser = mesh[A][c].browser("q", 10);
        mesh.pass(100);
        assert_eq!(mesh[A][c].links[browser].got.len(), 1);
        mesh[A][c].close();
        run(mesh, A, "purge q", "320");
        client.expect(mesh, "get q +no-ack", "y");

        mesh.muted.clear();
        mesh.pass(2_000);
        client.expect(mesh, "get q +no-ack", "z");
    });
}

#[test]
fn the_removal_of_a_node_uses_no_delivery_attempt() {
    cluster(|mesh| {
        super::allow_quorum_queues(mesh, true);
        run(
            mesh,
            C,
            "queue q x-queue-type=quorum x-delivery-limit=0; send - q x; consume q",
            "x",
        );

        mesh.ask(A, packhorse_broker::NetworkCommand::RemoveNode("c".into()))
            .unwrap();
        mesh.pass(5_000);
        mesh.crash(C);
        run(mesh, A, "count q", "1/0");
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn no_message_goes_to_a_node_that_has_fallen_silent() {
    for arguments in ["", "x-single-active-consumer=true"] {
        cluster(|mesh| {
            run(mesh, A, &format!("queue q {arguments}; send - q first"), "");
            let mut active = Client::connect(mesh, C);
            active.expect(mesh, "consume q +no-ack", "first");
            let mut standby = Client::connect(mesh, B);
            standby.expect(mesh, "consume q", "");
            mesh.pass(3_000);

            mesh.muted.push(C);
            mesh.without_log.push(C);
            mesh.pass(5_000);
            run(mesh, A, "send - q x y z", "");
            isolate(mesh, C);
            mesh.pass(15_000);
            assert_eq!(standby.read(mesh), "x y z", "{arguments}");
        });
    }
}

#[test]
fn a_silent_session_ends_before_the_claims_of_its_node() {
    cluster(|mesh| {
        mesh.muted.push(C);
        mesh.pass(5_500);
        assert!(mesh[A].logged("the peer has been silent"));
    });
}
