//! Qpid JMS keeps its prefetch when a commit fails, and that must not overtake the returned messages.

use crate::coordinator::{declare, discharge};
use crate::matching::{grouped, send, tagged};
use crate::stale_prefetch::connect_as;
use crate::world::{C, World, each, each_with};
use packhorse_amqp10::codec::Outcome;

const BACKLOG: u64 = 7;
const TIMEOUT_MS: u64 = 20_000;

/// A transacted session that receives its deliveries in the order of their arrival.
struct Session {
    client: C,
    control: usize,
    consumer: usize,
    /// The deliveries that the application has received or the client has released.
    used: usize,
    /// How long a `receive` waits before the application commits what it has.
    receive_timeout_ms: u64,
    /// The application's time for each message.
    work_ms: u64,
    /// The messages of the transactions that have committed.
    committed: Vec<u64>,
}

impl Session {
    fn connect(world: &mut World) -> Session {
        let client = connect_as(world, "QpidJMS");
        let control = world[client].controller(0, "control");
        let consumer = world[client].receiver("q", 1_000);
        world.run();
        Session {
            client,
            control,
            consumer,
            used: 0,
            receive_timeout_ms: 0,
            work_ms: 0,
            committed: Vec::new(),
        }
    }

    fn receive(&mut self, world: &mut World, txn: &[u8]) -> Option<u64> {
        if world[self.client].numbers(self.consumer).len() == self.used {
            world.pass(self.receive_timeout_ms);
        }

        let number = *world[self.client].numbers(self.consumer).get(self.used)?;
        let accepted = Some(Outcome::Accepted);
        world[self.client].decide_in(txn, self.consumer, self.used, accepted, true);
        world.run();
        world.pass(self.work_ms);

        self.used += 1;
        Some(number)
    }

    /// Receives up to `batch` messages, lets `before_commit` act, and returns whether they commit.
    fn transact(
        &mut self,
        world: &mut World,
        batch: usize,
        before_commit: impl FnOnce(&mut World),
    ) -> bool {
        let txn = declare(world, self.client, self.control);
        let numbers = Vec::from_iter((0..batch).map_while(|_| self.receive(world, &txn)));
        before_commit(world);

        let answer = discharge(world, self.client, self.control, &txn, false);
        if answer == "accepted" {
            self.committed.extend(numbers);
        }
        answer == "accepted"
    }

    fn fail_a_commit(&mut self, world: &mut World, batch: usize) {
        assert!(!self.transact(world, batch, |world| world.pass(TIMEOUT_MS + 1_000)));
    }

    /// Goes on until the backlog is committed, and returns how many commits have failed.
    fn finish(&mut self, world: &mut World, batch: usize) -> usize {
        let mut failures = 0;
        for _ in 0..3 * BACKLOG {
            if self.committed.len() as u64 >= BACKLOG {
                break;
            }
            failures += usize::from(!self.transact(world, batch, |_| {}));
        }
        failures
    }
}

fn with_timeout(test: impl Fn(&mut World)) {
    each_with(
        |config| config.transactions.local_timeout_ms = TIMEOUT_MS,
        test,
    );
}

#[test]
fn a_group_is_committed_in_order_after_a_failed_commit() {
    for batch in [1, 2, 3, 4, usize::MAX] {
        with_timeout(|world| {
            send(world, (0..BACKLOG).map(|number| grouped(number, "g")));
            let mut session = Session::connect(world);
            session.fail_a_commit(world, batch);

            let failures = session.finish(world, batch);
            assert_eq!(session.committed, Vec::from_iter(0..BACKLOG));
            assert!(failures <= BACKLOG as usize + 1, "{failures}");
        });
    }
}

#[test]
fn the_prefetch_returns_after_a_successful_commit() {
    with_timeout(|world| {
        send(world, (0..BACKLOG).map(|number| grouped(number, "g")));
        let mut session = Session::connect(world);
        session.fail_a_commit(world, 1);
        session.finish(world, 1);

        send(world, (10..15).map(|number| grouped(number, "g")));
        let delivered = world[session.client].numbers(session.consumer);
        assert_eq!(delivered[session.used..], [10, 11, 12, 13, 14]);
    });
}

#[test]
fn a_consumer_that_waits_for_its_turn_can_drain_its_credit() {
    with_timeout(|world| {
        send(world, (0..BACKLOG).map(|number| grouped(number, "g")));
        let mut session = Session::connect(world);
        session.fail_a_commit(world, 1);

        world[session.client].drain(session.consumer);
        world.run();
        assert_eq!(world[session.client].links[session.consumer].drained, 1);
    });
}

#[test]
fn without_groups_the_prefetch_commits() {
    with_timeout(|world| {
        send(world, (0..BACKLOG).map(|number| tagged(number, 0)));
        let mut session = Session::connect(world);
        session.fail_a_commit(world, 1);

        assert_eq!(session.finish(world, 1), 0);
        assert_eq!(session.committed, [1, 2, 3, 4, 5, 6, 0]);
    });
}

#[test]
fn messages_are_committed_in_order_after_a_failover_has_left_stale_copies() {
    // The second application works for longer than the shortest pause, and waits to fill its batch.
    let habits = [(0, 0), (500, 3_000)];
    for (batch, (work_ms, receive_timeout_ms)) in
        (1..=4).flat_map(|batch| habits.map(|habit| (batch, habit)))
    {
        each(|world| {
            send(world, (0..BACKLOG).map(|number| tagged(number, 0)));
            let mut session = Session::connect(world);
            session.work_ms = work_ms;
            session.receive_timeout_ms = receive_timeout_ms;
            let (client, control) = (session.client, session.control);

            let txn = declare(world, client, control);
            session.receive(world, &txn);
            discharge(world, client, control, &txn, true);
            declare(world, client, control);
            for delivery in 1..BACKLOG as usize {
                world[client].release(session.consumer, delivery);
            }
            world.run();
            session.used = BACKLOG as usize;

            // The application works on the stale copies, for which the client sends nothing.
            let stale_copies = BACKLOG as usize - 1;
            for _ in 0..stale_copies / batch {
                assert!(!session.transact(world, 0, |_| {}));
            }
            session.transact(world, batch - stale_copies % batch, |_| {});

            session.finish(world, batch);
            assert_eq!(session.committed, Vec::from_iter(0..BACKLOG));
        });
    }
}
