//! Limits and times to live spare the messages that a consumer on another node waits for.

use super::{A, B, C, Client, clusters, run};
use crate::address_settings::{change, declaration};
use crate::world::Mesh;

impl Client {
    /// Stops reading the connection, as a client does while its application is busy.
    fn stop_reading(&self, mesh: &mut Mesh) {
        mesh[self.node].pipes[self.rabbit.pipe].room = 0;
    }

    fn resume_reading(&self, mesh: &mut Mesh) {
        mesh[self.node].pipes[self.rabbit.pipe].room = usize::MAX;
        mesh.pass(1_000);
    }

    /// Returns how many messages have arrived since the last call.
    fn count(&mut self, mesh: &mut Mesh) -> usize {
        self.read(mesh).split_whitespace().count()
    }

    /// Acknowledges messages until no more arrive, and returns their number.
    fn acknowledge_all(&mut self, mesh: &mut Mesh) -> u64 {
        let mut received = 0;
        while let count @ 1.. = self.count(mesh) {
            received += count as u64;
            self.write(mesh, &format!("ack {received} +multiple"));
            mesh.pass(500);
        }
        received
    }
}

fn consumer(mesh: &mut Mesh, node: usize, prefetch: u16) -> Client {
    let mut client = Client::connect(mesh, node);
    client.expect(mesh, &format!("qos {prefetch}; consume q"), "");
    client
}

/// Sends messages of `bytes` from node A, 10 ms apart.
fn publish(mesh: &mut Mesh, count: usize, bytes: usize) {
    let producer = Client::connect(mesh, A);
    for _ in 0..count {
        producer.write(mesh, &format!("send - q {bytes}"));
        mesh.pass(10);
    }
}

#[test]
fn a_busy_consumer_on_another_node_gets_all_that_it_has_credit_for() {
    for arguments in [
        "x-message-ttl=2000",
        "x-max-length=5",
        "x-max-length=5 x-message-ttl=2000",
        "x-max-length=5 x-overflow=reject-publish",
        "x-max-length=5 x-single-active-consumer=true",
    ] {
        clusters(|mesh| {
            run(mesh, A, &format!("queue q {arguments}"), "");
            mesh.execute(A, change("q", "home=a"));
            let mut busy = consumer(mesh, B, 30);
            busy.stop_reading(mesh);
            publish(mesh, 30, 200_000);
            mesh.pass(4_000);

            busy.resume_reading(mesh);
            assert_eq!(busy.count(mesh), 30, "{arguments}");
        });
    }
}

#[test]
fn messages_expire_beyond_the_credit_of_a_busy_consumer_and_once_it_has_left() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-message-ttl=2000", "");
        mesh.execute(A, change("q", "home=a"));
        let busy = consumer(mesh, B, 20);
        busy.stop_reading(mesh);
        publish(mesh, 30, 200_000);
        mesh.pass(4_000);
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 20);

        busy.hang_up(mesh);
        mesh.pass(500);
        assert_eq!(mesh.depths("q"), [0, 0, 0]);
    });
}

#[test]
fn large_messages_reach_a_consumer_on_another_node_despite_a_short_limit() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-max-length=2", "");
        mesh.execute(A, change("q", "home=c"));
        let mut reader = consumer(mesh, B, 100);
        run(mesh, A, &format!("send - q {}", "2097152 ".repeat(10)), "");
        assert_eq!(reader.count(mesh), 10);
    });
}

#[test]
fn a_limit_on_all_messages_spares_those_that_another_node_waits_for() {
    for (prefetch, expected) in [(10, 10), (4, 4)] {
        clusters(|mesh| {
            mesh.execute(A, declaration("q", "max_messages=2 full=drop-oldest"));
            let mut worker = consumer(mesh, B, prefetch);
            let burst = format!("transacted; send - q {}; commit", "job ".repeat(10));
            run(mesh, A, &burst, "");
            assert_eq!(mesh.depths("q").iter().sum::<u64>(), expected);

            assert_eq!(worker.acknowledge_all(mesh), expected);
        });
    }
}

#[test]
fn messages_that_a_hung_worker_cannot_take_reach_an_idle_one_in_time() {
    for (arguments, properties) in [
        ("x-message-ttl=900", ""),
        ("", "expiration=900"),
        ("x-max-length=1", ""),
    ] {
        clusters(|mesh| {
            run(mesh, A, &format!("queue q {arguments}"), "");
            let mut hung = consumer(mesh, B, 10);
            let mut idle = consumer(mesh, C, 250);

            let burst = format!("send - q {} {properties}", "job ".repeat(50));
            for producer in [A, B, C].map(|node| Client::connect(mesh, node)) {
                producer.write(mesh, &burst);
            }
            mesh.pass(3_000);

            let counts = (hung.count(mesh), idle.count(mesh));
            assert_eq!(counts, (10, 140), "{arguments}{properties}");
        });
    }
}

/// Leaves 30 messages on A for a busy consumer on B, in a queue with a limit of 5.
fn leave_messages_waiting(mesh: &mut Mesh, prefetch: u16) -> Client {
    run(mesh, A, "queue q x-max-length=5", "");
    mesh.execute(A, change("q", "home=a"));
    let busy = consumer(mesh, B, prefetch);
    busy.stop_reading(mesh);
    publish(mesh, 30, 200_000);
    mesh.pass(1_000);
    assert!(mesh.depths("q")[A] > 20);
    busy
}

#[test]
fn waiting_messages_outlast_a_pause_of_their_consumers_node() {
    clusters(|mesh| {
        let mut busy = leave_messages_waiting(mesh, 30);
        mesh.muted = vec![B];
        mesh.pass(15_000);
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 30);

        mesh.muted.clear();
        busy.resume_reading(mesh);
        mesh.pass(15_000);
        assert_eq!(busy.count(mesh), 30);
    });
}

#[test]
fn waiting_messages_outlast_a_restart_of_their_node() {
    for is_graceful in [true, false] {
        clusters(|mesh| {
            let mut busy = leave_messages_waiting(mesh, 30);
            if is_graceful {
                mesh[A].stop();
                mesh.pass(2_000);
            }
            mesh.crash(A);
            mesh.pass(10_000);

            busy.resume_reading(mesh);
            assert_eq!(busy.count(mesh), 30, "graceful: {is_graceful}");
        });
    }
}

#[test]
fn a_busy_consumer_still_counts_after_its_node_was_out_of_contact() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-max-length=5", "");
        let mut busy = consumer(mesh, B, 30);
        busy.stop_reading(mesh);
        publish(mesh, 8, 200_000);

        mesh.muted = vec![B];
        mesh.pass(15_000);
        mesh.muted.clear();
        mesh.pass(15_000);
        publish(mesh, 22, 200_000);

        busy.resume_reading(mesh);
        assert_eq!(busy.count(mesh), 30);
    });
}

#[test]
fn new_messages_do_not_displace_waiting_ones_after_a_restart() {
    clusters(|mesh| {
        let mut busy = leave_messages_waiting(mesh, 40);
        mesh.muted = vec![B];
        mesh.crash(A);
        mesh.pass(5_000);
        publish(mesh, 10, 200_000);

        mesh.muted.clear();
        mesh.pass(15_000);
        busy.resume_reading(mesh);
        assert_eq!(busy.count(mesh), 40);
    });
}

#[test]
fn the_limit_applies_once_a_node_has_returned_without_its_consumer() {
    clusters(|mesh| {
        leave_messages_waiting(mesh, 30);
        mesh.crash(B);
        mesh.pass(10_000);
        assert_eq!(mesh.depths("q")[A], 5);
    });
}

#[test]
fn a_limit_on_all_messages_spares_those_of_a_busy_consumer() {
    for node in [A, B] {
        clusters(|mesh| {
            mesh.execute(A, declaration("q", "max_messages=2 full=drop-oldest"));
            let mut busy = consumer(mesh, node, 30);
            busy.stop_reading(mesh);
            publish(mesh, 30, 200_000);
            mesh.pass(4_000);

            busy.resume_reading(mesh);
            assert_eq!(busy.acknowledge_all(mesh), 30, "node {node}");
        });
    }
}

#[test]
fn messages_wait_for_a_home_that_is_out_of_contact() {
    clusters(|mesh| {
        mesh.execute(
            A,
            declaration("q", "max_messages=5 full=drop-oldest home=c"),
        );
        mesh.pass(3_000);
        let mut worker = consumer(mesh, B, 31);
        publish(mesh, 1, 100);

        mesh.muted = vec![C];
        mesh.pass(5_000);
        publish(mesh, 30, 100);
        mesh.muted.clear();
        mesh.pass(15_000);

        assert_eq!(worker.acknowledge_all(mesh), 31);
    });
}

#[test]
fn a_standby_on_another_node_gets_what_the_single_active_consumer_returns() {
    for active_node in [A, B] {
        clusters(|mesh| {
            let arguments = "x-max-length=5 x-single-active-consumer=true";
            run(mesh, A, &format!("queue q {arguments}"), "");
            let active = consumer(mesh, active_node, 30);
            let mut standby = consumer(mesh, C, 30);
            publish(mesh, 30, 100);
            mesh.pass(1_000);

            active.hang_up(mesh);
            mesh.pass(5_000);
            assert_eq!(standby.count(mesh), 30, "node {active_node}");
        });
    }
}

/// Leaves 30 messages with a time to live of 2 s on A, for a busy consumer on B.
fn leave_expiring_messages_waiting(mesh: &mut Mesh, arguments: &str, properties: &str) -> Client {
    run(mesh, A, &format!("queue q {arguments}"), "");
    mesh.execute(A, change("q", "home=a"));
    let busy = consumer(mesh, B, 30);
    busy.stop_reading(mesh);

    let producer = Client::connect(mesh, A);
    for _ in 0..30 {
        producer.write(mesh, &format!("send - q 200000 {properties}"));
        mesh.pass(10);
    }
    assert!(mesh.depths("q")[A] > 20);
    busy
}

#[test]
fn waiting_messages_do_not_expire_in_a_pause_of_their_consumers_node() {
    for (arguments, properties) in [
        ("x-message-ttl=2000", ""),
        ("x-message-ttl=2000 x-max-length=5", ""),
        ("", "expiration=2000"),
    ] {
        clusters(|mesh| {
            let mut busy = leave_expiring_messages_waiting(mesh, arguments, properties);
            mesh.muted = vec![B];
            mesh.pass(20_000);

            mesh.muted.clear();
            busy.resume_reading(mesh);
            mesh.pass(15_000);
            assert_eq!(busy.count(mesh), 30, "{arguments}{properties}");
        });
    }
}

#[test]
fn waiting_messages_expire_once_their_consumers_node_has_been_silent_for_a_minute() {
    for arguments in ["x-message-ttl=2000", "x-message-ttl=2000 x-max-length=5"] {
        clusters(|mesh| {
            leave_expiring_messages_waiting(mesh, arguments, "");
            mesh.muted = vec![B];
            mesh.pass(50_000);
            assert!(mesh.depths("q")[A] > 20, "{arguments}");

            mesh.pass(40_000);
            assert_eq!(mesh.depths("q")[A], 0, "{arguments}");
        });
    }
}

#[test]
fn waiting_messages_expire_once_a_node_has_returned_without_its_consumer() {
    clusters(|mesh| {
        leave_expiring_messages_waiting(mesh, "x-message-ttl=2000", "");
        mesh.crash(B);
        mesh.pass(10_000);
        assert_eq!(mesh.depths("q")[A], 0);
    });
}

#[test]
fn a_queue_that_changes_its_home_keeps_what_a_busy_consumer_waits_for() {
    clusters(|mesh| {
        let settings = "max_messages=5 full=drop-oldest home=a";
        mesh.execute(A, declaration("q", settings));
        mesh.pass(3_000);
        let mut busy = consumer(mesh, B, 30);
        busy.stop_reading(mesh);
        publish(mesh, 30, 200_000);

        mesh.execute(A, change("q", "home=c"));
        mesh.pass(15_000);

        busy.resume_reading(mesh);
        assert_eq!(busy.acknowledge_all(mesh), 30);
    });
}

#[test]
fn messages_expire_in_time_after_a_restart_while_a_former_consumers_node_is_silent() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-message-ttl=1000", "");
        mesh.execute(A, change("q", "home=a"));
        let mut worker = consumer(mesh, B, 30);
        publish(mesh, 1, 100);
        assert_eq!(worker.acknowledge_all(mesh), 1);
        worker.hang_up(mesh);
        mesh.pass(1_000);

        mesh.muted = vec![B];
        mesh.crash(A);
        mesh.pass(10_000);
        publish(mesh, 5, 100);
        mesh.pass(2_000);
        assert_eq!(mesh.depths("q")[A], 0);
    });
}

#[test]
fn messages_that_are_sent_during_a_pause_of_their_consumers_node_do_not_expire() {
    for (arguments, properties) in [("x-message-ttl=3000", ""), ("", "expiration=3000")] {
        clusters(|mesh| {
            run(mesh, A, &format!("queue q {arguments}"), "");
            let mut worker = consumer(mesh, B, 100);
            let producer = Client::connect(mesh, A);
            producer.write(mesh, &format!("send - q job {properties}"));
            mesh.pass(1_000);

            // The first ones are in transit when the session ends.
            mesh.pause(B);
            for _ in 0..40 {
                producer.write(mesh, &format!("send - q job {properties}"));
                mesh.pass(500);
            }
            mesh.cut_unnoticed(B);
            mesh.resume();

            mesh.pass(15_000);
            assert_eq!(worker.count(mesh), 41, "{arguments}{properties}");
        });
    }
}

#[test]
fn messages_in_transit_do_not_expire_although_they_have_used_most_of_the_credit() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-message-ttl=1000", "");
        let mut worker = consumer(mesh, B, 10);
        publish(mesh, 1, 100);
        assert_eq!(worker.acknowledge_all(mesh), 1);

        mesh.pause(B);
        publish(mesh, 8, 100);
        mesh.pass(15_000);
        mesh.cut_unnoticed(B);
        mesh.resume();

        mesh.pass(15_000);
        assert_eq!(worker.count(mesh), 8);
    });
}

#[test]
fn messages_do_not_expire_while_a_standby_on_another_node_becomes_active() {
    clusters(|mesh| {
        let arguments = "x-message-ttl=1000 x-single-active-consumer=true";
        run(mesh, A, &format!("queue q {arguments}"), "");
        let active = consumer(mesh, C, 100);
        let mut standby = consumer(mesh, B, 100);
        mesh.pass(2_000);

        mesh.muted = vec![B];
        active.hang_up(mesh);
        publish(mesh, 10, 100);
        mesh.pass(2_000);
        mesh.muted.clear();

        mesh.pass(5_000);
        assert_eq!(standby.count(mesh), 10);
    });
}

#[test]
fn messages_do_not_expire_on_their_way_to_a_home_that_is_paused() {
    clusters(|mesh| {
        mesh.execute(A, declaration("q", "ttl_ms=1000 home=c"));
        mesh.pass(3_000);
        let mut worker = consumer(mesh, B, 100);
        publish(mesh, 1, 100);
        mesh.pass(90_000);

        mesh.pause(C);
        for _ in 0..15 {
            publish(mesh, 1, 100);
            mesh.pass(1_000);
        }
        mesh.cut_unnoticed(C);
        mesh.resume();

        mesh.pass(15_000);
        assert_eq!(worker.count(mesh), 16);
    });
}
