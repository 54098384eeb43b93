//! The sources of messages, behind one interface.

mod amqp091;
mod amqp10;
mod openwire;
mod stomp;

use super::route::{Route, Source};
use crate::world::World;
use packhorse_broker::{Command, NewMessage, Reply};
use std::collections::BTreeMap;

const DUPLICATE_ID: &str = "_AMQ_DUPL_ID";

/// A persistent message, whose body follows from its number and its length.
#[derive(Clone, Copy)]
pub(super) struct Message {
    pub(super) number: u64,
    pub(super) length: usize,
    pub(super) has_duplicate_id: bool,
}

impl Message {
    fn body(self) -> Vec<u8> {
        crate::world::body(self.number, self.length)
    }

    fn duplicate_id(self) -> Option<String> {
        self.has_duplicate_id.then(|| format!("id-{}", self.number))
    }
}

/// Identifies a send, a commit or a rollback among those of its producer.
pub(super) type RequestId = u64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Pending,
    Confirmed,
    Refused,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Decision {
    Commit,
    Rollback,
}

pub(super) trait Producer {
    /// Sends a message without running the world.
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId;

    /// Returns the broker's answer so far. The world must be at rest.
    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome;

    /// Begins a transaction for the sends that follow.
    fn begin(&mut self, _world: &mut World) {
        panic!("this source has no transactions");
    }

    /// Ends the transaction without running the world.
    fn end(&mut self, _world: &mut World, _decision: Decision) -> RequestId {
        panic!("this source has no transactions");
    }
}

/// Connects the producer of a route to the world's next shard.
pub(super) fn connect(world: &mut World, route: Route) -> Box<dyn Producer> {
    const TWICE: &str = "AMQ_SCHEDULED_PERIOD:100\nAMQ_SCHEDULED_REPEAT:1\n";

    match route.source {
        Source::Amqp10 => Box::new(amqp10::Sender::connect(world, Some(route.address()))),
        Source::Amqp10Relay => Box::new(amqp10::Sender::connect(world, None)),
        Source::Amqp091 | Source::DeadLetters => Box::new(amqp091::Sender::connect(world, None)),
        Source::DelayedExchange => Box::new(amqp091::Sender::connect(world, Some(100))),
        Source::Stomp => Box::new(stomp::Sender::connect(world, "")),
        Source::Schedule => Box::new(stomp::Sender::connect(world, TWICE)),
        Source::OpenWire => Box::new(openwire::Sender::connect(world)),
        Source::Http => Box::new(Http {
            shard: world.next_shard(),
            replies: BTreeMap::new(),
        }),
        Source::Outbox => Box::new(Outbox),
    }
}

/// Gives the command that is behind `POST /api/v1/addresses/{name}/messages`.
struct Http {
    shard: usize,
    replies: BTreeMap<RequestId, Reply>,
}

impl Producer for Http {
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId {
        let message = NewMessage::new(amqp10::encode(address, message), 0).unwrap();
        let publish = Command::Publish {
            to: address.into(),
            message: Box::new(message),
        };
        world.command(self.shard, publish)
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        if let Some(reply) = world.reply(request) {
            self.replies.insert(request, reply);
        }

        match self.replies.get(&request) {
            None => Outcome::Pending,
            Some(Reply::Messages(_)) => Outcome::Confirmed,
            Some(_) => Outcome::Refused,
        }
    }
}

/// Inserts rows into the store's outbox. A row counts as confirmed unless it has an error.
struct Outbox;

impl Producer for Outbox {
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId {
        world
            .outbox()
            .insert(address, amqp10::encode(address, message))
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        if world.outbox().is_refused(request) {
            Outcome::Refused
        } else {
            Outcome::Confirmed
        }
    }
}
