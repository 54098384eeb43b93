//! Gets each proposal applied exactly once, over a log that loses and repeats requests.
//!
//! One proposal is in flight, and is repeated until the log's state shows it.

use super::RequestId;
use super::fences::overdue_after_ms;
use crate::{Command, Holder, Key, Kind, Lease, Outcome, Proposal, State};
use bytes::Bytes;
use packhorse_lane::wire::Wire;
use packhorse_model::SortedSet;

const REPEAT_MS: u64 = 250;
/// A large proposal takes longer to commit, and gets one more millisecond per this many bytes.
const BYTES_PER_MS: u64 = 2_000;
const MAX_COMMANDS: usize = 1024;
/// A proposal ends with the command that takes it to this size.
const MAX_BYTES: usize = 256 << 10;

/// Who waits for the outcome of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Request(RequestId),
    OwnRecord(u64),
    Participant,
}

/// The commands of the next proposal.
#[derive(Debug, Default)]
pub(super) struct Draft {
    commands: Vec<Command>,
    origins: Vec<Origin>,
    bytes: usize,
    is_probe: bool,
}

impl Draft {
    /// Adds a command, and returns whether there was room.
    pub(super) fn add(&mut self, origin: Origin, command: &Command) -> bool {
        if self.commands.len() >= MAX_COMMANDS || self.bytes >= MAX_BYTES {
            return false;
        }

        self.push(origin, command);
        true
    }

    /// Adds a command that cannot wait for the next proposal.
    pub(super) fn push(&mut self, origin: Origin, command: &Command) {
        self.bytes += command.encode().len();
        self.commands.push(command.clone());
        self.origins.push(origin);
    }

    /// Makes the proposal due even without commands, to find out whether the log works.
    pub(super) fn add_probe(&mut self) {
        self.is_probe = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty() && !self.is_probe
    }
}

#[derive(Debug)]
struct InFlight {
    proposal: Proposal,
    origins: Vec<Origin>,
    repeat_ms: u64,
    /// When its requests may time out.
    overdue_ms: u64,
    /// Once the proposal is overdue: the records that its requests would change.
    doubts: Option<SortedSet<Key>>,
}

/// The proposals of one run to one log.
#[derive(Debug, Default)]
pub(super) struct Proposer {
    in_flight: Option<InFlight>,
    /// When the latest proposal was first sent.
    sent_ms: u64,
    /// The number of this run's last applied proposal.
    applied_sequence: Option<u64>,
    is_superseded: bool,
}

impl Proposer {
    pub(super) fn can_begin(&self) -> bool {
        self.in_flight.is_none() && !self.is_superseded
    }

    pub(super) fn has_applied(&self) -> bool {
        self.applied_sequence.is_some()
    }

    /// Returns whether another run of this node has proposed after this one.
    pub(super) fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    /// Returns the number of the last proposal, unless one is in flight.
    pub(super) fn idle_after(&self) -> Option<u64> {
        if self.in_flight.is_some() {
            return None;
        }
        self.applied_sequence
    }

    pub(super) fn lease_in_flight(&self) -> Option<Lease> {
        Some(self.in_flight.as_ref()?.proposal.lease)
    }

    pub(super) fn sent_ms(&self) -> u64 {
        self.sent_ms
    }

    pub(super) fn begin(
        &mut self,
        state: &State,
        own: Holder,
        applied: u64,
        lease: Lease,
        draft: Draft,
        now_ms: u64,
    ) {
        let last_in_state = state.node(own.node).map_or(0, |node| node.sequence);
        let proposal = Proposal {
            log_id: state.log_id(),
            node: own.node,
            run: own.run,
            sequence: self.applied_sequence.unwrap_or(last_in_state) + 1,
            applied,
            lease,
            commands: draft.commands,
        };

        self.sent_ms = now_ms;
        self.in_flight = Some(InFlight {
            proposal,
            origins: draft.origins,
            repeat_ms: now_ms,
            overdue_ms: now_ms + overdue_after_ms(state.lease(own.node)),
            doubts: None,
        });
    }

    /// Takes in the log's state. Returns the outcomes if it shows the proposal in flight.
    pub(super) fn observe(&mut self, state: &State, own: Holder) -> Option<Vec<(Origin, Outcome)>> {
        let node = state.node(own.node)?;
        if node.run != own.run
            && self
                .applied_sequence
                .is_some_and(|last| last < node.sequence)
        {
            self.is_superseded = true;
            self.in_flight = None;
        }

        let done = self
            .in_flight
            .take_if(|sent| sent.proposal.sequence <= node.sequence)?;
        if node.run != own.run {
            // An earlier run has taken the number, so this run must begin its first proposal again.
            return None;
        }

        self.applied_sequence = Some(node.sequence);
        Some(
            done.origins
                .into_iter()
                .zip(node.outcomes.iter().copied())
                .collect(),
        )
    }

    /// Returns the encoded proposal if it is time to send it.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<Bytes> {
        let in_flight = self.in_flight.as_mut()?;
        if now_ms < in_flight.repeat_ms {
            return None;
        }

        let bytes = in_flight.proposal.encode();
        in_flight.repeat_ms = now_ms + REPEAT_MS + bytes.len() as u64 / BYTES_PER_MS;
        Some(bytes.into())
    }

    /// Returns when the requests in flight may time out.
    pub(super) fn overdue_ms(&self) -> Option<u64> {
        Some(self.in_flight.as_ref()?.overdue_ms)
    }

    /// Finds out what an overdue proposal would do to `state`.
    pub(super) fn note_doubts(&mut self, state: &State, now_ms: u64) {
        if let Some(in_flight) = &mut self.in_flight
            && in_flight.doubts.is_none()
            && in_flight.overdue_ms <= now_ms
        {
            let commands = in_flight.proposal.commands.iter().zip(&in_flight.origins);
            let requests = commands
                .filter(|(_, origin)| matches!(origin, Origin::Request(_)))
                .map(|(command, _)| command);
            in_flight.doubts = Some(state.keys_changed_by(requests));
        }
    }

    /// Returns whether an overdue proposal may yet change a record.
    pub(super) fn may_change(&self, kind: Kind, name: &str) -> bool {
        self.in_flight
            .as_ref()
            .and_then(|in_flight| in_flight.doubts.as_ref())
            .is_some_and(|doubts| doubts.contains(&Key::new(kind, name)))
    }

    /// Empties the commands that nobody waits for any more, so that a repeat cannot apply them long
    /// after their clients have moved on. The log accepts only one of the two versions, and the
    /// other outcomes keep their places.
    pub(super) fn retain(&mut self, is_wanted: impl Fn(RequestId) -> bool) {
        let Some(InFlight {
            proposal, origins, ..
        }) = &mut self.in_flight
        else {
            return;
        };
        for (command, origin) in proposal.commands.iter_mut().zip(origins.iter()) {
            if matches!(origin, Origin::Request(id) if !is_wanted(*id)) {
                *command = Command::new();
            }
        }
    }

    pub(super) fn repeat_now(&mut self) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.repeat_ms = 0;
        }
    }

    pub(super) fn repeat_ms(&self) -> Option<u64> {
        Some(self.in_flight.as_ref()?.repeat_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;
    use crate::contract::node_id;

    fn run(run: u64) -> Holder {
        Holder {
            node: node_id(0),
            run,
        }
    }

    fn propose(proposer: &mut Proposer, state: &State, own: Holder) -> Bytes {
        let mut draft = Draft::default();
        let create = Command::new()
            .if_absent(Kind::Queue, "q")
            .put(Kind::Queue, "q", "");
        draft.add(Origin::Participant, &create);
        proposer.begin(state, own, 0, Lease::DEFAULT, draft, 0);
        proposer.take_due(0).unwrap()
    }

    #[test]
    fn a_repeated_proposal_has_the_outcome_of_the_first() {
        let mut state = State::default();
        let mut proposer = Proposer::default();
        let first = propose(&mut proposer, &state, run(1));
        assert_eq!(proposer.take_due(REPEAT_MS - 1), None);

        state.apply(&first);
        state.apply(&proposer.take_due(REPEAT_MS).unwrap());
        let snapshot = State::decode(&state.encode()).unwrap();

        assert_eq!(
            proposer.observe(&snapshot, run(1)),
            Some(vec![(Origin::Participant, Outcome::Accepted)])
        );
        assert_eq!(proposer.sent_ms(), 0);
    }

    #[test]
    fn a_new_run_takes_the_next_free_number_and_supersedes_the_old_one() {
        let mut state = State::default();
        let mut old = Proposer::default();
        let mut new = Proposer::default();
        let too_late = propose(&mut new, &state, run(2));
        state.apply(&propose(&mut old, &state, run(1)));
        assert!(state.apply(&too_late).is_none());
        assert!(old.observe(&state, run(1)).is_some());
        assert!(new.observe(&state, run(2)).is_none());

        assert!(new.can_begin());
        state.apply(&propose(&mut new, &state, run(2)));
        assert!(new.observe(&state, run(2)).is_some());
        old.observe(&state, run(1));
        assert!(old.is_superseded());
    }
}
