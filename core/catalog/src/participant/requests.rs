//! What services wait for, from the request to its one decision.

use super::proposer::{Draft, Origin};
use crate::{Catalog, Command, Condition, Key, Kind, Operation, Outcome, State, fence};
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use std::fmt;

/// How long a client's request waits for the log.
pub const REQUEST_TIMEOUT_MS: u64 = 10_000;

/// The index of the condition that [`fence::guard`] puts before a command's own.
const FENCED: u32 = 0;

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
    /// The command may have applied, or may apply until its node is fenced.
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

/// An answer that relies on a record which a late command may still change.
#[derive(Debug)]
struct Read {
    key: Key,
    /// The condition that the record is as the caller has seen it.
    seen: Condition,
    position: u64,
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

    /// Returns the wait of an answer that relies on the changes up to `position`.
    pub(super) fn read(catalog: &Catalog, position: u64) -> Wait {
        Wait {
            position,
            ..Wait::new(catalog, Purpose::Read)
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    last_id: RequestId,
    /// The log has answered this node since the requests up to this one were made.
    last_probed: RequestId,
    /// The commands that the log has yet to apply.
    queued: SortedMap<RequestId, Queued>,
    /// The queued commands that have no deadline.
    registrations: SortedSet<RequestId>,
    /// The barriers that wait for earlier registrations, and for own records up to this number.
    barriers: SortedMap<RequestId, u64>,
    reads: SortedMap<RequestId, Read>,
    waits: SortedMap<RequestId, Wait>,
    /// When the requests that can time out were made. Ascending, like the ids.
    start_times: SortedMap<RequestId, u64>,
    decisions: Vec<(RequestId, Decision)>,
    /// The time limit of a request. A new value also applies to the requests that are waiting,
    /// because they may be the first to meet a slow disk.
    pub(super) timeout_ms: u64,
}

impl Requests {
    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.barriers.len() + self.reads.len() + self.waits.len()
    }

    /// Returns a new id. The request times out if it has a start time.
    pub(super) fn next_id(&mut self, start_ms: Option<u64>) -> RequestId {
        self.last_id += 1;
        if let Some(start_ms) = start_ms {
            self.start_times.insert(self.last_id, start_ms);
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

    pub(super) fn add_read(
        &mut self,
        catalog: &Catalog,
        key: Key,
        position: u64,
        now_ms: u64,
    ) -> RequestId {
        let id = self.next_id(Some(now_ms));
        let seen = catalog.unchanged(key.kind, &key.name);
        self.reads.insert(
            id,
            Read {
                key,
                seen,
                position,
            },
        );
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

    /// Returns whether a client waits for an answer that another node's late command could undo.
    pub(super) fn needs_fences(&self) -> bool {
        !self.reads.is_empty() || self.queued.len() > self.registrations.len()
    }

    pub(super) fn propose(&mut self, state: &State, node: BrokerId, draft: &mut Draft) {
        for (&id, queued) in self.queued.iter_mut() {
            // A node takes seconds to notice that the majority is gone, and then nobody can set a
            // fence. So a destructive command leaves only after the log has answered once more.
            let is_from_client = !self.registrations.contains(&id);
            if is_from_client && id > self.last_probed && is_destructive(&queued.command, state) {
                return draft.add_probe();
            }

            let command = fence::guard(queued.command.clone(), node);
            if !draft.add(Origin::Request(id), &command) {
                return;
            }
            queued.was_sent = true;
        }
    }

    /// Notes that the log has applied a proposal of this node.
    pub(super) fn on_own_proposal(&mut self) {
        self.last_probed = self.last_id;
    }

    pub(super) fn on_outcome(&mut self, id: RequestId, outcome: Outcome, catalog: &Catalog) {
        let Some(queued) = self.queued.get_mut(&id) else {
            return;
        };

        let purpose = match outcome {
            Outcome::Accepted => Purpose::Accepted,
            Outcome::Rejected(FENCED) => {
                queued.was_sent = false;
                return;
            }
            Outcome::Rejected(index) => {
                Purpose::Rejected(queued.command.conditions[index as usize - 1].clone())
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

    /// Lets the reads go on whose records are not in doubt.
    pub(super) fn advance_reads(&mut self, catalog: &Catalog, is_in_doubt: impl Fn(&Key) -> bool) {
        for (id, read) in self.reads.extract_if(.., |_, read| !is_in_doubt(&read.key)) {
            let wait = if read.seen == catalog.unchanged(read.key.kind, &read.key.name) {
                Wait::read(catalog, read.position)
            } else {
                Wait::new(catalog, Purpose::Rejected(read.seen))
            };
            self.waits.insert(id, wait);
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

    /// Fails the requests whose time is up. Those in flight wait at least until `overdue_ms`, by
    /// when the other nodes know that they need a fence.
    pub(super) fn time_out(&mut self, now_ms: u64, overdue_ms: Option<u64>) {
        let is_overdue = overdue_ms.is_none_or(|at_ms| at_ms <= now_ms);
        let due = self
            .start_times
            .iter()
            .take_while(|(_, start_ms)| **start_ms + self.timeout_ms <= now_ms);

        for id in Vec::from_iter(due.map(|(id, _)| *id)) {
            if self.is_unsent(id) {
                self.finish(id, Decision::Unavailable(Unavailable::NotSent));
            } else if is_overdue || !self.is_queued(id) {
                self.finish(id, Decision::Unavailable(Unavailable::OutcomeUnknown));
            }
        }
    }

    /// Fails the clients' commands that were not sent.
    pub(super) fn refuse_commands(&mut self, why: Unavailable) {
        for id in Vec::from_iter(self.start_times.keys().copied()) {
            if self.is_unsent(id) {
                self.finish(id, Decision::Unavailable(why));
            }
        }
    }

    /// Fails the clients' commands that went to a log which the node has left. Registrations are
    /// proposed again.
    pub(super) fn leave_log(&mut self) {
        for id in Vec::from_iter(self.start_times.keys().copied()) {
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
        self.reads.remove(&id);
        self.waits.remove(&id);
        self.start_times.remove(&id);
        self.decisions.push((id, decision));
    }

    pub(super) fn next_deadline(&self, now_ms: u64) -> Option<u64> {
        self.start_times
            .values()
            .map(|start_ms| start_ms + self.timeout_ms)
            .find(|at_ms| now_ms < *at_ms)
    }

    pub(super) fn take_decisions(&mut self) -> Vec<(RequestId, Decision)> {
        std::mem::take(&mut self.decisions)
    }
}

/// Returns whether a command deletes or overwrites something, or grants access.
fn is_destructive(command: &Command, state: &State) -> bool {
    command.operations.iter().any(|operation| match operation {
        Operation::Delete { .. } => true,
        Operation::Put { key, value } => {
            let old = state.get(key.kind, &key.name);
            key.kind == Kind::User || old.is_some_and(|old| old.value != *value)
        }
        _ => false,
    })
}
