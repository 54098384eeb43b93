//! The broker's side of a transactional run: it reads, flushes and delivers, and is killed.

use super::{CLIENTS, HARNESS, ToBroker, ToClient, World};
use crate::transacted_reference::{Answer, Stage};
use packhorse_history::{BrokerChange, Event, XaVerb};

impl World {
    pub(super) fn broker_reads(&mut self, client: usize, most: usize) {
        for _ in 0..most {
            let one = &mut self.clients[client];
            let connection = one.connection;
            let queue = one.queue;
            let Some(message) = one.to_broker.pop_front() else {
                return;
            };

            let broker = &mut self.broker;
            match message {
                ToBroker::Begin(tx, branch) => broker.begin(connection, tx, branch),
                ToBroker::Send(None, to, id, persistent) => {
                    broker.enqueue(connection, to, id, persistent)
                }
                ToBroker::Send(Some(tx), to, id, persistent) => {
                    broker.send_in(connection, tx, to, id, persistent)
                }
                ToBroker::Ack(None, id) => broker.acknowledge(connection, queue, id),
                ToBroker::Ack(Some(tx), id) => broker.acknowledge_in(connection, tx, queue, id),
                ToBroker::Prepare(tx) => {
                    if !broker.prepare(connection, tx) {
                        one.to_client
                            .push_back(ToClient::NotThere(tx, XaVerb::Prepare));
                    }
                }
                ToBroker::Decide(tx, commit) => {
                    if !broker.decide(connection, tx, commit) && self.xids.contains_key(&tx) {
                        let answer = match broker.decided.get(&tx) {
                            Some(same) if *same == commit => {
                                ToClient::Answer(Answer::Decided(tx, commit))
                            }
                            _ => ToClient::NotThere(
                                tx,
                                if commit {
                                    XaVerb::Commit
                                } else {
                                    XaVerb::Rollback
                                },
                            ),
                        };
                        // While a decision waits for its flush, repeated requests get no reply.
                        if broker
                            .transactions
                            .get(&tx)
                            .is_none_or(|one| one.stage != Stage::OnItsWay)
                        {
                            one.to_client.push_back(answer);
                        }
                    }
                }
                ToBroker::Recover => one.to_client.push_back(ToClient::List(broker.prepared())),
            }
        }
    }

    pub(super) fn flush(&mut self) {
        for (connection, answer) in self.broker.flush() {
            let told = self
                .clients
                .iter_mut()
                .find(|client| client.connection == connection);
            if let Some(client) = told {
                client.to_client.push_back(ToClient::Answer(answer));
            }
        }
    }

    pub(super) fn deliver(&mut self, client: usize) -> bool {
        let one = &mut self.clients[client];
        if one.connection == 0 || one.credit == 0 {
            return false;
        }
        let Some((id, count)) = self.broker.dispatch(one.queue, one.connection) else {
            return false;
        };
        one.credit -= 1;
        one.to_client.push_back(ToClient::Delivery(id, count));
        true
    }

    pub(super) fn kill_broker(&mut self) {
        self.act(
            HARNESS,
            Event::Broker {
                change: BrokerChange::Kill,
            },
        );
        for client in 0..CLIENTS {
            self.lose(client);
        }
        self.broker.crash();
        self.now_us += 20_000;
        self.observe(
            HARNESS,
            Event::Broker {
                change: BrokerChange::Start,
            },
        );
    }
}
