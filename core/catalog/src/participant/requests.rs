//! What services wait for, from the request to its one decision.

use super::proposer::{Draft, Origin};
use crate::{Catalog, Command, Condition, Outcome};
use packhorse_model::{SortedMap, SortedSet};
use std::fmt;

/// How long a client's request waits for the log.
pub const REQUEST_TIMEOUT_MS: u64 = 10_000;

/// Identifies a request within a run. Ids ascend.
pub type RequestId = u64;

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The change is in force here, and on every other node that is current.
    Acknowledged {
        /// The names of the members that have not reported it in force.
        behind: Vec<String>,
    },
    /// This condition did not hold. The changes that explain it are in force here.
    Rejected(Condition),
    /// The log has given no answer. The client may try again.
    Unavailable(Unavailable),
}

/// Why the log has given no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// The command was withdrawn, and will never apply.
    NotSent,
    /// The command may have applied, or may still apply.
    OutcomeUnknown,
    /// There is no log until all nodes have been upgraded. The command will never apply.
    Upgrading,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unavailable::NotSent => {
                "this node cannot reach a majority of its cluster, or its database, so nothing was changed; \
                 try again later or on another node"
            }
            Unavailable::OutcomeUnknown => {
                "the cluster has not confirmed the change in time, so its outcome is unknown; try again later"
            }
            Unavailable::Upgrading => {
                "the cluster is being upgraded, so nothing was changed; try again when all nodes run the new release"
            }
        })
    }
}

#[derive(Debug)]
struct Queued {
    command: Command,
    was_sent: bool,
}

/// A request that waits until `version` is in force here and `position` is acknowledged.
#[derive(Debug)]
pub(super) struct Wait {
    pub(super) version: u64,
    pub(super) position: u64,
    pub(super) purpose: Purpose,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Accepted,
    Rejected(Condition),
    /// An answer that relies on a record.
    Read,
    /// Like `Read`, but an outage ends the wait for other nodes.
    Barrier,
}

impl Wait {
    /// Returns a wait for the catalog as it is now.
    pub(super) fn new(catalog: &Catalog, purpose: Purpose) -> Wait {
        Wait {
            version: catalog.mark().version,
            position: catalog.state().last_change(),
            purpose,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    last_id: RequestId,
    /// The commands that the log has yet to apply.
    queued: SortedMap<RequestId, Queued>,
    /// The queued commands that have no deadline.
    registrations: SortedSet<RequestId>,
    /// The barriers that wait for earlier registrations, and for own records up to this number.
    barriers: SortedMap<RequestId, u64>,
    waits: SortedMap<RequestId, Wait>,
    /// The timeout is fixed, so the deadlines ascend with the ids.
    deadlines: SortedMap<RequestId, u64>,
    decisions: Vec<(RequestId, Decision)>,
}

impl Requests {
    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.barriers.len() + self.waits.len()
    }

    /// Returns a new id. The request times out if it has a start time.
    pub(super) fn next_id(&mut self, start_ms: Option<u64>) -> RequestId {
        self.last_id += 1;
        if let Some(start_ms) = start_ms {
            self.deadlines
                .insert(self.last_id, start_ms + REQUEST_TIMEOUT_MS);
        }
        self.last_id
    }

    pub(super) fn add_command(&mut self, command: Command, start_ms: Option<u64>) -> RequestId {
        let id = self.next_id(start_ms);
        self.queued.insert(
            id,
            Queued {
                command,
                was_sent: false,
            },
        );
        if start_ms.is_none() {
            self.registrations.insert(id);
        }
        id
    }

    pub(super) fn add_wait(&mut self, wait: Wait, now_ms: u64) -> RequestId {
        let id = self.next_id(Some(now_ms));
        self.waits.insert(id, wait);
        id
    }

    pub(super) fn add_barrier(&mut self, catalog: &Catalog, now_ms: u64) -> RequestId {
        let id = self.next_id(Some(now_ms));
        self.barriers.insert(id, catalog.own.last_number());
        id
    }

    /// Returns the first queued command after the request `after`.
    pub(super) fn next_command(&self, after: RequestId) -> Option<(RequestId, &Command)> {
        let (id, queued) = self.queued.range(after + 1..).next()?;
        Some((*id, &queued.command))
    }

    pub(super) fn propose(&mut self, draft: &mut Draft) {
        for (&id, queued) in self.queued.iter_mut() {
            if !draft.add(Origin::Request(id), &queued.command) {
                return;
            }
            queued.was_sent = true;
        }
    }

    pub(super) fn on_outcome(&mut self, id: RequestId, outcome: Outcome, catalog: &Catalog) {
        let Some(queued) = self.queued.get(&id) else {
            return;
        };
        let purpose = match outcome {
            Outcome::Accepted => Purpose::Accepted,
            Outcome::Rejected(index) => {
                Purpose::Rejected(queued.command.conditions[index as usize].clone())
            }
        };
        self.on_applied(id, Wait::new(catalog, purpose));
    }

    pub(super) fn on_applied(&mut self, id: RequestId, wait: Wait) {
        self.queued.remove(&id);
        self.registrations.remove(&id);
        self.waits.insert(id, wait);
    }

    /// Lets the barriers go on that follow no pending registration. In an outage, all go on.
    pub(super) fn advance_barriers(&mut self, catalog: &Catalog, is_outage: bool) {
        let is_free = |id: &RequestId, own_number: &u64| {
            let follows_command = self.registrations.first().is_some_and(|first| first < id);
            let follows_own = catalog
                .own
                .oldest_pending()
                .is_some_and(|first| first <= *own_number);
            is_outage || !(follows_command || follows_own)
        };

        while let Some((id, _)) = self.barriers.pop_first_if(is_free) {
            self.waits.insert(id, Wait::new(catalog, Purpose::Barrier));
        }
    }

    /// Ends the waits for which `decide` has a decision.
    pub(super) fn finish_waits(&mut self, decide: impl Fn(&Wait) -> Option<Decision>) {
        let done = Vec::from_iter(
            self.waits
                .iter()
                .filter_map(|(&id, wait)| Some((id, decide(wait)?))),
        );
        for (id, decision) in done {
            self.finish(id, decision);
        }
    }

    pub(super) fn time_out(&mut self, now_ms: u64) {
        while let Some((id, _)) = self.deadlines.pop_first_if(|_, at_ms| *at_ms <= now_ms) {
            let why = if self.is_unsent(id) {
                Unavailable::NotSent
            } else {
                Unavailable::OutcomeUnknown
            };
            self.finish(id, Decision::Unavailable(why));
        }
    }

    /// Fails the clients' commands that were not sent.
    pub(super) fn refuse_commands(&mut self, why: Unavailable) {
        for id in Vec::from_iter(self.deadlines.keys().copied()) {
            if self.is_unsent(id) {
                self.finish(id, Decision::Unavailable(why));
            }
        }
    }

    /// Fails the clients' commands that went to a log which the node has left. Registrations are
    /// proposed again.
    pub(super) fn leave_log(&mut self) {
        for id in Vec::from_iter(self.deadlines.keys().copied()) {
            let was_sent = self.queued.get(&id).is_some_and(|queued| queued.was_sent);
            let relies_on_log = self
                .waits
                .get(&id)
                .is_some_and(|wait| wait.position > 0 && wait.purpose == Purpose::Accepted);
            if was_sent || relies_on_log {
                self.finish(id, Decision::Unavailable(Unavailable::OutcomeUnknown));
            }
        }
    }

    pub(super) fn is_queued(&self, id: RequestId) -> bool {
        self.queued.contains_key(&id)
    }

    fn is_unsent(&self, id: RequestId) -> bool {
        self.queued.get(&id).is_some_and(|queued| !queued.was_sent)
    }

    fn finish(&mut self, id: RequestId, decision: Decision) {
        self.queued.remove(&id);
        self.barriers.remove(&id);
        self.waits.remove(&id);
        self.deadlines.remove(&id);
        self.decisions.push((id, decision));
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.values().next().copied()
    }

    pub(super) fn take_decisions(&mut self) -> Vec<(RequestId, Decision)> {
        std::mem::take(&mut self.decisions)
    }
}
