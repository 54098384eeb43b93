//! After a failover, Qpid JMS hands its application messages that it has released.

use crate::coordinator::{declare, discharge};
use crate::world::{C, World, each, number};
use packhorse_amqp10::codec::{self, Outcome, ValueWriter};

const BACKLOG: u32 = 4;
/// One prefetch that the backlog fills, and one that leaves credit.
const PREFETCHES: [u32; 2] = [BACKLOG, 100];

pub(crate) fn connect_as(world: &mut World, product: &str) -> C {
    connect_with_id(world, product, "app")
}

pub(crate) fn connect_with_id(world: &mut World, product: &str, id: &str) -> C {
    let mut properties = Vec::new();
    ValueWriter::map(&mut properties, |map| {
        codec::put_symbol(map.next(), "product");
        codec::put_string(map.next(), product);
    });
    world.client_with_properties(id, properties)
}

/// A transacted session that moves messages from `in` to `out`.
struct Mover {
    client: C,
    control: usize,
    consumer: usize,
    producer: usize,
}

impl Mover {
    fn connect(world: &mut World, product: &str, prefetch: u32) -> Mover {
        world.fill("in", 0..u64::from(BACKLOG));

        let client = connect_as(world, product);
        let mover = Mover {
            client,
            control: world[client].controller(0, "control"),
            consumer: world[client].receiver("in", 0),
            producer: world[client].sender("out"),
        };
        world.run();

        mover.grant(world, prefetch);
        mover
    }

    fn grant(&self, world: &mut World, credit: u32) {
        world[self.client].credit(self.consumer, credit);
        world.run();
    }

    /// Acknowledges the first message, rolls back, and releases the others.
    fn roll_back(&self, world: &mut World) {
        self.abort_first_transaction(world);
        declare(world, self.client, self.control);
        self.release_prefetch(world);
    }

    fn abort_first_transaction(&self, world: &mut World) {
        let txn = declare(world, self.client, self.control);
        world[self.client].decide_in(&txn, self.consumer, 0, Some(Outcome::Accepted), true);
        world.run();
        discharge(world, self.client, self.control, &txn, true);
    }

    /// Closes the connection, and returns the delivery count of each released message.
    fn close(&self, world: &mut World) -> Vec<u32> {
        world[self.client].close();
        world.run();

        let messages = world.take("in");
        messages[1..].iter().map(|(_, count)| *count).collect()
    }

    fn release_prefetch(&self, world: &mut World) {
        for delivery in 1..BACKLOG as usize {
            world[self.client].release(self.consumer, delivery);
        }
        world.run();
    }

    /// Sends a message, acknowledges `delivery` if there is one, and returns whether that commits.
    fn commits(&self, world: &mut World, delivery: Option<usize>) -> bool {
        let txn = declare(world, self.client, self.control);
        world[self.client].send_in(&txn, self.producer, number(9), false);
        if let Some(delivery) = delivery {
            world[self.client].decide_in(
                &txn,
                self.consumer,
                delivery,
                Some(Outcome::Accepted),
                true,
            );
        }
        world.run();

        let answer = discharge(world, self.client, self.control, &txn, false);
        assert!(
            !answer.contains("amqp:transaction:rollback"),
            "the client would report a commit in doubt"
        );
        answer == "accepted"
    }
}

#[test]
fn work_on_released_messages_does_not_commit() {
    for prefetch in PREFETCHES {
        each(|world| {
            let mover = Mover::connect(world, "QpidJMS", prefetch);
            mover.roll_back(world);
            if prefetch == BACKLOG {
                // The client has counted a released message as consumed.
                mover.grant(world, prefetch + 1);
            }

            assert!(!mover.commits(world, None), "only released messages");
            assert!(!mover.commits(world, Some(4)), "released and new ones");
            assert!(mover.commits(world, Some(5)));
            assert_eq!(world.take("out").len(), 1);
        });
    }
}

#[test]
fn no_more_commits_fail_than_messages_were_released() {
    each(|world| {
        let mover = Mover::connect(world, "QpidJMS", 100);
        mover.roll_back(world);

        let results = [(); 4].map(|()| mover.commits(world, None));
        assert_eq!(results, [false, false, false, true]);
    });
}

#[test]
fn a_second_rollback_does_not_remove_the_released_messages() {
    each(|world| {
        let mover = Mover::connect(world, "QpidJMS", BACKLOG);
        mover.roll_back(world);

        let txn = declare(world, mover.client, mover.control);
        discharge(world, mover.client, mover.control, &txn, true);
        mover.grant(world, BACKLOG);
        assert!(!mover.commits(world, None));
    });
}

#[test]
fn a_rollback_by_the_application_fails_no_commit() {
    for prefetch in PREFETCHES {
        each(|world| {
            let mover = Mover::connect(world, "QpidJMS", prefetch);
            if prefetch > BACKLOG {
                world[mover.client].drain(mover.consumer);
                world.run();
            }
            mover.roll_back(world);
            mover.grant(world, prefetch);

            assert!(mover.commits(world, None));
            assert!(mover.commits(world, Some(4)));
        });
    }
}

#[test]
fn other_clients_may_release_from_a_running_consumer() {
    each(|world| {
        let mover = Mover::connect(world, "other", 100);
        mover.roll_back(world);
        assert!(mover.commits(world, None));
    });
}

#[test]
fn released_messages_that_the_client_keeps_return_flagged() {
    for prefetch in PREFETCHES {
        each(|world| {
            let mover = Mover::connect(world, "QpidJMS", prefetch);
            mover.roll_back(world);
            mover.grant(world, prefetch + 1);
            assert_eq!(mover.close(world), [1, 1, 1]);
        });
    }
}

#[test]
fn a_rollback_by_the_application_flags_no_prefetched_message() {
    for resumes in [false, true] {
        each(|world| {
            let mover = Mover::connect(world, "QpidJMS", BACKLOG);
            mover.roll_back(world);
            if resumes {
                mover.grant(world, BACKLOG);
            }
            assert_eq!(mover.close(world), [0, 0, 0]);
        });
    }
}

#[test]
fn closing_a_session_flags_no_prefetched_message() {
    each(|world| {
        let mover = Mover::connect(world, "QpidJMS", 100);
        mover.abort_first_transaction(world);
        mover.release_prefetch(world);
        assert_eq!(mover.close(world), [0, 0, 0]);
    });
}

#[test]
fn commits_fail_for_longer_if_two_consumers_take_turns() {
    each(|world| {
        let mover = Mover::connect(world, "QpidJMS", 100);
        world[mover.client].receiver("other", 100);
        world.run();
        mover.roll_back(world);

        for _ in 0..2 * (BACKLOG - 1) {
            assert!(!mover.commits(world, None));
        }
        assert!(mover.commits(world, None));
    });
}

#[test]
fn the_failed_commits_dead_letter_no_message_of_another_consumer() {
    each(|world| {
        let mover = Mover::connect(world, "QpidJMS", 100);
        let other = Mover {
            consumer: world[mover.client].receiver("other", 100),
            ..mover
        };
        // Enough consumers for more failed commits than the delivery limit.
        for index in 0..5 {
            world[mover.client].receiver(&format!("idle{index}"), 100);
        }
        world.fill("other", [7]);
        mover.roll_back(world);

        for delivery in 0..20 {
            assert!(!other.commits(world, Some(delivery)));
        }
        assert_eq!(world[other.client].numbers(other.consumer), [7; 21]);
    });
}
