//! Tracks the brokers of a run: which are up, when each ended, and which have injected faults.
//!
//! Index 0 stands for all brokers, and is used when a run has only one. Its events affect every
//! queue, and a queue without a known broker is affected by the events of every broker.

use packhorse_model::SortedMap;

#[derive(Clone, Debug)]
struct Broker {
    up: bool,
    /// The times at which the broker ended, in ascending order.
    ends: Vec<u64>,
    faults: u32,
}

/// The state of every broker in the run, by index and by name.
#[derive(Debug)]
pub(crate) struct Brokers {
    all: Vec<Broker>,
    by_name: SortedMap<String, u32>,
    /// The active faults by kind and target, each with the broker that it affects.
    faults: SortedMap<(String, String), u32>,
}

impl Default for Brokers {
    fn default() -> Brokers {
        let by_name = SortedMap::new();
        let faults = SortedMap::new();
        Brokers {
            all: vec![Broker {
                up: true,
                ends: Vec::new(),
                faults: 0,
            }],
            by_name,
            faults,
        }
    }
}

impl Brokers {
    /// Stands for every broker.
    pub(crate) const ALL: u32 = 0;

    /// Returns whether an event of `broker` affects a queue of broker `other`.
    pub(crate) fn concerns(broker: u32, other: u32) -> bool {
        broker == other || broker == Brokers::ALL || other == Brokers::ALL
    }

    /// Returns the index of the named broker, and adds the broker if it is new.
    pub(crate) fn index(&mut self, name: &str) -> u32 {
        if let Some(index) = self.by_name.get(name) {
            return *index;
        }
        let index = self.all.len() as u32;
        self.all.push(Broker {
            up: true,
            ends: Vec::new(),
            faults: 0,
        });
        self.by_name.insert(name.to_owned(), index);
        index
    }

    /// Returns the index of the named broker, or `ALL` if no broker has that name.
    pub(crate) fn find(&self, name: &str) -> u32 {
        self.by_name.get(name).copied().unwrap_or(Brokers::ALL)
    }

    /// Records that a broker started or ended.
    pub(crate) fn changed(&mut self, broker: u32, up: bool, at: u64) {
        let broker = &mut self.all[broker as usize];
        broker.up = up;
        if !up {
            broker.ends.push(at);
        }
    }

    /// Records that a fault began or ended.
    pub(crate) fn fault(&mut self, kind: &str, target: &str, start: bool) {
        let fault = (kind.to_owned(), target.to_owned());
        if start {
            let broker = self.find(target);
            if self.faults.insert(fault, broker).is_none() {
                self.all[broker as usize].faults += 1;
            }
        } else if let Some(broker) = self.faults.remove(&fault) {
            self.all[broker as usize].faults -= 1;
        }
    }

    fn concerned(&self, broker: u32) -> impl Iterator<Item = &Broker> {
        let all = self.all.iter().enumerate();
        all.filter(move |(index, _)| Brokers::concerns(*index as u32, broker))
            .map(|(_, broker)| broker)
    }

    /// Returns whether a broker is up and has no active fault.
    pub(crate) fn is_healthy(&self, broker: u32) -> bool {
        self.concerned(broker)
            .all(|broker| broker.up && broker.faults == 0)
    }

    /// Returns when the broker last ended, or 0. Links attached before that time are dead.
    pub(crate) fn last_end(&self, broker: u32) -> u64 {
        self.concerned(broker)
            .filter_map(|broker| broker.ends.last().copied())
            .max()
            .unwrap_or(0)
    }

    /// Returns whether the broker has ever ended.
    pub(crate) fn has_ended(&self, broker: u32) -> bool {
        self.concerned(broker).any(|broker| !broker.ends.is_empty())
    }

    /// Returns the first time at or after `from` at which the broker ended.
    pub(crate) fn first_end(&self, broker: u32, from: u64) -> Option<u64> {
        self.concerned(broker)
            .flat_map(|broker| &broker.ends)
            .copied()
            .filter(|at| *at >= from)
            .min()
    }

    /// Returns how often any broker ended in `from..=to`.
    pub(crate) fn count_stops(&self, from: u64, to: u64) -> usize {
        self.all
            .iter()
            .flat_map(|broker| &broker.ends)
            .filter(|at| (from..=to).contains(at))
            .count()
    }

    /// Returns whether the broker ended in `from..=to`.
    pub(crate) fn ended_between(&self, broker: u32, from: u64, to: u64) -> bool {
        self.concerned(broker)
            .any(|broker| broker.ends.iter().any(|at| (from..=to).contains(at)))
    }
}
