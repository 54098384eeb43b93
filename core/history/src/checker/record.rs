//! Ingests the events of all files in time order, and keeps what the checks need.
//!
//! Anything that involves several processes is checked at the end. This module detects only what
//! the order within one file shows (I5 on one link), and inconsistencies in the history itself.

use super::Options;
use super::brokers::Brokers;
use super::browse::{Browsed, Browser};
use super::consumers::{Consumers, Detached};
use super::dead_letters::Policy;
use super::deadlines::Deadlines;
use super::early::ClockFaults;
use super::messages::{Answer, End, Messages, NONE, Place, Receipt, Seen, Sent, Timing};
use super::operators::{Operation, OperationKind, Operations};
use super::outcomes::{Audits, Finding, State};
use super::queues::{PresettledLoss, Queues, Reading, Unread};
use super::replays::Replays;
use super::subscriptions::Subscriptions;
use super::transactions::{LocalReply, Moment, RequestKind, Transactions};
use crate::event::{BrokerChange, Counters, Event, Header, MessageId};
use crate::report::Totals;
use packhorse_model::{Map, SortedMap};

/// What is known of one file.
#[derive(Debug, Default)]
pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) process: String,
    pub(crate) incarnation: u32,
    pub(crate) ended: bool,
    pub(crate) ticks: u64,
    pub(crate) consumes: bool,
    /// When the process's next incarnation started. From then on, no request of this incarnation is
    /// in flight.
    pub(crate) replaced_at: Option<u64>,
    begun: bool,
    consumers: Vec<u32>,
}

/// A delivery that is not marked as a redelivery, and arrived on its link after one that it should
/// have preceded. `receipt` and `earlier` are their indexes in [`Messages::receipts`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderViolation {
    pub(crate) message: MessageId,
    pub(crate) receipt: u32,
    pub(crate) earlier: u32,
}

/// An inspection of all queues of all brokers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Survey {
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) complete: bool,
}

/// A message found by a survey.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) message: MessageId,
    pub(crate) survey: u32,
    pub(crate) place: Place,
    pub(crate) queue: u32,
}

/// A delivery without a usable message id.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable {
    pub(crate) place: Place,
    pub(crate) is_intact: bool,
    pub(crate) queue: u32,
}

/// A gauge reading above its limit.
#[derive(Debug)]
pub(crate) struct Excess {
    pub(crate) place: Place,
    pub(crate) kind: String,
    pub(crate) target: String,
    pub(crate) value: u64,
    pub(crate) most: u64,
}

/// The contents of a history, indexed for the checks.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) options: Options,
    pub(crate) files: Vec<File>,
    pub(crate) messages: Messages,
    pub(crate) consumers: Consumers,
    pub(crate) queues: Queues,
    pub(crate) brokers: Brokers,
    pub(crate) operations: Operations,
    pub(crate) transactions: Transactions,
    pub(crate) policy: Option<Policy>,
    pub(crate) clock_faults: ClockFaults,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) audits: Audits,
    pub(crate) deadlines: Deadlines,
    pub(crate) replays: Replays,
    pub(crate) browsers: SortedMap<u32, Browser>,
    /// The messages shown to browsers, in arrival order for each link.
    pub(crate) browsed: Vec<Browsed>,
    pub(crate) surveys: Vec<Survey>,
    /// The messages found by surveys. Sorted by message once all files are read.
    pub(crate) found: Vec<Found>,
    pub(crate) gauges: u64,
    pub(crate) excesses: Vec<Excess>,
    pub(crate) disorders: Vec<OrderViolation>,
    /// Priority inversions: deliveries that followed one of lower priority on the same link,
    /// although their message was ready.
    pub(crate) inversions: Vec<OrderViolation>,
    pub(crate) unreadable: Vec<Unreadable>,
    pub(crate) totals: Totals,
    /// The highest sequence number delivered, and its receipt, by link, producer, destination queue
    /// and priority.
    highest: Map<(u32, u32, u32, u8), (u64, u32)>,
    /// The time of the last tick of each file.
    alive: Vec<u64>,
    /// The latest incarnation of each process.
    newest: SortedMap<String, u32>,
}

impl Record {
    pub(crate) fn new(options: Options) -> Record {
        Record {
            options,
            ..Record::default()
        }
    }

    /// Registers a file and returns its index.
    pub(crate) fn add_file(&mut self, name: &str, header: &Header) -> usize {
        let name = name.to_owned();
        let process = header.process.clone();
        self.files.push(File {
            name,
            process,
            incarnation: header.incarnation,
            ..File::default()
        });
        self.alive.push(0);
        self.files.len() - 1
    }

    /// Notes that the file's process has started, which closes the links of its earlier
    /// incarnations.
    pub(crate) fn begin(&mut self, file: usize, at: u64) -> Result<(), String> {
        let process = self.files[file].process.clone();
        let incarnation = self.files[file].incarnation;
        self.files[file].begun = true;
        let Some(before) = self.newest.insert(process.clone(), incarnation) else {
            return Ok(());
        };
        if before >= incarnation {
            return Err(format!(
                "process {process} already has incarnation {before}; a later file must have a higher one, got {incarnation}"
            ));
        }

        for index in 0..self.files.len() {
            let other = &mut self.files[index];
            if other.begun && other.process == process && other.incarnation < incarnation {
                other.replaced_at.get_or_insert(at);
                self.close_links(index, at);
            }
        }
        Ok(())
    }

    /// Records the links that a process left attached as lost.
    fn close_links(&mut self, file: usize, at: u64) {
        for consumer in std::mem::take(&mut self.files[file].consumers) {
            if self.consumers.get(consumer).detached.is_none() {
                let orderly = false;
                self.detach(consumer, at, orderly);
            }
        }
    }

    /// Ingests one event. Fails if it contradicts earlier events.
    pub(crate) fn event(
        &mut self,
        file: usize,
        line: u64,
        at: u64,
        event: &Event<'_>,
    ) -> Result<(), String> {
        self.totals.events += 1;
        let place = Place::new(file, line);
        let moment = Moment { at, place };

        match *event {
            Event::Send {
                message,
                queue,
                persistent,
                ttl_ms,
                delay_ms,
                priority,
                tx,
                ..
            } => {
                self.totals.sent += 1;
                let queue = self.queues.index(queue, at);
                if ttl_ms != 0 || delay_ms != 0 {
                    self.messages
                        .times
                        .insert(message, Timing { ttl_ms, delay_ms });
                }

                let sent = Sent {
                    sequence: message.sequence,
                    at,
                    place,
                    answer_at: 0,
                    answer_place: Place::default(),
                    queue,
                    seen: Seen::NOTHING,
                    answer: Answer::Unknown,
                    priority,
                    persistent,
                    ttl: ttl_ms != 0,
                    delayed: delay_ms != 0,
                    tx: tx.map_or(NONE, |tx| self.transactions.index(tx)),
                    damaged_at: None,
                    is_resent: false,
                };
                self.messages.send(message.producer, sent).map_err(|before| {
                    format!(
                        "producer {} sends {} after {before}, but sequences ascend within a producer",
                        message.producer, message.sequence
                    )
                })?;
            }
            Event::SentOk { message } => self.note_answer(message, Answer::Confirmed, at, place)?,
            Event::SentRejected { message, .. } => {
                self.note_answer(message, Answer::Refused, at, place)?
            }
            Event::SentUnknown { message } => {
                self.note_answer(message, Answer::Unknown, at, place)?
            }
            Event::Attach {
                consumer,
                queue,
                presettled,
                filtered,
            } => {
                if self.consumers.find(consumer).is_some() || self.browsers.contains_key(&consumer)
                {
                    return Err(format!(
                        "consumer {consumer} attaches again; link numbers must be unique"
                    ));
                }

                let queue = self.queues.index(queue, at);
                let index = self.attach(consumer, file, queue, at, at);
                let link = self.consumers.get_mut(index);
                link.presettled = presettled;
                link.filtered = filtered;
                self.queues.get_mut(queue).filtered |= filtered;
            }
            Event::Credit { consumer, credit } => self.note_credit(consumer, credit, moment)?,
            Event::Recv {
                message,
                consumer,
                queue,
                delivery_count,
                redelivered,
                crc_ok,
                ..
            } => {
                let queue = self.queues.index(queue, at);
                let index = match self.consumers.find(consumer) {
                    Some(_) => self.link_in_file(consumer, file)?,
                    // The attach was not recorded, so the link may have existed since time 0.
                    None => self.attach(consumer, file, queue, at, 0),
                };
                let mut receipt = Receipt::new(at, 0, place, index, queue);
                receipt.count = delivery_count;
                receipt.redelivered = redelivered;
                receipt.crc_ok = crc_ok;
                self.receive(message, receipt);
            }
            Event::Ack {
                message,
                consumer,
                confirmed: true,
                ..
            } => self.confirm_ack(message, consumer, at, place)?,
            Event::Ack {
                message,
                consumer,
                confirmed: false,
                tx,
            } => {
                self.totals.acknowledged += 1;
                let Some(tx) = tx else {
                    return self
                        .note_settlement(message, consumer, End::Acknowledged, at, place)
                        .map(drop);
                };
                let tx = self.transactions.index(tx);
                if let Some(receipt) =
                    self.note_settlement(message, consumer, End::AcknowledgedInTx, at, place)?
                {
                    receipt.tx = tx;
                }
            }
            Event::Release {
                message,
                consumer,
                tx,
            } => self.note_return(message, consumer, End::Released, tx, at, place)?,
            Event::Reject {
                message,
                consumer,
                tx,
            } => self.note_return(message, consumer, End::Rejected, tx, at, place)?,
            Event::Modified {
                message,
                consumer,
                delivery_failed,
                undeliverable_here,
                tx,
            } => {
                let end = match (delivery_failed, undeliverable_here) {
                    (true, _) => End::Failed,
                    (false, true) => End::Declined,
                    (false, false) => End::Released,
                };
                self.note_return(message, consumer, end, tx, at, place)?;
                if undeliverable_here
                    && let Some(index) = self.consumers.find(consumer)
                    && let Some(receipt) = self
                        .messages
                        .newest(message, index, |receipt| receipt.end != End::Open)
                {
                    receipt.not_here = true;
                }
            }
            Event::Detach {
                consumer,
                confirmed: true,
                ..
            } => self.confirm_detach_after_reading(consumer, file, at)?,
            Event::Detach {
                consumer,
                orderly,
                confirmed: false,
            } => {
                let index = self.link_in_file(consumer, file)?;
                if self.consumers.get(index).detached.is_some() {
                    return Err(format!("consumer {consumer} has been detached before"));
                }

                self.detach(index, at, orderly);
            }
            Event::Detached { consumer } => self.confirm_detach(consumer, file, at)?,
            Event::Expired { message } => {
                self.totals.expired += 1;
                self.messages.found(message, at, place, None);
            }
            Event::Dlq { message, reason } => {
                self.totals.dead_lettered += 1;
                self.messages.found(message, at, place, Some(reason));
            }
            Event::Drained { queue } => {
                let queue = self.queues.index(queue, at);
                self.queues.get_mut(queue).drained.push(moment);
            }
            Event::Counters { queue, counters } => self.note_counters(queue, counters, moment),
            Event::Broker { change } => self.note_broker_change(Brokers::ALL, change, at),
            Event::Node { broker, change } => {
                let broker = self.brokers.index(broker);
                self.note_broker_change(broker, change, at);
            }
            Event::Host { queue, broker } => {
                let broker = self.brokers.index(broker);
                let queue = self.queues.index(queue, at);
                self.queues.get_mut(queue).broker = broker;
            }
            Event::Fault {
                kind,
                target,
                start,
            } => {
                self.end_gaps_of_broker(self.brokers.find(target), at);
                self.brokers.fault(kind, target, start);
                self.clock_faults.note(kind, target, start, at);
            }
            Event::Policy {
                delivery_limit,
                client_limit,
                reasons,
            } => {
                let reasons = reasons.split_whitespace().map(str::to_owned).collect();
                let policy = Policy {
                    delivery_limit,
                    client_limit,
                    reasons,
                };
                if self.policy.replace(policy).is_some() {
                    return Err("a run must have at most one `policy` event".to_owned());
                }
            }
            Event::Subscribed {
                queue,
                topic,
                priority,
            } => {
                let queue = self.queues.index(queue, at);
                self.subscriptions.subscribe(queue, topic, priority, moment);
            }
            Event::Publish {
                message,
                topic,
                priority,
            } => self
                .subscriptions
                .publish(message, topic, priority, moment)?,
            Event::Published { message } => self.subscriptions.confirm(message, moment)?,
            Event::Copy { message, queue } => {
                let queue = self.queues.index(queue, at);
                self.subscriptions.receive(message, queue);
            }

            Event::Audit { start: true } => self.audits.begin(moment),
            Event::Audit { start: false } => self.audits.complete(at)?,
            Event::Outcome {
                message,
                queue,
                kind,
                reason,
                delivery_count,
            } => {
                let finding = Finding {
                    queue: self.queues.index(queue, at),
                    state: State::of_outcome(kind, reason, delivery_count),
                    place,
                };
                self.audits.add(message, finding)?;
            }
            Event::Replay {
                queue,
                target,
                filtered,
                messages: None,
            } => {
                let source = self.queues.index(queue, at);
                self.replays.begin(source, target, filtered, moment)?;
            }
            Event::Replay {
                target,
                messages: Some(messages),
                ..
            } => self.replays.complete(target, messages, at)?,
            Event::Replayed { message, queue } => self.replays.add_copy(queue, message, place)?,
            Event::Retention { retain_ms } => self.deadlines.set_period(at, retain_ms),
            Event::Trimmed => self.deadlines.add_trim(at),

            Event::Damaged { message } => self.mark_damaged(message, at)?,
            Event::Survey { start: true } => self.surveys.push(Survey {
                at,
                place,
                complete: false,
            }),
            Event::Survey { start: false } => self.end_survey()?,
            Event::Present { message, queue } => self.note_found(message, queue, moment)?,
            Event::Purge {
                operation: id,
                queue,
                deletes,
                messages,
            } => {
                let what = if deletes {
                    OperationKind::Delete
                } else {
                    OperationKind::Purge
                };
                let queue = self.queues.index(queue, at);
                self.end_gap(queue, at);
                self.operations.record(Operation {
                    id,
                    what,
                    queue,
                    at,
                    place,
                    until: u64::MAX,
                    messages,
                })?;
            }
            Event::Move {
                operation: id,
                queue,
                target,
                messages,
            } => {
                let target = self.queues.index(target, at);
                self.end_gap(target, at);
                let what = OperationKind::Move(target);
                let queue = self.queues.index(queue, at);
                self.end_gap(queue, at);
                self.operations.record(Operation {
                    id,
                    what,
                    queue,
                    at,
                    place,
                    until: u64::MAX,
                    messages,
                })?;
            }
            Event::Browser { consumer, queue } => self.attach_browser(consumer, queue, moment)?,
            Event::Browsed {
                message,
                consumer,
                crc_ok,
            } => {
                if self
                    .browsers
                    .get(&consumer)
                    .is_none_or(|browser| browser.file as usize != file)
                {
                    return Err(format!("browser {consumer} has not attached in this file"));
                }

                self.browsed.push(Browsed {
                    message,
                    consumer,
                    at,
                    place,
                    crc_ok,
                });
            }
            Event::Gauge {
                kind,
                target,
                value,
                most,
            } => {
                self.gauges += 1;
                if value > most {
                    let kind = kind.to_owned();
                    let target = target.to_owned();
                    self.excesses.push(Excess {
                        place,
                        kind,
                        target,
                        value,
                        most,
                    });
                }
            }
            Event::Tick => {
                self.alive[file] = at;
                self.files[file].ticks += 1;
            }
            Event::Clock { .. } => {}
            Event::End => {
                self.files[file].ended = true;
                self.close_links(file, at);
            }
            Event::TxBegin { tx, xid, broker } => {
                self.totals.transactions += 1;
                let broker = broker.map_or(Brokers::ALL, |broker| self.brokers.index(broker));
                self.transactions.begin(tx, xid, broker, moment)?;
            }
            Event::CommitSent { tx } => self.transactions.commit_sent(tx, moment)?,
            Event::CommitOk { tx } => {
                self.transactions
                    .answered(tx, LocalReply::Committed, moment)?
            }
            Event::CommitUnknown { tx } => {
                self.transactions
                    .answered(tx, LocalReply::Unknown, moment)?
            }
            Event::RollbackOk { tx } => {
                self.transactions
                    .answered(tx, LocalReply::RolledBack, moment)?
            }
            Event::Xa { verb, xid, code } => {
                self.transactions
                    .xa(xid, RequestKind::from(verb), code, moment)?
            }
            Event::RecoverList { xids, broker } => {
                let broker = broker.map_or(Brokers::ALL, |broker| self.brokers.index(broker));
                self.transactions.list(xids, broker, moment)?;
            }
            Event::Decide { xid, commit, code } => {
                self.transactions
                    .xa(xid, RequestKind::Decide { commit }, code, moment)?
            }
        }
        Ok(())
    }

    /// Completes the record after all files are read. A delivery gap that lasts to the end of the
    /// history counts too.
    pub(crate) fn finish(&mut self) {
        let last = self.alive.iter().copied().max().unwrap_or(0);
        self.end_gaps_of_broker(Brokers::ALL, last);
        self.queues.finish();
        self.operations.finish(&self.brokers, &self.queues);
        self.transactions
            .finish(&mut self.messages, &mut self.totals, self.options.slack_ns);
        self.found
            .sort_by_key(|found| (found.message, found.survey, found.place));
    }

    fn note_credit(
        &mut self,
        consumer: u32,
        credit: u32,
        Moment { at, place }: Moment,
    ) -> Result<(), String> {
        let index = self.link_in_file(consumer, place.file())?;
        let link = self.consumers.get(index);
        let had_credit = link.credit().unwrap_or(0) > 0;
        let has_credit = credit > 0;
        if had_credit != has_credit {
            self.end_gap(link.queue, at);
        }

        self.consumers.get_mut(index).grant(credit, at, place);
        Ok(())
    }

    fn note_counters(&mut self, queue: &str, counters: Counters, Moment { at, place }: Moment) {
        let index = self.queues.index(queue, at);
        let queue = self.queues.get_mut(index);
        queue.readings.push(Reading {
            at,
            place,
            counters,
            unattended: queue.attached.is_empty(),
            totals_were_reset: self.brokers.has_ended(queue.broker),
        });
    }

    fn end_survey(&mut self) -> Result<(), String> {
        let Some(survey) = self.surveys.last_mut().filter(|survey| !survey.complete) else {
            return Err("the end of a survey that has not begun".to_owned());
        };
        survey.complete = true;
        Ok(())
    }

    /// Records that the running survey has found a message in `queue`.
    fn note_found(
        &mut self,
        message: MessageId,
        queue: &str,
        Moment { at, place }: Moment,
    ) -> Result<(), String> {
        if self.surveys.last().is_none_or(|survey| survey.complete) {
            return Err(format!(
                "message {message} is found while there is no survey"
            ));
        }

        let survey = self.surveys.len() as u32 - 1;
        let queue = self.queues.index(queue, at);
        self.audits.add_waiting(message, queue, place);
        self.found.push(Found {
            message,
            survey,
            place,
            queue,
        });
        Ok(())
    }

    fn attach_browser(
        &mut self,
        consumer: u32,
        queue: &str,
        Moment { at, place }: Moment,
    ) -> Result<(), String> {
        let browser = Browser {
            at,
            place,
            queue: self.queues.index(queue, at),
            file: place.file() as u32,
        };
        if self.consumers.find(consumer).is_some()
            || self.browsers.insert(consumer, browser).is_some()
        {
            return Err(format!(
                "browser {consumer} attaches again; link numbers must be unique"
            ));
        }
        Ok(())
    }

    /// Records each link whose unsent messages a graceful shutdown of `broker` may have released.
    ///
    /// Such messages return to their queue without the redelivered flag, and no client has seen
    /// them. The order checks need this record to excuse their late arrival.
    fn note_graceful_shutdown(&mut self, broker: u32, at: u64, is_requested: bool) {
        let previous_stop = self.brokers.last_end(broker);
        let unaware_ns = self.options.unaware_ns;
        // A request is recorded before the shutdown begins, so the broker needs some more time.
        let released_by = if is_requested {
            at.saturating_add(unaware_ns)
        } else {
            at
        };

        for (index, link) in self.consumers.all.iter().enumerate() {
            let queue = self.queues.get_mut(link.queue);
            if !Brokers::concerns(broker, queue.broker) {
                continue;
            }

            // If the queue spans brokers, the link may be on one that did not stop.
            let ended_at_previous_stop = link.attached_at < previous_stop && !queue.spans_brokers();
            let broker_knows_of_detach = link
                .detached
                .is_some_and(|end| end.answered || end.at.saturating_add(unaware_ns) < at);
            if ended_at_previous_stop || broker_knows_of_detach || !link.may_get_more() {
                continue;
            }

            queue.unread.push(Unread {
                consumer: index as u32,
                attached_at: link.attached_at,
                detached_at: at,
                released_by,
            });
        }
    }

    /// Records that the harness has damaged a message on purpose, which excuses its loss.
    fn mark_damaged(&mut self, message: MessageId, at: u64) -> Result<(), String> {
        let was_published = self.subscriptions.excuse(message);
        if was_published {
            return Ok(());
        }
        let Some(sent) = self.messages.sent_mut(message) else {
            return Err(format!(
                "message {message} is damaged, which has not been sent"
            ));
        };
        sent.damaged_at.get_or_insert(at);
        Ok(())
    }

    fn note_broker_change(&mut self, broker: u32, change: BrokerChange, at: u64) {
        self.end_gaps_of_broker(broker, at);
        if let BrokerChange::Exit(code @ (None | Some(0))) = change {
            // An exit that was only requested so far has no exit code.
            let is_requested = code.is_none();
            self.note_graceful_shutdown(broker, at, is_requested);
        }

        let is_up = change == BrokerChange::Start;
        self.totals.broker_ends += u64::from(!is_up);
        self.brokers.changed(broker, is_up, at);
    }

    /// Records the broker's answer to a send. A second answer may follow only `Unknown`, and means
    /// that the client has resent the message.
    fn note_answer(
        &mut self,
        message: MessageId,
        answer: Answer,
        at: u64,
        place: Place,
    ) -> Result<(), String> {
        let Some(sent) = self.messages.sent_mut(message) else {
            return Err(format!(
                "an answer for message {message}, which has not been sent"
            ));
        };

        if sent.answer_place.is_some() {
            if sent.answer != Answer::Unknown {
                return Err(format!("a second answer for message {message}"));
            }
            sent.is_resent = true;
        }

        if answer == Answer::Refused {
            self.queues.get_mut(sent.queue).refuses = true;
        }

        sent.answer = answer;
        sent.answer_at = at;
        sent.answer_place = place;

        match answer {
            // The reply to a transactional send does not mean that the message is stored.
            Answer::Confirmed if sent.in_tx() => {}
            Answer::Confirmed => self.totals.confirmed += 1,
            Answer::Refused => self.totals.refused += 1,
            Answer::Unknown | Answer::RolledBack => {}
        }
        Ok(())
    }

    /// Returns the index of a consumer's link. Fails if it is unknown or belongs to another file.
    fn link_in_file(&self, consumer: u32, file: usize) -> Result<u32, String> {
        let Some(index) = self.consumers.find(consumer) else {
            return Err(format!(
                "consumer {consumer} has neither attached nor received"
            ));
        };
        let other = self.consumers.get(index).file as usize;
        if other != file {
            return Err(format!(
                "consumer {consumer} is also in {}; link numbers must be unique",
                self.files[other].name
            ));
        }
        Ok(index)
    }

    fn attach(&mut self, consumer: u32, file: usize, queue: u32, at: u64, attached_at: u64) -> u32 {
        self.end_gap(queue, at);
        let index = self
            .consumers
            .add(consumer, file as u32, queue, attached_at);
        self.queues.get_mut(queue).attached.push(index);
        self.files[file].consumers.push(index);
        self.files[file].consumes = true;
        index
    }

    /// Ends a link, and records that its in-flight deliveries may have been released or lost.
    /// `orderly` means that the client closed the link and did not just lose it.
    fn detach(&mut self, index: u32, at: u64, orderly: bool) {
        let queue = self.consumers.get(index).queue;
        self.end_gap(queue, at);
        let link = self.consumers.get_mut(index);
        link.detached = Some(Detached {
            at,
            orderly,
            answered: false,
            answered_at: 0,
        });
        let queue = self.queues.get_mut(queue);
        queue.attached.retain(|other| *other != index);

        // If the broker died, the link ended with it. Otherwise the broker may notice the end only
        // later.
        let died = !queue.spans_brokers()
            && self.brokers.ended_between(
                queue.broker,
                link.attached_at,
                at + self.options.slack_ns,
            );
        let noticed_by = if died {
            at
        } else {
            at + self.options.unaware_ns
        };

        if orderly && link.may_get_more() {
            queue.unread.push(Unread {
                consumer: index,
                attached_at: link.attached_at,
                detached_at: at,
                released_by: noticed_by,
            });
        }
        if link.presettled && (!orderly || link.may_get_more()) {
            queue.presettled_lost.push(PresettledLoss {
                detached_at: at,
                noticed_by,
            });
        }
    }

    /// Records the reply to a detach, from a client that has read every delivery before it.
    fn confirm_detach_after_reading(
        &mut self,
        consumer: u32,
        file: usize,
        at: u64,
    ) -> Result<(), String> {
        let index = self.link_in_file(consumer, file)?;
        let link = self.consumers.get_mut(index);
        let Some(Detached {
            at: asked_at,
            orderly: true,
            answered,
            answered_at,
        }) = &mut link.detached
        else {
            return Err(format!(
                "an answer to consumer {consumer}, which has not requested a detach"
            ));
        };

        *answered = true;
        *answered_at = at;

        // Every delivery to the link is recorded, so none was released unread or lost.
        let queue = self.queues.get_mut(link.queue);
        queue.unread.retain(|unread| unread.consumer != index);
        queue
            .presettled_lost
            .retain(|loss| loss.detached_at != *asked_at);
        Ok(())
    }

    /// Records the reply to a detach. By then the broker has released the unread deliveries.
    fn confirm_detach(&mut self, consumer: u32, file: usize, at: u64) -> Result<(), String> {
        let index = self.link_in_file(consumer, file)?;
        let link = self.consumers.get_mut(index);
        let Some(detached) = link.detached.as_mut().filter(|detached| detached.orderly) else {
            return Err(format!(
                "an answer to consumer {consumer}, which has not requested a detach"
            ));
        };
        detached.answered = true;
        detached.answered_at = at;
        let queue = self.queues.get_mut(link.queue);
        if let Some(unread) = queue
            .unread
            .iter_mut()
            .rev()
            .find(|unread| unread.consumer == index)
        {
            unread.released_by = at;
        }
        Ok(())
    }

    fn receive(&mut self, message: MessageId, mut receipt: Receipt) {
        self.totals.received += 1;
        self.end_gap(receipt.queue, receipt.at);
        let link = self.consumers.get_mut(receipt.consumer);
        receipt.from = link.receive();
        if link.presettled {
            receipt.end = End::Acknowledged;
            receipt.end_at = receipt.at;
            receipt.end_place = receipt.place;
        }
        if message == MessageId::NONE {
            self.unreadable.push(Unreadable {
                place: receipt.place,
                is_intact: receipt.crc_ok,
                queue: receipt.queue,
            });
            return;
        }

        let index = self.messages.receive(message, receipt);
        self.note_arrival_order(message, &receipt, index);
    }

    /// Notes a delivery that follows a later message, or one of lower priority, on its link.
    fn note_arrival_order(&mut self, message: MessageId, receipt: &Receipt, index: u32) {
        let Some(sent) = self.messages.sent_mut(message) else {
            return;
        };
        if sent.in_tx() || sent.delayed {
            return;
        }

        let priority = sent.priority.min(9);
        let answer = sent.answer;
        let answer_at = sent.answer_at;
        let link = self.consumers.get_mut(receipt.consumer);
        if sent.persistent && answer == Answer::Confirmed && receipt.is_unflagged() {
            let ready_at = answer_at.saturating_add(self.options.slack_ns);
            if let Some(earlier) = link.lower_after(priority, ready_at) {
                self.inversions.push(OrderViolation {
                    message,
                    receipt: index,
                    earlier,
                });
            }
        }
        link.note_delivery(priority, receipt.from, index);

        let key = (
            receipt.consumer,
            message.producer,
            sent.queue,
            sent.priority,
        );
        let (highest_sequence, highest_receipt) =
            self.highest.entry(key).or_insert((message.sequence, index));
        if message.sequence > *highest_sequence {
            *highest_sequence = message.sequence;
            *highest_receipt = index;
        } else if message.sequence < *highest_sequence && receipt.is_unflagged() {
            self.disorders.push(OrderViolation {
                message,
                receipt: index,
                earlier: *highest_receipt,
            });
        }
    }

    /// Records how a delivery was settled, and returns its receipt unless the body was unreadable.
    fn note_settlement(
        &mut self,
        message: MessageId,
        consumer: u32,
        end: End,
        at: u64,
        place: Place,
    ) -> Result<Option<&mut Receipt>, String> {
        if message == MessageId::NONE {
            return Ok(None);
        }

        let index = self.consumers.find(consumer);
        let receipt = index.and_then(|index| {
            self.messages
                .newest(message, index, |receipt| receipt.end == End::Open)
        });
        let Some(receipt) = receipt else {
            return Err(format!(
                "consumer {consumer} settles message {message}, which it does not hold"
            ));
        };
        receipt.end = end;
        receipt.end_at = at;
        receipt.end_place = place;
        Ok(Some(receipt))
    }

    /// Records that a delivery was released, modified or rejected, possibly in a transaction.
    fn note_return(
        &mut self,
        message: MessageId,
        consumer: u32,
        end: End,
        tx: Option<u64>,
        at: u64,
        place: Place,
    ) -> Result<(), String> {
        let tx = tx.map(|tx| self.transactions.index(tx));
        if let Some(receipt) = self.note_settlement(message, consumer, end, at, place)? {
            receipt.returned_in = tx.unwrap_or(NONE);
        }
        Ok(())
    }

    fn confirm_ack(
        &mut self,
        message: MessageId,
        consumer: u32,
        at: u64,
        place: Place,
    ) -> Result<(), String> {
        if message == MessageId::NONE {
            return Ok(());
        }

        let index = self.consumers.find(consumer);
        let acknowledged = |receipt: &Receipt| {
            matches!(receipt.end, End::Acknowledged | End::AcknowledgedInTx)
                && !receipt.is_confirmed()
        };
        let receipt = index.and_then(|index| self.messages.newest(message, index, acknowledged));
        let Some(receipt) = receipt else {
            return Err(format!(
                "an answer to consumer {consumer}, which has not acknowledged message {message}"
            ));
        };
        receipt.confirm_at = at;
        receipt.confirm_place = place;
        self.totals.acknowledged_confirmed += u64::from(receipt.tx == NONE);
        Ok(())
    }

    /// Returns the time of the first quiet counter reading of any queue at or after `at`.
    pub(crate) fn quiet_after(&self, at: u64) -> Option<u64> {
        self.queues
            .all
            .iter()
            .filter_map(|queue| queue.quiet_after(at))
            .min()
    }

    /// Ends the period in which a queue has delivered nothing, and records it if it was long.
    fn end_gap(&mut self, queue: u32, now: u64) {
        self.queues.get_mut(queue).end_gap(
            now,
            self.options.stuck_ns,
            &self.consumers,
            &self.alive,
            &self.brokers,
        );
    }

    /// Ends the current delivery gap of every queue of a broker.
    fn end_gaps_of_broker(&mut self, broker: u32, now: u64) {
        for queue in 0..self.queues.all.len() as u32 {
            if Brokers::concerns(broker, self.queues.get(queue).broker) {
                self.end_gap(queue, now);
            }
        }
    }
}
