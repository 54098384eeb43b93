//! XA and commit status across the nodes of a cluster (`docs/decisions/0049-xa-and-client-ids.md`).
//!
//! A branch lives on the node that began it. The registry searches the other nodes for any branch that it lacks.

mod dropped_work;
mod search;
mod serve;
mod sightings;
mod wire;

use crate::links::{Branches, Broker};
use packhorse_access::Role;
use packhorse_engine::context::Context;
use packhorse_engine::io::decode_answer;
use packhorse_engine::mail::{
    Body, Caller, LinksMail, Members, REGISTRY, Service, ServiceEvent, TransactionsMail, XaMail,
    XaMode, XaQuery, XaRequest,
};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, ConnectionId, SortedMap, SortedSet, Xid};
use packhorse_txn::{Input, Page, ReplyTo, Scan, SessionInput};
use search::{Phase, Search, Step};
use sightings::{STARTS_PER_ANNOUNCEMENT, Sightings, hash};
use std::collections::VecDeque;
use wire::{Request, Response, Standing};

/// The name under which the calls of other nodes ask the home. No connection has this id.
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
    /// The search in progress.
    token: u64,
    waiting: VecDeque<XaRequest>,
}

/// Registry only.
#[derive(Debug, Default)]
pub(crate) struct Searches {
    last_token: u64,
    /// By the token of their calls and timer, which changes with each phase.
    searches: SortedMap<u64, Search>,
    lines: SortedMap<Xid, Line>,
    /// The requests in `searches` and `lines`, each with whether it was canceled.
    requests: SortedMap<ReplyTo, bool>,
    scans: SortedSet<ReplyTo>,
    /// The branches whose owners have yet to learn of dropped work, each with the number of searches that report it.
    doomed: SortedMap<Xid, usize>,
    /// Other nodes that wait for this node's home.
    callers: SortedMap<ReplyTo, Caller>,
    sightings: Sightings,
    /// The nodes whose latest call has failed.
    unresponsive: SortedSet<BrokerId>,
    starts_since_announcement: usize,
}

impl Searches {
    pub(crate) fn len(&self) -> usize {
        self.requests.len() + self.lines.len() + self.callers.len()
    }

    fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }
}

/// Returns whether calls may find transactions on other nodes.
pub(crate) fn spans_nodes(cx: &Context) -> bool {
    cx.network.cluster.is_some()
        && (!cx.members.others.is_empty() || !cx.members.is_complete && !cx.network.shares_database)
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

    /// Handles mail on the registry, and forwards it there from any other shard.
    pub(crate) fn on_mail(&mut self, mail: XaMail) {
        let cx = &mut *self.branches.cx;
        match mail {
            _ if cx.shard() != REGISTRY => cx
                .outbox
                .send(REGISTRY, Body::Links(LinksMail::Xa(Box::new(mail)))),
            XaMail::CancelStart(to) => {
                _ = self
                    .state
                    .requests
                    .entry(to)
                    .and_modify(|is_canceled| *is_canceled = true)
            }
            XaMail::Request(request) => {
                self.state.requests.insert(request.to, false);
                self.submit(request);
            }
        }
    }

    fn submit(&mut self, request: XaRequest) {
        let ClusterXa { branches, state } = self;
        let (phase, page, known) = match &request.query {
            XaQuery::WorkDropped(xid) => return self.report_dropped_work(xid.clone(), request),
            XaQuery::Branch { xid, .. }
                if branches.standing(xid) >= Standing::Open && !state.lines.contains_key(xid) =>
            {
                return self.finish(request, Step::RunHere);
            }
            _ if state.requests.len() > MAX_REQUESTS => return self.fail(request),
            XaQuery::Branch { xid, .. } => match state.lines.get_mut(xid) {
                Some(line) => return line.waiting.push_back(request),
                None => (
                    Phase::Survey,
                    Page::default(),
                    Some((branches.standing(xid), state.sightings.nodes(xid))),
                ),
            },
            XaQuery::Recover { .. } if state.scans.len() >= MAX_SCANS => return self.fail(request),
            XaQuery::Recover { after, max } => {
                state.scans.insert(request.to);
                (
                    Phase::Survey,
                    branches.recoverable(&request.user, after.clone(), *max),
                    None,
                )
            }
            XaQuery::Status(token) => (Phase::Run(token.broker), Page::default(), None),
        };
        let is_doomed =
            matches!(&request.query, XaQuery::Branch { xid, .. } if state.doomed.contains_key(xid));
        let mut search = Search::new(request, page, is_doomed);
        if let Some((standing, begun_at)) = known {
            search.note(branches.cx.storage.broker_id(), standing, begun_at);
        }
        state.starts_since_announcement += usize::from(search.begins());
        if state.starts_since_announcement >= STARTS_PER_ANNOUNCEMENT {
            state.starts_since_announcement = 0;
            self.on_members_changed(&Members::default());
        }
        self.enter(search, phase);
    }

    fn enter(&mut self, mut search: Search, phase: Phase) {
        let token = self.state.next_token();
        if let XaQuery::Branch { xid, .. } = &search.request.query {
            self.state.lines.entry(xid.clone()).or_default().token = token;
        }
        search.enter(self.branches.cx, phase);
        self.state.searches.insert(token, search);
        self.ask(token);
    }

    fn ask(&mut self, token: u64) {
        let (cx, Some(search)) = (&mut *self.branches.cx, self.state.searches.get_mut(&token))
        else {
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

    fn advance(&mut self, token: u64) {
        let (
            cx,
            Searches {
                searches,
                sightings,
                unresponsive,
                ..
            },
        ) = (&mut *self.branches.cx, &mut *self.state);
        let step = searches.get(&token).map_or(Step::Wait, |search| {
            search.next_step(cx, sightings, unresponsive)
        });
        if let Step::Wait = step {
            return;
        }
        let Some(search) = searches.remove(&token) else {
            return;
        };
        cx.set_timer(Service::Transactions, token, None);
        if let Step::Enter(phase) = step {
            return self.enter(search, phase);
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
        line.into_iter()
            .flat_map(|line| line.waiting)
            .for_each(|request| self.submit(request));
    }

    fn finish(&mut self, request: XaRequest, step: Step) {
        let is_canceled = self.state.requests.remove(&request.to) == Some(true);
        self.state.scans.remove(&request.to);
        match step {
            Step::Answer(answer) => self.branches.cx.outbox.answer_txn(answer),
            _ if is_canceled => self.fail(request),
            _ => self.branches.run_here(request),
        }
    }

    fn fail(&mut self, request: XaRequest) {
        let answer = decode_answer(
            request.to,
            matches!(request.query, XaQuery::Status(_)),
            None,
        );
        self.finish(request, Step::Answer(answer));
    }

    /// Handles an event of the service for transactions.
    pub fn on_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::MembersChanged(before) if self.branches.cx.shard() == REGISTRY => {
                self.on_members_changed(&before)
            }
            ServiceEvent::Request(caller, payload) => self.serve(caller, &payload),
            ServiceEvent::Timer(token) => self.ask(token),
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
                let response = result
                    .ok()
                    .and_then(|payload| Response::decode(&payload).ok());
                let has_more = matches!(response, Some(Response::Page { more: true, .. }));
                match (
                    self.state.searches.get_mut(&token),
                    response.unwrap_or(Response::Failed),
                ) {
                    (Some(search), response) => {
                        search.on_response(self.branches.cx, from, response)
                    }
                    (None, Response::Duplicates(hashes)) => {
                        self.branches.fail_duplicates(hashes);
                    }
                    _ => {}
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
        self.state.sightings.retain_members(self.branches.cx);
        self.state
            .unresponsive
            .retain(|node| members.others.contains_key(node));
        for (node, member) in members.others.iter() {
            match member.path {
                path if path == before.others.get(node).and_then(|member| member.path) => {}
                Some(_) => {
                    self.state.unresponsive.remove(node);
                    self.announce(*node);
                }
                None => _ = self.state.unresponsive.insert(*node),
            }
        }
    }

    /// Tells a node of the branches whose starts it may have missed.
    fn announce(&mut self, node: BrokerId) {
        let hashes = Vec::from_iter(self.branches.announced().iter().map(hash));
        if !hashes.is_empty() {
            let payload = Request::Announce(hashes).encode();
            self.branches.cx.call(
                node,
                Service::Transactions,
                ANNOUNCEMENT,
                ANNOUNCEMENT_TIMEOUT_MS,
                payload,
            );
        }
    }
}

impl Branches<'_> {
    /// Runs a request as a broker outside a cluster would.
    fn run_here(
        &mut self,
        XaRequest {
            to,
            user,
            mode,
            query,
        }: XaRequest,
    ) {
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
                .on_mail(self.cx, self.queues, TransactionsMail::Home(input));
        } else {
            self.on_restricted(&user, input);
        }
    }
}
