//! The messages of an AMQP 1.0 session keep their order across its producers.

use crate::coordinator::{controlled, declare, discharge};
use crate::forwarding::rule;
use crate::world::{C, Msg, SenderTerms, World, each, number};

fn large(number: u64) -> Vec<u8> {
    Msg::new(number).length(1_200_000).bytes()
}

fn take(world: &mut World, queue: &str) -> Vec<u64> {
    let messages = world.take(queue);
    messages.into_iter().map(|(number, _)| number).collect()
}

/// Sends 0 to 6 over three producers while the store is held. Messages 0 and 4 are large.
fn send_in_turns(world: &mut World, client: C, txn: Option<&[u8]>) -> [usize; 3] {
    let links = [(); 3].map(|()| world[client].sender("q"));
    world.run();
    world.hold_store();

    for n in 0..7 {
        let link = links[n as usize % links.len()];
        let bytes = if n % 4 == 0 { large(n) } else { number(n) };
        match txn {
            Some(txn) => world[client].send_in(txn, link, bytes, false),
            None => world[client].send(link, bytes),
        };
        world.run();
    }
    links
}

#[test]
fn small_messages_wait_for_a_large_one_of_another_producer() {
    each(|world| {
        let client = world.client("app");
        send_in_turns(world, client, None);

        world.free_store();
        world.run();
        assert_eq!(take(world, "q"), Vec::from_iter(0..7));
    });
}

#[test]
fn a_transaction_keeps_the_order() {
    each(|world| {
        let (client, control) = controlled(world, "app");
        let txn = declare(world, client, control);
        send_in_turns(world, client, Some(&txn));

        world.free_store();
        world.run();
        assert_eq!(discharge(world, client, control, &txn, false), "accepted");
        assert_eq!(take(world, "q"), Vec::from_iter(0..7));
    });
}

#[test]
fn closed_producers_keep_the_order() {
    each(|world| {
        let client = world.client("app");
        for link in send_in_turns(world, client, None) {
            world[client].detach(link, true);
        }
        world.run();

        world.free_store();
        world.run();
        assert_eq!(take(world, "q"), Vec::from_iter(0..7));
    });
}

#[test]
fn a_lost_connection_keeps_the_order_of_what_is_not_rolled_back() {
    each(|world| {
        let (client, control) = controlled(world, "app");
        let txn = declare(world, client, control);
        let [third, second, first] = [(); 3].map(|()| world[client].sender("q"));
        world.run();
        world.hold_store();

        world[client].send_in(&txn, first, large(0), false);
        world.run();
        world[client].send(second, large(1));
        world.run();
        world[client].send(third, number(2));
        world.run();
        world.kill(client);
        world.run();

        world.free_store();
        world.run();
        assert_eq!(take(world, "q"), [1, 2]);
    });
}

#[test]
fn another_session_does_not_wait() {
    each(|world| {
        let client = world.client("app");
        let first = world[client].sender("q");
        let session = world[client].begin();
        let second = world[client].sender_with(session, "other", "q", SenderTerms::default());
        world.run();
        world.hold_store();

        world[client].send(first, large(0));
        world.run();
        world[client].send(second, number(1));
        world.run();

        world.free_store();
        world.run();
        assert_eq!(take(world, "q"), [1, 0]);
    });
}

#[test]
fn a_direct_message_stays_behind_a_forwarded_one() {
    each(|world| {
        world.ask(rule("q + a b c"));
        world.fill("q", [0]);
        let client = world.client("app");
        let forwarded = world[client].sender("q");
        let direct = ["a", "b", "c"].map(|queue| world[client].sender(queue));
        world.run();

        world[client].send(forwarded, number(1));
        for link in direct {
            world[client].send(link, number(2));
        }
        world.run();

        for queue in ["a", "b", "c"] {
            assert_eq!(take(world, queue), [0, 1, 2]);
        }
    });
}
