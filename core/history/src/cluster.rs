//! The oracle for the rules that make a cluster one broker: single owners, order across
//! nodes, bounded waiting and equal catalogs.
//!
//! Messages are numbered in the order of sending. Times are in microseconds, and all clients share
//! one clock.

use packhorse_model::{SortedMap, SortedSet, sort_by};
use std::ops::Range;

/// The definitions in force on one node: the name of each, and a text that describes it.
pub type Definitions = SortedMap<String, String>;

#[derive(Debug, Default)]
struct Message {
    queue: &'static str,
    /// The connection that sent it.
    sender: u32,
    group: Option<String>,
    /// Its queue has one consumer, which is not exclusive and may reconnect to any node.
    has_single_consumer: bool,
    confirmed_at: Option<u64>,
    /// The number of the first message that was sent after the confirm. That one and all later ones
    /// must follow it, whichever nodes took them.
    first_successor: Option<u64>,
    is_delivered: bool,
    is_acknowledged: bool,
    is_consumed: bool,
}

/// The highest numbers among the messages of one sender and group.
#[derive(Debug, Default)]
struct Progress {
    delivered: u64,
    acknowledged: u64,
    by_consumer: SortedMap<u32, u64>,
}

/// A period without faults, in which waiting is bounded.
#[derive(Clone, Copy, Debug)]
struct QuietPeriod {
    since: u64,
    limit: u64,
}

/// How much a [`ClusterOracle`] has checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterChecks {
    /// Deliveries whose order was checked.
    pub ordered: u64,
    /// Periods in which a connection is known to have had a client id.
    pub client_ids: u64,
    /// Messages whose waiting time was checked.
    pub timed: u64,
    /// The longest of these times.
    pub longest_wait_us: u64,
}

/// What the clients of a cluster have sent, received and owned.
#[derive(Debug, Default)]
pub struct ClusterOracle {
    messages: Vec<Message>,
    progress: SortedMap<(u32, String), Progress>,
    /// The highest delivered number in each group, and in each queue with a single consumer.
    highest_delivered: SortedMap<String, u64>,
    /// For each queue with a single consumer, how many messages its lost connections may still hold.
    stranded: SortedMap<&'static str, u64>,
    /// For each group and client id, the periods in which a connection is known to have owned it.
    owners: SortedMap<String, Vec<(Range<u64>, u32)>>,
    quiet_period: Option<QuietPeriod>,
    defined: SortedSet<String>,
    checks: ClusterChecks,
    violations: Vec<String>,
}

impl ClusterOracle {
    /// Returns the number of a message that is about to be sent. A group has one consumer at a time
    /// and keeps its order; an exclusive queue is one group. A message without a group has a
    /// bounded wait instead.
    pub fn send(&mut self, queue: &'static str, group: Option<&str>, sender: u32) -> u64 {
        let group = group.map(|group| format!("group {group} of {queue}"));
        self.messages.push(Message {
            queue,
            sender,
            group,
            ..Message::default()
        });
        self.messages.len() as u64 - 1
    }

    /// Like [`ClusterOracle::send`], for a queue with one consumer that is not exclusive. A
    /// confirmed message must be delivered before those that are sent after its confirm.
    pub fn send_to_single_consumer(&mut self, queue: &'static str, sender: u32) -> u64 {
        let number = self.send(queue, None, sender);
        self.messages[number as usize].has_single_consumer = true;
        number
    }

    /// Records that the single consumer of a queue has lost a connection without a graceful close.
    /// Until the broker notices, that connection competes with the next one, so up to `credit`
    /// messages may come late, as on one broker.
    pub fn lose_consumer(&mut self, queue: &'static str, credit: u32) {
        *self.stranded.entry(queue).or_default() += u64::from(credit);
    }

    /// Records the confirm of a send. Only the first confirm of a resent message counts.
    pub fn confirm(&mut self, number: u64, now: u64) {
        let next = self.messages.len() as u64;
        let message = &mut self.messages[number as usize];
        message.confirmed_at.get_or_insert(now);
        message.first_successor.get_or_insert(next);
    }

    /// Returns whether a message is confirmed and has not been delivered.
    pub fn is_waiting(&self, number: u64) -> bool {
        let message = &self.messages[number as usize];
        message.confirmed_at.is_some() && !message.is_delivered
    }

    /// Records a delivery to the connection `consumer`. Returns false if there is no such message.
    pub fn deliver(&mut self, number: u64, consumer: u32, now: u64) -> bool {
        if number >= self.messages.len() as u64 {
            self.violations.push(format!(
                "phantom: message {number} was delivered, but never sent"
            ));
            return false;
        }

        self.check_wait(number, now);
        self.check_successors(number, now);
        let message = &mut self.messages[number as usize];
        let is_first = !message.is_delivered;
        message.is_delivered = true;
        let Some(group) = &message.group else {
            return true;
        };

        let progress = self
            .progress
            .entry((message.sender, group.clone()))
            .or_default();

        // A new owner may get messages again, beginning with the oldest one that is not
        // acknowledged.
        let previous = progress.by_consumer.insert(consumer, number).unwrap_or(0);
        let overtaken_by = if previous > number {
            Some(previous)
        } else if is_first && progress.delivered > number {
            Some(progress.delivered)
        } else if !message.is_acknowledged && progress.acknowledged > number {
            Some(progress.acknowledged)
        } else {
            None
        };
        if let Some(later) = overtaken_by {
            self.violations.push(format!(
                "order: in {group}, message {number} came after {later}, at {now} µs"
            ));
        }
        progress.delivered = progress.delivered.max(number);
        self.checks.ordered += 1;
        true
    }

    /// Checks that a first delivery follows no message that was sent after its confirm.
    fn check_successors(&mut self, number: u64, now: u64) {
        let message = &self.messages[number as usize];
        if message.is_delivered {
            return;
        }
        let scope = match &message.group {
            Some(group) => group.clone(),
            None if message.has_single_consumer => {
                self.checks.ordered += 1;
                message.queue.to_owned()
            }
            None => return,
        };

        let highest = self.highest_delivered.entry(scope.clone()).or_default();
        let later = *highest;
        *highest = later.max(number);
        if message.first_successor.is_none_or(|first| later < first) {
            return;
        }

        let stranded = self.stranded.entry(message.queue).or_default();
        if *stranded > 0 {
            *stranded -= 1;
        } else {
            self.violations.push(format!(
                "order: in {scope}, message {number} came after {later}, which was sent after its confirm, at {now} µs"
            ));
        }
    }

    /// Records that an acknowledgement is about to be sent. Consumers must acknowledge in the order
    /// of delivery.
    pub fn acknowledge(&mut self, number: u64) {
        let message = &mut self.messages[number as usize];
        message.is_acknowledged = true;
        if let Some(group) = &message.group {
            let progress = self
                .progress
                .entry((message.sender, group.clone()))
                .or_default();
            progress.acknowledged = progress.acknowledged.max(number);
        }
    }

    /// Records the confirm of an acknowledgement. It proves that the consumer owned the message's
    /// group during `held`, from the delivery until it sent the acknowledgement.
    pub fn consume(&mut self, number: u64, consumer: u32, held: Range<u64>) {
        let message = &mut self.messages[number as usize];
        if std::mem::replace(&mut message.is_consumed, true) {
            self.violations.push(format!(
                "duplicate: message {number} of {} was consumed twice",
                message.queue
            ));
        }
        if let Some(group) = &message.group {
            self.owners
                .entry(group.clone())
                .or_default()
                .push((held, consumer));
        }
    }

    /// Records that a connection had an exclusive client id, from its login until it sent a request
    /// that succeeded.
    pub fn use_client_id(&mut self, id: &str, connection: u32, period: Range<u64>) {
        self.owners
            .entry(format!("client id {id}"))
            .or_default()
            .push((period, connection));
        self.checks.client_ids += 1;
    }

    /// Begins a period in which a message may wait for at most `limit`.
    pub fn begin_quiet_period(&mut self, now: u64, limit: u64) {
        self.quiet_period = Some(QuietPeriod { since: now, limit });
    }

    /// Ends that period, and checks the messages that still wait.
    pub fn end_quiet_period(&mut self, now: u64) {
        for number in 0..self.messages.len() as u64 {
            if self.is_waiting(number) {
                self.check_wait(number, now);
            }
        }
        self.quiet_period = None;
    }

    /// Checks how long a message without a group has waited for its first delivery. Only the time
    /// within the current period without faults counts.
    fn check_wait(&mut self, number: u64, now: u64) {
        let Some(QuietPeriod { since, limit }) = self.quiet_period else {
            return;
        };

        let Message {
            queue,
            group: None,
            has_single_consumer: false,
            is_delivered: false,
            confirmed_at,
            ..
        } = self.messages[number as usize]
        else {
            return;
        };

        // A delivery can overtake the confirm.
        let from = confirmed_at.map_or(now, |at| at.max(since));
        let wait = now.saturating_sub(from);
        self.checks.timed += 1;
        self.checks.longest_wait_us = self.checks.longest_wait_us.max(wait);
        if wait > limit {
            self.violations.push(format!(
                "waiting: message {number} of {queue} waited {wait} µs from {from} µs, and the limit is {limit}"
            ));
        }
    }

    /// Records that a node has acknowledged a definition which nobody deletes.
    pub fn define(&mut self, name: String) {
        self.defined.insert(name);
    }

    /// Describes a definition that differs between the nodes, or that they have all lost.
    pub fn catalog_difference(&self, nodes: &[Definitions]) -> Option<String> {
        self.defined
            .iter()
            .chain(nodes.iter().flat_map(|node| node.keys()))
            .find_map(|name| {
                let values: Vec<_> = nodes.iter().map(|node| node.get(name)).collect();
                let differs = values
                    .iter()
                    .any(|value| value.is_none() || *value != values[0]);
                differs.then(|| format!("catalog: the nodes have {name} as {values:?}"))
            })
    }

    /// Returns how much has been checked.
    pub fn checks(&self) -> ClusterChecks {
        self.checks
    }

    /// Returns the first violations, once all queues have been drained.
    pub fn violations(&self) -> Vec<String> {
        let rivals = self
            .owners
            .iter()
            .filter_map(|(name, periods)| find_rivals(name, periods.clone()));
        let lost = self
            .messages
            .iter()
            .enumerate()
            .filter(|(_, message)| message.confirmed_at.is_some() && !message.is_acknowledged);
        let lost = lost.map(|(number, message)| {
            format!(
                "loss: message {number} of {} was never consumed",
                message.queue
            )
        });
        self.violations
            .iter()
            .take(5)
            .cloned()
            .chain(rivals.take(5))
            .chain(lost.take(5))
            .collect()
    }
}

/// Describes the first time at which two connections owned `name` at once.
fn find_rivals(name: &str, mut periods: Vec<(Range<u64>, u32)>) -> Option<String> {
    sort_by(&mut periods, |(a, _), (b, _)| {
        (a.start, a.end).cmp(&(b.start, b.end))
    });
    let mut owner = 0;
    let mut until = 0;
    for (Range { start, end }, connection) in periods {
        if connection != owner && start < until {
            return Some(format!(
                "owner: connections {owner} and {connection} both had {name} at {start} µs"
            ));
        }
        owner = connection;
        until = until.max(end);
    }
    None
}
