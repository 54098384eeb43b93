//! Purges that a node of an older release asks for.
//!
//! Such a call does not say which messages it means. Its caller answers the client once its session
//! with this node has ended, and the call can still arrive after that. So this node limits the purge
//! itself:
//!
//! 1. It counts its own messages.
//! 2. It calls the caller back. A response over the same session proves that the caller was still
//!    waiting at the time of the count.
//! 3. It purges only what it has counted.

use super::broadcast::{Call, QueueAnswer, QueueCall};
use bytes::Bytes;
use packhorse_engine::context::Context;
use packhorse_engine::gather;
use packhorse_engine::mail::{CallError, Caller};
use packhorse_model::SortedMap;

#[derive(Default)]
pub(super) struct UncountedPurges {
    /// By the token of the call that each waits for.
    waiting: SortedMap<u64, Waiting>,
}

struct Waiting {
    caller: Caller,
    /// Becomes [`Call::PurgeCounted`] with this node's count.
    purge: QueueCall,
}

/// A purge that may now be carried out.
pub(super) struct CountedPurge {
    pub(super) caller: Caller,
    pub(super) purge: QueueCall,
}

impl UncountedPurges {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn contains(&self, token: u64) -> bool {
        self.waiting.contains_key(&token)
    }

    pub(super) fn begin(&mut self, cx: &mut Context, token: u64, caller: Caller, purge: QueueCall) {
        let own = cx.storage.broker_id();
        gather::send(cx, token, own, &purge.as_count());
        self.waiting.insert(token, Waiting { caller, purge });
    }

    /// Takes the next step of a purge, and returns the purge after the last. If a step has failed,
    /// the purge is refused.
    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        token: u64,
        result: &Result<Bytes, CallError>,
    ) -> Option<CountedPurge> {
        let Waiting { caller, mut purge } = self.waiting.remove(&token)?;
        let answer = gather::decode::<QueueCall>(result);

        match (purge.call, answer) {
            (Call::Purge, Some(QueueAnswer::Counts(own))) => {
                let next_sequence = own.next_sequence.unwrap_or(0);
                purge.call = Call::PurgeCounted { next_sequence };

                gather::send(cx, token, caller.node, &purge.as_count());
                self.waiting.insert(token, Waiting { caller, purge });
                None
            }
            (Call::PurgeCounted { .. }, Some(_)) if has_same_session(cx, caller) => {
                Some(CountedPurge { caller, purge })
            }
            _ => {
                cx.respond(caller, Vec::new());
                None
            }
        }
    }
}

/// Returns whether calls to the caller go over the session that its own call came over. A relay's
/// session does not count, because it can outlast the caller's.
fn has_same_session(cx: &Context, caller: Caller) -> bool {
    let member = cx.members.others.get(&caller.node);
    let Some(path) = member.and_then(|member| member.path) else {
        return false;
    };

    path.relay.is_none() && caller.session == Some(path.session)
}
