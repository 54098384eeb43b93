//! A producer on one AMQP 1.0 link.

use super::{DUPLICATE_ID, Decision, Message, Outcome, Producer, RequestId};
use crate::coordinator::{answer, controlled, declare};
use crate::world::{C, Msg, World};
use packhorse_amqp10::codec::{
    Attach, Discharge, Role, Source, Target, ValueWriter, put_descriptor, put_null, put_string,
};
use packhorse_amqp10::transaction::Request;

const PROPERTIES: u64 = 0x73;
const APPLICATION_PROPERTIES: u64 = 0x74;

pub(super) struct Sender {
    client: C,
    link: usize,
    control: usize,
    /// Empty outside a transaction.
    txn: Vec<u8>,
    /// The link and the token of each request.
    requests: Vec<(usize, u64)>,
}

impl Sender {
    pub(super) fn connect(world: &mut World, address: Option<&str>) -> Sender {
        let name = format!("producer-{}", world.pipes.len());
        let (client, control) = controlled(world, &name);

        let target = Target {
            address,
            ..Target::default()
        };
        let attach = Attach {
            name: "sender",
            role: Role::Sender,
            source: Some(Source::default()),
            target: Some(target.into()),
            ..Attach::default()
        };
        let link = world[client].attach(0, &attach);
        world.run();

        Sender {
            client,
            link,
            control,
            txn: Vec::new(),
            requests: Vec::new(),
        }
    }

    fn record(&mut self, link: usize, token: u64) -> RequestId {
        self.requests.push((link, token));
        self.requests.len() as u64 - 1
    }
}

impl Producer for Sender {
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId {
        let bytes = encode(address, message);
        let token = world[self.client].send_in(&self.txn, self.link, bytes, false);
        self.record(self.link, token)
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        let (link, token) = self.requests[request as usize];
        match answer(world, self.client, link, token).as_str() {
            "nothing" => Outcome::Pending,
            "accepted" => Outcome::Confirmed,
            _ => Outcome::Refused,
        }
    }

    fn begin(&mut self, world: &mut World) {
        self.txn = declare(world, self.client, self.control);
    }

    fn end(&mut self, world: &mut World, decision: Decision) -> RequestId {
        let txn = std::mem::take(&mut self.txn);
        let discharge = Discharge {
            txn_id: &txn,
            fail: decision == Decision::Rollback,
        };
        let token = world[self.client].request(self.control, &Request::Discharge(discharge));
        self.record(self.control, token)
    }
}

pub(super) fn encode(address: &str, message: Message) -> Vec<u8> {
    let mut sections = Vec::new();
    put_descriptor(&mut sections, PROPERTIES);
    ValueWriter::list(&mut sections, |fields| {
        // `to` follows the message id and the user id.
        put_null(fields.next());
        put_null(fields.next());
        put_string(fields.next(), address);
    });

    if let Some(id) = message.duplicate_id() {
        put_descriptor(&mut sections, APPLICATION_PROPERTIES);
        ValueWriter::map(&mut sections, |map| {
            put_string(map.next(), DUPLICATE_ID);
            put_string(map.next(), &id);
        });
    }

    Msg::new(message.number)
        .durable(true)
        .length(message.length)
        .sections(&sections)
        .bytes()
}
