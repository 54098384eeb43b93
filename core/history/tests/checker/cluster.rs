//! Each check of the cluster oracle, with observations that pass and observations that fail.

use packhorse_history::{ClusterOracle, Definitions};

/// Confirms three messages at time 0, runs `observe`, and returns the kinds of violation other than
/// loss.
fn kinds(group: Option<&str>, observe: impl FnOnce(&mut ClusterOracle)) -> String {
    let mut oracle = ClusterOracle::default();
    for number in [(); 3].map(|()| oracle.send("q", group, 1)) {
        oracle.confirm(number, 0);
    }
    observe(&mut oracle);
    (0..3).for_each(|number| oracle.acknowledge(number));
    oracle
        .violations()
        .iter()
        .filter_map(|line| line.split(':').next())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_group_has_one_consumer_at_a_time() {
    for (consumer, held, expected) in [
        (2, 15..30, ""),
        (3, 20..30, ""),
        (3, 19..30, "owner"),
        (3, 12..12, "owner"),
    ] {
        let found = kinds(Some("g"), |oracle| {
            oracle.consume(1, consumer, held);
            oracle.consume(0, 2, 10..20);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_client_id_has_one_connection_at_a_time() {
    for (id, from, expected) in [("a", 20, ""), ("b", 15, ""), ("a", 15, "owner")] {
        let found = kinds(None, |oracle| {
            oracle.use_client_id("a", 1, 10..20);
            oracle.use_client_id(id, 2, from..30);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_new_owner_begins_with_the_oldest_unacknowledged_message() {
    let check = |deliveries: &[(u64, u32, bool)]| {
        kinds(Some("g"), |oracle| {
            for &(number, consumer, acknowledges) in deliveries {
                oracle.deliver(number, consumer, 0);
                if acknowledges {
                    oracle.acknowledge(number);
                }
            }
        })
    };

    assert_eq!(
        check(&[(0, 2, true), (1, 2, false), (0, 3, true), (1, 3, true)]),
        ""
    );
    assert_eq!(check(&[(1, 2, false), (0, 3, false)]), "order");
    assert_eq!(
        check(&[(0, 2, true), (1, 3, false), (0, 3, false)]),
        "order"
    );
    assert_eq!(
        check(&[(0, 2, false), (1, 3, true), (0, 4, false)]),
        "order"
    );
}

/// Acknowledges the first `count` messages, and returns the number of violations of order.
fn order_violations(mut oracle: ClusterOracle, count: u64) -> usize {
    (0..count).for_each(|number| oracle.acknowledge(number));
    let violations = oracle.violations();
    assert!(violations.iter().all(|line| line.starts_with("order:")));
    violations.len()
}

#[test]
fn a_confirmed_message_of_a_group_precedes_later_sends_of_any_connection() {
    for (is_confirmed, expected) in [(true, 1), (false, 0)] {
        let mut oracle = ClusterOracle::default();
        let first = oracle.send("q", Some("g"), 1);
        if is_confirmed {
            oracle.confirm(first, 0);
        }
        let second = oracle.send("q", Some("g"), 2);
        oracle.confirm(first, 1);

        oracle.deliver(second, 3, 2);
        oracle.deliver(first, 3, 3);
        assert_eq!(order_violations(oracle, 2), expected);
    }
}

#[test]
fn only_a_lost_connection_lets_messages_reach_a_single_consumer_late() {
    for (lost_credit, expected) in [(0, 2), (1, 1), (2, 0)] {
        let mut oracle = ClusterOracle::default();
        for sender in 0..3 {
            let number = oracle.send_to_single_consumer("q", sender);
            oracle.confirm(number, 0);
        }

        oracle.lose_consumer("q", lost_credit);
        // The last delivery is a redelivery, which has no place in the order.
        for number in [2, 0, 1, 0] {
            oracle.deliver(number, 9, 0);
        }
        assert_eq!(order_violations(oracle, 3), expected);
    }
}

#[test]
fn waiting_is_bounded_while_there_is_no_fault() {
    for (at, expected) in [(120, ""), (121, "waiting waiting")] {
        let found = kinds(None, |oracle| {
            oracle.deliver(0, 2, 99);
            oracle.begin_quiet_period(100, 20);
            oracle.deliver(1, 2, at);
            oracle.end_quiet_period(at);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_confirmed_message_is_consumed_once() {
    assert_eq!(
        kinds(None, |oracle| (2..4).for_each(|consumer| oracle.consume(
            0,
            consumer,
            0..0
        ))),
        "duplicate"
    );
    assert_eq!(
        kinds(None, |oracle| assert!(!oracle.deliver(3, 2, 0))),
        "phantom"
    );
    let found = kinds(None, |oracle| {
        let [confirmed, _] = [1, 2].map(|sender| oracle.send("q", None, sender));
        oracle.confirm(confirmed, 0);
    });
    assert_eq!(found, "loss");
}

#[test]
fn all_nodes_have_the_same_definitions_and_every_acknowledged_one() {
    let node = |value: &str| Definitions::from_iter([("q".to_owned(), value.to_owned())]);
    let mut oracle = ClusterOracle::default();
    assert_eq!(oracle.catalog_difference(&[node("1"), node("1")]), None);
    assert!(oracle.catalog_difference(&[node("1"), node("2")]).is_some());
    assert!(
        oracle
            .catalog_difference(&[Definitions::new(), node("1")])
            .is_some()
    );
    oracle.define("lost".into());
    assert!(oracle.catalog_difference(&[node("1"), node("1")]).is_some());
}
