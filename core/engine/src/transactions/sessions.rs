//! The registry's table of client sessions, which tells a client the outcome of a commit whose
//! reply was lost.

use crate::context::Context;
use crate::mail::{Body, CoordinatorInput, LinksMail, REGISTRY, TransactionsMail, TxnAnswer};
use packhorse_model::{BrokerId, SortedMap};
use packhorse_txn::{ReplyTo, SessionEffect, SessionInput, Sessions, SessionsConfig, TxStatus};

/// A client's query for the outcome of a commit. The answer waits until the session's other
/// connections are closed, because the commit could still arrive on one of them.
#[derive(Debug)]
struct Query {
    /// Shards that have not yet closed those connections.
    pending_shards: u16,
    /// The outcome, once the session table has reported it.
    status: Option<TxStatus>,
}

#[derive(Debug)]
pub(super) struct ClientSessions {
    table: Sessions,
    queries: SortedMap<ReplyTo, Query>,
}

impl ClientSessions {
    pub(super) fn new(broker: BrokerId) -> ClientSessions {
        ClientSessions {
            table: Sessions::new(SessionsConfig::new(broker)),
            queries: SortedMap::new(),
        }
    }

    pub(super) fn open_queries(&self) -> usize {
        self.queries.len()
    }

    /// Handles an input on the registry, and forwards it there from any other shard.
    pub(super) fn handle(&mut self, cx: &mut Context, input: SessionInput) {
        if cx.shard() != REGISTRY {
            return cx.outbox.send(
                REGISTRY,
                Body::Transactions(TransactionsMail::Session(input)),
            );
        }

        let mut effects = Vec::new();
        self.table.handle(input, cx.broker_ms(), &mut effects);
        for effect in effects {
            match effect {
                SessionEffect::Admitted { txn, granted } => cx
                    .outbox
                    .tell_coordinator(CoordinatorInput::Admitted { txn, granted }),
                SessionEffect::CloseOthers { session, but } => {
                    self.queries.insert(
                        but,
                        Query {
                            pending_shards: cx.config.shards,
                            status: None,
                        },
                    );
                    cx.outbox
                        .send_to_all(|| Body::Links(LinksMail::CloseOthers { session, but }));
                }
                SessionEffect::Status { to, status } => {
                    let query = self.queries.entry(to).or_insert(Query {
                        pending_shards: 0,
                        status: None,
                    });
                    query.status = Some(status);
                    self.answer_if_complete(cx, to);
                }
            }
        }
    }

    /// Records that one more shard has closed the other connections of the session that asked.
    pub(super) fn on_others_closed(&mut self, cx: &mut Context, to: ReplyTo) {
        let Some(query) = self.queries.get_mut(&to) else {
            return;
        };
        query.pending_shards = query.pending_shards.saturating_sub(1);
        self.answer_if_complete(cx, to);
    }

    fn answer_if_complete(&mut self, cx: &mut Context, to: ReplyTo) {
        if let Some(&Query {
            pending_shards: 0,
            status: Some(status),
        }) = self.queries.get(&to)
        {
            self.queries.remove(&to);
            cx.outbox.answer_txn(TxnAnswer::Status { to, status });
        }
    }
}
