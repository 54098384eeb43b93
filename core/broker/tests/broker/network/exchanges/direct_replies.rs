//! Direct replies between the nodes of a cluster.

use super::{A, B, C, Client, clusters, run};

#[test]
fn every_node_knows_whether_a_direct_reply_name_exists() {
    clusters(|mesh| {
        let mut responder = Client::connect(mesh, B);
        responder.expect(mesh, "queue q; consume q", "");
        let mut requester = Client::connect(mesh, A);
        requester.expect(mesh, "consume amq.rabbitmq.reply-to +no-ack", "");
        requester.expect(mesh, "send - q ping reply-to=amq.rabbitmq.reply-to", "");
        responder.expect(mesh, "", "ping");

        let count = format!("count {}", responder.rabbit.reply_to);
        for node in [A, B, C] {
            run(mesh, node, &count, "0/1");
        }

        requester.expect(mesh, "close", "");
        for node in [A, B, C] {
            run(mesh, node, &count, "404");
        }
    });
}
