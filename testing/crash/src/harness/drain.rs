//! The end of a run: stops the clients, empties all queues, and records their counters.

use super::clock::now_ns;
use super::dead_letters;
use super::fleet::Fleet;
use super::history::HistoryWriter;
use super::plan::Plan;
use super::process::Broker;
use super::run::Outcome;
use packhorse_history::{Counters, Event};
use packhorse_test_support::pause;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The parts of a run that draining needs.
pub(super) struct Drain<'a> {
    pub(super) plan: &'a Plan,
    pub(super) fleet: &'a mut Fleet,
    pub(super) writer: &'a mut HistoryWriter,
    pub(super) outcome: &'a mut Outcome,
    /// The listener from which dead letters are read.
    pub(super) amqp: SocketAddr,
    /// Timeout for each step.
    pub(super) timeout: Duration,
}

impl Drain<'_> {
    /// Drains all queues, and records their idle counters before and after.
    pub(super) fn run(&mut self, broker: &Broker) -> Result<(), String> {
        self.fleet.end_producers(self.timeout)?;
        // Report the clients' findings but carry on, so that the messages are still checked.
        if let Err(found) = self.fleet.end_transactions(self.timeout) {
            self.outcome.broken.push(found);
        }

        self.fleet.hold_consumers(self.timeout)?;
        self.record_idle_counters(broker)?;

        self.fleet.let_finish()?;
        self.await_empty_queues(broker)?;
        self.fleet.end_consumers(self.timeout)?;

        self.read_dead_letters(broker)?;
        self.record_idle_counters(broker)
    }

    fn await_empty_queues(&mut self, broker: &Broker) -> Result<(), String> {
        let until = Instant::now() + self.timeout;

        for name in self.plan.all_queues() {
            loop {
                let at = now_ns();
                let depth = broker
                    .queue(name)?
                    .map_or(Some(0), |queue| queue["depth"].as_u64());
                if depth == Some(0) {
                    self.writer.put(at, &Event::Drained { queue: name })?;
                    break;
                }

                if Instant::now() > until {
                    return Err(format!(
                        "{name} still holds {depth:?} messages after {} s",
                        self.timeout.as_secs()
                    ));
                }
                pause(Duration::from_millis(2));
            }
        }
        self.writer.flush()
    }

    /// Empties the dead-letter and expiry queues into the history, and checks the dead letters' reasons.
    fn read_dead_letters(&mut self, broker: &Broker) -> Result<(), String> {
        let mut read = |queue| {
            dead_letters::read(
                queue,
                self.amqp,
                broker,
                self.plan.run,
                self.writer,
                self.timeout,
            )
        };
        let dead = read(dead_letters::NAME)?;
        read(dead_letters::EXPIRY)?;
        self.outcome.dead_letters = dead.len() as u64;

        // Consumers reject messages and fail deliveries. Nothing else in a run justifies a dead letter.
        let unjustified = dead
            .iter()
            .find(|letter| letter.reason != "rejected" && letter.reason != "delivery-limit");
        if let Some(letter) = unjustified {
            self.outcome
                .broken
                .push(format!("a healthy message was dead-lettered: {letter:?}"));
        }
        Ok(())
    }

    /// Records the counters of each queue once they have stopped changing. All clients must be idle.
    fn record_idle_counters(&mut self, broker: &Broker) -> Result<(), String> {
        let until = Instant::now() + self.timeout;
        for name in self.plan.all_queues() {
            let mut before = None;
            loop {
                let at = now_ns();
                let Some(queue) = broker.queue(name)? else {
                    break;
                };

                let count = |key: &str| queue[key].as_i64();
                let counters = Counters {
                    quiet: true,
                    depth: count("depth"),
                    ready: count("ready"),
                    acquired: count("acquired"),
                    enqueued: count("enqueued_total"),
                    acknowledged: count("acknowledged_total"),
                    dead_lettered: count("dead_lettered_total"),
                };

                // The broker may still be moving dead letters although the clients are idle.
                let is_idle = ["scheduled", "moving", "staged", "removing"]
                    .into_iter()
                    .all(|key| count(key).unwrap_or(0) == 0);
                if is_idle && before == Some(counters) {
                    let event = Event::Counters {
                        queue: name,
                        counters,
                    };
                    self.writer.put(at, &event)?;
                    break;
                }

                if Instant::now() > until {
                    return Err(format!(
                        "the counters of {name} do not come to rest: {queue}"
                    ));
                }

                before = Some(counters);
                pause(Duration::from_millis(1));
            }
        }
        self.writer.flush()
    }
}
