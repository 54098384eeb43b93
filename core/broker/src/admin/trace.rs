//! Tells a trace who has sent a message, and whether it has found no queue.

use super::Executor;
use packhorse_access::Right;
use packhorse_content::id_spellings;
use packhorse_engine::command::{NewMessage, TraceQuery, TraceReply, UnroutableReport};
use packhorse_engine::context::ProducerConnection;
use packhorse_engine::mail::Principal;
use packhorse_engine::topology::UnroutableMessage;
use packhorse_model::{ProducerKey, ProducerRecord, QueueId, SortedSet};

/// Maximum unroutable messages in the reply of one shard.
const MAX_REPORTS: usize = 10;

impl Executor<'_> {
    pub(super) fn answer_trace(&self, user: &Principal, query: &TraceQuery) -> TraceReply {
        match query {
            TraceQuery::Producers(keys) => {
                let record = |key| self.cx.producers().get(key).map(ProducerRecord::decode);
                TraceReply::Producers(keys.iter().copied().map(record).collect())
            }
            TraceQuery::Unroutable(id) => TraceReply::Unroutable(self.find_unroutable(user, id)),
        }
    }

    /// Records the user who inserts messages into a queue, if that has retention.
    pub(super) fn record_inserter(
        &mut self,
        user: &Principal,
        queue: QueueId,
        messages: &[NewMessage],
    ) -> Option<ProducerKey> {
        if self.topology.policy(queue)?.retain_ms == 0 {
            return None;
        }

        let connection = ProducerConnection::http(messages.first()?.peer.clone());
        self.cx.record_producer(user, &connection)
    }

    fn find_unroutable(&self, user: &Principal, id: &str) -> Vec<UnroutableReport> {
        let spellings = id_spellings(id);
        let hashes = Vec::from_iter(spellings.iter().map(|id| Some(self.cx.hash_id(id))));
        let latest_first = self.topology.unroutable().latest_first();

        let matches: Vec<_> = latest_first
            .clone()
            .filter(|message| message.ids.iter().any(|id| hashes.contains(id)))
            .filter(|message| self.may_know_of(user, message))
            .take(MAX_REPORTS)
            .map(|message| self.unroutable_report(message, true))
            .collect();
        if !matches.is_empty() || !self.topology.unroutable().has_forgotten() {
            return matches;
        }

        // The message may be a forgotten one, and then probably went where others still go.
        let mut seen = SortedSet::new();
        latest_first
            .filter(|message| self.may_know_of(user, message))
            .filter(|message| seen.insert(&message.name))
            .take(MAX_REPORTS)
            .map(|message| self.unroutable_report(message, false))
            .collect()
    }

    fn may_know_of(&self, user: &Principal, message: &UnroutableMessage) -> bool {
        let name = message.guarded_name();
        self.cx.access.authorize(user, Right::Browse, &name).is_ok()
    }

    fn unroutable_report(&self, message: &UnroutableMessage, has_id: bool) -> UnroutableReport {
        let producer = match &message.producer {
            Some((user, connection)) if has_id => Some(self.cx.describe_producer(user, connection)),
            _ => None,
        };
        UnroutableReport {
            name: message.name.clone(),
            routing_key: message.is_exchange.then(|| message.routing_key.clone()),
            at_ms: message.at_ms,
            has_id,
            producer,
        }
    }
}
