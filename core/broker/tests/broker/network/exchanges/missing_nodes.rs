//! A count, a purge or a conditional deletion covers the whole queue, or fails and changes nothing.

use super::{A, B, C, Client, cluster, heal, isolate, run};
use crate::address_settings::declaration;

const NEED_ALL_MESSAGES: [&str; 4] = [
    "count q",
    "purge q",
    "delete q +if-empty",
    "delete q +if-unused",
];

#[test]
fn requests_fail_without_the_home() {
    cluster(|mesh| {
        run(mesh, C, "queue q; send - q x y", "");
        mesh.pass(1_000);
        isolate(mesh, C);
        mesh.pass(10_000);

        for request in NEED_ALL_MESSAGES {
            run(mesh, A, request, "320");
        }
        run(mesh, A, "queue q", "");

        heal(mesh);
        run(mesh, A, "count q", "2/0");
        assert_eq!(mesh.depths("DLQ"), [0; 3]);
    });
}

#[test]
fn removals_fail_without_a_borrower_but_declarations_succeed() {
    cluster(|mesh| {
        mesh.execute(A, declaration("q", "home=a"));
        run(mesh, A, "send - q x y", "");
        let mut worker = Client::connect(mesh, C);
        worker.expect(mesh, "qos 1; consume q", "x");
        isolate(mesh, C);
        mesh.pass(10_000);

        let before = mesh.depths("q");
        for request in &NEED_ALL_MESSAGES[1..] {
            run(mesh, B, request, "320");
        }
        run(mesh, B, "queue q; count q", "1/0");
        assert_eq!(mesh.depths("q"), before);
    });
}

#[test]
fn requests_need_no_node_that_has_nothing_of_the_queue() {
    cluster(|mesh| {
        run(mesh, B, "queue unused; queue q; send - q x y", "");
        run(mesh, A, "send - q z", "");
        isolate(mesh, C);
        mesh.pass(10_000);

        run(mesh, A, "count q; purge q; count q", "3/0 0/0");
        run(mesh, A, "count unused; purge unused", "0/0");
        run(mesh, A, "delete q +if-empty; count q", "404");
    });
}

#[test]
fn requests_about_a_spread_queue_need_all_nodes() {
    cluster(|mesh| {
        mesh.execute(A, declaration("q", "home=none"));
        run(mesh, B, "send - q x", "");
        run(mesh, C, "send - q y", "");
        isolate(mesh, C);
        mesh.pass(10_000);

        for request in NEED_ALL_MESSAGES {
            run(mesh, A, request, "320");
        }
        run(mesh, A, "queue q", "");
        assert_eq!(mesh.depths("q"), [0, 1, 1]);
    });
}

#[test]
fn a_purge_leaves_the_messages_that_wait_for_a_full_home() {
    cluster(|mesh| {
        mesh.execute(A, declaration("q", "home=a max_messages=2 full=block"));
        run(mesh, A, "send - q x y", "");
        let mut producer = Client::connect(mesh, B);
        producer.expect(mesh, "confirms; send - q z", "");

        run(mesh, C, "count q; purge q", "2/0");
        mesh.pass(1_000);
        assert_eq!(producer.read(mesh), "ack:1");
        run(mesh, C, "get q +no-ack", "z");
    });
}
