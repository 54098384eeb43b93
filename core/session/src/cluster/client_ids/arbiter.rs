//! Decides between this node's claims and those of other nodes
//! (`docs/decisions/0049-xa-and-client-ids.md`).
//!
//! - A *holder* is a connection whose claim to a client id has won on its own node.
//! - An id is *generated* if a client library made it unique, and *chosen* otherwise.
//! - A *stamp* is a logical timestamp that orders the claims of all nodes.
//! - A *round* asks the other nodes for their consent to one claim. It is repeated until all agree.
//! - The *lease* is the time for which this node may keep its exclusive, chosen ids without hearing
//!   from the other nodes.

use super::Table;
use super::nodes::Nodes;
use super::rivals::Rivals;
use super::wire::{Request, Response, Tenure};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, ClientIdEvent, Service, ServiceEvent};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use std::sync::Arc;

const ALARM: &str = "client-ids-unavailable";
const RETRY_MS: u64 = 50;
/// How long a claim waits: longer than the detection of a silent node, and shorter than Qpid JMS's
/// connect timeout.
const WAIT_MS: u64 = 12_000;
/// How long a claim waits while this node reaches only a minority of the cluster.
const MINORITY_WAIT_MS: u64 = 3_000;
/// How long the claim to a generated id waits for the id's previous node, before it is granted
/// anyway.
const GENERATED_WAIT_MS: u64 = 1_000;
const CALL_TIMEOUT_MS: u64 = 30_000;
const RENEW_MS: u64 = 500;
const STALE_ROUND_MS: u64 = 2_000;
const RESEND_MS: u64 = 1_000;
const TENURES_PER_CALL: usize = 512;

/// The token of `Hold`, `Release` and `Reset` calls, and of the timer that resends the ids after
/// such a call has failed. A claim uses its stamp as its token.
const UPDATE: u64 = 0;
/// The token of the timer that closes the leased holders once this node is in a minority.
const FENCE: u64 = 1;
/// The token of the timer for lease renewals. A `Renew` call uses this plus the monotonic time, so
/// that its response tells when the call was sent.
const RENEW: u64 = 3 << 62;

/// A claim that has won on this node and waits for the others.
#[derive(Debug, Default)]
struct Candidate {
    id: Arc<str>,
    since_ms: u64,
    /// When the current round began.
    asked_ms: u64,
    /// The unanswered calls of the current round.
    awaited: usize,
    /// The current round cannot succeed.
    must_repeat: bool,
    /// Another node has answered that the id is in use.
    is_in_use: bool,
}

/// This node's side of a conflict with another node over one id.
struct Conflict<'t> {
    own: &'t Rivals,
    /// This node's claim was made before the other node's.
    is_own_older: bool,
}

#[derive(Debug, Default)]
pub(super) struct Arbiter {
    pub(super) nodes: Nodes,
    /// The undecided claims, by stamp.
    candidates: SortedMap<u64, Candidate>,
    /// Nodes that may have missed an update.
    outdated: SortedSet<BrokerId>,
    last_stamp: u64,
    is_renewing: bool,
    has_alarm: bool,
}

/// Recognizes OpenWire connection ids, and the unique client ids that Qpid JMS and ActiveMQ's
/// clients generate.
fn is_generated(id: &str) -> bool {
    // The OpenWire front end claims a connection id with a NUL in front of it.
    if id.starts_with('\0') {
        return true;
    }

    // The clients' format is `ID:<UUID, or host-port-time-number>:<count>`.
    let Some(rest) = id.strip_prefix("ID:") else {
        return false;
    };
    let Some((unique, count)) = rest.rsplit_once(':') else {
        return false;
    };
    unique.matches('-').count() >= 3 && count.parse::<u64>().is_ok()
}

/// Returns the holders that depend on the lease. If this node is cut off, they must close before
/// the other nodes grant their ids again.
fn leased(table: &Table) -> impl Iterator<Item = &Rivals> {
    table
        .iter()
        .filter(|(id, rivals)| rivals.is_granted() && rivals.is_exclusive() && !is_generated(id))
        .map(|(_, rivals)| rivals)
}

fn call(cx: &mut Context, node: BrokerId, token: u64, request: &Request) {
    cx.call(
        node,
        Service::ClientIds,
        token,
        CALL_TIMEOUT_MS,
        request.encode(),
    );
}

impl Arbiter {
    pub(super) fn len(&self) -> usize {
        self.candidates.len()
    }

    /// Returns the stamp for a new claim: the time in microseconds, raised above every stamp that
    /// this node has seen.
    pub(super) fn next_stamp(&mut self, cx: &Context) -> u64 {
        // A stamp is also a timer token, so it must lie above `UPDATE` and `FENCE`.
        self.observe(cx.wall_ms().saturating_mul(1000).max(FENCE));
        self.last_stamp += 1;
        self.last_stamp
    }

    /// Makes later stamps exceed `stamp`. The cap keeps stamps below the tokens of renewals.
    fn observe(&mut self, stamp: u64) {
        self.last_stamp = self.last_stamp.max(stamp.min(u64::MAX / 2));
    }

    /// Grants an id to its first holder on this node, as soon as the other nodes allow it.
    pub(super) fn begin(&mut self, cx: &mut Context, id: &Arc<str>, rivals: &mut Rivals) {
        if self.nodes.is_empty() {
            return rivals.grant(&mut cx.outbox);
        }

        let candidate = Candidate {
            id: id.clone(),
            since_ms: cx.now.mono_ms(),
            ..Candidate::default()
        };
        self.candidates.insert(rivals.stamp, candidate);
        self.poll(cx, id, rivals);
    }

    /// Tells the other nodes that the last holder is gone.
    pub(super) fn end(&mut self, cx: &mut Context, id: &str, rivals: &Rivals) {
        self.withdraw(cx, rivals.stamp);
        if rivals.is_exclusive() {
            for node in self.nodes.reachable() {
                call(cx, node, UPDATE, &Request::Release(id.into()));
            }
        }
    }

    fn withdraw(&mut self, cx: &mut Context, stamp: u64) {
        if self.candidates.remove(&stamp).is_some() {
            cx.set_timer(Service::ClientIds, stamp, None);
        }
    }

    /// Ends a candidate's wait if its time is up, or else begins a round if none is in progress.
    fn poll(&mut self, cx: &mut Context, id: &str, rivals: &mut Rivals) {
        let Some(candidate) = self.candidates.get_mut(&rivals.stamp) else {
            return;
        };
        let now_ms = cx.now.mono_ms();
        let is_chosen = !is_generated(id);
        let waited_ms = now_ms.saturating_sub(candidate.since_ms);
        cx.set_timer(Service::ClientIds, rivals.stamp, Some(now_ms + RETRY_MS));

        if !is_chosen && !candidate.is_in_use && waited_ms >= GENERATED_WAIT_MS {
            return self.grant(cx, id, rivals);
        }
        let is_in_minority = self.nodes.fence_at_ms().is_some();
        let timeout_ms = if is_in_minority {
            MINORITY_WAIT_MS
        } else {
            WAIT_MS
        };
        if waited_ms >= timeout_ms {
            return self.reject_holders(cx, rivals);
        }

        let is_round_in_progress = candidate.awaited > 0;
        if is_round_in_progress {
            return;
        }

        // An exclusive claim to a chosen id needs the consent of all reachable nodes. Any other
        // claim asks only the nodes that have announced the id as exclusively theirs.
        let asks_all = is_chosen && rivals.is_exclusive();
        if asks_all && !self.nodes.has_quorum(now_ms) {
            return;
        }
        if is_chosen && self.nodes.is_reserved(id, now_ms) {
            return;
        }

        candidate.must_repeat = false;
        candidate.asked_ms = now_ms;
        for node in self
            .nodes
            .reachable()
            .filter(|node| asks_all || self.nodes.has(*node, id))
        {
            call(cx, node, rivals.stamp, &Request::Claim(rivals.tenure(id)));
            candidate.awaited += 1;
        }

        if candidate.awaited == 0 {
            self.grant(cx, id, rivals);
        }
    }

    /// Gives the holders their id. An exclusive id is then announced if it is generated, or kept
    /// under the lease if it is chosen.
    fn grant(&mut self, cx: &mut Context, id: &str, rivals: &mut Rivals) {
        self.withdraw(cx, rivals.stamp);
        rivals.grant(&mut cx.outbox);

        if rivals.is_exclusive() && is_generated(id) {
            // The claim did not go to all nodes, so they have yet to learn of the id.
            let hold = Request::Hold(vec![rivals.tenure(id)]);
            for node in self.nodes.reachable() {
                call(cx, node, UPDATE, &hold);
            }
        } else if rivals.is_exclusive() && !self.is_renewing {
            self.is_renewing = true;
            cx.set_timer(Service::ClientIds, RENEW, Some(cx.now.mono_ms() + RENEW_MS));
        }
    }

    /// Asks the other nodes to extend this node's lease. If the lease has already run out, closes
    /// the holders that depend on it.
    fn renew(&mut self, cx: &mut Context, table: &Table) {
        let now_ms = cx.now.mono_ms();
        let end_ms = self.nodes.lease_end_ms();
        let has_ended = end_ms.is_some_and(|end_ms| end_ms <= now_ms);
        self.is_renewing = !has_ended && !self.nodes.is_empty() && leased(table).next().is_some();

        if has_ended {
            for rivals in leased(table) {
                self.reject_holders(cx, rivals);
            }
        } else if self.is_renewing {
            for node in self.nodes.reachable() {
                call(cx, node, RENEW + now_ms, &Request::Renew);
            }
            let next_ms = end_ms.unwrap_or(u64::MAX).min(now_ms + RENEW_MS);
            cx.set_timer(Service::ClientIds, RENEW, Some(next_ms));
        }
    }

    /// Refuses or closes the holders, because their id may be in use on a node that does not
    /// answer.
    fn reject_holders(&mut self, cx: &mut Context, rivals: &Rivals) {
        rivals.tell_holders(&mut cx.outbox, ClientIdEvent::Unavailable);
        if !self.has_alarm {
            self.update_alarm(cx);
        }
    }

    fn update_alarm(&mut self, cx: &mut Context) {
        self.has_alarm = !self.nodes.are_all_reachable();
        let lost = cx
            .members
            .others
            .values()
            .filter(|member| member.path.is_none());

        let text = format!(
            "connections were refused or closed because their client ids may be in use on unreachable nodes: {}; \
             reconnect those nodes, or run `packhorse cluster abandon-peer` if they are gone for good",
            Vec::from_iter(lost.map(|member| member.name.as_str())).join(", ")
        );
        cx.set_alarm(ALARM, self.has_alarm.then_some(text));
    }

    pub(super) fn on_event(&mut self, cx: &mut Context, table: &mut Table, event: ServiceEvent) {
        match event {
            ServiceEvent::MembersChanged(_) => {
                self.outdated.extend(self.nodes.update(cx));
                self.resend(cx, table);
                cx.set_timer(Service::ClientIds, FENCE, self.nodes.fence_at_ms());
                self.renew(cx, table);
                if self.has_alarm {
                    self.update_alarm(cx);
                }
            }

            ServiceEvent::Timer(UPDATE) => self.resend(cx, table),
            ServiceEvent::Timer(FENCE) if self.nodes.fence_at_ms().is_some() => {
                for rivals in leased(table) {
                    self.reject_holders(cx, rivals);
                }
            }
            ServiceEvent::Timer(RENEW) => self.renew(cx, table),
            ServiceEvent::Timer(stamp) => {
                let Some(candidate) = self.candidates.get(&stamp) else {
                    return;
                };
                let id = candidate.id.clone();
                if let Some(rivals) = table.get_mut(&id) {
                    self.poll(cx, &id, rivals);
                }
            }

            ServiceEvent::Request(caller, payload) => {
                let response = match Request::decode(&payload) {
                    Ok(request) if !self.nodes.is_stale(caller) => {
                        self.serve(cx, table, caller, request)
                    }
                    _ => Response::Busy,
                };
                cx.respond(caller, response.encode());
            }

            ServiceEvent::Response {
                token,
                from,
                result,
            } => {
                let response = result
                    .ok()
                    .and_then(|payload| Response::decode(&payload).ok());
                match token {
                    UPDATE => self.on_updated(cx, table, from, response),
                    // The token of a renewal is `RENEW` plus the time at which it was sent.
                    RENEW.. if response.is_some() => self.nodes.renew(from, token - RENEW),
                    RENEW.. => {}
                    stamp => self.on_claim_response(cx, table, stamp, from, response.as_ref()),
                }
            }
            _ => {}
        }
    }

    /// Sends the full list of this node's exclusive ids to each node that may have missed an
    /// update.
    fn resend(&mut self, cx: &mut Context, table: &Table) {
        // The rounds in progress may not have included those nodes.
        for candidate in self.candidates.values_mut() {
            candidate.must_repeat = true;
        }

        let outdated = std::mem::take(&mut self.outdated);
        for node in self
            .nodes
            .reachable()
            .filter(|node| outdated.contains(node))
        {
            call(cx, node, UPDATE, &Request::Reset);
            let held = table
                .iter()
                .filter(|(_, rivals)| rivals.is_granted() && rivals.is_exclusive());
            let tenures = Vec::from_iter(held.map(|(id, rivals)| rivals.tenure(id)));
            for chunk in tenures.chunks(TENURES_PER_CALL) {
                call(cx, node, UPDATE, &Request::Hold(chunk.to_vec()));
            }
        }
    }

    /// Handles the response to a `Hold`, `Release` or `Reset`. It is `None` if the call has failed.
    fn on_updated(
        &mut self,
        cx: &mut Context,
        table: &Table,
        from: BrokerId,
        response: Option<Response>,
    ) {
        if let Some(Response::Overruled(tenures)) = response {
            for (id, stamp) in &tenures {
                if let Some(rivals) = table.get(id.as_str())
                    && rivals.stamp == *stamp
                {
                    rivals.tell_holders(&mut cx.outbox, ClientIdEvent::Evicted);
                }
            }
        } else if response.is_none() && self.outdated.insert(from) {
            cx.set_timer(
                Service::ClientIds,
                UPDATE,
                Some(cx.now.mono_ms() + RESEND_MS),
            );
        }
    }

    /// Handles a node's response to a claim, and grants the id once the whole round has agreed.
    fn on_claim_response(
        &mut self,
        cx: &mut Context,
        table: &mut Table,
        stamp: u64,
        from: BrokerId,
        response: Option<&Response>,
    ) {
        let Some(candidate) = self.candidates.get_mut(&stamp) else {
            return;
        };
        let id = candidate.id.clone();
        let Some(rivals) = table.get_mut(&id) else {
            return;
        };

        candidate.awaited -= 1;
        if response.is_some() {
            self.nodes.renew(from, candidate.asked_ms);
        }

        // The lease counts from the start of the round. After a slow round little of it is left, so
        // such a round is repeated.
        let is_stale =
            rivals.is_exclusive() && cx.now.mono_ms() > candidate.asked_ms + STALE_ROUND_MS;
        candidate.must_repeat |= is_stale || response != Some(&Response::Agreed);

        if response == Some(&Response::InUse) {
            candidate.is_in_use = true;
            rivals.tell_holders(&mut cx.outbox, ClientIdEvent::InUse);
        } else if candidate.awaited == 0 && !candidate.must_repeat {
            self.grant(cx, &id, rivals);
        }
    }

    /// Answers another node's request.
    fn serve(
        &mut self,
        cx: &mut Context,
        table: &Table,
        caller: Caller,
        request: Request,
    ) -> Response {
        match request {
            // An unreachable node may still hold the id, and the caller may not know that.
            Request::Claim(theirs)
                if !is_generated(&theirs.id)
                    && self.nodes.is_reserved(&theirs.id, cx.now.mono_ms()) =>
            {
                return Response::Busy;
            }
            Request::Claim(theirs) => return self.answer_claim(cx, table, caller.node, &theirs),

            Request::Hold(mut tenures) => {
                tenures.retain(|theirs| self.overrules(cx, table, caller.node, theirs));
                return Response::Overruled(
                    tenures
                        .into_iter()
                        .map(|tenure| (tenure.id, tenure.stamp))
                        .collect(),
                );
            }

            Request::Release(id) => self.nodes.remove(caller.node, &id),
            Request::Reset => self.nodes.reset(caller),
            Request::Renew => {}
        }

        Response::Agreed
    }

    /// Decides whether another node may grant an id. `Busy` makes it ask again.
    fn answer_claim(
        &mut self,
        cx: &mut Context,
        table: &Table,
        node: BrokerId,
        theirs: &Tenure,
    ) -> Response {
        let Some(Conflict { own, is_own_older }) = self.record_tenure(cx, table, node, theirs)
        else {
            return Response::Agreed;
        };

        if own.is_granted() {
            let evicts = own.contest(&mut cx.outbox, theirs.user.as_deref(), theirs.closes_old);
            return if evicts {
                Response::Busy
            } else {
                Response::InUse
            };
        }

        // Both claims are undecided, and the older one goes first.
        if is_own_older {
            return Response::Busy;
        }
        self.repeat_round(own);
        Response::Agreed
    }

    /// Records that another node has or wants an id. Returns the conflict, if this node uses the id
    /// too and either use is exclusive.
    fn record_tenure<'t>(
        &mut self,
        cx: &Context,
        table: &'t Table,
        node: BrokerId,
        theirs: &Tenure,
    ) -> Option<Conflict<'t>> {
        self.observe(theirs.stamp);
        if theirs.is_exclusive {
            self.nodes.insert(node, &theirs.id);
        }

        let own = table
            .get(theirs.id.as_str())
            .filter(|own| own.is_exclusive() || theirs.is_exclusive)?;
        let is_own_older = (own.stamp, cx.storage.broker_id()) < (theirs.stamp, node);
        Some(Conflict { own, is_own_older })
    }

    fn repeat_round(&mut self, own: &Rivals) {
        if let Some(candidate) = self.candidates.get_mut(&own.stamp) {
            candidate.must_repeat = true;
        }
    }

    /// Resolves the case that two nodes have granted the same id. Returns true if the other node's
    /// holder must close, and evicts this node's holder if that loses. Both nodes reach the same
    /// result.
    fn overrules(
        &mut self,
        cx: &mut Context,
        table: &Table,
        node: BrokerId,
        theirs: &Tenure,
    ) -> bool {
        let Some(Conflict { own, is_own_older }) = self.record_tenure(cx, table, node, theirs)
        else {
            return false;
        };
        if !own.is_granted() {
            self.repeat_round(own);
            return false;
        }

        // Normally the older connection stays. But if both belong to one user, the client has
        // failed over and abandoned the older one.
        let is_failover = own.is_exclusive() && own.belongs_to(theirs.user.as_deref());
        let stays = if is_failover {
            !is_own_older
        } else {
            is_own_older
        };
        if !stays {
            own.tell_holders(&mut cx.outbox, ClientIdEvent::Evicted);
        }
        stays
    }
}
