//! The clients' side of a transactional run, including the XA transaction manager.

use super::{MANAGER, NAMES, TRANSACTORS, ToBroker, ToClient, Wait, World};
use crate::story::{begin, commit, commit_ok, commit_unknown, rollback_ok};
use crate::transacted_reference::{Answer, QUEUES};
use packhorse_history::{Event, MessageId, XaVerb};

impl World {
    /// Breaks the connection, which loses everything in flight in both directions.
    pub(super) fn cut(&mut self, client: usize) {
        let connection = self.clients[client].connection;
        if connection != 0 {
            self.broker.cut(connection);
            self.lose(client);
        }
    }

    pub(super) fn lose(&mut self, client: usize) {
        let one = &mut self.clients[client];
        let connection = one.connection;
        let tx = one.tx;
        let wait = one.wait;
        one.to_broker.clear();
        one.to_client.clear();
        one.holds.clear();
        (one.connection, one.tx, one.wait) = (0, 0, Wait::Nothing);
        if connection == 0 {
            return;
        }
        self.observe(
            client,
            Event::Detach {
                consumer: connection,
                orderly: false,
                confirmed: false,
            },
        );
        if wait == Wait::Commit && client < TRANSACTORS {
            self.observe(client, commit_unknown(tx));
            self.unknown.push((client, tx));
        }
    }

    pub(super) fn kill(&mut self, client: usize) {
        if self.clients[client].connection != 0 {
            self.broker.cut(self.clients[client].connection);
        }
        self.now_us += 1_000;
        let next = self.client(client, self.clients[client].incarnation + 1);
        let mut killed = std::mem::replace(&mut self.clients[client], next);
        // Do not flush: observations since the last action are lost with the process.
        let bytes = std::mem::take(killed.writer.get_mut());
        self.finished
            .push((format!("client-{client}-{}", killed.incarnation), bytes));
        self.unknown.retain(|(of, _)| *of != client);
    }

    pub(super) fn work(&mut self, client: usize) {
        if self.clients[client].connection == 0 {
            return self.connect(client);
        }

        let most = self.below(4);
        self.read(client, most);
        if self.clients[client].connection == 0 || self.clients[client].wait != Wait::Nothing {
            return;
        }

        if self.clients[client].granted < 5 {
            let consumer = self.clients[client].connection;
            self.act(
                client,
                Event::Credit {
                    consumer,
                    credit: 12,
                },
            );
            let one = &mut self.clients[client];
            let unread = one
                .to_client
                .iter()
                .filter(|one| matches!(one, ToClient::Delivery(..)))
                .count() as u32;
            (one.granted, one.credit) = (12, 12 - unread);
        }

        let plain = client > MANAGER;
        if !plain && self.clients[client].tx == 0 {
            return self.begin(client);
        }
        let tx = (!plain).then_some(self.clients[client].tx);

        match self.below(10) {
            0..=3 => self.send(client, tx),
            4..=7 if !self.clients[client].holds.is_empty() => {
                let at = self.below(self.clients[client].holds.len());
                let message = self.clients[client].holds.remove(at);
                let consumer = self.clients[client].connection;
                self.act(
                    client,
                    Event::Ack {
                        message,
                        consumer,
                        confirmed: false,
                        tx,
                    },
                );
                self.clients[client]
                    .to_broker
                    .push_back(ToBroker::Ack(tx, message));
            }
            8 | 9 if client == MANAGER => {
                self.xa(client, XaVerb::Prepare, self.clients[client].tx, None);
                let one = &mut self.clients[client];
                one.wait = Wait::Prepare;
                one.to_broker.push_back(ToBroker::Prepare(one.tx));
            }
            8 | 9 if !plain => {
                let ok = !self.one_in(3);
                let tx = self.clients[client].tx;
                if ok {
                    self.act(client, commit(tx));
                }
                let one = &mut self.clients[client];
                one.wait = if ok { Wait::Commit } else { Wait::Rollback };
                one.to_broker.push_back(ToBroker::Decide(tx, ok));
            }
            _ => {}
        }
    }

    pub(super) fn connect(&mut self, client: usize) {
        let consumer = self.next_connection;
        let queue = self.below(QUEUES);
        self.next_connection += 1;
        let attach = Event::Attach {
            consumer,
            queue: NAMES[queue],
            presettled: false,
            filtered: false,
        };
        self.act(client, attach);

        let one = &mut self.clients[client];
        (one.connection, one.queue, one.granted, one.credit) = (consumer, queue, 0, 0);

        // Sometimes query the outcome of an unanswered commit. The broker first completes pending
        // commits.
        while let Some(at) = self.unknown.iter().position(|(of, _)| *of == client) {
            let (_, tx) = self.unknown.remove(at);
            if self.one_in(2) {
                self.flush();
                let committed = self.broker.decided.get(&tx) == Some(&true);
                self.observe(
                    client,
                    if committed {
                        commit_ok(tx)
                    } else {
                        rollback_ok(tx)
                    },
                );
            }
        }

        if client == MANAGER {
            self.act(
                client,
                Event::RecoverList {
                    xids: None,
                    broker: None,
                },
            );
            self.clients[client].wait = Wait::List;
            self.clients[client].to_broker.push_back(ToBroker::Recover);
        }
    }

    pub(super) fn begin(&mut self, client: usize) {
        let tx = self.next_tx;
        self.next_tx += 1;
        self.clients[client].tx = tx;
        if client == MANAGER {
            let xid = format!("1:{tx:x}:");
            self.act(
                client,
                Event::TxBegin {
                    tx,
                    xid: Some(&xid),
                    broker: None,
                },
            );
            self.xids.insert(tx, xid);
        } else {
            self.act(client, begin(tx));
        }
        self.clients[client]
            .to_broker
            .push_back(ToBroker::Begin(tx, client == MANAGER));
    }

    fn send(&mut self, client: usize, tx: Option<u64>) {
        let message = MessageId::new(self.clients[client].connection, self.next_sequence);
        self.next_sequence += 1;
        let queue = self.below(QUEUES);
        let persistent = !self.one_in(6);
        let send = Event::Send {
            message,
            queue: NAMES[queue],
            size_bytes: 1,
            crc: 1,
            persistent,
            ttl_ms: 0,
            delay_ms: 0,
            priority: 4,
            tx,
        };
        self.act(client, send);
        self.clients[client]
            .to_broker
            .push_back(ToBroker::Send(tx, queue, message, persistent));
    }

    pub(super) fn read(&mut self, client: usize, most: usize) {
        for _ in 0..most {
            let one = &mut self.clients[client];
            let consumer = one.connection;
            let queue = one.queue;
            let Some(message) = one.to_client.pop_front() else {
                return;
            };

            match message {
                ToClient::Delivery(message, delivery_count) => {
                    one.granted = one.granted.saturating_sub(1);
                    one.holds.push(message);
                    let redelivered = delivery_count > 0;
                    let queue = NAMES[queue];
                    let crc_ok = true;
                    let tx = None;
                    let recv = Event::Recv {
                        message,
                        consumer,
                        queue,
                        delivery_count,
                        redelivered,
                        crc_ok,
                        tx,
                    };
                    self.observe(client, recv);
                }
                ToClient::Answer(Answer::Confirmed(message)) => {
                    self.observe(client, Event::SentOk { message })
                }
                ToClient::Answer(Answer::Acknowledged(message)) => {
                    self.observe(
                        client,
                        Event::Ack {
                            message,
                            consumer,
                            confirmed: true,
                            tx: None,
                        },
                    );
                }
                ToClient::Answer(Answer::Decided(tx, committed)) if self.xids.contains_key(&tx) => {
                    let verb = if committed {
                        XaVerb::Commit
                    } else {
                        XaVerb::Rollback
                    };
                    self.xa(client, verb, tx, Some(0));
                    self.decided(client, tx);
                }
                ToClient::Answer(Answer::Decided(tx, committed)) => {
                    self.observe(
                        client,
                        if committed {
                            commit_ok(tx)
                        } else {
                            rollback_ok(tx)
                        },
                    );
                    (self.clients[client].tx, self.clients[client].wait) = (0, Wait::Nothing);
                }
                ToClient::Answer(Answer::Prepared(tx)) => {
                    self.xa(client, XaVerb::Prepare, tx, Some(0));
                    self.clients[client]
                        .writer
                        .flush()
                        .expect("a vector takes everything");
                    self.in_doubt.insert(tx);

                    // Log the decision before sending it. Sometimes the manager disconnects instead
                    // and leaves the branch in doubt.
                    let commit = !self.one_in(3);
                    self.log.insert(tx, commit);
                    if self.one_in(3) {
                        self.cut(client)
                    } else {
                        self.decide(client, tx, commit)
                    }
                }
                ToClient::NotThere(gone, verb) => {
                    self.xa(client, verb, gone, Some(-4));
                    self.decided(client, gone);
                }
                ToClient::List(listed) => {
                    let xids: Vec<&str> = listed.iter().map(|tx| self.xids[tx].as_str()).collect();
                    let xids = xids.join(" ");
                    self.observe(
                        client,
                        Event::RecoverList {
                            xids: Some(&xids),
                            broker: None,
                        },
                    );
                    self.clients[client].wait = Wait::Nothing;

                    // Leave some branches in doubt until a later recovery.
                    for tx in listed {
                        if !self.one_in(4) {
                            let commit = self.log.get(&tx).copied().unwrap_or(false);
                            self.decide(client, tx, commit);
                        }
                    }
                }
            }
        }
    }

    pub(super) fn decide(&mut self, client: usize, tx: u64, commit: bool) {
        self.xa(
            client,
            if commit {
                XaVerb::Commit
            } else {
                XaVerb::Rollback
            },
            tx,
            None,
        );
        self.in_doubt.remove(&tx);
        let one = &mut self.clients[client];
        if one.tx == tx {
            one.wait = Wait::Commit;
        }
        one.to_broker.push_back(ToBroker::Decide(tx, commit));
    }

    fn decided(&mut self, client: usize, tx: u64) {
        let one = &mut self.clients[client];
        if one.tx == tx {
            (one.tx, one.wait) = (0, Wait::Nothing);
        }
    }
}
