//! Forwarding rules and schedules in a cluster.

use super::fairness::clusters;
use super::{A, B, C, fresh};
use crate::forwarding::rule;
use crate::schedules::{ACTION, FIVE_TIMES};

#[test]
fn a_rule_applies_once_on_whichever_node_a_message_arrives() {
    clusters(|mesh| {
        mesh.execute(A, rule("q + audit"));
        mesh.fill(B, "q", 0..5);
        for queue in ["q", "audit"] {
            assert_eq!(mesh.consume(C, queue, 2_000), fresh(0..5));
        }
    });
}

#[test]
fn any_node_removes_a_schedule() {
    clusters(|mesh| {
        for (node, frame) in [
            (A, format!("SEND destination:q {FIVE_TIMES}")),
            (B, format!("{ACTION}:REMOVEALL")),
        ] {
            let c = mesh[node].stomp("");
            c.write(&mut mesh[node], &format!("{frame} receipt:1"));
            mesh.pass(2_000);
            c.expect(&mut mesh[node], "", "RECEIPT 1");
        }
        assert_eq!(mesh.depths("q"), [2, 0, 0]);
    });
}
