//! No transaction waits forever for capacity that only waiting transactions could free.

use crate::coordinator::{answer, commit, controlled, declare, discharge, end, prepare, start};
use crate::hard_limit::{assert_within_hard_limit, bytes, consume, create, messages};
use crate::world::{C, Msg, World, each};
use packhorse_amqp10::codec::{Discharge, Outcome};
use packhorse_amqp10::transaction::{Request, flags};
use packhorse_broker::{OnFull, QueueLimits};

const COMMITTED: &str = "accepted";
const ROLLED_BACK: &str = "rejected amqp:transaction:rollback";

/// A connection with an open local transaction and a producer.
struct Worker {
    c: C,
    control: usize,
    sender: usize,
    txn: Vec<u8>,
}

impl Worker {
    fn new(world: &mut World, name: &str, queue: &str) -> Worker {
        let (c, control) = controlled(world, name);
        let sender = world[c].sender(queue);
        Worker {
            c,
            control,
            sender,
            txn: declare(world, c, control),
        }
    }

    fn send(&self, world: &mut World, count: u64) {
        for n in 0..count {
            world[self.c].send_in(
                &self.txn,
                self.sender,
                Msg::new(n).length(100).bytes(),
                false,
            );
        }
        world.run();
    }

    /// Prefetches the whole queue and acknowledges its first message in the transaction.
    fn consume_one(&self, world: &mut World, queue: &str) {
        let r = world[self.c].receiver(queue, 100);
        world.run();
        world[self.c].decide_in(&self.txn, r, 0, Some(Outcome::Accepted), true);
        world.run();
    }
}

/// Commits each transaction as soon as all its messages are sent. Returns the answers, which must
/// come in `seconds`.
fn finish(world: &mut World, workers: &[Worker], seconds: u64) -> Vec<String> {
    let mut requests = vec![None; workers.len()];
    for _ in 0..seconds * 10 {
        let mut answers = Vec::new();
        for (w, request) in workers.iter().zip(&mut requests) {
            if request.is_none() && world[w.c].unsent(w.sender) == 0 {
                let commit = Request::Discharge(Discharge {
                    txn_id: &w.txn,
                    fail: false,
                });
                *request = Some(world[w.c].request(w.control, &commit));
                world.run();
            }
            answers.extend(
                request
                    .map(|token| answer(world, w.c, w.control, token))
                    .filter(|a| a != "nothing"),
            );
        }

        assert_within_hard_limit(world, "q");
        if answers.len() == workers.len() {
            return answers;
        }
        world.pass(100);
    }

    panic!(
        "a transaction still waits: {requests:?}, {:?}",
        world.queue("q").counters
    );
}

#[test]
fn a_transaction_over_the_limit_commits_or_fails_under_every_policy() {
    for limits in [messages(10), bytes(1_000)] {
        for (on_full, count, expected) in [
            (OnFull::Block, 11, COMMITTED),
            (OnFull::Block, 300, ROLLED_BACK),
            (OnFull::Reject, 11, ROLLED_BACK),
            (OnFull::DropOldest, 50, COMMITTED),
        ] {
            each(|world| {
                create(world, "q", QueueLimits { on_full, ..limits });
                let mut workers = [Worker::new(world, "w", "q")];
                workers[0].send(world, count);
                assert_eq!(
                    finish(world, &workers, 3),
                    [expected],
                    "{on_full:?}, {count}"
                );
                assert_eq!(consume(world, "q").is_empty(), expected == ROLLED_BACK);

                workers[0].txn = declare(world, workers[0].c, workers[0].control);
                workers[0].send(world, 3);
                assert_eq!(
                    finish(world, &workers, 1),
                    [COMMITTED],
                    "the link is still usable"
                );
            });
        }
    }
}

#[test]
fn a_branch_over_the_limit_prepares_or_fails() {
    for (count, prepared) in [(20, "xa 0"), (21, "xa 107")] {
        each(|world| {
            create(world, "q", messages(10));
            let (c, control) = controlled(world, "manager");
            let sender = world[c].sender("q");
            start(world, c, control, b"g", flags::NONE);
            let txn = world[c].links[control].declared[0].clone();
            Worker {
                c,
                control,
                sender,
                txn,
            }
            .send(world, count);
            world.pass(2_000);
            assert_eq!(world[c].unsent(sender), 0);
            end(world, c, control, b"g", flags::SUCCESS);
            assert_eq!(prepare(world, c, control, b"g"), prepared);
            commit(world, c, control, b"g", false);
            assert_eq!(consume(world, "q").len(), if count == 20 { 20 } else { 0 });
        });
    }
}

#[test]
fn transactions_that_together_fill_a_queue_all_end_and_some_commit() {
    for (more, expected) in [(1, 2), (12, 1)] {
        each(|world| {
            create(world, "q", messages(10));
            let workers = ["a", "b"].map(|name| Worker::new(world, name, "q"));
            for count in [5, more] {
                workers.iter().for_each(|worker| worker.send(world, count));
            }
            let committed = finish(world, &workers, 5)
                .iter()
                .filter(|answer| *answer == COMMITTED)
                .count();
            assert_eq!(committed, expected);
            assert_eq!(consume(world, "q").len(), committed * (5 + more as usize));
        });
    }
}

#[test]
fn transactions_that_each_fill_the_queue_that_the_other_needs_commit() {
    each(|world| {
        let mut workers = ["q", "r"].map(|queue| {
            create(world, queue, messages(5));
            let worker = Worker::new(world, queue, queue);
            worker.send(world, 5);
            worker
        });
        for (worker, other) in workers.iter_mut().zip(["r", "q"]) {
            worker.sender = world[worker.c].sender(other);
            worker.send(world, 2);
        }
        assert_eq!(finish(world, &workers, 1), [COMMITTED; 2]);
    });
}

#[test]
fn a_transaction_consumes_from_and_sends_to_the_same_full_queue() {
    for (count, expected, depth) in [
        (1, COMMITTED, 10),
        (3, COMMITTED, 12),
        (50, ROLLED_BACK, 10),
    ] {
        each(|world| {
            create(world, "q", messages(10));
            world.fill("q", 0..10);
            let worker = Worker::new(world, "w", "q");
            worker.consume_one(world, "q");
            worker.send(world, count);
            assert_eq!(finish(world, &[worker], 3), [expected]);
            assert_eq!(world.queue("q").counters.depth, depth);
        });
    }
}

#[test]
fn transactions_that_move_messages_between_two_full_queues_end() {
    for (count, expected, seconds) in [(1, COMMITTED, 1), (20, ROLLED_BACK, 35)] {
        each(|world| {
            for queue in ["q", "r"] {
                create(world, queue, messages(5));
                world.fill(queue, 0..5);
            }
            let workers = [("q", "r"), ("r", "q")].map(|(from, to)| {
                let worker = Worker::new(world, from, to);
                worker.consume_one(world, from);
                worker.send(world, count);
                worker
            });
            assert_eq!(finish(world, &workers, seconds), [expected; 2]);
        });
    }
}

#[test]
fn a_transaction_keeps_waiting_for_a_slow_transacted_consumer() {
    each(|world| {
        create(world, "q", messages(10));
        world.fill("q", 0..8);
        let consumer = Worker::new(world, "consumer", "other");
        consumer.consume_one(world, "q");
        let producer = Worker::new(world, "producer", "q");
        producer.send(world, 3);
        world.pass(40_000);
        assert_eq!(world[producer.c].unsent(producer.sender), 1);
        assert_eq!(
            discharge(world, consumer.c, consumer.control, &consumer.txn, false),
            COMMITTED
        );
        assert_eq!(finish(world, &[producer], 1), [COMMITTED]);
    });
}

#[test]
fn more_transacted_producers_than_the_hard_limit_all_commit() {
    each(|world| {
        create(world, "q", messages(2));
        let workers: Vec<Worker> = (0..10)
            .map(|n| Worker::new(world, &format!("w{n}"), "q"))
            .collect();
        for w in &workers {
            w.send(world, 1);
            world[w.c].request(
                w.control,
                &Request::Discharge(Discharge {
                    txn_id: &w.txn,
                    fail: false,
                }),
            );
        }
        world.run();
        world.pass(5_000);
        assert_eq!(consume(world, "q").len(), 10);
    });
}

#[test]
fn the_extra_credit_of_a_new_producer_follows_its_message_size() {
    each(|world| {
        create(world, "q", bytes(20_000));
        let mut worker = Worker::new(world, "w", "q");
        world[worker.c].send_in(
            &worker.txn,
            worker.sender,
            Msg::new(0).length(20_000).bytes(),
            false,
        );
        world.run();
        worker.sender = world[worker.c].sender("q");
        worker.send(world, 60);
        assert_eq!(finish(world, &[worker], 1), [COMMITTED]);
    });
}
