//! A node's end of its log: how far it has got, and the requests and events that are on their way.

use crate::log::{LogEvent, LogRequest, LogStatus};
use crate::{Catalog, State};

/// The least time that entries wait for the services to finish the previous ones. Without that wait, holds
/// could overlap for ever under a stream of changes, and nothing would count as in force.
const DEFERRAL_MS: u64 = 250;

/// How far a node has got with its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogPhase {
    /// The log has not been opened.
    #[default]
    Unopened,
    /// The log has yet to say whether it exists.
    Opening,
    /// There is no log to read.
    Missing,
    /// The node waits for a snapshot, or replays entries that its services must not see.
    Following,
    /// The catalog follows the log.
    Running,
    /// The node has stopped in the log, and waits for the others to take over.
    HandingOver,
    /// The log is closed.
    Closed,
}

#[derive(Debug, Default)]
pub(super) struct LogHandle {
    phase: LogPhase,
    status: LogStatus,
    /// The log's state, while it must not replace the catalog's. It may lack what the node has
    /// stored or contributed, and the services would take that for deletions.
    replay: Option<State>,
    inbox: Vec<LogEvent>,
    /// When the inbox stops waiting for the services.
    deferral_ends_ms: Option<u64>,
    outbox: Vec<LogRequest>,
    has_news: bool,
}

impl LogHandle {
    pub(super) fn phase(&self) -> LogPhase {
        self.phase
    }

    /// Enters a phase, and drops any replay.
    pub(super) fn set_phase(&mut self, phase: LogPhase) {
        self.has_news |= self.phase != phase;
        self.phase = phase;
        self.replay = None;
    }

    pub(super) fn is_open(&self) -> bool {
        !matches!(self.phase, LogPhase::Unopened | LogPhase::Closed)
    }

    pub(super) fn status(&self) -> &LogStatus {
        &self.status
    }

    pub(super) fn set_status(&mut self, status: LogStatus) {
        self.status = status;
        self.has_news = true;
    }

    /// Returns whether the phase or the status has changed since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    pub(super) fn begin_replay(&mut self, state: State) {
        self.set_phase(LogPhase::Following);
        self.replay = Some(state);
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    pub(super) fn replay_mut(&mut self) -> Option<&mut State> {
        self.replay.as_mut()
    }

    /// Ends the replay, if there is one. The caller must install the state in the catalog.
    pub(super) fn end_replay(&mut self) -> Option<State> {
        let state = self.replay.take()?;
        self.set_phase(LogPhase::Running);
        Some(state)
    }

    /// Returns the log's state as far as the node has read it.
    pub(super) fn state<'a>(&'a self, catalog: &'a Catalog) -> Option<&'a State> {
        if self.phase == LogPhase::Running {
            Some(catalog.state())
        } else {
            self.replay.as_ref()
        }
    }

    /// Like [`LogHandle::state`], but returns the catalog's state if the node has read none.
    pub(super) fn state_or_stored<'a>(&'a self, catalog: &'a Catalog) -> &'a State {
        self.replay.as_ref().unwrap_or(catalog.state())
    }

    pub(super) fn send(&mut self, request: LogRequest) {
        if self.is_open() {
            self.outbox.push(request);
        }
    }

    pub(super) fn take_requests(&mut self) -> Vec<LogRequest> {
        std::mem::take(&mut self.outbox)
    }

    pub(super) fn push_event(&mut self, event: LogEvent) {
        self.inbox.push(event);
    }

    /// Takes the events to apply now. `is_busy` says that the services are applying earlier ones, and
    /// `slow_work_ms` how long that may take on a slow store.
    pub(super) fn take_events(
        &mut self,
        is_busy: bool,
        slow_work_ms: u64,
        now_ms: u64,
    ) -> Vec<LogEvent> {
        if is_busy && !self.inbox.is_empty() {
            let deferral_ms = DEFERRAL_MS.max(slow_work_ms);
            let ends_ms = *self.deferral_ends_ms.get_or_insert(now_ms + deferral_ms);
            if now_ms < ends_ms {
                return Vec::new();
            }
        }
        self.deferral_ends_ms = None;

        if matches!(self.phase, LogPhase::HandingOver | LogPhase::Closed) {
            self.inbox.clear();
        }
        std::mem::take(&mut self.inbox)
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.deferral_ends_ms
    }
}
