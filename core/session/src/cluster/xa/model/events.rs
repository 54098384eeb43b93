//! What can happen in the model, and when.

use super::state::{Call, Node, State};
use super::{Client, Cluster, index};
use crate::cluster::xa::wire::Standing;

/// Searches are named by their index at the node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Event {
    /// The client sends a start and its work.
    Start,
    /// The client ends work that the node has dropped.
    EndDroppedWork,
    Vote,
    /// A call is served, and its response arrives.
    Ask {
        search: usize,
        to: usize,
    },
    /// A search decides, with or without a flush of the node's start records before that.
    Advance {
        search: usize,
        is_flushed: bool,
    },
    Fault(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The node crashes and restarts. Its last writes may have become durable.
    Crash { is_flushed: bool },
    /// The node loses the client's connections.
    Disconnect,
    /// A `failover:` client gives up its connection, and the node does not notice.
    FailOver,
    /// An earlier call arrives, perhaps for the second time, and its response is lost.
    LateCall(Call),
    /// The node has too many requests, and refuses a start without a search.
    RefuseStart,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FaultKind {
    Crash,
    LostConnection,
    LateCall,
    Overload,
}

impl Fault {
    pub(super) fn kind(self) -> FaultKind {
        match self {
            Fault::Crash { .. } => FaultKind::Crash,
            Fault::Disconnect | Fault::FailOver => FaultKind::LostConnection,
            Fault::LateCall(_) => FaultKind::LateCall,
            Fault::RefuseStart => FaultKind::Overload,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Action {
    pub(super) node: usize,
    pub(super) event: Event,
    /// The node that looks at its start records knows which others have restarted.
    pub(super) knows_restarts: bool,
}

impl Cluster {
    pub(super) fn client_events(&self, state: &State, own: usize, events: &mut Vec<Event>) {
        let node = &state.nodes[own];
        if node.unreported_work > 0 {
            events.push(Event::EndDroppedWork);
        }
        if node.is_busy() || state.has_voted || state.connected_to.is_some_and(|to| to != own) {
            return;
        }

        let is_waiting = state.nodes.iter().any(Node::has_waiting_client);
        if state.starts_left > 0 && (!is_waiting || self.client == Client::ConcurrentAtomikos) {
            events.push(Event::Start);
            events.push(Event::Fault(Fault::RefuseStart));
        }
        if state.ended_work > 0 && !is_waiting {
            events.push(Event::Vote);
        }
    }

    pub(super) fn search_events(&self, state: &State, own: usize, events: &mut Vec<Event>) {
        for (search, pending) in state.nodes[own].searches.iter().enumerate() {
            for to in pending.search.missing(&self.views[own]).map(index) {
                events.push(Event::Ask { search, to });
            }

            events.push(Event::Advance {
                search,
                is_flushed: false,
            });
            if pending.search.is_storing {
                events.push(Event::Advance {
                    search,
                    is_flushed: true,
                });
            }
        }

        for call in state.sent_calls.iter().filter(|call| call.to == own) {
            events.push(Event::Fault(Fault::LateCall(*call)));
        }
    }

    /// Adds the crashes and lost connections that make a difference to the node.
    pub(super) fn loss_events(&self, state: &State, own: usize, events: &mut Vec<Event>) {
        let node = &state.nodes[own];
        let has_unflushed = node.start_records != node.flushed_start_records;
        let has_connection = node.has_waiting_client()
            || node.is_starting()
            || node.branch.standing() == Standing::Open;

        if has_connection || has_unflushed || node.start_records[own].is_some() {
            events.push(Event::Fault(Fault::Crash { is_flushed: false }));
        }
        if has_unflushed {
            events.push(Event::Fault(Fault::Crash { is_flushed: true }));
        }
        if has_connection {
            events.push(Event::Fault(Fault::Disconnect));
        }
        if state.connected_to == Some(own) && !state.is_finished {
            events.push(Event::Fault(Fault::FailOver));
        }
    }
}
