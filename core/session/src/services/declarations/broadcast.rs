//! One call about a queue to every node, and the sum of the responses.

use super::find;
use super::request::Request;
use crate::links::Broker;
use bytes::Bytes;
use packhorse_engine::gather::{self, Gather, Nodes};
use packhorse_engine::mail::{CallError, QueueCounts, RemovalIntent, Service};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueName};

const COUNT_TIMEOUT_MS: u64 = 5_000;
const CHANGE_TIMEOUT_MS: u64 = 600_000;
const OWNER_TIMEOUT_MS: u64 = 1_000;

packhorse_lane::wire_enum! {
    /// What a task asks of every node.
    #[derive(Copy, Default)]
    pub(super) enum Call {
        #[default]
        0 => Count,
        1 => Purge,
        /// Deletes a single broker's queue. Without `force`, this fails if a message or a consumer
        /// has arrived since they were counted.
        2 => Delete { force: bool },
        /// As `Count`. A client that is touching the queue counts as a consumer.
        3 => CountUsers,
        /// Counts one consumer if the connection that owns the exclusive queue is open.
        4 => FindOwner,
        /// Announces that an auto-delete queue has had a consumer.
        5 => NoteConsumer,
        /// As `Count`. A consumer counts from its admission on, before its link is open.
        6 => CountRivals,
    }
}

/// A [`Call`] about one generation of a queue.
struct QueueCall {
    name: QueueName,
    call: Call,
    generation: Option<u64>,
    intent: RemovalIntent,
}

#[derive(Debug)]
enum QueueAnswer {
    Counts(QueueCounts),
    /// An older release also refuses a call that it does not know.
    Refused,
}

impl gather::Call for QueueCall {
    const SERVICE: Service = Service::Declarations;
    type Answer = QueueAnswer;

    fn timeout_ms(&self) -> u64 {
        match self.call {
            Call::Count | Call::CountUsers | Call::CountRivals | Call::NoteConsumer => {
                COUNT_TIMEOUT_MS
            }
            Call::FindOwner => OWNER_TIMEOUT_MS,
            Call::Purge | Call::Delete { .. } => CHANGE_TIMEOUT_MS,
        }
    }

    fn payload(&self) -> Vec<u8> {
        let mut payload = ((self.name.clone(), self.call), self.generation).encode();
        self.intent.put_trailing(&mut payload);
        payload
    }

    fn decode_answer(payload: &[u8]) -> Option<QueueAnswer> {
        if payload.is_empty() {
            return Some(QueueAnswer::Refused);
        }
        QueueCounts::from_response(payload).map(QueueAnswer::Counts)
    }
}

#[derive(Default)]
pub(super) struct Broadcast {
    pub(super) call: Call,
    pub(super) counts: QueueCounts,
    pub(super) is_refused: bool,
    /// The nodes whose counts are missing.
    pub(super) silent: Vec<BrokerId>,
    calls: Gather<QueueCall>,
}

impl Broadcast {
    /// Sends a call to every node, including this one. The responses add to the earlier counts.
    pub(super) fn begin(
        &mut self,
        broker: &mut Broker<'_>,
        id: u64,
        request: &Request,
        call: Call,
    ) {
        let queue = find(broker, &request.name);
        let queue_call = QueueCall {
            name: request.name.clone(),
            call,
            generation: queue.and_then(|queue| broker.topology.generation(queue)),
            intent: request.intent.clone(),
        };

        *self = Broadcast {
            call,
            counts: self.counts,
            calls: Gather::begin(broker.cx, id, Nodes::All, &queue_call),
            ..Broadcast::default()
        };
    }

    /// Takes in a node's response. Returns whether it was the last.
    pub(super) fn on_response(
        &mut self,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) -> bool {
        let Some(gathered) = self.calls.collect(from, result) else {
            return false;
        };

        self.silent = gathered.missing;
        for (node, answer) in gathered.answers {
            match answer {
                QueueAnswer::Counts(counts) => self.counts.add(counts),
                QueueAnswer::Refused => {
                    self.is_refused |= matches!(self.call, Call::Purge | Call::Delete { .. });
                    self.silent.push(node);
                }
            }
        }
        true
    }
}
