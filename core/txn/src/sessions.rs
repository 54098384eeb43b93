//! The client session table, which tells a client the outcome of a commit whose reply was lost. The
//! broker has one table, on shard 0, because only a single authority can say that a commit never
//! happened.
//!
//! A commit with a token must be admitted ([`SessionInput::Admit`]) while its parts are gathered,
//! and its outcome is reported when it ends. A status query sets a fence: a commit up to the
//! queried number that is not yet admitted never will be. The fence need not be durable, because it
//! only blocks transactions that are currently open, and those do not survive a restart.
//!
//! This module must not know about connections or the contents of transactions.

use crate::ReplyTo;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, ClientSession, SortedMap, SortedSet, Token, TxnId};

/// Settings of the client session table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionsConfig {
    /// This broker's id.
    pub broker: BrokerId,
    /// How long a session is remembered after its last use, ms of broker time.
    pub keep_ms: u64,
    /// Maximum number of remembered sessions. The store keeps the same number.
    pub sessions_max: u32,
    /// Maximum gaps between the committed numbers of one session. Beyond that, the lowest numbers
    /// are forgotten.
    pub gaps_max: u32,
}

impl SessionsConfig {
    /// Returns the default settings.
    #[must_use]
    pub fn new(broker: BrokerId) -> SessionsConfig {
        SessionsConfig {
            broker,
            keep_ms: 600_000,
            sessions_max: 100_000,
            gaps_max: 1_000,
        }
    }
}

/// The result of a status query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TxStatus {
    /// The transaction was committed.
    Committed,
    /// The transaction was not committed and never will be.
    RolledBack,
    /// The token belongs to another broker.
    NotMine,
    /// The outcome is unknown, because the session or this commit number is no longer remembered.
    Expired,
}

/// An input to [`Sessions::handle`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionInput {
    /// A client announces its session on a new connection. The table knows the session from then
    /// on, even without commits.
    Open {
        /// The session.
        session: ClientSession,
        /// The number of the session's next commit. If the session is new or was forgotten, lower
        /// numbers are reported as expired.
        next: u64,
    },
    /// A coordinator asks whether a commit may proceed. The reply is [`SessionEffect::Admitted`].
    Admit {
        /// The transaction.
        txn: TxnId,
        /// The session.
        session: ClientSession,
        /// The commit's number within the session.
        counter: u64,
    },
    /// An admitted commit has ended.
    Ended {
        /// The session.
        session: ClientSession,
        /// The commit's number within the session.
        counter: u64,
        /// True if the commit is durable, false if it will never happen.
        committed: bool,
    },
    /// A client queries the outcome of a commit. The reply is [`SessionEffect::Status`].
    Status {
        /// Where to send the reply.
        to: ReplyTo,
        /// The commit.
        token: Token,
    },
    /// A session recovered from the store. Must precede all other inputs.
    Recovered {
        /// The session.
        session: ClientSession,
        /// Commit numbers below this are forgotten.
        floor: u64,
        /// Inclusive ranges of committed numbers, in ascending order.
        runs: Vec<(u64, u64)>,
        /// Broker time of the session's last commit, in ms.
        used_ms: u64,
    },
}

/// An action that the session table asks its shard to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEffect {
    /// Tell the transaction's coordinator whether the commit is admitted.
    Admitted {
        /// The transaction.
        txn: TxnId,
        /// Whether the commit may proceed.
        granted: bool,
    },
    /// Close the session's connections on all shards, except the one that sent the query.
    CloseOthers {
        /// The session.
        session: ClientSession,
        /// The sender of the query, whose connection stays open.
        but: ReplyTo,
    },
    /// Reply to a status query.
    Status {
        /// Where to send the reply.
        to: ReplyTo,
        /// The outcome of the commit.
        status: TxStatus,
    },
}

/// What is known about the commits of one client session.
#[derive(Debug, Default)]
struct Session {
    /// Commit numbers below this are forgotten.
    floor: u64,
    /// Inclusive ranges of committed numbers, as a map from first to last.
    runs: SortedMap<u64, u64>,
    /// Commits that were admitted and have not ended.
    in_flight: SortedSet<u64>,
    /// Commits with a lower number are refused.
    fence: u64,
    /// Pending status queries, each with the commit number that it asks about.
    status_queries: Vec<(ReplyTo, u64)>,
    used_ms: u64,
}

/// The table of client sessions. Records which numbered commits of each session succeeded, and
/// answers status queries.
#[derive(Debug)]
pub struct Sessions {
    config: SessionsConfig,
    sessions: SortedMap<ClientSession, Session>,
    /// Sessions ordered by the time of their last use.
    idle: SortedSet<(u64, ClientSession)>,
}

impl Sessions {
    /// Creates an empty table.
    #[must_use]
    pub fn new(config: SessionsConfig) -> Sessions {
        Sessions {
            config,
            sessions: SortedMap::new(),
            idle: SortedSet::new(),
        }
    }

    /// Handles one input at time `broker_ms` and appends the resulting effects to `out`.
    pub fn handle(&mut self, input: SessionInput, broker_ms: u64, out: &mut Vec<SessionEffect>) {
        self.expire(broker_ms);

        match input {
            SessionInput::Open { session, next } => {
                self.touch(session, next, broker_ms);
            }
            SessionInput::Admit {
                txn,
                session,
                counter,
            } => {
                let granted = self.touch(session, counter, broker_ms).admit(counter);
                out.push(SessionEffect::Admitted { txn, granted });
            }
            SessionInput::Ended {
                session,
                counter,
                committed,
            } => {
                let gaps_max = self.config.gaps_max;
                let state = self.touch(session, counter, broker_ms);
                state.in_flight.remove(&counter);
                if committed {
                    state.commit(counter, gaps_max);
                }
                state.answer_queries(out);
            }
            SessionInput::Status { to, token } => self.query_status(to, token, broker_ms, out),
            SessionInput::Recovered {
                session,
                floor,
                runs,
                used_ms,
            } => {
                let known = &mut self.touch(session, floor, used_ms).runs;
                known.clear();
                known.extend(runs);
            }
        }
    }

    /// Answers a query for a commit's outcome, once the session has no commit in flight. From now
    /// on, commits up to that number are refused, so that the answer stays true.
    fn query_status(
        &mut self,
        to: ReplyTo,
        token: Token,
        broker_ms: u64,
        out: &mut Vec<SessionEffect>,
    ) {
        if token.broker != self.config.broker {
            out.push(SessionEffect::Status {
                to,
                status: TxStatus::NotMine,
            });
            return;
        }

        out.push(SessionEffect::CloseOthers {
            session: token.session,
            but: to,
        });

        let known = self.sessions.contains_key(&token.session);
        let next = token.counter.saturating_add(1);
        // An unknown session gets its floor above the queried number, so late commits up to
        // that number are refused too.
        let state = self.touch(token.session, next, broker_ms);
        if !known {
            out.push(SessionEffect::Status {
                to,
                status: TxStatus::Expired,
            });
            return;
        }

        state.fence = state.fence.max(next);
        state.status_queries.push((to, token.counter));
        state.answer_queries(out);
    }

    /// Returns the number of known sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether no session is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Forgets the sessions that are unused for too long or exceed the limit, except for those with
    /// a pending commit or query.
    fn expire(&mut self, broker_ms: u64) {
        let mut busy = Vec::new();
        while let Some(&(used_ms, session)) = self.idle.first() {
            let is_over_limit =
                self.sessions.len() - busy.len() > self.config.sessions_max as usize;
            if used_ms + self.config.keep_ms > broker_ms && !is_over_limit {
                break;
            }

            self.idle.remove(&(used_ms, session));
            if self.sessions.get(&session).is_some_and(Session::is_busy) {
                busy.push((used_ms, session));
            } else {
                self.sessions.remove(&session);
            }
        }
        self.idle.extend(busy);
    }

    /// Marks a session as used, and creates it if needed. An unknown session may be a forgotten
    /// one, so its numbers below `floor` count as expired.
    fn touch(&mut self, session: ClientSession, floor: u64, broker_ms: u64) -> &mut Session {
        let state = self.sessions.entry(session).or_insert_with(|| Session {
            floor,
            ..Session::default()
        });
        self.idle.remove(&(state.used_ms, session));
        state.used_ms = state.used_ms.max(broker_ms);
        self.idle.insert((state.used_ms, session));
        state
    }
}

impl Session {
    /// Registers a commit as in flight. Returns false if its number is fenced, forgotten or already
    /// used.
    #[inline]
    fn admit(&mut self, counter: u64) -> bool {
        let is_allowed =
            counter >= self.fence && counter >= self.floor && !self.is_committed(counter);
        is_allowed && self.in_flight.insert(counter)
    }

    fn is_busy(&self) -> bool {
        !self.in_flight.is_empty() || !self.status_queries.is_empty()
    }

    fn is_committed(&self, counter: u64) -> bool {
        self.runs
            .range(..=counter)
            .next_back()
            .is_some_and(|(_, last)| counter <= *last)
    }

    /// Records a committed number, and forgets the lowest numbers if there are too many gaps.
    fn commit(&mut self, counter: u64, gaps_max: u32) {
        if self.is_committed(counter) {
            return;
        }

        // Join the ranges that end just before the number and begin just after it.
        let first = match self.runs.range(..counter).next_back() {
            Some((&first, &last)) if last + 1 == counter => first,
            _ => counter,
        };
        let last = counter
            .checked_add(1)
            .and_then(|next| self.runs.remove(&next))
            .unwrap_or(counter);
        self.runs.insert(first, last);

        while self.runs.len() > gaps_max as usize + 1 {
            let Some((_, last)) = self.runs.pop_first() else {
                break;
            };
            self.floor = self.floor.max(last.saturating_add(1));
        }
    }

    /// Answers the pending status queries once no admitted commit is in flight.
    fn answer_queries(&mut self, out: &mut Vec<SessionEffect>) {
        if !self.in_flight.is_empty() {
            return;
        }

        for (to, counter) in core::mem::take(&mut self.status_queries) {
            let status = if self.is_committed(counter) {
                TxStatus::Committed
            } else if counter < self.floor {
                TxStatus::Expired
            } else {
                TxStatus::RolledBack
            };
            out.push(SessionEffect::Status { to, status });
        }
    }
}
