//! The end of a run: traffic stops, and the queues are counted and drained.

use super::{HARNESS, Note, QUEUES, World};
use crate::reference::{Fault, Outcome};
use packhorse_history::{Counters, Event};

impl World {
    /// Ends the workload, delivers everything in flight, and takes a quiet counter reading.
    pub(super) fn quiesce(&mut self) {
        for process in 0..HARNESS {
            self.processes[process].stopped = false;
        }
        for _ in 0..3 {
            while self
                .any_link(|link| link.connected && !link.to_broker.is_empty())
                .is_some()
            {
                self.broker_reads();
            }
            self.flush();
            for process in 0..HARNESS {
                self.now_us += 3_000;
                self.read_everything(process);
                self.flush_file(process);
            }
        }
        self.now_us += 100_000;
        for queue in 0..QUEUES.len() {
            self.counters(queue, 0);
        }
        self.now_us += 100_000;
    }

    pub(super) fn flush_file(&mut self, process: usize) {
        self.processes[process]
            .writer
            .flush()
            .expect("a vector takes everything");
        for note in std::mem::take(&mut self.processes[process].notes) {
            match note {
                Note::Confirmed(id) => {
                    self.confirmed.insert(id);
                }
                Note::Acknowledged(queue, id) => self.acknowledged.push((queue, id)),
                Note::Count(id, count) => self.counts.entry(id).or_default().push(count),
            }
        }
    }

    fn counters(&mut self, queue: usize, wrong_by: i64) {
        let depth = self.broker.queues[queue].len() as i64;
        let acquired = self.broker.held(queue) as i64;
        let counters = Counters {
            quiet: true,
            depth: Some(depth + wrong_by),
            ready: Some(depth - acquired),
            acquired: Some(acquired),
            enqueued: Some(self.broker.enqueued[queue]),
            acknowledged: Some(self.broker.acknowledged[queue]),
            dead_lettered: None,
        };
        self.observe(
            HARNESS,
            Event::Counters {
                queue: QUEUES[queue],
                counters,
            },
        );
    }

    /// Closes all client links, and consumes the remaining messages on the harness's own links.
    pub(super) fn drain(&mut self) {
        for process in 0..HARNESS {
            while let Some(link) = self.processes[process].links.pop() {
                if !link.consumes {
                    continue;
                }

                let orderly = self.one_in(2);
                if orderly {
                    self.act(
                        link.process,
                        Event::Detach {
                            consumer: link.number,
                            orderly,
                            confirmed: false,
                        },
                    );
                    self.given_back.extend(link.holds);
                    self.broker.close(link.queue, link.number);
                    self.observe(
                        link.process,
                        Event::Detach {
                            consumer: link.number,
                            orderly,
                            confirmed: true,
                        },
                    );
                } else {
                    self.broker.cut(link.queue, link.number);
                    self.observe(
                        link.process,
                        Event::Detach {
                            consumer: link.number,
                            orderly,
                            confirmed: false,
                        },
                    );
                }
            }
            self.flush_file(process);
        }

        self.flush();
        for queue in 0..QUEUES.len() {
            self.drain_queue(queue);
        }

        self.now_us += 10_000;
        for message in self.broker.dead.clone() {
            self.observe(
                HARNESS,
                Event::Dlq {
                    message,
                    reason: "attempts",
                },
            );
        }
        self.now_us += 10_000;
        self.observe(HARNESS, Event::Drained { queue: "DLQ" });
    }

    fn drain_queue(&mut self, queue: usize) {
        self.now_us += 10_000;
        let number = self.next_link;
        self.next_link += 1;
        self.link(HARNESS, true, number, queue);
        let link = self.processes[HARNESS].links.len() - 1;
        self.grant(HARNESS, link, u32::MAX);
        self.processes[HARNESS].links[link].to_broker.clear();
        self.processes[HARNESS].links[link].credit = u32::MAX;

        self.plant_at_the_end(queue, link);
        while self.deliver(HARNESS, link) {
            self.now_us += 100;
            self.take_one(queue, link);
        }

        self.now_us += 5_000;
        self.observe(HARNESS, Event::Tick);
        self.act(
            HARNESS,
            Event::Detach {
                consumer: number,
                orderly: true,
                confirmed: false,
            },
        );

        self.now_us += 5_000;
        self.observe(
            HARNESS,
            Event::Drained {
                queue: QUEUES[queue],
            },
        );

        self.now_us += 5_000;
        let wrong_by = i64::from(self.fault == Fault::Counter && !self.exercised);
        self.exercised |= wrong_by != 0;
        self.counters(queue, wrong_by);
    }

    pub(super) fn take_one(&mut self, queue: usize, link: usize) {
        self.read(HARNESS, link, usize::MAX);
        while let Some(id) = self.processes[HARNESS].links[link].holds.pop() {
            self.settle(HARNESS, link, id, Outcome::Accept { reply: true });
            let number = self.processes[HARNESS].links[link].number;
            self.broker
                .settle(queue, number, id, Outcome::Accept { reply: true });
            self.processes[HARNESS].links[link].to_broker.clear();
        }
        self.flush();
        self.now_us += 1_000;
        self.read(HARNESS, link, usize::MAX);
    }
}
