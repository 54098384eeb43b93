//! The broker's side of a run: it reads, delivers and flushes, loses links and is killed.

use super::{HARNESS, Link, ToBroker, ToClient, World};
use crate::reference::Answer;
use packhorse_history::{BrokerChange, Event};

impl World {
    /// Serves every link, because I9 requires a delivery within a second.
    pub(super) fn serve(&mut self) {
        self.served_us = self.now_us;
        while self
            .any_link(|link| link.connected && !link.to_broker.is_empty())
            .is_some()
        {
            self.broker_reads();
        }
        self.flush();
        for process in 0..self.processes.len() {
            for link in 0..self.processes[process].links.len() {
                while self.processes[process].links[link].connected && self.deliver(process, link) {
                }
            }
        }
    }

    pub(super) fn kill_broker(&mut self) {
        self.act(
            HARNESS,
            Event::Broker {
                change: BrokerChange::Kill,
            },
        );
        self.cut_all();
        self.broker.crash();
        self.now_us += 10_000 + self.below(100_000);
        self.observe(
            HARNESS,
            Event::Broker {
                change: BrokerChange::Start,
            },
        );
    }

    fn cut_all(&mut self) {
        for process in 0..self.processes.len() {
            for link in 0..self.processes[process].links.len() {
                self.break_link(process, link);
            }
        }
    }

    pub(super) fn cut(&mut self) {
        if let Some((process, link)) = self.any_link(|link| link.connected) {
            let queue = self.processes[process].links[link].queue;
            let number = self.processes[process].links[link].number;
            self.break_link(process, link);
            self.broker.cut(queue, number);
        }
    }

    /// Breaks a link. Data in flight to the broker is lost, and the client can still read a random
    /// prefix of its input.
    fn break_link(&mut self, process: usize, link: usize) {
        let keep = self.below(4) as usize;
        let link = &mut self.processes[process].links[link];
        link.connected = false;
        link.to_broker.clear();
        let length = link.to_client.len();
        link.to_client
            .truncate(if keep == 3 { length } else { length * keep / 3 });
    }

    pub(super) fn any_link(&mut self, wanted: impl Fn(&Link) -> bool) -> Option<(usize, usize)> {
        let mut found = Vec::new();
        for (process, one) in self.processes.iter().enumerate() {
            found.extend(
                one.links
                    .iter()
                    .enumerate()
                    .filter(|(_, link)| wanted(link))
                    .map(|(link, _)| (process, link)),
            );
        }
        if found.is_empty() {
            return None;
        }
        let index = self.below(found.len() as u64) as usize;
        Some(found[index])
    }

    pub(super) fn broker_reads(&mut self) {
        let Some((process, index)) =
            self.any_link(|link| link.connected && !link.to_broker.is_empty())
        else {
            return;
        };

        for _ in 0..1 + self.below(5) {
            let refuse = self.one_in(20);
            let link = &mut self.processes[process].links[index];
            let Some(message) = link.to_broker.pop_front() else {
                return;
            };

            match message {
                ToBroker::Transfer { id, .. } if refuse => {
                    link.to_client.push_back(ToClient::Refused(id))
                }
                ToBroker::Transfer {
                    queue,
                    id,
                    priority,
                    persistent,
                } => {
                    if self
                        .broker
                        .enqueue(queue, link.number, id, priority, persistent)
                    {
                        link.to_client
                            .push_back(ToClient::Answer(Answer::Confirmed(id)));
                    }
                }
                ToBroker::Settle(id, outcome) => {
                    self.broker.settle(link.queue, link.number, id, outcome)
                }
                ToBroker::Credit(credit) => link.credit = credit,
                ToBroker::Close => {
                    link.connected = false;
                    link.credit = 0;
                    self.broker.close(link.queue, link.number);
                }
            }
        }
    }

    pub(super) fn broker_sends(&mut self) {
        if let Some((process, link)) =
            self.any_link(|link| link.connected && link.consumes && link.credit > 0)
        {
            for _ in 0..1 + self.below(4) {
                self.deliver(process, link);
            }
        }
    }

    pub(super) fn deliver(&mut self, process: usize, link: usize) -> bool {
        let link = &mut self.processes[process].links[link];
        if link.credit == 0 {
            return false;
        }
        let Some(entry) = self.broker.dispatch(link.queue, link.number) else {
            return false;
        };
        link.credit -= 1;
        link.to_client.push_back(ToClient::Delivery {
            id: entry.id,
            count: entry.deliveries,
            intact: true,
        });
        true
    }

    pub(super) fn flush(&mut self) {
        for (number, answer) in self.broker.flush() {
            let links = self
                .processes
                .iter_mut()
                .flat_map(|process| &mut process.links);
            if let Some(link) = links
                .into_iter()
                .find(|link| link.number == number && link.connected)
            {
                link.to_client.push_back(ToClient::Answer(answer));
            }
        }
    }
}
