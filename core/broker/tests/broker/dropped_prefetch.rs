//! After a failover, Qpid JMS drops deliveries without settling them.

use crate::coordinator::{declare, discharge};
use crate::stale_prefetch::{connect_as, connect_with_id};
use crate::world::{C, Msg, World, each, number};
use packhorse_amqp10::codec::Outcome;

const BACKLOG: u32 = 3;
const PREFETCH: u32 = 100;
const SILENCE_MS: u64 = 11_000;
const GENERATED_ID: &str = "ID:0b7e3c52-7d0a-4c57-9f0e-3f1d2a6b8c11:1";

/// A transacted session with a consumer of the queue `in`.
struct Session {
    client: C,
    control: usize,
    consumer: usize,
    prefetch: u32,
}

impl Session {
    fn open(world: &mut World, prefetch: u32) -> Session {
        let client = connect_as(world, "QpidJMS");
        Session::attach(world, client, prefetch)
    }

    /// The broker recognizes this client when it connects again.
    fn open_with_generated_id(world: &mut World, prefetch: u32) -> Session {
        let client = connect_with_id(world, "QpidJMS", GENERATED_ID);
        Session::attach(world, client, prefetch)
    }

    fn attach(world: &mut World, client: C, prefetch: u32) -> Session {
        let control = world[client].controller(0, "control");
        let consumer = world[client].receiver("in", 0);
        world.run();
        world[client].credit(consumer, prefetch);
        world.run();

        Session {
            client,
            control,
            consumer,
            prefetch,
        }
    }

    /// As the client recovers a session whose thread was in a call: the coordinator comes last.
    fn recover_busy(world: &mut World, product: &str) -> Session {
        let client = connect_as(world, product);
        let consumer = world[client].receiver("in", PREFETCH);
        world.run();
        let control = world[client].controller(0, "control");
        world.run();

        Session {
            client,
            control,
            consumer,
            prefetch: PREFETCH,
        }
    }

    /// Drains the consumer, runs `step`, and restores the credit.
    fn while_drained(&self, world: &mut World, step: impl FnOnce(&mut World)) {
        if self.prefetch == BACKLOG {
            return step(world);
        }

        world[self.client].drain(self.consumer);
        world.run();
        step(world);
        world[self.client].credit(self.consumer, self.prefetch - BACKLOG);
        world.run();
    }

    fn roll_back(&self, world: &mut World, txn: &[u8]) {
        self.while_drained(world, |world| {
            discharge(world, self.client, self.control, txn, true);
        });
    }

    fn roll_back_empty(&self, world: &mut World) {
        let txn = declare(world, self.client, self.control);
        self.roll_back(world, &txn);
    }

    /// Acknowledges a delivery, and returns whether that commits.
    fn commits(&self, world: &mut World, delivery: usize) -> bool {
        let txn = declare(world, self.client, self.control);
        world[self.client].decide_in(&txn, self.consumer, delivery, Some(Outcome::Accepted), true);
        world.run();
        discharge(world, self.client, self.control, &txn, false) == "accepted"
    }

    /// Returns the messages that have arrived after the backlog with the redelivered flag.
    fn repeats(&self, world: &World) -> Vec<u64> {
        let later = &world[self.client].links[self.consumer].got[BACKLOG as usize..];
        let flagged = later.iter().filter(|got| got.deliveries() > 0);
        flagged.map(|got| got.number()).collect()
    }
}

fn fill(world: &mut World) {
    world.fill("in", 0..u64::from(BACKLOG));
}

/// Fills the queue, and cuts a connection that has received the messages.
fn fill_and_cut(world: &mut World) {
    fill(world);
    let lost = Session::open_with_generated_id(world, PREFETCH);
    world.kill(lost.client);
    world.run();
}

#[test]
fn messages_whose_acknowledgements_were_skipped_return() {
    each(|world| {
        fill(world);
        let session = Session::recover_busy(world, "QpidJMS");

        assert!(session.commits(world, 1));
        world.pass(SILENCE_MS);
        assert_eq!(session.repeats(world), [0]);
        assert!(session.commits(world, 2));
        assert!(session.commits(world, 3));
    });
}

#[test]
fn dropped_messages_return_when_a_later_one_is_acknowledged() {
    each(|world| {
        fill(world);
        let session = Session::open(world, PREFETCH);
        session.roll_back_empty(world);
        world.fill("in", [9]);

        assert!(session.commits(world, 3));
        assert_eq!(session.repeats(world), [0, 1, 2]);
    });
}

#[test]
fn dropped_messages_return_when_a_receive_finds_nothing() {
    each(|world| {
        fill(world);
        let session = Session::open(world, PREFETCH);
        session.roll_back_empty(world);

        session.while_drained(world, |_| {});
        assert_eq!(session.repeats(world), [0, 1, 2]);
    });
}

#[test]
fn dropped_messages_return_to_an_idle_listener() {
    each(|world| {
        fill_and_cut(world);
        let session = Session::open_with_generated_id(world, PREFETCH);
        session.roll_back_empty(world);

        world.pass(SILENCE_MS);
        assert_eq!(session.repeats(world), [0, 1, 2]);
    });
}

#[test]
fn a_delivery_that_was_taken_back_does_not_commit() {
    each(|world| {
        fill(world);
        let session = Session::recover_busy(world, "QpidJMS");
        world.pass(SILENCE_MS);

        assert!(!session.commits(world, 0));
        assert!(session.commits(world, 3));
    });
}

#[test]
fn a_client_that_has_dropped_a_full_prefetch_must_reconnect() {
    each(|world| {
        fill_and_cut(world);
        let session = Session::open_with_generated_id(world, BACKLOG);
        session.roll_back_empty(world);

        world.pass(SILENCE_MS);
        let condition = world[session.client].closed.as_deref();
        assert_eq!(condition, Some("amqp:connection:forced"));
        assert_eq!(world.take("in").len(), 3);
    });
}

#[test]
fn a_consumer_without_redeliveries_may_idle_after_rollbacks() {
    each(|world| {
        fill(world);
        let session = Session::open(world, PREFETCH);
        session.roll_back_empty(world);
        session.roll_back_empty(world);
        world.pass(SILENCE_MS);

        // A client that orders its buffer by priority may begin anywhere.
        assert!(session.commits(world, 2));
        assert!(session.commits(world, 0));
    });
}

#[test]
fn a_consumer_may_idle_after_the_rollback_of_a_send() {
    each(|world| {
        fill_and_cut(world);
        let session = Session::open_with_generated_id(world, PREFETCH);
        let producer = world[session.client].sender("out");
        let txn = declare(world, session.client, session.control);
        world[session.client].send_in(&txn, producer, number(9), false);
        world.run();
        session.roll_back(world, &txn);

        world.pass(SILENCE_MS);
        assert!(session.commits(world, 0));
    });
}

#[test]
fn a_new_client_with_a_full_prefetch_of_redeliveries_may_idle() {
    each(|world| {
        fill_and_cut(world);
        let session = Session::open(world, BACKLOG);
        session.roll_back_empty(world);

        world.pass(SILENCE_MS);
        assert_eq!(world[session.client].closed, None);
        assert!(session.commits(world, 0));
    });
}

#[test]
fn a_consumer_that_was_created_later_may_idle() {
    each(|world| {
        fill_and_cut(world);
        let client = connect_with_id(world, "QpidJMS", GENERATED_ID);
        for _ in 0..3 {
            world.pass(SILENCE_MS);
        }
        let session = Session::attach(world, client, PREFETCH);
        session.roll_back_empty(world);

        world.pass(SILENCE_MS);
        assert!(session.commits(world, 0));
    });
}

#[test]
fn a_redelivery_to_another_consumer_is_no_sign_of_a_failover() {
    each(|world| {
        fill(world);
        world.fill("other", [9]);
        let lost = world.client("lost");
        world[lost].receiver("other", 1);
        world.run();
        world.kill(lost);

        let session = Session::open(world, PREFETCH);
        session.roll_back_empty(world);
        world[session.client].receiver("other", 1);
        world.run();

        world.pass(SILENCE_MS);
        assert!(session.commits(world, 0));
    });
}

#[test]
fn a_message_of_higher_priority_may_go_first() {
    each(|world| {
        fill_and_cut(world);
        let session = Session::open(world, PREFETCH);
        session.roll_back_empty(world);

        let producer = world[session.client].sender("in");
        world.run();
        world[session.client].send(producer, Msg::new(9).priority(9).bytes());
        world.run();

        assert!(session.commits(world, 3));
        assert!(session.commits(world, 0));
    });
}

#[test]
fn an_unrecognized_listener_gets_one_message_and_then_the_rest() {
    each(|world| {
        fill_and_cut(world);
        let session = Session::open(world, PREFETCH);
        session.roll_back_empty(world);

        world.pass(SILENCE_MS);
        world.pass(SILENCE_MS);
        assert_eq!(session.repeats(world), [0]);

        assert!(session.commits(world, 3));
        assert_eq!(session.repeats(world), [0, 1, 2]);
    });
}

#[test]
fn attaching_all_consumers_before_any_credit_shows_a_failover() {
    each(|world| {
        fill(world);
        let client = connect_as(world, "QpidJMS");
        let session = Session {
            client,
            control: world[client].controller(0, "control"),
            consumer: world[client].receiver("in", 0),
            prefetch: PREFETCH,
        };
        world.run();
        world[client].receiver("other", 0);
        world.run();
        world[client].credit(session.consumer, PREFETCH);
        world.run();
        session.roll_back_empty(world);

        world.pass(SILENCE_MS);
        assert_eq!(session.repeats(world), [0, 1, 2]);
    });
}

#[test]
fn other_clients_may_attach_their_coordinator_last() {
    each(|world| {
        fill(world);
        let session = Session::recover_busy(world, "other");

        world.pass(SILENCE_MS);
        assert!(session.commits(world, 2));
        assert!(session.commits(world, 0));
    });
}
