//! The clients' side of a run: they attach, send, consume and settle, and are killed.

use super::{HARNESS, Link, Note, PRODUCERS, QUEUES, ToBroker, ToClient, World};
use crate::reference::{Answer, Fault, Outcome};
use packhorse_history::{Event, MessageId};
use std::collections::{BTreeSet, VecDeque};

impl World {
    pub(super) fn kill_client(&mut self) {
        let process = self.below(HARNESS as u64) as usize;
        for link in 0..self.processes[process].links.len() {
            let (queue, number, up) = {
                let link = &self.processes[process].links[link];
                (link.queue, link.number, link.connected)
            };
            if up {
                self.broker.cut(queue, number);
            }
        }
        self.now_us += 1_000;
        let next = self.process(process, self.processes[process].incarnation + 1);
        let mut killed = std::mem::replace(&mut self.processes[process], next);
        // Do not flush: observations since the last action are lost with the process.
        let bytes = std::mem::take(killed.writer.get_mut());
        self.finished
            .push((format!("process-{process}-{}", killed.incarnation), bytes));
    }

    pub(super) fn client(&mut self, process: usize) {
        if self.one_in(5) {
            self.read_everything(process);
            self.observe(process, Event::Tick);
            return;
        }
        if self.processes[process].links.len() < 2 && self.one_in(4) {
            self.open(process, process >= PRODUCERS);
            return;
        }

        let count = self.processes[process].links.len() as u64;
        if count == 0 {
            return;
        }

        let link = self.below(count) as usize;
        if self.below(3) > 0 {
            self.read(process, link, 1 + (self.random >> 40) as usize % 4);
        }
        if self.remove_if_drained(process, link) {
            return;
        }

        if process < PRODUCERS {
            self.produce(process, link)
        } else {
            self.consume(process, link)
        }
    }

    fn open(&mut self, process: usize, consumes: bool) {
        let number = self.next_link;
        self.next_link += 1;
        let queue = self.below(QUEUES.len() as u64) as usize;
        self.link(process, consumes, number, queue);
    }

    pub(super) fn link(&mut self, process: usize, consumes: bool, number: u32, queue: usize) {
        if consumes {
            let attach = Event::Attach {
                consumer: number,
                queue: QUEUES[queue],
                presettled: false,
                filtered: false,
            };
            self.act(process, attach);
        }

        self.processes[process].links.push(Link {
            number,
            process,
            queue,
            consumes,
            connected: true,
            credit: 0,
            to_broker: VecDeque::new(),
            to_client: VecDeque::new(),
            granted: 0,
            holds: Vec::new(),
            unanswered: BTreeSet::new(),
            closing: false,
        });
    }

    /// Removes a disconnected link once the client has read all its remaining input. Returns
    /// whether it did.
    fn remove_if_drained(&mut self, process: usize, link: usize) -> bool {
        let one = &self.processes[process].links[link];
        if one.connected || !one.to_client.is_empty() {
            return false;
        }
        let one = self.processes[process].links.remove(link);
        if one.closing {
            return true;
        }
        if one.consumes {
            self.observe(
                process,
                Event::Detach {
                    consumer: one.number,
                    orderly: false,
                    confirmed: false,
                },
            );
        }
        for message in one.unanswered {
            self.observe(process, Event::SentUnknown { message });
        }
        true
    }

    fn produce(&mut self, process: usize, link: usize) {
        for _ in 0..1 + self.below(4) {
            let queue = self.below(QUEUES.len() as u64) as usize;
            let priority = if self.one_in(4) { 9 } else { 4 };
            let persistent = !self.one_in(5);

            let number = self.processes[process].links[link].number;
            let next = self.next_sequence.entry(number).or_insert(0);
            let id = MessageId::new(number, *next);
            *next += 1;

            let send = Event::Send {
                message: id,
                queue: QUEUES[queue],
                size_bytes: 1,
                crc: 1,
                persistent,
                ttl_ms: 0,
                delay_ms: 0,
                priority,
                tx: None,
            };
            self.act(process, send);

            let link = &mut self.processes[process].links[link];
            link.unanswered.insert(id);
            if link.connected {
                link.to_broker.push_back(ToBroker::Transfer {
                    queue,
                    id,
                    priority,
                    persistent,
                });
            }
        }
    }

    fn consume(&mut self, process: usize, link: usize) {
        let link_index = link;
        if self.processes[process].links[link].granted < 3 {
            let credit = 1 + self.below(8) as u32;
            self.grant(process, link, credit);
            return;
        }

        if self.one_in(40) {
            let number = self.processes[process].links[link].number;
            self.act(
                process,
                Event::Detach {
                    consumer: number,
                    orderly: true,
                    confirmed: false,
                },
            );
            let held = std::mem::take(&mut self.processes[process].links[link].holds);
            self.given_back.extend(held);

            // The broker handles the detach after the earlier requests. The client may or may not
            // read up to the reply.
            let reads_on = self.fault == Fault::Swap || self.one_in(2);
            let link = &mut self.processes[process].links[link];
            link.closing = true;

            // If the link is already broken, unnoticed by the client, the detach gets no reply.
            let reached = link.connected;
            link.to_broker.push_back(ToBroker::Close);
            while link.connected && !link.to_broker.is_empty() {
                match link.to_broker.pop_front() {
                    Some(ToBroker::Settle(id, outcome)) => {
                        self.broker.settle(link.queue, link.number, id, outcome)
                    }
                    Some(ToBroker::Close) => {
                        link.connected = false;
                        self.broker.close(link.queue, link.number);
                    }
                    _ => {}
                }
            }

            if reads_on {
                self.read(process, link_index, usize::MAX);
                let held = std::mem::take(&mut self.processes[process].links[link_index].holds);
                self.given_back.extend(held);
                if reached {
                    // Flush this at once, because without it the checker would excuse a swap.
                    self.act(
                        process,
                        Event::Detach {
                            consumer: number,
                            orderly: true,
                            confirmed: true,
                        },
                    );
                }
            } else {
                link.to_client.clear();
            }
            return;
        }

        if let Some(id) = self.pick_held(process, link) {
            let outcome = match self.below(20) {
                0 | 1 => Outcome::Release,
                2 => Outcome::Decline,
                3 => Outcome::Fail,
                4 => Outcome::Reject,
                5..=11 => Outcome::Accept { reply: false },
                _ => Outcome::Accept { reply: true },
            };
            self.settle(process, link, id, outcome);
        }
    }

    pub(super) fn grant(&mut self, process: usize, link: usize, credit: u32) {
        let consumer = self.processes[process].links[link].number;
        self.act(process, Event::Credit { consumer, credit });
        let link = &mut self.processes[process].links[link];
        link.granted = credit;
        // Unread deliveries count against the new credit, as with the AMQP link's delivery-count.
        let unread = link
            .to_client
            .iter()
            .filter(|one| matches!(one, ToClient::Delivery { .. }))
            .count() as u32;
        let left = credit.saturating_sub(unread);
        if link.connected {
            link.to_broker
                .retain(|one| !matches!(one, ToBroker::Credit(_)));
            link.credit = 0;
            link.to_broker.push_back(ToBroker::Credit(left));
        }
    }

    fn pick_held(&mut self, process: usize, link: usize) -> Option<MessageId> {
        let holds = self.processes[process].links[link].holds.len() as u64;
        if holds == 0 {
            return None;
        }
        let index = self.below(holds) as usize;
        Some(self.processes[process].links[link].holds.remove(index))
    }

    pub(super) fn settle(
        &mut self,
        process: usize,
        link: usize,
        message: MessageId,
        outcome: Outcome,
    ) {
        let consumer = self.processes[process].links[link].number;
        let event = match outcome {
            Outcome::Accept { .. } => Event::Ack {
                message,
                consumer,
                confirmed: false,
                tx: None,
            },
            Outcome::Release => Event::Release {
                message,
                consumer,
                tx: None,
            },
            Outcome::Decline => Event::Modified {
                message,
                consumer,
                delivery_failed: false,
                undeliverable_here: true,
                tx: None,
            },
            Outcome::Fail => Event::Modified {
                message,
                consumer,
                delivery_failed: true,
                undeliverable_here: false,
                tx: None,
            },
            Outcome::Reject => Event::Reject {
                message,
                consumer,
                tx: None,
            },
        };
        self.act(process, event);
        if matches!(outcome, Outcome::Release | Outcome::Decline) {
            self.given_back.insert(message);
        }

        let link = &mut self.processes[process].links[link];
        if link.connected {
            link.to_broker.push_back(ToBroker::Settle(message, outcome));
        }
    }

    pub(super) fn read_everything(&mut self, process: usize) {
        for link in (0..self.processes[process].links.len()).rev() {
            self.read(process, link, usize::MAX);
            self.remove_if_drained(process, link);
        }
    }

    pub(super) fn read(&mut self, process: usize, link: usize, most: usize) {
        for _ in 0..most {
            let one = &mut self.processes[process].links[link];
            let consumer = one.number;
            let queue = one.queue;
            let Some(message) = one.to_client.pop_front() else {
                return;
            };

            match message {
                ToClient::Answer(Answer::Confirmed(id)) => {
                    one.unanswered.remove(&id);
                    self.processes[process].notes.push(Note::Confirmed(id));
                    self.observe(process, Event::SentOk { message: id });
                }
                ToClient::Refused(id) => {
                    one.unanswered.remove(&id);
                    self.observe(
                        process,
                        Event::SentRejected {
                            message: id,
                            reason: "full",
                        },
                    );
                }
                ToClient::Answer(Answer::Acknowledged(id)) => {
                    self.processes[process]
                        .notes
                        .push(Note::Acknowledged(queue, id));
                    self.observe(
                        process,
                        Event::Ack {
                            message: id,
                            consumer,
                            confirmed: true,
                            tx: None,
                        },
                    );
                }
                ToClient::Delivery { id, count, intact } => {
                    one.granted = one.granted.saturating_sub(1);
                    one.holds.push(id);
                    self.processes[process].notes.push(Note::Count(id, count));
                    let recv = Event::Recv {
                        message: id,
                        consumer,
                        queue: QUEUES[queue],
                        delivery_count: count,
                        redelivered: count > 0,
                        crc_ok: intact,
                        tx: None,
                    };
                    self.observe(process, recv);
                }
            }
        }
    }
}
