//! Records the starts of branches: those of this node's clients, and those that other nodes report.

use super::knowledge::{Inquiry, Intent, Knowledge};
use super::search::Search;
use super::start_records::{Starter, hash};
use super::view::View;
use super::wire::{Client, Response, Standing};
use super::{ClusterXa, MAX_REQUESTS};
use packhorse_engine::mail::{Caller, REGISTRY, XaMail};
use packhorse_lane::wire::Wire;
use packhorse_model::Xid;

impl From<Caller> for Starter {
    fn from(caller: Caller) -> Starter {
        Starter {
            node: caller.node,
            incarnation: caller.incarnation,
        }
    }
}

impl ClusterXa<'_> {
    fn knowledge(&self, xid: &Xid, standing: Standing) -> Knowledge {
        Knowledge {
            standing,
            begun_at: self.state.start_records.nodes(xid),
            lost_at: self.state.start_records.lost_at(self.branches.cx, xid),
            must_fail: self.state.dropped_work_reports.contains_key(xid),
        }
    }

    /// Tells a new search what this node knows of its branch, and stores an OpenWire start.
    pub(super) fn witness_own(&mut self, search: &mut Search) {
        let Some(xid) = search.xid().cloned() else {
            return;
        };
        let knowledge = self.knowledge(&xid, self.branches.standing(&xid));

        let cx = &mut *self.branches.cx;
        let stores_start = knowledge.inform(&View::of(cx), search);
        if stores_start {
            let own = Starter::own(cx);
            self.state.start_records.store(cx, own, &[hash(&xid)]);
        }
    }

    /// Stores another node's start, and responds with what this node knows of the branch. Returns
    /// `None` if too many responses wait for the store.
    pub(super) fn witness(
        &mut self,
        caller: Caller,
        client: &Client,
        xid: &Xid,
        flushes: bool,
    ) -> Option<()> {
        if self.state.unflushed_responses >= MAX_REQUESTS {
            return None;
        }

        let response = self
            .locate(caller, client, xid, Intent::BeginImplicit)
            .encode();
        if flushes {
            self.state.unflushed_responses += 1;
            let mail = XaMail::Witnessed { caller, response };
            self.branches.cx.send_when_durable(REGISTRY, mail.into());
        } else {
            self.branches.cx.respond(caller, response);
        }
        Some(())
    }

    /// Returns what this node knows of a branch, and notes if the caller is going to begin it.
    pub(super) fn locate(
        &mut self,
        caller: Caller,
        client: &Client,
        xid: &Xid,
        intent: Intent,
    ) -> Response {
        let knowledge = self.knowledge(xid, self.branches.standing_for(client, xid));
        let inquiry = Inquiry {
            caller: caller.node,
            intent,
            replays: client.replays,
        };

        let ClusterXa { branches, state } = self;
        let is_witness = state.catch_up.check_witness(branches.cx);
        let own_search = state
            .lines
            .get(xid)
            .and_then(|line| state.searches.get_mut(&line.token));
        let verdict = knowledge.answer(&View::of(branches.cx), &inquiry, own_search, is_witness);

        if verdict.fails_branch {
            branches.fail_branch(xid);
        }
        if verdict.records_start {
            let start_records = &mut state.start_records;
            if intent == Intent::BeginImplicit {
                start_records.store(branches.cx, caller.into(), &[hash(xid)]);
            } else {
                start_records.insert(branches.cx, caller.into(), hash(xid));
            }
        }
        verdict.response
    }

    /// Renews this node's own start records of these branches, unless it has never needed any.
    pub(super) fn renew_own_start_records(&mut self, hashes: &[u64]) {
        let cx = &mut *self.branches.cx;
        let own = Starter::own(cx);
        if self.state.start_records.knows(own.node) {
            self.state.start_records.store(cx, own, hashes);
        }
    }
}
