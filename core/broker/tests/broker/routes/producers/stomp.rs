//! A STOMP producer that asks for receipts.

use super::{DUPLICATE_ID, Decision, Message, Outcome, Producer, RequestId};
use crate::world::{Stomp, World};
use packhorse_stomp::Command;

pub(super) struct Sender {
    client: Stomp,
    /// Further header lines for each message.
    headers: &'static str,
    /// The outcome of each request, by its receipt id.
    outcomes: Vec<Outcome>,
    is_in_transaction: bool,
}

impl Sender {
    pub(super) fn connect(world: &mut World, headers: &'static str) -> Sender {
        Sender {
            client: world.stomp(""),
            headers,
            outcomes: Vec::new(),
            is_in_transaction: false,
        }
    }

    fn next_request(&mut self) -> RequestId {
        self.outcomes.push(Outcome::Pending);
        self.outcomes.len() as u64 - 1
    }
}

impl Producer for Sender {
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId {
        let request = self.next_request();
        let mut head = format!("SEND\ndestination:{address}\npersistent:true\nreceipt:{request}\n");
        head += self.headers;
        if let Some(id) = message.duplicate_id() {
            head += &format!("{DUPLICATE_ID}:{id}\n");
        }
        if self.is_in_transaction {
            head += "transaction:t\n";
        }
        head += &format!("content-length:{}\n\n", message.length);

        let out = &mut world.pipes[self.client.pipe].to_broker;
        out.extend_from_slice(head.as_bytes());
        out.extend_from_slice(&message.body());
        out.push(0);
        request
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        for answer in self.client.exchange(world, "") {
            let Ok(receipt) = answer.get("receipt-id").parse::<usize>() else {
                panic!("a frame answers no request: {answer:?}");
            };
            self.outcomes[receipt] = match answer.frame.command() {
                Command::Receipt => Outcome::Confirmed,
                _ => Outcome::Refused,
            };
        }

        match self.outcomes[request as usize] {
            // An error may end the connection, and with it the later requests.
            Outcome::Pending if world.pipes[self.client.pipe].closed => Outcome::Refused,
            outcome => outcome,
        }
    }

    fn begin(&mut self, world: &mut World) {
        self.client.write(world, "BEGIN transaction:t");
        self.is_in_transaction = true;
    }

    fn end(&mut self, world: &mut World, decision: Decision) -> RequestId {
        let command = match decision {
            Decision::Commit => "COMMIT",
            Decision::Rollback => "ABORT",
        };
        let request = self.next_request();
        self.client
            .write(world, &format!("{command} transaction:t receipt:{request}"));
        self.is_in_transaction = false;
        request
    }
}
