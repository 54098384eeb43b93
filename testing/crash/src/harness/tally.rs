//! Statistics from the histories of a run: how much was in flight at each kill, and how much work there was to check.

use super::roles::ONCE;
use packhorse_history::{Event, HistoryError, Source, XaVerb};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

/// Minimum number of unconfirmed sends for a kill to count.
pub const UNCONFIRMED_LEAST: u64 = 200;
/// Minimum number of unacknowledged deliveries for a kill to count.
pub const UNACKNOWLEDGED_LEAST: u64 = 200;

/// The broker keeps a longer body in a file of its own.
const LARGE_BYTES: u32 = 1 << 20;

/// What was in flight at one kill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InFlight {
    /// Unconfirmed sends on links that are not pre-settled.
    pub unconfirmed: u64,
    /// Unsettled deliveries, plus unconfirmed acknowledgements on links that ask for confirms.
    pub unacknowledged: u64,
    /// Transactions whose prepare, commit or rollback awaits its reply.
    pub deciding: u64,
    /// Branches that their managers know to be prepared and have not decided.
    pub in_doubt: u64,
}

impl InFlight {
    /// Returns whether enough was in flight for the kill to count.
    pub fn counts(&self) -> bool {
        self.unconfirmed >= UNCONFIRMED_LEAST && self.unacknowledged >= UNACKNOWLEDGED_LEAST
    }
}

/// The statistics of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// What was in flight at each kill, in order.
    pub kills: Vec<InFlight>,
    /// Persistent messages that were confirmed. Those sent in a transaction are confirmed by its commit.
    pub confirmed_persistent: u64,
    /// Persistent messages of more than 1 MiB that were confirmed outside transactions.
    pub confirmed_large: u64,
    /// Deliveries flagged as redelivered.
    pub redelivered: u64,
    /// Local transactions whose commit was confirmed, including by a later status query.
    pub committed: u64,
    /// Commits and rollbacks of branches that succeeded.
    pub decided: u64,
}

/// The state of a producing link while its history is read.
#[derive(Default)]
struct Sender {
    open: u64,
    answered: bool,
    volatile: HashSet<u64>,
    large: HashSet<u64>,
    /// Messages that were unconfirmed when a connection was lost. They may be sent again.
    lost: HashSet<u64>,
    at_kills: Vec<(usize, u64)>,
}

impl Sender {
    /// Takes a message out of flight, unless the loss of its connection has already done so.
    fn answer(&mut self, sequence: u64) {
        if !self.lost.remove(&sequence) {
            self.open = self.open.saturating_sub(1);
        }
    }
}

/// The state of a consuming link while its history is read.
#[derive(Default)]
struct Receiver {
    open: u64,
    asked: u64,
    answered: bool,
    at_kills: Vec<(usize, u64, u64)>,
}

/// The state of the links while one history is read.
#[derive(Default)]
struct Links {
    senders: BTreeMap<u32, Sender>,
    receivers: BTreeMap<u32, Receiver>,
}

impl Links {
    /// Remembers what is in flight on each link at this kill.
    fn at_kill(&mut self, kill: usize) {
        for sender in self.senders.values_mut() {
            if sender.open > 0 {
                sender.at_kills.push((kill, sender.open));
            }
        }
        for receiver in self.receivers.values_mut() {
            if receiver.open + receiver.asked > 0 {
                receiver
                    .at_kills
                    .push((kill, receiver.open, receiver.asked));
            }
        }
    }

    fn sender(&mut self, producer: u32) -> &mut Sender {
        self.senders.entry(producer).or_default()
    }

    fn receiver(&mut self, consumer: u32) -> &mut Receiver {
        self.receivers.entry(consumer).or_default()
    }

    fn apply_to_senders(&mut self, event: &Event<'_>, tally: &mut Tally) {
        match *event {
            Event::Send {
                message,
                persistent,
                size_bytes,
                queue,
                tx,
                ..
            } => {
                let sender = self.sender(message.producer);
                // Pre-settled messages never get an answer, and those of a transaction count with its commit.
                if queue != ONCE && tx.is_none() {
                    sender.open += 1;
                }

                if !persistent || tx.is_some() {
                    sender.volatile.insert(message.sequence);
                } else if size_bytes > LARGE_BYTES {
                    sender.large.insert(message.sequence);
                }
            }
            Event::SentOk { message } => {
                let sender = self.sender(message.producer);
                sender.answer(message.sequence);
                sender.answered = true;

                if !sender.volatile.remove(&message.sequence) {
                    tally.confirmed_persistent += 1;
                }
                if sender.large.remove(&message.sequence) {
                    tally.confirmed_large += 1;
                }
            }
            Event::SentRejected { message, .. } => {
                self.sender(message.producer).answer(message.sequence)
            }
            Event::SentUnknown { message } => {
                let sender = self.sender(message.producer);
                sender.answer(message.sequence);
                sender.lost.insert(message.sequence);
            }
            _ => {}
        }
    }

    fn apply_to_receivers(&mut self, event: &Event<'_>, tally: &mut Tally) {
        match *event {
            Event::Recv {
                consumer,
                redelivered,
                ..
            } => {
                self.receiver(consumer).open += 1;
                tally.redelivered += u64::from(redelivered);
            }
            Event::Ack {
                consumer,
                confirmed,
                ..
            } => {
                let receiver = self.receiver(consumer);
                if confirmed {
                    receiver.asked = receiver.asked.saturating_sub(1);
                    receiver.answered = true;
                } else {
                    receiver.open = receiver.open.saturating_sub(1);
                    receiver.asked += 1;
                }
            }
            Event::Release { consumer, .. }
            | Event::Reject { consumer, .. }
            | Event::Modified { consumer, .. } => {
                let receiver = self.receiver(consumer);
                receiver.open = receiver.open.saturating_sub(1);
            }
            Event::Detach { consumer, .. } => {
                let receiver = self.receiver(consumer);
                receiver.open = 0;
                receiver.asked = 0;
            }
            _ => {}
        }
    }

    /// Adds what was in flight at each kill. Waiting for an answer counts only on links that ever got one.
    fn add_in_flight(self, kills: &mut [InFlight]) {
        for sender in self.senders.into_values().filter(|sender| sender.answered) {
            for (kill, open) in sender.at_kills {
                kills[kill].unconfirmed += open;
            }
        }

        for receiver in self.receivers.into_values() {
            for (kill, open, asked) in receiver.at_kills {
                kills[kill].unacknowledged += open;
                if receiver.answered {
                    kills[kill].unacknowledged += asked;
                }
            }
        }
    }
}

/// The state of the transactions while one history is read.
#[derive(Default)]
struct Transactions {
    /// Number of persistent messages sent in each transaction.
    sent: HashMap<u64, u64>,
    /// The transaction number of each XID.
    branches: HashMap<String, u64>,
    /// Local transactions whose commit awaits its reply on this connection. The next field has the same for branches.
    committing: HashSet<u64>,
    asked: HashSet<String>,
    in_doubt: HashSet<String>,
    at_kills: Vec<(usize, u64, u64)>,
}

impl Transactions {
    /// Applies an event if it concerns transactions. Returns the number of persistent messages that it confirms.
    fn take(&mut self, event: &Event<'_>, tally: &mut Tally) -> u64 {
        match *event {
            Event::TxBegin {
                tx, xid: Some(xid), ..
            } => {
                self.branches.insert(xid.to_owned(), tx);
            }
            Event::Send {
                persistent: true,
                tx: Some(tx),
                ..
            } => *self.sent.entry(tx).or_default() += 1,
            Event::CommitSent { tx } => {
                self.committing.insert(tx);
            }
            Event::CommitUnknown { tx } => {
                self.committing.remove(&tx);
            }
            Event::RollbackOk { tx } => {
                self.committing.remove(&tx);
                self.sent.remove(&tx);
            }
            Event::CommitOk { tx } => {
                self.committing.remove(&tx);
                tally.committed += 1;
                return self.sent.remove(&tx).unwrap_or(0);
            }
            Event::Xa {
                verb: XaVerb::Prepare | XaVerb::Commit | XaVerb::Rollback,
                xid,
                code: None,
            } => {
                self.asked.insert(xid.to_owned());
            }
            Event::Xa {
                verb: XaVerb::Prepare,
                xid,
                code: Some(code),
            } => {
                self.asked.remove(xid);
                if code == 0 {
                    self.in_doubt.insert(xid.to_owned());
                }
            }
            Event::Xa {
                verb: verb @ (XaVerb::Commit | XaVerb::Rollback),
                xid,
                code: Some(code),
            } => {
                self.asked.remove(xid);
                if code == 0 {
                    self.in_doubt.remove(xid);
                    tally.decided += 1;
                    let sent = self.branches.get(xid).and_then(|tx| self.sent.remove(tx));
                    return sent.filter(|_| verb == XaVerb::Commit).unwrap_or(0);
                }
            }
            // The connection is gone, so pending requests will get no reply.
            Event::Detach { .. } => self.asked.clear(),
            _ => {}
        }
        0
    }

    fn at_kill(&mut self, kill: usize) {
        let deciding = (self.committing.len() + self.asked.len()) as u64;
        // Exclude branches with a pending request, which the broker may already have decided.
        let in_doubt = self.in_doubt.difference(&self.asked).count() as u64;
        self.at_kills.push((kill, deciding, in_doubt));
    }
}

impl Tally {
    /// Computes the statistics from history files. `kills` are the times of the kills, in ascending order.
    pub fn of<'a>(
        files: impl IntoIterator<Item = &'a Path>,
        kills: &[u64],
    ) -> Result<Tally, String> {
        let mut tally = Tally {
            kills: vec![InFlight::default(); kills.len()],
            ..Tally::default()
        };
        for path in files {
            let name = path.display().to_string();
            let file = File::open(path).map_err(|error| format!("{name}: {error}"))?;
            tally
                .add(name, BufReader::with_capacity(1 << 16, file), kills)
                .map_err(|error| error.to_string())?;
        }
        Ok(tally)
    }

    /// Adds the statistics of one history.
    fn add(
        &mut self,
        name: String,
        reader: impl std::io::BufRead,
        kills: &[u64],
    ) -> Result<(), HistoryError> {
        let Some(mut source) = Source::open(name, reader)? else {
            return Ok(());
        };

        let mut links = Links::default();
        let mut transactions = Transactions::default();
        let mut next_kill = 0;
        while source.advance()? {
            while next_kill < kills.len() && source.at_ns() > kills[next_kill] {
                links.at_kill(next_kill);
                transactions.at_kill(next_kill);
                next_kill += 1;
            }

            let event = source.event()?;
            self.confirmed_persistent += transactions.take(&event, self);
            links.apply_to_senders(&event, self);
            links.apply_to_receivers(&event, self);
        }

        links.add_in_flight(&mut self.kills);
        for (kill, deciding, in_doubt) in transactions.at_kills {
            self.kills[kill].deciding += deciding;
            self.kills[kill].in_doubt += in_doubt;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_history::{Header, JsonlWriter, MessageId};

    fn history(events: &[(u64, Event<'_>)]) -> Vec<u8> {
        let header = Header {
            run: 1,
            process: "p".into(),
            pid: 1,
            incarnation: 0,
            clock: "c".into(),
            mono_ns: 0,
            wall_ns: 0,
        };

        let mut writer = JsonlWriter::new(Vec::new(), &header).unwrap();
        for (at, event) in events.iter() {
            writer.put(*at, event).unwrap();
        }
        writer.into_inner().unwrap()
    }

    fn tally(events: &[(u64, Event<'_>)], kills: &[u64]) -> Tally {
        let mut tally = Tally {
            kills: vec![InFlight::default(); kills.len()],
            ..Tally::default()
        };
        tally.add("p".into(), &history(events)[..], kills).unwrap();
        tally
    }

    fn send(producer: u32, sequence: u64, persistent: bool) -> Event<'static> {
        let message = MessageId::new(producer, sequence);
        let queue = "q";
        let size_bytes = 16;
        let crc = 0;
        Event::Send {
            message,
            queue,
            size_bytes,
            crc,
            persistent,
            ttl_ms: 0,
            delay_ms: 0,
            priority: 4,
            tx: None,
        }
    }

    #[test]
    fn sends_are_in_flight_until_confirmed_or_their_connection_is_lost() {
        let id = |sequence| MessageId::new(1, sequence);
        let events = [
            (10, send(1, 0, true)),
            (11, send(1, 1, false)),
            (12, send(1, 2, true)),
            (20, Event::SentOk { message: id(0) }),
            (21, Event::SentOk { message: id(1) }),
            (30, Event::SentUnknown { message: id(2) }),
            // A link that never gets a confirm is pre-settled, so its sends do not count as unconfirmed.
            (31, send(2, 0, true)),
            // Message 2 is resent and confirmed, which must not take message 3 out of flight.
            (32, send(1, 3, true)),
            (33, Event::SentOk { message: id(2) }),
            (50, Event::Tick),
        ];
        let tally = tally(&events, &[5, 15, 25, 40]);
        let unconfirmed: Vec<u64> = tally.kills.iter().map(|kill| kill.unconfirmed).collect();
        assert_eq!(unconfirmed, [0, 3, 1, 1]);
        assert_eq!(tally.confirmed_persistent, 2);
    }

    #[test]
    fn deliveries_are_in_flight_until_settled_or_on_confirming_links_until_confirmed() {
        let recv = |consumer, sequence, redelivered| Event::Recv {
            message: MessageId::new(1, sequence),
            consumer,
            queue: "q",
            delivery_count: redelivered,
            redelivered: redelivered > 0,
            crc_ok: true,
            tx: None,
        };

        let ack = |consumer, sequence, confirmed| Event::Ack {
            message: MessageId::new(1, sequence),
            consumer,
            confirmed,
            tx: None,
        };
        let events = [
            (10, recv(1, 0, 0)),
            (10, recv(1, 1, 1)),
            (10, recv(2, 2, 0)),
            (10, recv(2, 3, 0)),
            (20, ack(1, 0, false)),
            (20, ack(2, 2, false)),
            (30, ack(1, 0, true)),
            (
                40,
                Event::Release {
                    message: MessageId::new(1, 1),
                    consumer: 1,
                    tx: None,
                },
            ),
            (
                50,
                Event::Detach {
                    consumer: 2,
                    orderly: false,
                    confirmed: false,
                },
            ),
            (60, Event::Tick),
        ];
        let tally = tally(&events, &[15, 25, 35, 45, 55]);
        let unacknowledged: Vec<u64> = tally.kills.iter().map(|kill| kill.unacknowledged).collect();
        assert_eq!(unacknowledged, [4, 3, 2, 1, 0]);
        assert_eq!(tally.redelivered, 1);
    }

    #[test]
    fn transactions_are_in_flight_from_request_to_reply_and_in_doubt_until_decided() {
        let xa = |verb, code| Event::Xa {
            verb,
            xid: "1:aa:bb",
            code,
        };
        let begin = |tx, xid| Event::TxBegin {
            tx,
            xid,
            broker: None,
        };

        let Event::Send {
            message,
            queue,
            size_bytes,
            crc,
            ..
        } = send(1, 0, true)
        else {
            unreachable!()
        };

        let sent = |sequence, persistent, tx| Event::Send {
            message: MessageId {
                sequence,
                ..message
            },
            queue,
            size_bytes,
            crc,
            persistent,
            ttl_ms: 0,
            delay_ms: 0,
            priority: 4,
            tx: Some(tx),
        };

        let gone = Event::Detach {
            consumer: 1,
            orderly: false,
            confirmed: false,
        };
        let events = [
            (10, begin(1, None)),
            (11, sent(0, true, 1)),
            (12, sent(1, false, 1)),
            (20, Event::CommitSent { tx: 1 }),
            (30, Event::CommitUnknown { tx: 1 }),
            (40, Event::CommitOk { tx: 1 }),
            (50, begin(2, Some("1:aa:bb"))),
            (51, sent(2, true, 2)),
            (60, xa(XaVerb::Prepare, None)),
            (70, xa(XaVerb::Prepare, Some(0))),
            (80, xa(XaVerb::Commit, None)),
            (90, gone),
            (100, xa(XaVerb::Commit, None)),
            (101, xa(XaVerb::Commit, Some(0))),
            (110, begin(3, None)),
            (111, sent(3, true, 3)),
            (120, Event::RollbackOk { tx: 3 }),
            (130, Event::Tick),
        ];

        let tally = tally(&events, &[15, 25, 35, 65, 75, 85, 95, 105]);
        let seen: Vec<(u64, u64)> = tally
            .kills
            .iter()
            .map(|kill| (kill.deciding, kill.in_doubt))
            .collect();
        assert_eq!(
            seen,
            [
                (0, 0),
                (1, 0),
                (0, 0),
                (1, 0),
                (0, 1),
                (1, 0),
                (0, 1),
                (0, 0)
            ]
        );
        assert_eq!(tally.confirmed_persistent, 2);
        assert_eq!(tally.committed, 1);
        assert_eq!(tally.decided, 1);
    }

    #[test]
    fn a_kill_counts_from_two_hundred_on_both_sides() {
        let at = |unconfirmed, unacknowledged| {
            InFlight {
                unconfirmed,
                unacknowledged,
                ..InFlight::default()
            }
            .counts()
        };
        assert!(at(200, 200) && !at(199, 5_000) && !at(5_000, 199));
    }
}
