//! Stands in for `ClusterXa`: passes a node's inputs to the real rules, and does what they decide.

use super::branch::Branch;
use super::events::FaultKind;
use super::state::{Call, CallKind, Node, Pending, State, Waiter};
use super::{Cluster, NODES, Rule, id, index};
use crate::cluster::xa::knowledge::{Inquiry, Intent, Knowledge};
use crate::cluster::xa::search::{Phase, Search, Step};
use crate::cluster::xa::view::View;
use crate::cluster::xa::wire::{Request, Response, Standing};
use packhorse_engine::mail::{Principal, REGISTRY, TxnAnswer, XaMode, XaQuery, XaRequest};
use packhorse_model::ConnectionId;
use packhorse_txn::state::Verb;
use packhorse_txn::{Cause, Code, Control, Page, Reply, ReplyTo, Start};
use std::sync::Arc;

const REPLY_TO: ReplyTo = ReplyTo {
    control: Control {
        connection: ConnectionId(1),
        number: 0,
        shard: REGISTRY,
    },
    question: 0,
};

/// One node while it takes a step.
pub(super) struct Host<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) state: &'a mut State,
    pub(super) own: usize,
    /// The node is connected to the others, and so knows which of them have restarted.
    pub(super) knows_restarts: bool,
}

impl<'a> Host<'a> {
    pub(super) fn node(&mut self) -> &mut Node {
        &mut self.state.nodes[self.own]
    }

    fn view(&self) -> &'a View {
        &self.cluster.views[self.own]
    }

    fn knowledge(&self) -> Knowledge {
        let node = &self.state.nodes[self.own];
        let is_reporting = |pending: &Pending| pending.search.reports_dropped_work();
        let mut knowledge = Knowledge {
            standing: node.branch.standing(),
            begun_at: Vec::new(),
            lost_at: Vec::new(),
            must_fail: node.searches.iter().any(is_reporting)
                && self.cluster.follows(Rule::ReporterBlocksVotes),
        };

        for starter in 0..NODES {
            if node.start_records[starter].is_some() {
                knowledge.begun_at.push(id(starter));
            }
            if self.state.has_seen_ended_run(self.own, starter)
                && (starter == self.own || self.knows_restarts)
                && self.cluster.follows(Rule::RestartLosesBranch)
            {
                knowledge.lost_at.push(id(starter));
            }
        }
        knowledge
    }

    /// Handles a client's start or vote.
    pub(super) fn submit(&mut self, verb: Verb) {
        let mode = self.state.mode;
        let standing = self.node().branch.standing();
        let skips_check = verb != Verb::Start && !self.cluster.follows(Rule::VotesAreChecked);
        if self.view().can_decide_alone(standing, mode, verb) || skips_check {
            return self.run_here(verb, mode, Waiter::Client);
        }

        let start = (verb == Verb::Start).then(|| Start {
            timeout_ms: 0,
            local_work: false,
            client: "".into(),
        });
        let xid = self.cluster.xid.clone();
        self.begin_search(XaQuery::Branch { xid, verb, start }, mode, Waiter::Client);
    }

    pub(super) fn report_dropped_work(&mut self, mode: XaMode, waiter: Waiter) {
        if self.node().branch.standing() >= Standing::Open {
            self.node().branch.fail();
            return self.answer_end(waiter);
        }
        self.begin_search(XaQuery::WorkDropped(self.cluster.xid.clone()), mode, waiter);
    }

    fn begin_search(&mut self, query: XaQuery, mode: XaMode, waiter: Waiter) {
        let request = XaRequest {
            to: REPLY_TO,
            user: Principal::System,
            mode,
            query,
        };
        let mut search = Search::new(request, Page::default());
        search.is_witness = true;

        let stores_start = self.knowledge().inform(self.view(), &mut search);
        if stores_start {
            let own = self.own;
            let node = self.node();
            node.start_records[own] = Some(node.run);
        }
        self.enter(search, Phase::Survey, waiter);
    }

    fn enter(&mut self, mut search: Search, phase: Phase, waiter: Waiter) {
        search.enter(self.view(), phase);
        if self.state.faults_left > 0 && self.cluster.faults.contains(&FaultKind::LateCall) {
            self.remember_calls(&search);
        }

        let search = Arc::new(search);
        self.node().searches.push(Pending { search, waiter });
    }

    /// Remembers the calls of a search, so that they can arrive late. A `Find` leaves no start
    /// record and runs no vote, so it is left out.
    fn remember_calls(&mut self, search: &Search) {
        for to in search.missing(self.view()).map(index) {
            let call = self.call(search, to);
            if call.kind != CallKind::Find
                && let Err(position) = self.state.sent_calls.binary_search(&call)
            {
                self.state.sent_calls.insert(position, call);
            }
        }
    }

    /// Returns the call that a search of this node sends to `to`.
    fn call(&self, search: &Search, to: usize) -> Call {
        let is_admin = true;
        let kind = match search.question(id(to), is_admin) {
            Request::Witness {
                client, flushes, ..
            } => CallKind::Witness {
                replays: client.replays,
                flushes,
            },
            Request::Locate { begins: false, .. } => CallKind::Find,
            Request::Run { .. } => CallKind::Vote,
            Request::Erase(_) => CallKind::Erase,
            request => panic!("the model cannot serve {request:?}"),
        };
        Call {
            from: self.own,
            run: self.state.nodes[self.own].run,
            to,
            kind,
        }
    }

    /// Has `to` serve the call of a search, and gives the search the response.
    pub(super) fn ask(&mut self, search: usize, to: usize) {
        let call = self.call(&self.state.nodes[self.own].searches[search].search, to);
        let mut receiver = Host {
            state: self.state,
            own: to,
            ..*self
        };
        let response = receiver.serve(call);

        let view = self.view();
        Arc::make_mut(&mut self.node().searches[search].search).on_response(view, id(to), response);
    }

    pub(super) fn serve(&mut self, call: Call) -> Response {
        match call.kind {
            CallKind::Find => self.locate(call, Intent::Find, false),
            CallKind::Witness { replays, flushes } => {
                let response = self.locate(call, Intent::BeginImplicit, replays);
                if flushes && self.cluster.follows(Rule::WitnessFlushesStart) {
                    self.node().flush();
                }
                response
            }
            CallKind::Vote => Response::Answer(self.vote().name().into()),
            CallKind::Erase if self.node().branch.standing() >= Standing::Open => Response::Failed,
            CallKind::Erase => {
                self.node().branch = Branch::Unknown;
                Response::Answer(Code::ReadOnly.name().into())
            }
        }
    }

    fn locate(&mut self, call: Call, intent: Intent, replays: bool) -> Response {
        let inquiry = Inquiry {
            caller: id(call.from),
            intent,
            replays,
        };
        let knowledge = self.knowledge();
        let view = self.view();
        let node = self.node();

        let own_search = node
            .searches
            .iter_mut()
            .find(|pending| !pending.search.reports_dropped_work())
            .map(|pending| Arc::make_mut(&mut pending.search));
        let is_witness = true;
        let verdict = knowledge.answer(view, &inquiry, own_search, is_witness);

        if verdict.fails_branch {
            node.branch.fail();
        }
        if verdict.records_start {
            node.start_records[call.from] = Some(call.run);
        }
        verdict.response
    }

    /// Lets a search decide on the responses that it has, as if all other calls had failed and its
    /// time were up. Returns `None` if it only goes on waiting.
    pub(super) fn advance(&mut self, search: usize, is_flushed: bool) -> Option<()> {
        let Pending { search, waiter } = self.node().searches.remove(search);
        let mut search = Arc::unwrap_or_clone(search);
        if is_flushed {
            self.node().flush();
        }
        if is_flushed || !self.cluster.follows(Rule::OwnStartIsFlushed) {
            search.is_storing = false;
        }

        let view = &self.cluster.overdue_views[self.own];
        let unresponsive = &self.cluster.all_nodes;
        match search.next_step(view, unresponsive) {
            Step::Wait => {
                search.answer_report_early(view, unresponsive)?;
                self.answer_end(waiter);
                self.node().searches.push(Pending {
                    search: Arc::new(search),
                    waiter: Waiter::Nobody,
                });
            }
            Step::Enter(phase) => self.enter(search, phase, waiter),
            Step::FailBranch { owner } if index(owner) != self.own => {
                search.restart_to_fail_branch();
                self.enter(search, Phase::Survey, waiter);
            }
            Step::FailBranch { .. } => {
                self.node().branch.fail();
                self.run_request(&search, waiter);
            }
            Step::RefuseLost => {
                if self.cluster.follows(Rule::LossIsRemembered) {
                    self.node().branch.fail();
                }
                self.answer(search.verb(), Cause::Lost.code(), waiter);
            }
            Step::RunHere => self.run_request(&search, waiter),
            Step::Answer(TxnAnswer::Reply {
                reply: Reply::Code(code),
                ..
            }) => self.answer(search.verb(), code, waiter),
            Step::Answer(answer) => panic!("the model's client cannot get {answer:?}"),
            Step::Log => panic!("only one of two nodes has the log as its witness"),
        }
        Some(())
    }

    fn run_request(&mut self, search: &Search, waiter: Waiter) {
        match search.verb() {
            Some(verb) => self.run_here(verb, search.request.mode, waiter),
            None => {
                self.node().branch.fail();
                self.answer_end(waiter);
            }
        }
    }

    fn run_here(&mut self, verb: Verb, mode: XaMode, waiter: Waiter) {
        let code = if verb == Verb::Start {
            // The work of a client that has gone may be incomplete, so it does not count.
            let work = u8::from(waiter == Waiter::Client);
            self.node().branch.start(work, mode == XaMode::Replaying)
        } else {
            self.vote()
        };
        self.answer(Some(verb), code, waiter);
    }

    fn vote(&mut self) -> Code {
        let is_one_phase = self.cluster.vote == Verb::CommitOnePhase;
        let branch = &mut self.node().branch;
        let was_open = branch.standing() == Standing::Open;
        let code = branch.vote(is_one_phase);
        if was_open && code == Code::Ok {
            self.state.passed_votes += 1;
        }
        code
    }

    /// Does what the OpenWire front end does with the answer to a request.
    fn answer(&mut self, verb: Option<Verb>, code: Code, waiter: Waiter) {
        if waiter != Waiter::Client {
            return;
        }

        match (verb, code) {
            (Some(Verb::Start), Code::Protocol | Code::ResourceFailure) => {
                self.node().unreported_work += 1;
            }
            (Some(Verb::Start) | None, _) => self.answer_end(waiter),
            (Some(_), _) => self.state.is_told_rollback = code == Cause::Lost.code(),
        }
        if verb == Some(self.cluster.vote) {
            self.state.is_finished = true;
        }
    }

    fn answer_end(&mut self, waiter: Waiter) {
        self.state.ended_work += u8::from(waiter == Waiter::Client);
    }

    /// Handles the loss of the client's connections to this node.
    pub(super) fn disconnect(&mut self) {
        let node = self.node();
        node.branch.on_connection_lost();
        node.unreported_work = 0;

        for pending in &mut node.searches {
            pending.waiter = Waiter::Nobody;
        }

        // The start is canceled, and the work that may have followed it is reported.
        if let Some(start) = node
            .searches
            .iter()
            .position(|pending| pending.search.begins())
        {
            let mode = node.searches.remove(start).search.request.mode;
            self.report_dropped_work(mode, Waiter::Nobody);
        }
    }

    pub(super) fn crash(&mut self) {
        let node = self.node();
        node.run += 1;
        node.branch.on_crash();
        node.start_records = node.flushed_start_records;
        node.searches.clear();
        node.unreported_work = 0;
    }
}
