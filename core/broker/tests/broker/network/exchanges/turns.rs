//! The consumers of all nodes take turns, by their priorities.

use super::{A, B, C, Client, clusters, isolate, run};
use crate::world::Mesh;

/// Starts a consumer of `q`. `options` begin with its prefetch count.
fn worker(mesh: &mut Mesh, node: usize, options: &str) -> Client {
    let (prefetch, arguments) = options.split_once(' ').unwrap_or((options, ""));
    let mut client = Client::connect(mesh, node);
    let commands = format!("queue q; qos {prefetch}; consume q {arguments}");
    client.expect(mesh, &commands, "");
    client
}

fn send_burst(mesh: &mut Mesh, node: usize, count: usize) {
    run(
        mesh,
        node,
        &format!("send - q {}", "job ".repeat(count)),
        "",
    );
}

/// Returns how many messages each worker has got since the last call.
fn counts<const N: usize>(mesh: &mut Mesh, workers: &mut [Client; N]) -> [usize; N] {
    workers
        .each_mut()
        .map(|worker| worker.read(mesh).split_whitespace().count())
}

#[test]
fn workers_with_a_large_prefetch_share_a_burst_and_a_trickle() {
    clusters(|mesh| {
        let mut workers = [A, B, C].map(|node| worker(mesh, node, "250"));
        send_burst(mesh, C, 60);
        assert_eq!(counts(mesh, &mut workers), [20, 20, 20]);

        let producer = Client::connect(mesh, A);
        for _ in 0..6 {
            producer.write(mesh, "send - q job mode=1");
            mesh.pass(50);
        }
        assert_eq!(counts(mesh, &mut workers), [2, 2, 2]);
    });
}

#[test]
fn a_node_gets_a_turn_for_each_worker_that_has_credit() {
    clusters(|mesh| {
        let mut workers = [(A, "250"), (B, "250"), (B, "250"), (C, "3")]
            .map(|(node, prefetch)| worker(mesh, node, prefetch));
        send_burst(mesh, A, 63);

        let [local, first, second, limited] = counts(mesh, &mut workers);
        assert_eq!(local + first + second + limited, 63);
        assert!((first + second).abs_diff(2 * local) <= 2);
        assert!((1..=3).contains(&limited));
    });
}

#[test]
fn a_higher_priority_on_any_node_gets_all_for_which_it_has_credit() {
    for producer in [A, B, C] {
        clusters(|mesh| {
            let mut workers = [worker(mesh, A, "250"), worker(mesh, B, "30 x-priority=5")];
            send_burst(mesh, producer, 25);
            assert_eq!(counts(mesh, &mut workers), [0, 25]);

            send_burst(mesh, producer, 25);
            assert_eq!(counts(mesh, &mut workers), [20, 5]);

            workers[1].expect(mesh, "ack 30 +multiple", "");
            send_burst(mesh, producer, 10);
            assert_eq!(counts(mesh, &mut workers), [0, 10]);
        });
    }
}

#[test]
fn the_local_worker_goes_on_when_the_preferred_one_leaves_or_is_cut_off() {
    clusters(|mesh| {
        let mut local = worker(mesh, A, "250");
        worker(mesh, B, "250 x-priority=5").expect(mesh, "cancel q", "");
        local.expect(mesh, "send - q a", "a");

        worker(mesh, C, "250 x-priority=5");
        isolate(mesh, C);
        local.expect(mesh, "send - q b", "b");
    });
}

#[test]
fn the_top_priority_overtakes_for_a_worker_on_another_node() {
    clusters(|mesh| {
        run(mesh, A, "queue q x-max-priority=10", "");
        let backlog = format!("send - q {}priority=9", "job ".repeat(100));
        for commands in [&backlog, "send - q urgent priority=10", &backlog] {
            run(mesh, A, commands, "");
        }

        let mut worker = Client::connect(mesh, B);
        worker.expect(mesh, "qos 2; consume q", "urgent job");
    });
}
