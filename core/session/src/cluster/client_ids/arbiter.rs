//! Decides between this node's claims and those of other nodes (`docs/decisions/0049-xa-and-client-ids.md`).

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
/// How long a claim waits: longer than the detection of a silent node, and shorter than Qpid JMS's connect timeout.
const WAIT_MS: u64 = 12_000;
const MINORITY_WAIT_MS: u64 = 3_000;
/// How long a generated id waits for the node that had it before.
const GENERATED_WAIT_MS: u64 = 1_000;
const CALL_TIMEOUT_MS: u64 = 30_000;
const RENEW_MS: u64 = 500;
const STALE_ROUND_MS: u64 = 2_000;
const RESEND_MS: u64 = 1_000;
const TENURES_PER_CALL: usize = 512;

/// The token of all calls but claims, and of the timer that repairs their loss. A claim's token is its stamp.
const UPDATE: u64 = 0;
const FENCE: u64 = 1;
/// The token of the timer for renewals. Their calls add the monotonic time to it.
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
    is_in_use: bool,
}

#[derive(Debug, Default)]
pub(super) struct Arbiter {
    pub(super) nodes: Nodes,
    /// By stamp.
    candidates: SortedMap<u64, Candidate>,
    /// Nodes that may have missed an update.
    outdated: SortedSet<BrokerId>,
    last_stamp: u64,
    is_renewing: bool,
    has_alarm: bool,
}

/// Recognizes OpenWire connection ids, and the unique client ids that Qpid JMS and ActiveMQ's clients generate.
fn is_generated(id: &str) -> bool {
    let parts = id
        .strip_prefix("ID:")
        .and_then(|rest| rest.rsplit_once(':'));
    id.starts_with('\0')
        || parts.is_some_and(|(unique, count)| {
            unique.matches('-').count() >= 3 && count.parse::<u64>().is_ok()
        })
}

/// Returns the holders that must close before a majority without this node grants their ids.
fn leased(table: &Table) -> impl Iterator<Item = &Rivals> {
    table
        .iter()
        .filter(|(id, it)| it.is_granted() && it.is_exclusive() && !is_generated(id))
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

    /// Returns the time in microseconds, raised above every stamp that this node has seen.
    pub(super) fn next_stamp(&mut self, cx: &Context) -> u64 {
        self.observe(cx.wall_ms().saturating_mul(1000).max(FENCE));
        self.last_stamp += 1;
        self.last_stamp
    }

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
            self.nodes
                .reachable()
                .for_each(|node| call(cx, node, UPDATE, &Request::Release(id.into())));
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
        let (now_ms, is_chosen) = (cx.now.mono_ms(), !is_generated(id));
        let waited_ms = now_ms.saturating_sub(candidate.since_ms);
        cx.set_timer(Service::ClientIds, rivals.stamp, Some(now_ms + RETRY_MS));
        if !is_chosen && !candidate.is_in_use && waited_ms >= GENERATED_WAIT_MS {
            return self.grant(cx, id, rivals);
        }
        if waited_ms
            >= if self.nodes.fence_at_ms().is_some() {
                MINORITY_WAIT_MS
            } else {
                WAIT_MS
            }
        {
            return self.turn_away(cx, rivals);
        }
        if candidate.awaited > 0 {
            return;
        }
        // Every node knows the exclusive ids of the others, so any other claim needs to ask only a known holder.
        let asks_all = is_chosen && rivals.is_exclusive();
        if asks_all && !self.nodes.has_quorum(now_ms)
            || is_chosen && self.nodes.is_reserved(id, now_ms)
        {
            return;
        }
        (candidate.must_repeat, candidate.asked_ms) = (false, now_ms);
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

    fn grant(&mut self, cx: &mut Context, id: &str, rivals: &mut Rivals) {
        self.withdraw(cx, rivals.stamp);
        rivals.grant(&mut cx.outbox);
        if rivals.is_exclusive() && is_generated(id) {
            let hold = Request::Hold(vec![rivals.tenure(id)]);
            self.nodes
                .reachable()
                .for_each(|node| call(cx, node, UPDATE, &hold));
        } else if rivals.is_exclusive() && !std::mem::replace(&mut self.is_renewing, true) {
            cx.set_timer(Service::ClientIds, RENEW, Some(cx.now.mono_ms() + RENEW_MS));
        }
    }

    /// Asks the other nodes to extend the lease of this node's holders, or closes those if it has run out.
    fn renew(&mut self, cx: &mut Context, table: &Table) {
        let (now_ms, end_ms) = (cx.now.mono_ms(), self.nodes.lease_end_ms());
        let has_ended = end_ms.is_some_and(|end_ms| end_ms <= now_ms);
        self.is_renewing = !has_ended && !self.nodes.is_empty() && leased(table).next().is_some();
        if has_ended {
            leased(table).for_each(|rivals| self.turn_away(cx, rivals));
        } else if self.is_renewing {
            self.nodes
                .reachable()
                .for_each(|node| call(cx, node, RENEW + now_ms, &Request::Renew));
            cx.set_timer(
                Service::ClientIds,
                RENEW,
                Some(end_ms.unwrap_or(u64::MAX).min(now_ms + RENEW_MS)),
            );
        }
    }

    fn turn_away(&mut self, cx: &mut Context, rivals: &Rivals) {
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
                leased(table).for_each(|rivals| self.turn_away(cx, rivals))
            }
            ServiceEvent::Timer(RENEW) => self.renew(cx, table),
            ServiceEvent::Timer(stamp) => {
                let Some(id) = self
                    .candidates
                    .get(&stamp)
                    .map(|candidate| candidate.id.clone())
                else {
                    return;
                };
                table
                    .get_mut(&id)
                    .into_iter()
                    .for_each(|rivals| self.poll(cx, &id, rivals));
            }
            ServiceEvent::Request(caller, payload) => {
                let request = Request::decode(&payload)
                    .ok()
                    .filter(|_| !self.nodes.is_stale(caller));
                let response = request.map_or(Response::Busy, |request| {
                    self.serve(cx, table, caller, request)
                });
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
                    RENEW.. => response
                        .iter()
                        .for_each(|_| self.nodes.renew(from, token - RENEW)),
                    stamp => self.on_verdict(cx, table, stamp, from, response.as_ref()),
                }
            }
            _ => {}
        }
    }

    /// Gives the outdated nodes all exclusive ids. Rounds in progress may have missed those nodes.
    fn resend(&mut self, cx: &mut Context, table: &Table) {
        self.candidates
            .values_mut()
            .for_each(|candidate| candidate.must_repeat = true);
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
            for chunk in
                Vec::from_iter(held.map(|(id, rivals)| rivals.tenure(id))).chunks(TENURES_PER_CALL)
            {
                call(cx, node, UPDATE, &Request::Hold(chunk.to_vec()));
            }
        }
    }

    fn on_updated(
        &mut self,
        cx: &mut Context,
        table: &Table,
        from: BrokerId,
        response: Option<Response>,
    ) {
        if let Some(Response::Overruled(tenures)) = response {
            let lost = tenures
                .iter()
                .filter_map(|(id, stamp)| table.get(id.as_str()).filter(|it| it.stamp == *stamp));
            lost.for_each(|rivals| rivals.tell_holders(&mut cx.outbox, ClientIdEvent::Evicted));
        } else if response.is_none() && self.outdated.insert(from) {
            cx.set_timer(
                Service::ClientIds,
                UPDATE,
                Some(cx.now.mono_ms() + RESEND_MS),
            );
        }
    }

    fn on_verdict(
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
        response
            .iter()
            .for_each(|_| self.nodes.renew(from, candidate.asked_ms));
        // A slow round would leave too little of the lease.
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

    fn serve(
        &mut self,
        cx: &mut Context,
        table: &Table,
        caller: Caller,
        request: Request,
    ) -> Response {
        match request {
            // The caller may not have heard of the holder.
            Request::Claim(theirs)
                if !is_generated(&theirs.id)
                    && self.nodes.is_reserved(&theirs.id, cx.now.mono_ms()) =>
            {
                return Response::Busy;
            }
            Request::Claim(theirs) => match self.meet(cx, table, caller.node, &theirs) {
                Some((own, _)) if own.is_granted() => {
                    let evicts =
                        own.contest(&mut cx.outbox, theirs.user.as_deref(), theirs.closes_old);
                    return if evicts {
                        Response::Busy
                    } else {
                        Response::InUse
                    };
                }
                Some((_, true)) => return Response::Busy,
                Some((own, false)) => self.repeat_round(own),
                None => {}
            },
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

    /// Records another node's tenure. Returns this node's connections that conflict with it, and whether they came first.
    fn meet<'t>(
        &mut self,
        cx: &Context,
        table: &'t Table,
        node: BrokerId,
        theirs: &Tenure,
    ) -> Option<(&'t Rivals, bool)> {
        self.observe(theirs.stamp);
        if theirs.is_exclusive {
            self.nodes.insert(node, &theirs.id);
        }
        let own = table
            .get(theirs.id.as_str())
            .filter(|own| own.is_exclusive() || theirs.is_exclusive)?;
        Some((
            own,
            (own.stamp, cx.storage.broker_id()) < (theirs.stamp, node),
        ))
    }

    fn repeat_round(&mut self, own: &Rivals) {
        self.candidates
            .entry(own.stamp)
            .and_modify(|candidate| candidate.must_repeat = true);
    }

    /// Returns whether another node's holder must close in favor of this node's. Both nodes reach the same result.
    fn overrules(
        &mut self,
        cx: &mut Context,
        table: &Table,
        node: BrokerId,
        theirs: &Tenure,
    ) -> bool {
        let Some((own, is_older)) = self.meet(cx, table, node, theirs) else {
            return false;
        };
        if !own.is_granted() {
            self.repeat_round(own);
            return false;
        }
        // After a failover, the older connection is the one that its client has given up.
        let is_failover = own.is_exclusive() && own.belongs_to(theirs.user.as_deref());
        let stays = is_older != is_failover;
        if !stays {
            own.tell_holders(&mut cx.outbox, ClientIdEvent::Evicted);
        }
        stays
    }
}
