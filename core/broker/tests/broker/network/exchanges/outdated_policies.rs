//! A node that has missed a change of the policies destroys no message by the former ones.

use super::{A, C, Client, clusters, heal, isolate, run};
use crate::openwire::client::{Jms, OK, message};
use crate::policies::{deletion, length_limit, put};
use crate::world::Mesh;

const TO_DEAD: &str = "p q dead-letter-exchange= dead-letter-routing-key=dead";

fn depth(mesh: &mut Mesh, queue: &str) -> u64 {
    mesh.depths(queue).iter().sum()
}

fn cut_off_c(mesh: &mut Mesh) {
    isolate(mesh, C);
    mesh.pass(12_000);
}

#[test]
#[ignore = "needs an optimized build"]
fn expired_and_rejected_messages_take_the_route_that_the_cluster_has_by_then() {
    for (adds_route, expected) in [(true, 3), (false, 0)] {
        for restarts in [false, true] {
            clusters(|mesh| {
                let mut client = Client::connect(mesh, C);
                client.expect(mesh, "queue dead; queue q x-message-ttl=30000", "");
                client.expect(mesh, "send - q a b c; get q", "a");

                cut_off_c(mesh);
                if adds_route {
                    mesh.execute(A, put(TO_DEAD));
                }
                client.expect(mesh, "reject 1", "");
                if restarts {
                    mesh.crash(C);
                }
                mesh.pass(30_000);

                heal(mesh);
                assert_eq!(depth(mesh, "dead"), expected);
                for queue in ["q", "DLQ", "Expiry"] {
                    assert_eq!(depth(mesh, queue), 0, "{queue}");
                }
            });
        }
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_length_limit_drops_messages_only_if_it_still_exists() {
    for limit in ["max-length=1", "max-length-bytes=1"] {
        for (is_deleted, expected) in [(true, 3), (false, 1)] {
            clusters(|mesh| {
                let mut client = Client::connect(mesh, C);
                client.expect(mesh, "queue q", "");
                mesh.execute(A, put(&format!("p q {limit}")));

                cut_off_c(mesh);
                if is_deleted {
                    mesh.execute(A, deletion("p"));
                }
                client.expect(mesh, "send - q a b c", "");

                heal(mesh);
                assert_eq!(depth(mesh, "q"), expected, "{limit}");
            });
        }
    }
}

#[test]
fn a_deleted_delivery_limit_removes_no_message() {
    clusters(|mesh| {
        super::allow_quorum_queues(mesh, true);
        run(mesh, C, "queue q x-queue-type=quorum; send - q a", "");
        mesh.execute(A, put("p q delivery-limit=0"));
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, "get q", "a");

        cut_off_c(mesh);
        mesh.execute(A, deletion("p"));
        client.hang_up(mesh);

        heal(mesh);
        assert_eq!(depth(mesh, "q"), 1);
    });
}

#[test]
fn a_queue_keeps_its_own_limit_and_reports_the_configured_one() {
    clusters(|mesh| {
        mesh.spread();
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, "queue q x-max-length=2", "");
        mesh.execute(A, put("p q max-length=1"));

        cut_off_c(mesh);
        client.expect(mesh, "send - q a b c", "");
        assert_eq!(depth(mesh, "q"), 2);
        assert_eq!(length_limit(&mut mesh[C], "q"), Some(1));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_deleted_time_to_live_removes_no_message() {
    for ttl in ["message-ttl=1000", "ttl_ms=10000"] {
        clusters(|mesh| {
            let mut client = Client::connect(mesh, C);
            client.expect(mesh, "queue q", "");
            mesh.execute(A, put(&format!("p q {ttl}")));

            cut_off_c(mesh);
            mesh.execute(A, deletion("p"));
            client.expect(mesh, "send - q a b c", "");
            mesh.pass(2_000);

            heal(mesh);
            assert_eq!(depth(mesh, "q"), 3, "{ttl}");
        });
    }
}

#[test]
fn a_retry_queue_confirms_nothing_until_its_delay_is_known() {
    clusters(|mesh| {
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, "queue dead; queue q; confirms", "");
        mesh.execute(A, put(&format!("{TO_DEAD} message-ttl=1000")));

        cut_off_c(mesh);
        client.expect(mesh, "send - q a", "nack:1");

        heal(mesh);
        client.expect(mesh, "send - q b", "ack:2");
        mesh.pass(2_000);
        assert_eq!(depth(mesh, "dead"), 1);
    });
}

#[test]
fn an_unconfirmed_retry_keeps_its_delay() {
    clusters(|mesh| {
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, "queue dead; queue q", "");
        mesh.execute(A, put(&format!("{TO_DEAD} message-ttl=1000")));

        cut_off_c(mesh);
        client.expect(mesh, "send - q a", "");

        heal(mesh);
        mesh.pass(2_000);
        assert_eq!(depth(mesh, "dead"), 1);
    });
}

#[test]
fn a_message_from_a_network_connector_does_not_get_a_deleted_retry_delay() {
    clusters(|mesh| {
        mesh.spread();
        run(mesh, C, "queue dead; queue q", "");
        mesh.execute(A, put(&format!("{TO_DEAD} message-ttl=1000")));

        cut_off_c(mesh);
        mesh.execute(A, deletion("p"));
        let mut connector = Jms::network_connector(&mut mesh[C]);
        let send = connector.request(&mut mesh[C], message("q", 1));
        mesh.pass(15_000);
        assert_eq!(connector.result(&mut mesh[C], send), OK);

        heal(mesh);
        assert_eq!(depth(mesh, "q"), 1);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_last_value_key_removes_messages_only_if_it_still_exists() {
    for (is_deleted, expected) in [(true, 3), (false, 1)] {
        clusters(|mesh| {
            let mut client = Client::connect(mesh, C);
            client.expect(mesh, "queue q", "");
            mesh.execute(A, put("p q last_value_key=k home=c"));
            mesh.pass(1_000);

            cut_off_c(mesh);
            if is_deleted {
                mesh.execute(A, deletion("p"));
            }
            client.expect(mesh, "send - q a b c k=same", "");

            heal(mesh);
            assert_eq!(depth(mesh, "q"), expected);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn letters_and_limits_wait_for_the_last_slice_of_a_catch_up() {
    clusters(|mesh| {
        let others = String::from_iter((0..130).map(|number| format!("queue n{number};")));
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, &format!("{others} queue dead; queue q"), "");
        mesh.pass(5_000);
        client.expect(mesh, "send - q a b c; get q", "a");

        cut_off_c(mesh);
        mesh.execute(A, put(&format!("{TO_DEAD} max-length=1")));
        client.expect(mesh, "reject 1", "");

        heal(mesh);
        assert_eq!(
            ["q", "dead", "DLQ"].map(|queue| depth(mesh, queue)),
            [1, 2, 0]
        );
    });
}
