//! A queue of three nodes in one database behaves like that of one broker.

use super::nodes::start;
use super::{Site, until};
use crate::common::{Broker, get};
use crate::homes;

/// Starts three nodes, and waits until each reaches the others.
fn cluster(site: &Site) -> [Broker; 3] {
    let nodes = ["a", "b", "c"].map(|node| start(site, node));
    for node in &nodes {
        until("the cluster", || {
            let view = get(&node.url(), "/api/v1/status")["cluster"].take();
            let is_ready = get(&node.url(), "/readyz")["status"] == "ready";
            is_ready && view["complete"] == true && view["nodes"][2].is_object()
        });
    }
    nodes
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_amqp10_consumer_that_changes_nodes_gets_one_producers_messages_in_order() {
    let site = Site::new();
    let nodes = cluster(&site);
    let check = homes::check_order_over_amqp10(&nodes);
    super::runtime().block_on(check).unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_amqp091_consumer_that_changes_nodes_gets_one_producers_messages_in_order() {
    let site = Site::new();
    homes::check_order_over_amqp091(&cluster(&site));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_duplicate_id_that_is_sent_to_each_node_gives_one_message() {
    let site = Site::new();
    homes::check_duplicate_id(&cluster(&site));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_full_queue_refuses_the_producers_of_all_nodes() {
    let site = Site::new();
    homes::check_limit_that_rejects(&cluster(&site));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_full_queue_blocks_the_producers_of_all_nodes() {
    let site = Site::new();
    homes::check_limit_that_blocks(&cluster(&site));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_message_above_the_byte_limit_reaches_a_waiting_consumer_on_another_node() {
    let site = Site::new();
    homes::check_message_above_the_byte_limit(&cluster(&site));
}
