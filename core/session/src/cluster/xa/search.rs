//! One request on its way through the other nodes: whom it asks, and what follows from their
//! answers.

#[cfg(test)]
mod model_state;

use super::call::XaCall;
use super::start_records::{logged_nodes, needs_flush};
use super::view::View;
use super::wire::{Client, Request, Response, Standing, VERBS, WireXid, rollback_code};
use crate::links::txn_access::not_owner;
use packhorse_access::Role;
use packhorse_catalog::Mode;
use packhorse_engine::context::Context;
use packhorse_engine::gather::Gather;
use packhorse_engine::io::{decode_answer, merge_page};
use packhorse_engine::mail::{TxnAnswer, XaMode, XaQuery, XaRequest};
use packhorse_model::{BrokerId, SortedMap, SortedSet, Xid};
use packhorse_txn::state::Verb;
use packhorse_txn::{Cause, Code, Page, Reply};

/// How long a request waits for a node that it depends on, which may be restarting.
const WAIT_MS: u64 = 3_000;
/// How long a start waits for a node that is not known to have the branch.
const START_TIMEOUT_MS: u64 = 1_000;
/// The time limit for a request that waits for the other node's store.
const RUN_TIMEOUT_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// Asks all nodes what they know of the branch or, in a recovery scan, for their xids.
    Survey,
    /// Asks the node that owns the transaction to run the request.
    Run(BrokerId),
    /// Before an xid is reused, asks the nodes that remember its earlier outcome to forget that.
    Erase,
}

/// What a search does next.
pub(super) enum Step {
    Wait,
    Enter(Phase),
    /// Puts the start into the log, because no other node has seen it.
    Log,
    RunHere,
    /// Makes the owner fail the branch, and then run the request.
    FailBranch {
        owner: BrokerId,
    },
    /// Refuses the start of a lost branch, and remembers the branch as rolled back. The client's
    /// work is dropped without a report, and a later majority may lack the node that knows of the
    /// loss.
    RefuseLost,
    Answer(TxnAnswer),
}

#[derive(Debug)]
pub(super) struct Search {
    pub(super) request: XaRequest,
    phase: Phase,
    deadline_ms: u64,
    /// The calls in progress in this phase.
    calls: Gather<XaCall>,
    /// The nodes that have answered in this phase.
    answered: SortedSet<BrokerId>,
    /// The nodes that know the branch.
    found: SortedSet<(Standing, BrokerId)>,
    /// The nodes that were seen to begin the branch, and so may own it.
    begun_at: SortedSet<BrokerId>,
    page: Page,
    /// The last xid from each node whose page takes several calls.
    cursors: SortedMap<BrokerId, Xid>,
    answer: Option<String>,
    /// Work of the branch was dropped, so the survey makes its owner fail it.
    pub(super) must_fail: bool,
    /// The report of dropped work has been answered, and continues only to reach the owner.
    is_answered_early: bool,
    /// An earlier start of the branch is known, and the work that followed it may be gone.
    pub(super) is_lost: bool,
    /// That start was in an earlier run of this node.
    pub(super) is_lost_here: bool,
    /// This node counts towards the majority.
    pub(super) is_witness: bool,
    /// The start is on its way into this node's store or into the log.
    pub(super) is_storing: bool,
    /// Whether the log has taken the start, once it has decided.
    pub(super) is_logged: Option<bool>,
}

impl Search {
    /// Creates a search. For a recovery scan, `page` holds this node's own xids.
    pub(super) fn new(request: XaRequest, page: Page) -> Search {
        Search {
            request,
            phase: Phase::Survey,
            deadline_ms: 0,
            calls: Gather::default(),
            answered: SortedSet::new(),
            found: SortedSet::new(),
            begun_at: SortedSet::new(),
            page,
            cursors: SortedMap::new(),
            answer: None,
            must_fail: false,
            is_answered_early: false,
            is_lost: false,
            is_lost_here: false,
            is_witness: false,
            is_storing: false,
            is_logged: None,
        }
    }

    /// Returns whether the request starts a new branch.
    pub(super) fn begins(&self) -> bool {
        matches!(
            self.request.query,
            XaQuery::Branch {
                verb: Verb::Start,
                ..
            }
        )
    }

    pub(super) fn xid(&self) -> Option<&Xid> {
        match &self.request.query {
            XaQuery::Branch { xid, .. } | XaQuery::WorkDropped(xid) => Some(xid),
            XaQuery::Recover { .. } | XaQuery::Status(_) => None,
        }
    }

    fn is_scan(&self) -> bool {
        matches!(self.request.query, XaQuery::Recover { .. })
    }

    pub(super) fn reports_dropped_work(&self) -> bool {
        matches!(self.request.query, XaQuery::WorkDropped(_))
    }

    fn is_checked_vote(&self, view: &View) -> bool {
        matches!(self.request.query, XaQuery::Branch { verb, .. }
            if view.is_checked_vote(self.request.mode, verb))
    }

    fn witnesses(&self) -> usize {
        usize::from(self.is_witness) + self.answered.len()
    }

    fn lacks_majority(&self, view: &View) -> bool {
        view.requires_majority(self.request.mode) && !view.is_majority(self.witnesses())
    }

    /// Returns whether the log must stand in for the other one of two nodes.
    fn needs_log(&self, view: &View) -> bool {
        view.requires_majority(self.request.mode)
            && self.phase == Phase::Survey
            && self.answered.is_empty()
            && view.mode == Mode::Log
            && view.works_alone
    }

    /// Notes whether the absent one of two nodes has begun the branch while it was alone.
    pub(super) fn consult_log(&mut self, cx: &Context, view: &View) {
        if self.needs_log(view)
            && let Some(xid) = self.xid()
        {
            let nodes = logged_nodes(cx, xid);
            self.begun_at.extend(nodes);
        }
    }

    /// Returns whether a node that has not answered may own the branch, or have dropped its work.
    fn is_inconclusive(&self, view: &View) -> bool {
        self.lacks_majority(view) || self.missing(view).any(|node| self.begun_at.contains(&node))
    }

    /// Prepares for a second survey, which makes the owner fail the branch.
    pub(super) fn restart_to_fail_branch(&mut self) {
        self.must_fail = true;
        self.found = SortedSet::new();
    }

    /// Answers a report of dropped work that has reached a majority, but not the owner. The branch
    /// can no longer pass the check before its vote, so the client need not wait. This node's own
    /// start record must be durable by then, or a restart would hide the dropped work.
    pub(super) fn answer_report_early(
        &mut self,
        view: &View,
        unresponsive: &SortedSet<BrokerId>,
    ) -> Option<TxnAnswer> {
        if self.reports_dropped_work()
            && !self.is_answered_early
            && !self.is_storing
            && view.requires_majority(self.request.mode)
            && view.is_majority(self.witnesses())
            && self.missing(view).all(|node| unresponsive.contains(&node))
        {
            // The connection ignores the second answer, which follows when the report ends.
            self.is_answered_early = true;
            return Some(TxnAnswer::Reply {
                to: self.request.to,
                reply: Reply::Code(Code::Ok),
            });
        }
        None
    }

    /// Records what a node knows of the branch, and which nodes it has seen begin the branch.
    pub(super) fn note(&mut self, node: BrokerId, standing: Standing, begun_at: Vec<BrokerId>) {
        if standing != Standing::Unknown {
            self.found.insert((standing, node));
        }
        self.begun_at.extend(begun_at);
    }

    pub(super) fn enter(&mut self, view: &View, phase: Phase) {
        // A report of dropped work is retried for as long as the branch timeout. After that, an
        // unreachable owner has rolled the branch back by itself.
        let wait_ms = match view.branch_timeout_ms {
            _ if !self.reports_dropped_work() => WAIT_MS,
            0 => u64::MAX,
            timeout_ms => timeout_ms,
        };

        self.phase = phase;
        self.deadline_ms = view.mono_ms.saturating_add(wait_ms);
        self.calls = Gather::default();
        self.answered = SortedSet::new();
    }

    /// Returns the nodes that this phase concerns and that have not answered.
    pub(super) fn missing(&self, view: &View) -> impl Iterator<Item = BrokerId> {
        view.members
            .others
            .keys()
            .copied()
            .filter(|node| !self.answered.contains(node))
            .filter(|node| match self.phase {
                Phase::Survey => !(self.is_scan() && view.stopped_unprepared.contains(node)),
                Phase::Run(owner) => *node == owner,
                Phase::Erase => self.found.iter().any(|(_, found)| found == node),
            })
    }

    /// Calls the nodes that have neither answered nor a call in progress.
    pub(super) fn ask(&mut self, cx: &mut Context, token: u64) {
        let view = &View::of(cx);
        let left_ms = self.deadline_ms.saturating_sub(view.mono_ms);
        if left_ms == 0 && !self.reports_dropped_work() {
            return;
        }

        let unasked = self
            .missing(view)
            .filter(|node| !self.calls.awaited().contains(node));
        for node in Vec::from_iter(unasked) {
            let timeout_ms = match self.phase {
                Phase::Survey if self.begins() || self.reports_dropped_work() => START_TIMEOUT_MS,
                Phase::Survey => left_ms,
                _ => RUN_TIMEOUT_MS,
            };
            let user = &self.request.user;
            let is_admin = cx.access.role(user) == Some(Role::Admin);
            let request = self.question(node, is_admin);

            let call = XaCall {
                request,
                timeout_ms,
            };
            self.calls.ask(cx, token, node, &call);
        }
    }

    /// Builds the request that the current phase sends to a node.
    pub(super) fn question(&self, node: BrokerId, is_admin: bool) -> Request {
        let XaRequest {
            user, mode, query, ..
        } = &self.request;
        let client = Client {
            user: user.for_other_node(),
            is_admin,
            replays: *mode == XaMode::Replaying,
        };

        let begin = |client, xid: WireXid| {
            if *mode == XaMode::Explicit {
                Request::Locate {
                    client,
                    xid,
                    begins: true,
                }
            } else {
                let flushes = needs_flush(*mode, &xid.0);
                Request::Witness {
                    client,
                    xid,
                    flushes,
                }
            }
        };

        // Nodes have no separate request for failing a branch. But the owner fails an open branch
        // when it hears that a client is replaying it on another node, so `fail` reports a replay.
        let fail = |client, xid: &Xid| {
            let client = Client {
                replays: true,
                ..client
            };
            begin(client, WireXid(xid.clone()))
        };

        match query {
            XaQuery::WorkDropped(xid) => fail(client, xid),
            XaQuery::Branch { xid, .. } if self.must_fail && self.phase == Phase::Survey => {
                fail(client, xid)
            }
            XaQuery::Status(token) => Request::Status {
                session: token.session.0,
                counter: token.counter,
            },
            XaQuery::Recover { after, max } => {
                let after = self
                    .cursors
                    .get(&node)
                    .or(after.as_ref())
                    .cloned()
                    .map(WireXid);
                Request::Recover {
                    client,
                    after,
                    max: *max,
                }
            }
            XaQuery::Branch { xid, verb, .. } => {
                let xid = WireXid(xid.clone());
                // A verb's wire code is its index in `VERBS`.
                let verb = VERBS.iter().take_while(|known| *known != verb).count() as u8;
                match self.phase {
                    Phase::Survey if self.begins() => begin(client, xid),
                    Phase::Survey => Request::Locate {
                        client,
                        xid,
                        begins: false,
                    },
                    Phase::Run(_) => Request::Run { client, xid, verb },
                    Phase::Erase => Request::Erase(xid),
                }
            }
        }
    }

    /// Records a node's response. The arms that return early leave the node unanswered, so that it
    /// is asked again.
    pub(super) fn on_response(&mut self, view: &View, from: BrokerId, response: Response) {
        self.calls.stop_awaiting(from);
        match (response, self.phase, &self.request.query) {
            // The node cannot fail the branch before it has begun it. Nor may a vote run there: the
            // branch could be open by then, and nobody would have checked it.
            (
                Response::Located {
                    standing: Standing::Beginning,
                    ..
                },
                _,
                _,
            ) if !self.begins() => {
                self.begun_at.insert(from);
                return;
            }
            (
                Response::Located { standing, begun_at },
                Phase::Survey,
                XaQuery::Branch { .. } | XaQuery::WorkDropped(_),
            ) => self.note(from, standing, begun_at),
            (Response::Lost { begun_at }, Phase::Survey, _) => {
                self.is_lost = true;
                self.note(from, Standing::Unknown, begun_at);
            }
            (Response::Page { xids, more }, _, &XaQuery::Recover { max, .. }) => {
                let resume_after = match xids.last() {
                    Some(last) if more => Some(last.0.clone()),
                    _ => None,
                };
                merge_page(
                    &mut self.page,
                    xids.into_iter().map(|xid| xid.0).collect(),
                    max,
                );

                // Fetch the node's further xids, unless the merged page is already full of lower
                // ones.
                let Page { xids, .. } = &self.page;
                if let Some(last) = resume_after
                    && (xids.len() < max as usize || Some(&last) < xids.last())
                {
                    self.cursors.insert(from, last);
                    self.deadline_ms = view.mono_ms + WAIT_MS;
                    return;
                }
                self.page.more |= more;
            }
            (Response::Answer(text), Phase::Run(_), _) => self.answer = Some(text),
            (Response::Answer(text), Phase::Erase, _) if text == Code::ReadOnly.name() => {}
            // Do not retry a failed call: the verb may have run, and would then get a different
            // answer the second time.
            (_, Phase::Run(_), XaQuery::Branch { .. }) => {}
            _ => return,
        }

        self.answered.insert(from);
    }

    /// Returns whether a missing answer may still come, from a call in progress or from a retry.
    fn may_wait(&self, view: &View) -> bool {
        if !self.calls.is_complete() {
            return true;
        }

        // Starts and checked votes are always retried. Other requests are not if the connection can
        // fall back on a shared database.
        let retries = self.begins() || self.is_checked_vote(view) || !view.shares_database;
        let is_paging = !self.cursors.is_empty();
        (retries || is_paging) && view.mono_ms < self.deadline_ms
    }

    fn code(&self, code: Code) -> Step {
        Step::Answer(TxnAnswer::Reply {
            to: self.request.to,
            reply: Reply::Code(code),
        })
    }

    /// Decides what follows from the responses so far.
    ///
    /// A start does not wait for the `unresponsive` nodes, unless one of them has begun the branch.
    pub(super) fn next_step(&self, view: &View, unresponsive: &SortedSet<BrokerId>) -> Step {
        if self.is_storing {
            return Step::Wait;
        }

        let to = self.request.to;
        let has_all = self.missing(view).next().is_none();
        let is_complete = has_all && (view.members.is_complete || self.phase != Phase::Survey);
        let best = self.found.iter().next_back().copied();
        let awaits_responsive = self
            .calls
            .awaited()
            .difference(unresponsive)
            .next()
            .is_some();

        // A remembered outcome that answers the verb makes the unresponsive nodes irrelevant.
        let is_settled = matches!((self.phase, &self.request.query, best),
            (Phase::Survey, XaQuery::Branch { verb, .. }, Some((outcome, _)))
                if !awaits_responsive && confirms(outcome, *verb, self.request.mode));

        match (self.phase, &self.request.query, best) {
            (_, XaQuery::WorkDropped(_), _) => self.next_report_step(view, awaits_responsive),
            (_, XaQuery::Branch { xid, .. }, Some((Standing::Foreign, _))) => {
                Step::Answer(TxnAnswer::Denied {
                    to,
                    error: not_owner(&self.request.user, xid),
                })
            }
            // The client wants to start or join a branch that another node has.
            (_, XaQuery::Branch { start: Some(_), .. }, Some((standing, _)))
                if standing >= Standing::Beginning =>
            {
                // A replaying client's work is discarded after XAER_DUPID. That is safe only if the
                // existing branch accepts no more work.
                let is_duplicate =
                    self.request.mode == XaMode::Explicit || standing == Standing::Closed;
                self.code(if self.begins() && is_duplicate {
                    Code::Duplicate
                } else {
                    Code::Protocol
                })
            }
            // The client starts a branch that none of the answering nodes has.
            (
                Phase::Survey,
                XaQuery::Branch {
                    verb: Verb::Start, ..
                },
                _,
            ) => {
                if self.is_inconclusive(view) || view.may_count_as_stopped {
                    if self.may_wait(view) {
                        Step::Wait
                    } else {
                        self.code(Code::ResourceFailure)
                    }
                } else if awaits_responsive {
                    Step::Wait
                } else {
                    self.start(view, best.map(|(standing, _)| standing))
                }
            }
            (Phase::Survey, ..)
                if self.is_checked_vote(view)
                    && let Some(owner) = self.open_at() =>
            {
                self.next_vote_step(view, owner)
            }
            (Phase::Survey, _, Some((Standing::Open | Standing::Closed, owner))) => {
                Step::Enter(Phase::Run(owner))
            }
            _ if !is_complete && !is_settled && self.may_wait(view) => Step::Wait,
            (Phase::Erase, ..) if has_all => Step::RunHere,
            (Phase::Erase, ..) => self.code(Code::ResourceFailure),
            (_, XaQuery::Status(_), _) => {
                Step::Answer(decode_answer(to, true, self.answer.as_deref()))
            }
            (Phase::Run(_), ..) => Step::Answer(decode_answer(to, false, self.answer.as_deref())),
            (_, XaQuery::Recover { .. }, _) if is_complete || view.shares_database => {
                Step::Answer(TxnAnswer::Reply {
                    to,
                    reply: Reply::Xids(Box::new(self.page.clone())),
                })
            }
            // The branch has ended, so the node that remembers its outcome answers.
            (_, XaQuery::Branch { start: None, .. }, Some((_, node)))
                if is_complete || is_settled =>
            {
                if node == view.own {
                    Step::RunHere
                } else {
                    Step::Enter(Phase::Run(node))
                }
            }
            _ if is_complete => Step::RunHere,
            _ => self.code(Code::ResourceFailure),
        }
    }

    /// Returns a node on which the branch can still take work.
    fn open_at(&self) -> Option<BrokerId> {
        let (_, node) = self
            .found
            .iter()
            .find(|(standing, _)| *standing == Standing::Open)?;
        Some(*node)
    }

    /// Decides whether an open branch may prepare or commit. In doubt it rolls back, which gives
    /// the transaction manager a definite outcome.
    fn next_vote_step(&self, view: &View, owner: BrokerId) -> Step {
        let is_known_elsewhere = self.found.len() > 1;
        if self.must_fail || self.is_lost || is_known_elsewhere {
            return Step::FailBranch { owner };
        }

        if self.is_inconclusive(view) {
            if self.may_wait(view) {
                Step::Wait
            } else {
                Step::FailBranch { owner }
            }
        } else if owner == view.own {
            Step::RunHere
        } else {
            Step::Enter(Phase::Run(owner))
        }
    }

    /// Decides the next step of a report of dropped work. The report ends when it has reached the
    /// branch's owner, or when no node can be the owner.
    fn next_report_step(&self, view: &View, awaits_responsive: bool) -> Step {
        let is_owner_found = self
            .found
            .iter()
            .any(|(standing, _)| *standing >= Standing::Open);
        if is_owner_found {
            return self.code(Code::Ok);
        }

        // No deadline applies here, because the other nodes could begin the branch at any time.
        if self.lacks_majority(view) {
            return Step::Wait;
        }

        let is_owner_missing = self.missing(view).any(|node| self.begun_at.contains(&node));
        if is_owner_missing && view.mono_ms >= self.deadline_ms {
            self.code(Code::ResourceFailure)
        } else if is_owner_missing || awaits_responsive {
            Step::Wait
        } else if self.found.is_empty() {
            Step::RunHere
        } else {
            self.code(Code::Ok)
        }
    }

    /// Decides whether a branch that no node has may start. `outcome` is how an earlier branch with
    /// the same xid ended, if a node remembers that.
    fn start(&self, view: &View, outcome: Option<Standing>) -> Step {
        let is_begun_elsewhere = self.begun_at.iter().any(|node| *node != view.own);
        let is_lost = match self.request.mode {
            XaMode::Explicit => false,
            XaMode::Implicit | XaMode::Failover => self.is_lost,
            XaMode::Replaying => self.is_lost || is_begun_elsewhere,
        };

        match (self.request.mode, outcome) {
            (XaMode::Replaying, Some(_)) => self.code(Code::Duplicate),
            // An implicit start may be meant to join the branch that was rolled back or lost. A new
            // branch with that xid would commit only the rest of the work.
            (XaMode::Implicit | XaMode::Failover, Some(Standing::RolledBack(Some(code)))) => {
                self.code(rollback_code(code))
            }
            // The stored start record of this node's earlier run also refuses all later starts.
            (_, None) if is_lost && self.is_lost_here => self.code(Cause::Lost.code()),
            (_, None) if is_lost => Step::RefuseLost,
            _ if self.is_logged == Some(false) => self.code(Code::ResourceFailure),
            _ if self.is_logged.is_none() && self.needs_log(view) => Step::Log,
            (_, Some(_)) => Step::Enter(Phase::Erase),
            (_, None) => Step::RunHere,
        }
    }
}

/// Returns whether a remembered outcome answers the verb with something other than `XAER_NOTA`.
fn confirms(outcome: Standing, verb: Verb, mode: XaMode) -> bool {
    if verb == Verb::Prepare && mode == XaMode::Replaying {
        return true;
    }

    match outcome {
        Standing::Committed => matches!(verb, Verb::Commit | Verb::CommitOnePhase),
        Standing::RolledBack(_) => {
            matches!(verb, Verb::Prepare | Verb::CommitOnePhase | Verb::Rollback)
        }
        _ => false,
    }
}
