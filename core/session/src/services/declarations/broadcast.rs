//! One call about a queue to every node, and the sum of the responses.

use super::find;
use super::request::Request;
use crate::links::Broker;
use packhorse_engine::mail::{QueueCounts, Service};
use packhorse_lane::wire::Wire;
use packhorse_model::BrokerId;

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

#[derive(Default)]
pub(super) struct Broadcast {
    pub(super) call: Call,
    pub(super) counts: QueueCounts,
    pub(super) is_refused: bool,
    /// The nodes whose counts are missing.
    pub(super) silent: Vec<BrokerId>,
    outstanding: usize,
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
        let name = &request.name;
        let others = broker.cx.members.others.keys().copied();
        let nodes = Vec::from_iter(others.chain([broker.env().id]));
        let timeout_ms = match call {
            Call::Count | Call::CountUsers | Call::CountRivals | Call::NoteConsumer => {
                COUNT_TIMEOUT_MS
            }
            Call::FindOwner => OWNER_TIMEOUT_MS,
            Call::Purge | Call::Delete { .. } => CHANGE_TIMEOUT_MS,
        };
        let generation = find(broker, name).and_then(|queue| broker.topology.generation(queue));
        let mut payload = ((name.clone(), call), generation).encode();
        request.intent.put_trailing(&mut payload);

        *self = Broadcast {
            call,
            counts: self.counts,
            outstanding: nodes.len(),
            ..Broadcast::default()
        };
        for node in nodes {
            broker
                .cx
                .call(node, Service::Declarations, id, timeout_ms, payload.clone());
        }
    }

    /// Takes in a node's response, which is empty for a refusal. Returns whether it was the last.
    pub(super) fn on_response(&mut self, from: BrokerId, payload: Option<&[u8]>) -> bool {
        // An older release also refuses a call that it does not know.
        let is_change = matches!(self.call, Call::Purge | Call::Delete { .. });
        self.is_refused |= is_change && payload.is_some_and(<[u8]>::is_empty);
        match payload.and_then(QueueCounts::from_response) {
            Some(counts) => self.counts.add(counts),
            None => self.silent.push(from),
        }

        self.outstanding -= 1;
        self.outstanding == 0
    }
}
