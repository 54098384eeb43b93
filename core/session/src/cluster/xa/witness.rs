//! Records the starts of branches: those of this node's clients, and those that other nodes report.

use super::search::Search;
use super::sightings::{Starter, hash, needs_flush};
use super::wire::{Client, Response, Standing};
use super::{ClusterXa, MAX_REQUESTS};
use packhorse_catalog::Mode;
use packhorse_engine::mail::{Caller, REGISTRY, XaMail, XaMode};
use packhorse_lane::wire::Wire;
use packhorse_model::Xid;

/// Why another node asks for a branch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Find,
    Begin,
    /// As `Begin`, and the start must be stored.
    BeginImplicit,
}

impl From<Caller> for Starter {
    fn from(caller: Caller) -> Starter {
        Starter {
            node: caller.node,
            incarnation: caller.incarnation,
        }
    }
}

impl ClusterXa<'_> {
    /// Tells a new search what this node knows of its branch, and stores an OpenWire start.
    pub(super) fn witness_own(&mut self, search: &mut Search) {
        let Some(xid) = search.xid().cloned() else {
            return;
        };
        let standing = self.branches.standing(&xid);
        let mode = search.request.mode;
        let begins = search.begins() || search.reports_dropped_work();

        let cx = &mut *self.branches.cx;
        let sightings = &mut self.state.sightings;
        let own = Starter::own(cx);
        let begun_at = sightings.nodes(&xid);
        let lost_at = sightings.lost_at(cx, &xid);
        let is_lost_here = standing == Standing::Unknown && lost_at.contains(&own.node);
        let is_replayed_here = mode == XaMode::Replaying && begun_at.contains(&own.node);

        search.is_lost = is_lost_here || (begins && (is_replayed_here || !lost_at.is_empty()));
        search.note(own.node, standing, begun_at);

        // The sighting of a lost branch stays, so that each further join is refused too.
        if begins && mode != XaMode::Explicit && !is_lost_here {
            sightings.store(cx, own, &[hash(&xid)]);
            search.is_storing = needs_flush(mode, &xid);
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
        let begins = intent != Intent::Find;
        let standing = self.standing_for(caller, client, xid, begins);

        // An answer would let the caller commit the branch, although its owner has yet to learn of
        // the work that was dropped here.
        if !begins && standing == Standing::Unknown && self.state.doomed.contains_key(xid) {
            return Response::Failed;
        }

        let cx = &mut *self.branches.cx;
        let sightings = &mut self.state.sightings;
        let lost_at = sightings.lost_at(cx, xid);
        if standing < Standing::Beginning && !lost_at.contains(&caller.node) {
            match intent {
                Intent::Find => {}
                Intent::Begin => sightings.insert(cx, caller.into(), hash(xid)),
                Intent::BeginImplicit => sightings.store(cx, caller.into(), &[hash(xid)]),
            }
        }

        // Before a vote, each node speaks only for itself: an earlier run may have dropped work.
        // Older nodes cannot read that response.
        let is_lost = if begins {
            !lost_at.is_empty()
        } else {
            lost_at.contains(&cx.storage.broker_id()) && cx.mode() != Mode::Upgrading
        };
        let begun_at = sightings.nodes(xid);
        if is_lost && standing == Standing::Unknown {
            Response::Lost { begun_at }
        } else if standing == Standing::Unknown && !self.state.catch_up.check_witness(cx) {
            Response::Failed
        } else {
            Response::Located { standing, begun_at }
        }
    }

    /// Renews this node's own sightings of these branches, unless it has never needed any.
    pub(super) fn renew_own_sightings(&mut self, hashes: &[u64]) {
        let cx = &mut *self.branches.cx;
        let own = Starter::own(cx);
        if self.state.sightings.knows(own.node) {
            self.state.sightings.store(cx, own, hashes);
        }
    }
}
