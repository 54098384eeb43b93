//! Connects the sessions of the Rust client to a simulated broker, on one thread.

use crate::support::{SEED, SHARDS};
use packhorse_client_core::session::{
    AckMode, Address, Config, ConsumerOptions, Error, LinkKey, Machine, Notice, Origin, Outgoing,
    ProducerOptions,
};
use packhorse_client_core::{Body, BodySection, Draft, Limits, Login, MessageView};
use packhorse_sim::{Interest, Standalone};
use std::task::Poll;

const DELIVERY_LIMIT: u32 = 10;
const TIMEOUT_MS: u64 = 10_000;
/// One command runs at a time, so all can have the same ticket.
const TICKET: u64 = 1;

/// An application with one connection. Each call blocks in virtual time, and panics if it hangs.
pub(crate) struct Application {
    client: Machine,
    broker: Standalone,
    connection: u64,
    now_ms: u64,
}

impl Application {
    pub(crate) fn connect_to_new_broker() -> Application {
        let mut broker = Standalone::new(SEED, SHARDS, DELIVERY_LIMIT);
        broker.start(0);
        let connection = broker.accept(0);

        let mut client = Machine::new(Config::new([1; 16]));
        client.connect(Login::Anonymous, None, 0);

        let mut application = Application {
            client,
            broker,
            connection,
            now_ms: 0,
        };
        application.until(Machine::is_online);
        application
    }

    /// Sends each text, and waits for its confirm.
    pub(crate) fn send(&mut self, queue: &str, texts: &[&str]) {
        let session = self.call(|client| client.open_session(AckMode::Auto, TICKET));
        let producer = self.call(|client| {
            client.open_producer(
                session,
                Address::queue(queue),
                ProducerOptions::new(),
                TICKET,
            )
        });

        for text in texts {
            let mut message = Outgoing::default();
            Draft::new(Body::Data(text.as_bytes())).encode(&mut message.head);
            self.block_on(|client| client.poll_send(producer, &mut message, TICKET));
            self.await_reply();
        }
    }

    pub(crate) fn transacted_consumer(&mut self, queue: &str) -> LinkKey {
        let session = self.call(|client| client.open_session(AckMode::Transacted, TICKET));
        let origin = Origin::Consume(Address::queue(queue));
        self.call(|client| client.open_consumer(session, origin, ConsumerOptions::new(), TICKET))
    }

    pub(crate) fn receive(&mut self, consumer: LinkKey) -> String {
        let delivery = self.block_on(|client| client.poll_receive(consumer));
        let message = MessageView::parse(&delivery.bytes, &Limits::default()).unwrap();
        let Some(BodySection::Data(body)) = message.body().next() else {
            panic!("the body is not the data section that was sent");
        };
        String::from_utf8_lossy(body).into_owned()
    }

    pub(crate) fn commit(&mut self, consumer: LinkKey) {
        self.call(|client| client.commit(consumer.session(), TICKET));
    }

    pub(crate) fn rollback(&mut self, consumer: LinkKey) {
        self.call(|client| client.rollback(consumer.session(), TICKET));
    }

    /// Starts a command, and waits until it has succeeded.
    fn call<T>(&mut self, command: impl FnOnce(&mut Machine) -> Result<T, Error>) -> T {
        let value = command(&mut self.client).unwrap();
        self.await_reply();
        value
    }

    fn await_reply(&mut self) {
        self.block_on(|client| {
            while let Some(notice) = client.next_notice() {
                if let Notice::Done(_, reply) = notice {
                    return Poll::Ready(reply);
                }
            }
            Poll::Pending
        });
    }

    fn until(&mut self, condition: impl Fn(&Machine) -> bool) {
        self.block_on(|client| {
            if condition(client) {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        });
    }

    fn block_on<T>(&mut self, mut poll: impl FnMut(&mut Machine) -> Poll<Result<T, Error>>) -> T {
        for _ in 0..TIMEOUT_MS {
            if let Poll::Ready(result) = poll(&mut self.client) {
                return result.unwrap();
            }
            self.tick();
        }
        panic!("deadlock: the call has not returned after {TIMEOUT_MS} ms");
    }

    /// Lets a millisecond pass, and carries the bytes of both directions.
    fn tick(&mut self) {
        self.now_ms += 1;
        let now_us = self.now_ms * 1_000;
        self.client.advance(self.now_ms).unwrap();

        let mut output = Vec::new();
        if self.broker.interest(self.connection) == Interest::Reading {
            self.client.take_output(&mut output);
        }
        if output.is_empty() {
            self.broker.turn(now_us);
        } else {
            self.broker.receive(self.connection, &output, now_us);
        }

        self.broker.write(self.connection, |bytes| {
            self.client.read(bytes, self.now_ms).unwrap();
            bytes.len()
        });
    }
}
