//! XA and commit status across the nodes of a cluster (`docs/decisions/0049-xa-and-client-ids.md`).
//!
//! A branch lives on the node that began it. The registry searches the other nodes for any branch
//! that it lacks.
//!
//! The node that has a branch is its *owner*. Within a node, the coordinator of XA branches runs on
//! the registry.

mod call;
mod catch_up;
mod dropped_work;
mod finishing;
mod knowledge;
mod majority;
#[cfg(test)]
mod model;
mod search;
mod serve;
mod shutdown;
mod start_records;
mod view;
mod wire;
mod witness;

pub(super) use majority::is_checked_vote;
pub use start_records::fuzz as fuzz_xa_starts;

use crate::links::{Branches, Broker};
use call::XaCall;
use catch_up::CatchUp;
use finishing::Finishing;
use packhorse_access::Role;
use packhorse_catalog::Decision;
use packhorse_engine::context::Context;
use packhorse_engine::gather;
use packhorse_engine::io::decode_answer;
use packhorse_engine::mail::{
    Caller, Members, REGISTRY, Service, ServiceEvent, TransactionsMail, TxnAnswer, XaMail, XaMode,
    XaQuery, XaRequest,
};
use packhorse_model::{BrokerId, ConnectionId, SortedMap, SortedSet, Xid};
use packhorse_txn::{Cause, Input, Page, Reply, ReplyTo, Scan, SessionInput};
use search::{Phase, Search, Step};
use start_records::{STARTS_PER_ANNOUNCEMENT, StartRecords, hash};
use std::collections::VecDeque;
use view::View;
use wire::{Request, Response};

/// The connection id in the reply address of a request that runs here for another node. No real
/// connection has this id.
pub const CALLING_NODES: ConnectionId = ConnectionId(u64::MAX - 16);

/// Limit on the requests that wait for other nodes, and on those of other nodes that wait here.
const MAX_REQUESTS: usize = 8192;
/// Limit on the recovery scans in progress, each of which holds a page.
const MAX_SCANS: usize = 256;
const RETRY_MS: u64 = 100;
const ANNOUNCEMENT_TIMEOUT_MS: u64 = 30_000;
/// The token of announcements, which no search has.
const ANNOUNCEMENT: u64 = 0;

/// Keeps the requests for one branch in order.
#[derive(Debug, Default)]
struct Line {
    /// The token of the branch's search in progress.
    token: u64,
    waiting: VecDeque<XaRequest>,
}

/// The state of all XA requests that involve other nodes. Except for `finishing`, only the
/// registry uses it.
#[derive(Debug, Default)]
pub(crate) struct Searches {
    last_token: u64,
    /// The searches in progress, by the token of their calls and timer. A search gets a new token
    /// in each phase, so late responses do not reach it.
    searches: SortedMap<u64, Search>,
    lines: SortedMap<Xid, Line>,
    /// The requests in `searches` and `lines`, each with whether it was canceled.
    requests: SortedMap<ReplyTo, bool>,
    scans: SortedSet<ReplyTo>,
    /// The branches whose owners have yet to learn of dropped work, each with the number of
    /// searches that report it.
    dropped_work_reports: SortedMap<Xid, usize>,
    /// The calls of other nodes that wait for this node's transaction coordinator, by reply
    /// address.
    callers: SortedMap<ReplyTo, Caller>,
    start_records: StartRecords,
    catch_up: CatchUp,
    /// The responses to other nodes that wait until their start records are durable.
    unflushed_responses: usize,
    finishing: Finishing,
    /// The nodes whose latest call has failed.
    unresponsive: SortedSet<BrokerId>,
    starts_since_announcement: usize,
    /// The node is shutting down, and tells the log that it has no prepared branch.
    refuses_prepares: bool,
}

impl Searches {
    pub(crate) fn len(&self) -> usize {
        self.requests.len() + self.lines.len() + self.callers.len() + self.unflushed_responses
    }

    fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }
}

/// Returns whether calls may find transactions on other nodes.
pub(crate) fn spans_nodes(cx: &Context) -> bool {
    // Nodes that have not been discovered yet count too, unless a shared database answers for them.
    let may_have_unknown_nodes = !cx.members.is_complete && !cx.network.shares_database;
    cx.network.cluster.is_some() && (!cx.members.others.is_empty() || may_have_unknown_nodes)
}

/// The view that runs searches, and answers those of other nodes.
pub struct ClusterXa<'a> {
    branches: Branches<'a>,
    state: &'a mut Searches,
}

impl<'a> ClusterXa<'a> {
    /// Borrows what the search for branches needs.
    pub fn of(broker: &'a mut Broker<'_>) -> ClusterXa<'a> {
        let Broker {
            cx,
            topology,
            queues,
            transactions,
            links,
            ..
        } = broker;
        ClusterXa {
            branches: Branches {
                cx,
                topology,
                queues,
                transactions,
            },
            state: &mut links.searches,
        }
    }

    /// Handles mail, or forwards it if it is for the registry.
    pub(crate) fn on_mail(&mut self, mail: XaMail) {
        let cx = &mut *self.branches.cx;
        match mail {
            XaMail::InUse => self.state.finishing.is_needed = true,
            XaMail::ShardFinished => self.state.finishing.finished_shards += 1,
            _ if cx.shard() != REGISTRY => cx.outbox.send(REGISTRY, mail.into()),
            XaMail::StartStored(token) => self.on_start_stored(token),
            XaMail::Witnessed { caller, response } => {
                self.state.unflushed_responses -= 1;
                cx.respond(caller, response);
            }
            XaMail::CancelStart(to) => {
                if let Some(is_canceled) = self.state.requests.get_mut(&to) {
                    *is_canceled = true;
                }
            }
            XaMail::Request(request) => {
                self.state.requests.insert(request.to, false);
                self.submit(request);
            }
        }
    }

    /// Runs a request here if it needs no other node. Otherwise begins a search, or queues the
    /// request behind the branch's current search.
    fn submit(&mut self, request: XaRequest) {
        let ClusterXa { branches, state } = self;
        let view = View::of(branches.cx);
        let mut page = Page::default();
        let phase = match &request.query {
            XaQuery::WorkDropped(xid) => return self.report_dropped_work(xid.clone(), request),
            XaQuery::Branch { xid, verb, .. }
                if view.can_decide_alone(branches.standing(xid), request.mode, *verb)
                    && !state.lines.contains_key(xid) =>
            {
                return self.finish(request, Step::RunHere);
            }
            _ if state.requests.len() > MAX_REQUESTS => return self.fail(request),
            XaQuery::Branch { xid, .. } => {
                if let Some(line) = state.lines.get_mut(xid) {
                    return line.waiting.push_back(request);
                }
                Phase::Survey
            }
            XaQuery::Recover { .. } if state.scans.len() >= MAX_SCANS => return self.fail(request),
            XaQuery::Recover { after, max } => {
                state.scans.insert(request.to);
                page = branches.recoverable(&request.user, after.clone(), *max);
                Phase::Survey
            }
            XaQuery::Status(token) => Phase::Run(token.broker),
        };

        let mut search = Search::new(request, page);
        self.witness_own(&mut search);

        self.state.starts_since_announcement += usize::from(search.begins());
        if self.state.starts_since_announcement >= STARTS_PER_ANNOUNCEMENT {
            self.state.starts_since_announcement = 0;
            let hashes = Vec::from_iter(self.branches.announced().iter().map(hash));
            self.renew_own_start_records(&hashes);
            // Compared with no members, every reachable node is new and gets an announcement.
            self.on_members_changed(&Members::default());
        }

        self.enter(search, phase);
    }

    /// Begins a phase of a search, under a new token.
    fn enter(&mut self, mut search: Search, phase: Phase) {
        let token = self.state.next_token();
        if let XaQuery::Branch { xid, .. } = &search.request.query {
            self.state.lines.entry(xid.clone()).or_default().token = token;
        }
        search.enter(&View::of(self.branches.cx), phase);
        if search.is_storing {
            let mail = XaMail::StartStored(token);
            self.branches.cx.send_when_durable(REGISTRY, mail.into());
        }

        self.state.searches.insert(token, search);
        self.ask(token);
    }

    fn on_start_stored(&mut self, token: u64) {
        if let Some(search) = self.state.searches.get_mut(&token) {
            search.is_storing = false;
            self.advance(token);
        }
    }

    /// Sends the calls that a search still needs, and schedules their retry.
    fn ask(&mut self, token: u64) {
        let cx = &mut *self.branches.cx;
        let Some(search) = self.state.searches.get_mut(&token) else {
            return;
        };
        search.ask(cx, token);
        cx.set_timer(
            Service::Transactions,
            token,
            Some(cx.now.mono_ms() + RETRY_MS),
        );
        self.advance(token);
    }

    /// Moves a search to its next phase or ends it, if the responses so far allow that.
    fn advance(&mut self, token: u64) {
        let cx = &mut *self.branches.cx;
        let Searches {
            searches,
            start_records,
            catch_up,
            unresponsive,
            ..
        } = &mut *self.state;
        let Some(search) = searches.get_mut(&token) else {
            return;
        };
        search.is_witness = catch_up.check_witness(cx);
        let view = View::of(cx);
        search.consult_log(cx, &view);
        let step = search.next_step(&view, unresponsive);
        if let Step::Log = step {
            match search
                .xid()
                .and_then(|xid| start_records.log_command(cx, xid))
            {
                Some(command) => {
                    search.is_storing = true;
                    cx.propose(Service::Transactions, token, command);
                }
                None => search.is_logged = Some(false),
            }
            return;
        }
        if let Step::Wait = step {
            if let Some(answer) = search.answer_report_early(&view, unresponsive) {
                cx.outbox.answer_txn(answer);
            }
            return;
        }

        let Some(mut search) = searches.remove(&token) else {
            return;
        };
        cx.set_timer(Service::Transactions, token, None);
        if let Step::Enter(phase) = step {
            return self.enter(search, phase);
        }
        if let Step::FailBranch { owner } = step
            && owner != view.own
        {
            search.restart_to_fail_branch();
            return self.enter(search, Phase::Survey);
        }
        if let Step::FailBranch { .. } | Step::RefuseLost = step
            && let Some(xid) = search.xid()
        {
            self.branches.fail_for(&search.request.user, xid.clone());
        }

        if let XaQuery::WorkDropped(xid) = &search.request.query {
            self.state.end_report(xid);
        }
        let lines = &mut self.state.lines;
        let line = if let XaQuery::Branch { xid, .. } = &search.request.query {
            lines.remove(xid)
        } else {
            None
        };
        self.finish(search.request, step);

        if let Some(line) = line {
            for request in line.waiting {
                self.submit(request);
            }
        }
    }

    fn finish(&mut self, request: XaRequest, step: Step) {
        let is_canceled = self.state.requests.remove(&request.to) == Some(true);
        self.state.scans.remove(&request.to);
        match step {
            Step::Answer(answer) => self.branches.cx.outbox.answer_txn(answer),
            Step::RefuseLost => self.branches.cx.outbox.answer_txn(TxnAnswer::Reply {
                to: request.to,
                reply: Reply::Code(Cause::Lost.code()),
            }),
            _ if is_canceled || self.state.refuses(&request.query) => self.fail(request),
            _ => self.branches.run_here(request),
        }
    }

    fn fail(&mut self, request: XaRequest) {
        let is_status = matches!(request.query, XaQuery::Status(_));
        let answer = decode_answer(request.to, is_status, None);
        self.finish(request, Step::Answer(answer));
    }

    /// Handles an event of the service for transactions.
    pub fn on_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::MembersChanged(before) if self.branches.cx.shard() == REGISTRY => {
                self.state.catch_up.update(self.branches.cx);
                self.on_members_changed(&before)
            }
            ServiceEvent::LogChanged
            | ServiceEvent::ReadLeaseChanged
            | ServiceEvent::Timer(catch_up::TOKEN)
                if self.branches.cx.shard() == REGISTRY =>
            {
                self.state.catch_up.update(self.branches.cx)
            }
            ServiceEvent::Response {
                token: catch_up::TOKEN,
                from,
                result,
            } => {
                let Searches {
                    catch_up,
                    start_records,
                    ..
                } = &mut *self.state;
                catch_up.on_response(self.branches.cx, start_records, from, &result);
            }

            ServiceEvent::Request(caller, payload) => self.serve(caller, &payload),
            ServiceEvent::Timer(token) => self.ask(token),
            ServiceEvent::Decided { token, result } => {
                if let Some(search) = self.state.searches.get_mut(&token) {
                    search.is_logged = Some(matches!(result, Decision::Acknowledged { .. }));
                }
                self.on_start_stored(token);
            }
            ServiceEvent::Response {
                token,
                from,
                result,
            } => {
                if result.is_err() {
                    self.state.unresponsive.insert(from);
                } else if self.state.unresponsive.remove(&from) {
                    self.announce(from);
                }

                let response = gather::decode::<XaCall>(&result);
                let has_more = matches!(response, Some(Response::Page { more: true, .. }));
                let response = response.unwrap_or(Response::Failed);
                if let Some(search) = self.state.searches.get_mut(&token) {
                    search.on_response(&View::of(self.branches.cx), from, response);
                } else if let Response::Duplicates(hashes) = response {
                    self.branches.fail_duplicates(hashes);
                }

                if has_more {
                    self.ask(token)
                } else {
                    self.advance(token)
                }
            }
            _ => {}
        }
    }

    fn on_members_changed(&mut self, before: &Members) {
        let members = self.branches.cx.members.clone();
        self.state
            .start_records
            .forget_removed_nodes(self.branches.cx);
        self.state
            .unresponsive
            .retain(|node| members.others.contains_key(node));

        for (node, member) in members.others.iter() {
            let old_path = before.others.get(node).and_then(|member| member.path);
            if member.path == old_path {
                continue;
            }

            if member.path.is_some() {
                self.state.unresponsive.remove(node);
                self.announce(*node);
            } else {
                self.state.unresponsive.insert(*node);
            }
        }
    }

    /// Tells a node of the branches whose starts it may have missed.
    fn announce(&mut self, node: BrokerId) {
        let hashes = Vec::from_iter(self.branches.announced().iter().map(hash));
        if !hashes.is_empty() {
            let call = XaCall {
                request: Request::Announce(hashes),
                timeout_ms: ANNOUNCEMENT_TIMEOUT_MS,
            };
            gather::send(self.branches.cx, ANNOUNCEMENT, node, &call);
        }
    }
}

impl Branches<'_> {
    /// Runs a request as a broker outside a cluster would.
    fn run_here(&mut self, request: XaRequest) {
        let XaRequest {
            to,
            user,
            mode,
            query,
        } = request;
        let input = match query {
            XaQuery::Branch { xid, verb, start } => Input::Xa {
                to,
                xid,
                verb,
                start,
            },
            XaQuery::Recover { after, max } => Input::Recover {
                to,
                scan: Scan::After(after),
                max,
            },
            XaQuery::WorkDropped(xid) => return self.on_work_dropped(to, &user, xid),
            XaQuery::Status(token) => {
                return self
                    .transactions
                    .tell_sessions(self.cx, SessionInput::Status { to, token });
            }
        };

        if mode != XaMode::Explicit {
            self.on_implicit(&user, input, mode == XaMode::Replaying);
        } else if self.cx.access.role(&user) == Some(Role::Admin) {
            self.transactions
                .on_mail(self.cx, self.queues, TransactionsMail::Coordinator(input));
        } else {
            self.on_restricted(&user, input);
        }
    }
}
