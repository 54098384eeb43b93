//! With default settings, a queue of a healthy cluster behaves as on one broker.

use super::{Consumer, declare, fill, fill_unconfirmed, heal, identified, isolate};
use crate::address_settings::change;
use crate::amqp091::client::Rabbit;
use crate::network::fairness::clusters;
use crate::network::{A, B, C, fresh, offer, send};
use crate::timers::delayed;
use crate::topics::DURABLE;
use crate::world::{Mesh, Msg};

/// Sends without waiting, and returns the producer and its link.
fn burst(mesh: &mut Mesh, node: usize, numbers: std::ops::Range<u64>) -> (crate::world::C, usize) {
    let c = mesh[node].client(&format!("burst {numbers:?}"));
    let link = mesh[node][c].sender("q");
    for number in numbers {
        mesh[node][c].send(link, Msg::new(number).bytes());
    }
    (c, link)
}

#[test]
fn a_consumer_that_changes_nodes_gets_the_messages_in_order() {
    for home in ["a", "b"] {
        clusters(|mesh| {
            declare(mesh, &[("home", home)]);
            fill(mesh, A, 0..60);

            // The next consumer attaches before the node of the last one has run.
            for (first, node) in (0..60).step_by(10).zip([B, C, A, C, B, A]) {
                let consumer = Consumer::new(mesh, node, "q", 30);
                assert_eq!(
                    consumer.numbers(mesh)[..10],
                    Vec::from_iter(first..first + 10)
                );
                (0..10).for_each(|at| mesh[node][consumer.c].accept(consumer.link, at));
                mesh[node][consumer.c].close();
            }
        });
    }
}

#[test]
fn only_a_sole_consumer_waits_for_the_messages_on_a_crashed_node() {
    for has_rival in [false, true] {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            let _first = Consumer::new(mesh, B, "q", 5);
            fill(mesh, A, 0..10);
            mesh.pass(100);
            if has_rival {
                let rival = Consumer::new(mesh, A, "q", 0);
                mesh[A][rival.c].close();
            }

            isolate(mesh, B);
            mesh.crash(B);
            let next = Consumer::new(mesh, C, "q", 99);
            mesh.pass(5_000);
            assert_eq!(next.numbers(mesh).len(), if has_rival { 5 } else { 0 });

            heal(mesh);
            let expected = if has_rival {
                [5, 6, 7, 8, 9, 0, 1, 2, 3, 4]
            } else {
                [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
            };
            assert_eq!(next.numbers(mesh), expected);
        });
    }
}

#[test]
fn a_duplicate_id_counts_on_all_nodes() {
    clusters(|mesh| {
        for (number, node) in (0..).zip([A, B, C, B, A]) {
            send(mesh, node, "q", [identified(number, "x")]);
        }
        assert_eq!(mesh.consume(C, "q", 500), fresh([0]));
    });
}

#[test]
fn a_limit_counts_the_messages_of_all_producers() {
    for (full, home) in [
        ("reject", "auto"),
        ("reject", "a"),
        ("block", "auto"),
        ("block", "a"),
    ] {
        clusters(|mesh| {
            declare(
                mesh,
                &[("max_messages", "5"), ("full", full), ("home", home)],
            );
            let producers = [(A, 0..5), (B, 5..10), (C, 10..15)]
                .map(|(node, numbers)| (node, burst(mesh, node, numbers)));
            mesh.pass(3_000);
            let confirmed = |mesh: &Mesh| {
                let counts = producers
                    .iter()
                    .map(|&(node, (c, link))| mesh[node][c].confirmed(link).len());
                counts.sum::<usize>()
            };
            assert_eq!(confirmed(mesh), 5, "{full} {home}");

            let expected = if full == "reject" { 5 } else { 15 };
            assert_eq!(mesh.consume(B, "q", 1_000).len(), expected, "{full} {home}");
            assert_eq!(confirmed(mesh), expected, "{full} {home}");
        });
    }
}

#[test]
fn a_limit_counts_the_messages_that_a_consumer_on_another_node_holds() {
    clusters(|mesh| {
        declare(
            mesh,
            &[("max_messages", "5"), ("full", "reject"), ("home", "a")],
        );
        let consumer = Consumer::new(mesh, B, "q", 99);
        fill(mesh, C, 0..5);
        mesh.pass(100);
        for node in [A, B, C] {
            fill_unconfirmed(mesh, node, [9]);
        }

        consumer.accept_all(mesh);
        fill(mesh, C, 5..10);
        mesh.pass(100);
        assert_eq!(consumer.numbers(mesh), Vec::from_iter(0..10));
    });
}

#[test]
fn the_id_of_a_refused_message_is_free() {
    clusters(|mesh| {
        declare(
            mesh,
            &[("max_messages", "1"), ("full", "reject"), ("home", "a")],
        );
        send(mesh, B, "q", [identified(0, "first")]);
        offer(mesh, B, "q", [identified(1, "second")]);
        send(mesh, C, "q", [identified(2, "first")]);
        assert_eq!(mesh.consume(C, "q", 500), fresh([0]));

        send(mesh, B, "q", [identified(3, "second")]);
        assert_eq!(mesh.consume(C, "q", 500), fresh([3]));
    });
}

#[test]
fn a_delayed_message_is_at_the_home_when_it_is_confirmed() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        send(mesh, B, "q", [delayed(0, 5_000)]);
        assert_eq!(mesh.depths("q"), [1, 0, 0]);
        assert_eq!(mesh.consume(C, "q", 1_000), []);
        assert_eq!(mesh.consume(C, "q", 5_000), fresh([0]));
    });
}

#[test]
fn an_idle_home_moves_to_its_clients_with_its_duplicate_ids() {
    clusters(|mesh| {
        send(mesh, A, "q", [identified(0, "x")]);
        let consumer = Consumer::new(mesh, B, "q", 99);
        consumer.accept_all(mesh);
        mesh.pass(6_000);
        assert!(mesh[B].logged("now has its home on node \"b\""));

        isolate(mesh, A);
        send(mesh, C, "q", [identified(1, "x"), identified(2, "y")]);
        mesh.pass(100);
        assert_eq!(consumer.numbers(mesh), [0, 2]);
    });
}

#[test]
fn an_idle_home_moves_to_the_next_producer() {
    clusters(|mesh| {
        fill(mesh, A, [0]);
        assert_eq!(mesh.consume(A, "q", 100), fresh([0]));
        mesh.pass(6_000);

        fill(mesh, B, 1..4);
        assert_eq!(mesh.depths("q"), [0, 3, 0]);
    });
}

#[test]
fn the_messages_of_a_spread_queue_gather_beyond_its_limit() {
    for full in ["reject", "block"] {
        clusters(|mesh| {
            declare(
                mesh,
                &[("home", "none"), ("max_messages", "5"), ("full", full)],
            );
            for (node, numbers) in [(A, 0..5), (B, 5..10), (C, 10..15)] {
                fill(mesh, node, numbers);
            }

            mesh.execute(A, change("q", "home=auto"));
            mesh.pass(3_000);
            assert_eq!(mesh.depths("q").into_iter().max(), Some(15), "{full}");

            let all = Vec::from_iter(
                mesh.consume(B, "q", 500)
                    .into_iter()
                    .map(|(number, _)| number),
            );
            for first in [0, 5, 10] {
                let own = all.iter().copied().filter(|number| number / 5 == first / 5);
                assert_eq!(Vec::from_iter(own), Vec::from_iter(first..first + 5));
            }
        });
    }
}

#[test]
fn a_durable_subscription_keeps_the_order_of_a_publisher_that_changes_nodes() {
    clusters(|mesh| {
        DURABLE.take_at(mesh, A, "client");
        for (number, node) in (0..9).zip([B, C, A].into_iter().cycle()) {
            send(mesh, node, "topic://t", [Msg::new(number)]);
        }
        assert_eq!(DURABLE.take_at(mesh, C, "client"), Vec::from_iter(0..9));
    });
}

#[test]
fn a_publish_waits_for_the_home_of_a_durable_subscription() {
    clusters(|mesh| {
        DURABLE.take_at(mesh, A, "client");
        send(mesh, A, "topic://t", [Msg::new(0)]);

        isolate(mesh, A);
        let (publisher, link) = offer(mesh, B, "topic://t", [Msg::new(1)]);
        heal(mesh);
        assert_eq!(mesh[B][publisher].confirmed(link).len(), 1);
        assert_eq!(DURABLE.take_at(mesh, B, "client"), [0, 1]);
    });
}

#[test]
fn a_commit_that_only_consumes_lets_no_waiting_message_into_a_full_queue() {
    clusters(|mesh| {
        declare(mesh, &[("max_messages", "3"), ("home", "a")]);
        let (producer, link) = burst(mesh, B, 0..0);
        mesh.pass(100);
        fill(mesh, A, 0..3);
        for number in 3..6 {
            mesh[B][producer].send(link, Msg::new(number).bytes());
        }

        let mut worker = Rabbit::connect(&mut mesh[B]);
        worker.write(&mut mesh[B], "transacted; get q");
        mesh.pass(500);
        worker.exchange(&mut mesh[B], "");
        worker.write(&mut mesh[B], "ack 1; commit");
        mesh.pass(500);
        assert_eq!(mesh[B][producer].confirmed(link).len(), 1);
        assert_eq!(mesh.depths("q")[A], 3);
    });
}

#[test]
fn a_duplicate_behind_a_refused_message_is_confirmed() {
    clusters(|mesh| {
        declare(
            mesh,
            &[("max_messages", "1"), ("full", "reject"), ("home", "a")],
        );
        send(mesh, C, "q", [identified(0, "first")]);

        let (producer, link) = burst(mesh, B, 0..0);
        mesh.pass(100);
        mesh[B][producer].send(link, identified(1, "second").bytes());
        let duplicate = mesh[B][producer].send(link, identified(2, "first").bytes());
        mesh.pass(500);
        assert_eq!(mesh[B][producer].confirmed(link), [duplicate]);
        assert_eq!(mesh.consume(C, "q", 500), fresh([0]));
    });
}

#[test]
fn a_send_right_behind_a_commit_to_a_limited_queue_is_confirmed() {
    clusters(|mesh| {
        declare(mesh, &[("max_messages", "100"), ("home", "a")]);
        fill(mesh, B, [0]);
        let worker = Rabbit::connect(&mut mesh[B]);
        let (producer, link) = burst(mesh, B, 0..0);
        mesh.pass(100);

        worker.write(&mut mesh[B], "transacted; send - q x y; commit");
        mesh[B].run();
        mesh[B][producer].send(link, Msg::new(1).bytes());
        mesh[B].run();
        mesh.run();
        assert_eq!(mesh[B][producer].confirmed(link).len(), 1);
    });
}

#[test]
fn a_move_pushes_nothing_out_at_the_home_of_its_target() {
    clusters(|mesh| {
        let settings = [
            ("max_messages", "8"),
            ("full", "drop-oldest"),
            ("home", "c"),
        ];
        declare(mesh, &settings);
        fill(mesh, C, 0..5);
        send(mesh, A, "source", (5..30).map(Msg::new));
        mesh.pass(100);

        let command = packhorse_broker::Command::QueueMove {
            from: "source".into(),
            to: "q".into(),
            limit: 100,
        };
        mesh[A].command(0, command);
        mesh.pass(2_000);
        assert_eq!(mesh.depths("source"), [22, 0, 0]);
        assert_eq!(mesh.consume(B, "q", 500), fresh(0..8));
    });
}
