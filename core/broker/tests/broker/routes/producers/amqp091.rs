//! A producer on one AMQP 0-9-1 channel.

use super::{DUPLICATE_ID, Decision, Message, Outcome, Producer, RequestId};
use crate::amqp091::client::Rabbit;
use crate::world::World;
use packhorse_amqp091::{Frame, Method, Table, Value};
use packhorse_amqp091_client::{MAX_FRAME_BYTES, Publish};

pub(super) struct Sender {
    client: Rabbit,
    delay_ms: Option<i32>,
    /// The outcome of each request. A send's delivery tag is its index plus one.
    outcomes: Vec<Outcome>,
    is_transacted: bool,
}

impl Sender {
    pub(super) fn connect(world: &mut World, delay_ms: Option<i32>) -> Sender {
        Sender {
            client: Rabbit::connect(world),
            delay_ms,
            outcomes: Vec::new(),
            is_transacted: false,
        }
    }

    fn next_request(&mut self) -> RequestId {
        self.outcomes.push(Outcome::Pending);
        self.outcomes.len() as u64 - 1
    }

    fn on_method(&mut self, method: Method<'_>) {
        let latest = self.outcomes.len() as u64;
        let (tag, multiple, outcome) = match method {
            Method::Ack { tag, multiple } => (tag, multiple, Outcome::Confirmed),
            Method::Nack { tag, multiple, .. } => (tag, multiple, Outcome::Refused),
            Method::TxCommitOk | Method::TxRollbackOk => (latest, false, Outcome::Confirmed),
            Method::Close { text, .. } | Method::ChannelClose { text, .. } => {
                panic!("the broker closes the producer: {text}")
            }
            _ => return,
        };

        let end = tag as usize;
        let start = if multiple { 0 } else { end - 1 };
        for known in &mut self.outcomes[start..end] {
            if *known == Outcome::Pending {
                *known = outcome;
            }
        }
    }
}

impl Producer for Sender {
    fn send(&mut self, world: &mut World, address: &str, message: Message) -> RequestId {
        // A channel has either confirms or transactions.
        if self.outcomes.is_empty() && !self.is_transacted {
            self.client.write(world, "confirms");
        }

        let mut headers = Vec::new();
        if let Some(id) = message.duplicate_id() {
            Value::from(id.as_str()).put_entry(DUPLICATE_ID, &mut headers);
        }
        if let Some(delay_ms) = self.delay_ms {
            Value::I32(delay_ms).put_entry("x-delay", &mut headers);
        }

        let (exchange, key) = match address.strip_prefix("/exchanges/") {
            Some(path) => path.split_once('/').unwrap(),
            None => ("", address),
        };
        let body = message.body();
        let mut publish = Publish::persistent(exchange, key, &body);
        publish.properties.headers = Some(Table(&headers));

        self.client.publish(world, &publish);
        self.next_request()
    }

    fn outcome(&mut self, world: &mut World, request: RequestId) -> Outcome {
        let bytes = std::mem::take(&mut world.pipes[self.client.pipe].from_broker);
        let mut input = &bytes[..];
        while let Some((_, frame)) = Frame::decode(&mut input, MAX_FRAME_BYTES).unwrap() {
            if let Frame::Method(method) = frame {
                self.on_method(method);
            }
        }
        self.outcomes[request as usize]
    }

    fn begin(&mut self, world: &mut World) {
        self.client.expect(world, "transacted", "");
        self.is_transacted = true;
    }

    fn end(&mut self, world: &mut World, decision: Decision) -> RequestId {
        match decision {
            Decision::Commit => self.client.write(world, "commit"),
            Decision::Rollback => self.client.write(world, "rollback"),
        }
        self.next_request()
    }
}
