//! An OpenWire producer that asks for a response to each send.

use super::{DUPLICATE_ID, Decision, Message, Outcome, Producer, RequestId};
use crate::openwire::client::{self, Jms, OK, PENDING, local, txn};
use crate::world::World;
use packhorse_openwire::{MapWriter, Primitive, TransactionId, TransactionOperation};

pub(super) struct Sender {
    client: Jms,
    transaction: Option<TransactionId<'static>>,
}

impl Sender {
    pub(super) fn connect(world: &mut World) -> Sender {
        let client_id = format!("producer-{}", world.pipes.len());
        Sender {
            client: Jms::connect(world, client_id.leak()),
            transaction: None,
        }
    }
}

impl Producer for Sender {
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId {
        let body = message.body();
        let properties = message.duplicate_id().map(|id| {
            let mut map = Vec::new();
            MapWriter::new(&mut map).put(DUPLICATE_ID, Primitive::String(id.as_str().into()));
            map
        });

        let mut command = client::message(address, message.number as i64);
        command.content = Some(&body);
        command.marshalled_properties = properties.as_deref();
        command.transaction_id = self.transaction;
        self.client.request(world, command) as RequestId
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        match self.client.result(world, request as i32) {
            PENDING => Outcome::Pending,
            OK => Outcome::Confirmed,
            _ => Outcome::Refused,
        }
    }

    fn begin(&mut self, world: &mut World) {
        // The time is an id that no earlier transaction has, even before a restart.
        self.transaction = local(world.now.wall_ms);
        self.client
            .ok(world, txn(TransactionOperation::Begin, self.transaction));
    }

    fn end(&mut self, world: &mut World, decision: Decision) -> RequestId {
        let operation = match decision {
            Decision::Commit => TransactionOperation::CommitOnePhase,
            Decision::Rollback => TransactionOperation::Rollback,
        };
        self.client
            .request(world, txn(operation, self.transaction.take())) as RequestId
    }
}
