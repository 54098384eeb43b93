//! Plants the fault that the checker must find.

use super::{HARNESS, QUEUES, ToClient, World};
use crate::reference::{Fault, State};
use packhorse_history::{Event, MessageId};

impl World {
    /// Plants the faults that occur during the workload.
    pub(super) fn plant(&mut self) {
        if self.exercised || self.fault == Fault::None {
            return;
        }

        match self.fault {
            Fault::Lose => {
                let confirmed = &self.confirmed;
                let seen = &self.counts;
                for queue in 0..QUEUES.len() {
                    let unseen = self.broker.queues[queue].iter().find(|entry| {
                        entry.persistent
                            && entry.state == State::Ready
                            && confirmed.contains(&entry.id)
                            && !seen.contains_key(&entry.id)
                            && entry.deliveries == 0
                    });
                    if let Some(id) = unseen.map(|entry| entry.id) {
                        self.broker.forget(queue, id);
                        self.exercised = true;
                        return;
                    }
                }
            }
            Fault::Duplicate => {
                if let Some((queue, id)) = self.acknowledged.pop() {
                    self.broker.revive(queue, id);
                    self.exercised = true;
                }
            }
            _ => {}
        }
    }

    /// Plants the faults that occur during the drain, where the harness is certain to observe them.
    pub(super) fn plant_at_the_end(&mut self, queue: usize, link: usize) {
        if self.exercised {
            return;
        }

        let entries = &mut self.broker.queues[queue];
        match self.fault {
            Fault::Unflagged => {
                let counts = &self.counts;
                let seen_once = |id| counts.get(&id).is_some_and(|seen| seen.contains(&0));
                // Pick a message that was never released, which would excuse the missing flag.
                let back = entries.iter_mut().find(|entry| {
                    entry.deliveries > 0
                        && seen_once(entry.id)
                        && !self.given_back.contains(&entry.id)
                });
                if let Some(entry) = back {
                    entry.deliveries = 0;
                    self.exercised = true;
                }
            }
            Fault::CountDown => {
                let counts = &self.counts;
                let highest = |id| counts.get(&id).and_then(|seen| seen.iter().copied().max());
                let back = entries
                    .iter_mut()
                    .find(|entry| highest(entry.id).is_some_and(|count| count >= 2));
                if let Some(entry) = back {
                    entry.deliveries = highest(entry.id).unwrap_or(2) - 1;
                    self.exercised = true;
                }
            }
            Fault::Swap => {
                let fresh: Vec<usize> = (0..entries.len())
                    .filter(|&index| entries[index].deliveries == 0)
                    .collect();
                let pair = fresh.windows(2).find(|pair| {
                    let one = &entries[pair[0]];
                    let other = &entries[pair[1]];
                    let same =
                        one.id.producer == other.id.producer && one.priority == other.priority;
                    same && !self.counts.contains_key(&one.id) && one.state == other.state
                });
                if let Some(&[one, other]) = pair {
                    let order = entries[one].order;
                    entries[one].order = entries[other].order;
                    entries[other].order = order;
                    self.exercised = true;
                }
            }
            Fault::Phantom => {
                let id = MessageId::new(1_000_000, 1);
                self.processes[HARNESS].links[link]
                    .to_client
                    .push_back(ToClient::Delivery {
                        id,
                        count: 0,
                        intact: true,
                    });
                self.take_one(queue, link);
                self.exercised = true;
            }
            Fault::Body => {
                let number = self.processes[HARNESS].links[link].number;
                if let Some(entry) = self.broker.dispatch(queue, number) {
                    let delivery = ToClient::Delivery {
                        id: entry.id,
                        count: entry.deliveries,
                        intact: false,
                    };
                    self.processes[HARNESS].links[link]
                        .to_client
                        .push_back(delivery);
                    self.take_one(queue, link);
                    self.exercised = true;
                }
            }
            Fault::Silence => {
                let confirmed = &self.confirmed;
                let counts = &self.counts;
                let ready = entries
                    .iter()
                    .any(|entry| confirmed.contains(&entry.id) && !counts.contains_key(&entry.id));
                if ready {
                    for _ in 0..12 {
                        self.now_us += 100_000;
                        self.observe(HARNESS, Event::Tick);
                    }
                    self.exercised = true;
                }
            }
            Fault::None | Fault::Lose | Fault::Duplicate | Fault::Counter => {}
        }
    }
}
