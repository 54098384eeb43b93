//! Acks of a client that gives messages to its application in another order than they were sent.

use super::client::*;
use super::consuming::consuming;
use crate::random::Dice;
use crate::world::{World, each};
use packhorse_openwire::AckKind::*;
use packhorse_openwire::*;

/// Returns a consumer that was sent messages with these priorities, numbered from 1.
fn prefetching(world: &mut World, priorities: &[i8]) -> Jms {
    let mut jms = consuming(world, 0, 9);
    for (number, &priority) in (1..).zip(priorities) {
        let message = Message {
            priority,
            ..message("q", number)
        };
        jms.ok(world, message);
    }
    jms
}

/// Returns the ack for messages that the application has received in this order.
fn ack_of(kind: AckKind, received: &[i64]) -> MessageAck<'static> {
    MessageAck {
        message_count: received.len() as i32,
        ..ack(kind, received[0], received[received.len() - 1])
    }
}

fn left_after(world: &mut World, priorities: &[i8], batches: &[&[i64]]) -> String {
    let mut jms = prefetching(world, priorities);
    for batch in batches {
        jms.ok(world, ack_of(Standard, batch));
    }
    jms.close(world);
    peek(world, "q")
}

#[test]
fn an_ack_leaves_a_message_that_higher_priorities_have_overtaken() {
    each(|world| assert_eq!(left_after(world, &[9, 4, 9], &[&[1, 3]]), "2"));
    each(|world| assert_eq!(left_after(world, &[4, 9, 1, 4], &[&[2, 1, 4]]), "3"));
}

#[test]
fn an_ack_covers_the_messages_that_have_overtaken_its_last() {
    each(|world| assert_eq!(left_after(world, &[4, 9, 9, 4], &[&[2, 3, 1]]), "4"));
}

#[test]
fn an_ambiguous_ack_keeps_the_candidates_until_a_later_ack_decides() {
    let priorities = [4, 1, 4, 9];

    each(|world| assert_eq!(left_after(world, &priorities, &[&[1, 4, 3]]), "4* 2*"));
    each(|world| assert_eq!(left_after(world, &priorities, &[&[1, 4, 3], &[2]]), ""));
    each(|world| assert_eq!(left_after(world, &priorities, &[&[1, 2, 3], &[4]]), ""));
}

#[test]
fn a_poison_ack_leaves_a_message_that_was_overtaken() {
    each(|world| {
        let mut jms = prefetching(world, &[9, 4, 9]);

        jms.ok(world, ack_of(Poison, &[1, 3]));
        jms.close(world);

        assert_eq!([peek(world, "q"), peek(world, "DLQ")], ["2", "1 3"]);
    });
}

#[test]
fn an_ack_leaves_a_message_that_waits_for_its_non_blocking_redelivery() {
    each(|world| {
        let mut jms = consuming(world, 3, 9);
        jms.ok(world, ack_of(Redelivered, &[1]));
        jms.ok(world, ack_of(Redelivered, &[2]));

        jms.ok(world, ack_of(Standard, &[1, 3]));
        jms.close(world);

        assert_eq!(peek(world, "q"), "2*");
    });
}

#[test]
fn an_ack_that_counts_fewer_than_its_range_keeps_what_it_does_not_name() {
    each(|world| assert_eq!(left_after(world, &[4; 5], &[&[1, 3, 4]]), "2* 3* 5"));
}

/// Returns the index of the message that a client hands out next, if the first `arrived` of
/// `waiting` have reached it and it sorts them by priority.
fn next_index(waiting: &[i64], arrived: usize, priorities: &[i8]) -> usize {
    let rank = |index: &usize| -priorities[waiting[*index] as usize - 1];
    (0..arrived).min_by_key(rank).unwrap()
}

#[test]
fn in_any_order_by_priority_acks_remove_only_received_messages_and_finally_all() {
    let mut dice = Dice(0x9e37_79b9);
    let mut below = |limit| dice.roll(limit) as usize;

    for _ in 0..40 {
        let priorities = [(); 9].map(|()| below(3) as i8);
        let mut waiting: Vec<i64> = (1..=9).collect();
        let mut received = Vec::new();
        let mut arrived = 0;
        while !waiting.is_empty() {
            arrived = (arrived + below(3)).clamp(1, waiting.len());
            received.push(waiting.remove(next_index(&waiting, arrived, &priorities)));
            arrived -= 1;
        }

        let batches: Vec<_> = received.chunks(3 + below(2)).collect();
        let (acknowledged, unseen) = batches.split_at(1 + below(3));
        each(|world| {
            let left = left_after(world, &priorities, acknowledged);
            let case = format!("{priorities:?}, {acknowledged:?}: {left}");

            assert_eq!(left.is_empty(), unseen.is_empty(), "{case}");
            for number in unseen.concat() {
                assert!(left.contains(&number.to_string()), "{case}");
            }
            for number in acknowledged.concat() {
                let is_unflagged = left.split(' ').any(|event| event == number.to_string());
                assert!(!is_unflagged, "{case}");
            }
        });
    }
}

#[test]
fn a_count_that_may_include_a_copy_from_the_old_socket_removes_no_candidate() {
    each(|world| {
        prefetching(world, &[]).cut(world);
        let mut jms = super::failover::reconnect(world);
        jms.ok(world, consume("q", 9));
        for (number, priority) in [(1, 9), (2, 4), (3, 9)] {
            let message = Message {
                priority,
                ..message("q", number)
            };
            jms.ok(world, message);
        }

        let ack = MessageAck {
            message_count: 3,
            ..jms.ack(Standard, 1, 3)
        };
        jms.ok(world, ack);
        jms.close(world);

        assert_eq!(peek(world, "q"), "2*");
    });
}
