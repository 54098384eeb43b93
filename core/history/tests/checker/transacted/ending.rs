//! The end of a transactional run: branches are resolved, and the queues are drained.

use super::{CLIENTS, Fault, HARNESS, MANAGER, NAMES, Wait, World};
use packhorse_history::Event;

impl World {
    /// Ends the workload: completes the requests in flight, disconnects the clients, and drains the
    /// queues.
    pub(super) fn quiesce(&mut self) {
        if matches!(self.fault, Fault::ReleaseRemove | Fault::ShowStaged) {
            self.leave_one_in_doubt();
        }

        for client in 0..CLIENTS {
            self.broker_reads(client, usize::MAX);
            self.flush();
            self.now_us += 3_000;
            self.read(client, usize::MAX);
            self.cut(client);
            self.clients[client]
                .writer
                .flush()
                .expect("a vector takes everything");
        }
        self.flush();
        self.now_us += 100_000;

        self.plant_at_the_end();

        // Drain once while branches are in doubt, and again after they are decided.
        self.drain(false);
        self.resolve();
        self.now_us += 100_000;
        self.drain(true);

        for client in 0..=HARNESS {
            self.act(client, Event::End);
        }
    }

    /// Runs the manager until it leaves a branch in doubt that has both sent and acknowledged
    /// messages.
    fn leave_one_in_doubt(&mut self) {
        for _ in 0..400 {
            self.now_us += 1_000;
            let one = &self.clients[MANAGER];
            if one.connection == 0 || one.wait == Wait::List || one.tx == 0 {
                self.work(MANAGER);
                self.broker_reads(MANAGER, usize::MAX);
                continue;
            }

            while self.deliver(MANAGER) {}
            self.read(MANAGER, usize::MAX);
            if self.clients[MANAGER].wait == Wait::Nothing && self.clients[MANAGER].tx != 0 {
                self.work(MANAGER);
                self.broker_reads(MANAGER, usize::MAX);
            }

            if self.clients[MANAGER].wait == Wait::Prepare {
                self.flush();
                self.read(MANAGER, usize::MAX);
                if !self.in_doubt.is_empty() {
                    return;
                }
                self.broker_reads(MANAGER, usize::MAX);
                self.flush();
            }
        }
    }

    /// Runs the manager until it has decided all remaining branches.
    fn resolve(&mut self) {
        for _ in 0..40 {
            self.now_us += 5_000;
            if self.clients[MANAGER].connection == 0 {
                self.connect(MANAGER);
            }

            self.broker_reads(MANAGER, usize::MAX);
            self.flush();
            self.now_us += 5_000;
            self.read(MANAGER, usize::MAX);

            self.broker_reads(MANAGER, usize::MAX);
            self.flush();
            self.now_us += 5_000;
            self.read(MANAGER, usize::MAX);

            self.cut(MANAGER);
            let done = self.broker.prepared().is_empty();
            if done && self.one_in(2) {
                break;
            }
        }

        self.clients[MANAGER]
            .writer
            .flush()
            .expect("a vector takes everything");
    }

    fn drain(&mut self, last: bool) {
        for (queue, name) in NAMES.into_iter().enumerate() {
            self.now_us += 10_000;
            let consumer = self.next_connection;
            self.next_connection += 1;
            let attach = Event::Attach {
                consumer,
                queue: name,
                presettled: false,
                filtered: false,
            };
            self.act(HARNESS, attach);
            self.act(
                HARNESS,
                Event::Credit {
                    consumer,
                    credit: u32::MAX,
                },
            );

            while let Some((message, delivery_count)) = self.broker.dispatch(queue, consumer) {
                self.now_us += 100;
                let redelivered = delivery_count > 0;
                let crc_ok = true;
                let tx = None;
                let recv = Event::Recv {
                    message,
                    consumer,
                    queue: name,
                    delivery_count,
                    redelivered,
                    crc_ok,
                    tx,
                };
                self.act(HARNESS, recv);

                self.act(
                    HARNESS,
                    Event::Ack {
                        message,
                        consumer,
                        confirmed: false,
                        tx,
                    },
                );
                self.broker.acknowledge(consumer, queue, message);
                self.broker.flush();
                self.now_us += 3_000;
                self.act(
                    HARNESS,
                    Event::Ack {
                        message,
                        consumer,
                        confirmed: true,
                        tx,
                    },
                );
            }

            self.act(
                HARNESS,
                Event::Detach {
                    consumer,
                    orderly: true,
                    confirmed: false,
                },
            );
            self.act(
                HARNESS,
                Event::Detach {
                    consumer,
                    orderly: true,
                    confirmed: true,
                },
            );

            self.now_us += 5_000;
            if last && self.broker.queues[queue].is_empty() {
                self.act(HARNESS, Event::Drained { queue: name });
            }
        }

        self.now_us += 5_000;
        if last {
            self.act(HARNESS, Event::Drained { queue: "DLQ" });
        }
    }
}
