//! This node's use of one client id, from its first connection with that id to its last.
//!
//! - An exclusive id that the application has chosen is granted when its claim is acknowledged,
//!   and no node has connections that share it.
//! - An exclusive id that a client library has generated is granted first and claimed afterwards,
//!   so that such clients can connect in any outage.
//! - A shared id is never claimed.
//!
//! If another node has the claim, this node contests it: that node probes or closes its holder,
//! as it would for a rival of its own.

use super::claims::ALARM;
use super::rivals::Rivals;
use super::wire::{Request, Response, Stage};
use bytes::Bytes;
use packhorse_catalog::{Command, Decision, Holder, Kind, Mode};
use packhorse_engine::context::Context;
use packhorse_engine::gather::{Call, Gather, Nodes};
use packhorse_engine::mail::{CallError, ClientIdEvent, Service, ServiceEvent};
use packhorse_lane::wire::Wire;
use packhorse_model::BrokerId;
use std::sync::Arc;

/// How much longer than other requests a connection waits for its id. On fast nodes, the sum is
/// longer than the claims of a failed node last, and shorter than Qpid JMS's connect timeout.
const EXTRA_WAIT_MS: u64 = 2_000;
const CALL_TIMEOUT_MS: u64 = 1_000;
/// The pause between two contests, while connections wait and after they have the id.
const WAITING_RETRY_MS: u64 = 50;
const GRANTED_RETRY_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct ClientIdUse {
    id: Arc<str>,
    pub(super) token: u64,
    began_ms: u64,
    claim: Claim,
    contest: Option<Contest>,
    next_contest_ms: u64,
    /// The id was granted although an unreachable node had its claim.
    has_failed_over: bool,
    /// The id was granted before this broker was put into a cluster, and so under no lease.
    predates_cluster: bool,
}

/// The state of this use's claim. The catalog alone does not tell it, because it may show the
/// claim of an earlier use whose release is on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    NeverProposed,
    Undecided,
    Acknowledged,
    /// It was rejected, has timed out, or has ended.
    Failed,
}

/// A [`Request::Contest`].
#[derive(Debug)]
struct ContestCall(Request);

impl Call for ContestCall {
    const SERVICE: Service = Service::ClientIds;
    type Answer = Response;

    fn timeout_ms(&self) -> u64 {
        CALL_TIMEOUT_MS
    }

    fn payload(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn decode_answer(payload: &[u8]) -> Option<Response> {
        Response::decode(payload).ok()
    }
}

/// The calls of one contest.
#[derive(Debug)]
struct Contest {
    /// The holder of the claim when the contest began.
    holder: Holder,
    calls: Gather<ContestCall>,
}

impl ClientIdUse {
    pub(super) fn new(cx: &Context, id: Arc<str>, token: u64, rivals: &Rivals) -> ClientIdUse {
        ClientIdUse {
            id,
            token,
            began_ms: cx.now.mono_ms(),
            claim: Claim::NeverProposed,
            contest: None,
            next_contest_ms: 0,
            has_failed_over: false,
            predates_cluster: rivals.is_granted(),
        }
    }

    pub(super) fn has_proposed(&self) -> bool {
        self.claim != Claim::NeverProposed
    }

    /// Returns whether the holders may have the id only while this node has its claim.
    fn needs_claim(&self, rivals: &Rivals) -> bool {
        rivals.is_exclusive() && !is_generated(&self.id)
    }

    pub(super) fn on_event(&mut self, cx: &mut Context, rivals: &mut Rivals, event: &ServiceEvent) {
        match event {
            ServiceEvent::Decided {
                result: Decision::Acknowledged { .. },
                ..
            } => {
                self.claim = Claim::Acknowledged;
                self.has_failed_over = false;
            }
            ServiceEvent::Decided { .. } => {
                self.claim = Claim::Failed;
                self.pause(cx, rivals);
            }
            ServiceEvent::Response { from, result, .. } => {
                self.on_response(cx, rivals, *from, result)
            }
            ServiceEvent::ClaimsLost
                if self.needs_claim(rivals)
                    && rivals.is_granted()
                    && (self.has_proposed() || !self.predates_cluster) =>
            {
                return reject(cx, rivals);
            }
            ServiceEvent::Defined(..) => self.next_contest_ms = 0,
            _ => {}
        }

        self.advance(cx, rivals);
    }

    /// Takes the next step, and sets the timer for the one after it.
    pub(super) fn advance(&mut self, cx: &mut Context, rivals: &mut Rivals) {
        let now_ms = cx.now.mono_ms();
        if cx.mode() != Mode::Log {
            return grant(cx, rivals);
        }

        let deadline_ms = self.began_ms + cx.request_timeout_ms() + EXTRA_WAIT_MS;
        if !rivals.is_granted() && now_ms >= deadline_ms {
            return reject(cx, rivals);
        }

        if self.claim == Claim::Acknowledged && !is_own_claim(cx, &self.id) {
            self.claim = Claim::Failed;
        }
        if self.claim != Claim::Undecided
            && self.contest.is_none()
            && now_ms >= self.next_contest_ms
        {
            self.step(cx, rivals);
        }

        let due_ms = if now_ms < self.next_contest_ms {
            Some(self.next_contest_ms)
        } else if rivals.is_granted() {
            None
        } else {
            Some(deadline_ms)
        };
        cx.set_timer(Service::ClientIds, self.token, due_ms);
    }

    fn step(&mut self, cx: &mut Context, rivals: &mut Rivals) {
        if let Some(holder) = holder_of(cx, &self.id)
            && holder.node != cx.storage.broker_id()
        {
            if !is_generated(&self.id) {
                cx.want_claims_of(holder.node);
            }
            return self.begin_contest(cx, rivals, holder, &[holder.node]);
        }

        if !self.needs_claim(rivals) {
            grant(cx, rivals);
        }
        if !rivals.is_exclusive() || !cx.is_current() {
            return;
        }

        if self.claim == Claim::Acknowledged {
            // Every current node now refuses to share the id, but one may be sharing it already.
            if !rivals.is_granted() {
                let nodes = Vec::from_iter(cx.members.others.keys().copied());
                self.begin_contest(cx, rivals, cx.log.holder(), &nodes);
            }
        } else if cx.log.status().has_majority {
            self.claim = Claim::Undecided;
            let command = Command::new().claim(Kind::ClientId, &self.id, Vec::new());
            cx.propose(Service::ClientIds, self.token, command);
        }
    }

    fn begin_contest(
        &mut self,
        cx: &mut Context,
        rivals: &mut Rivals,
        holder: Holder,
        nodes: &[BrokerId],
    ) {
        let stage = if self.has_failed_over {
            Stage::FailedOver
        } else if rivals.is_granted() {
            Stage::Granted
        } else {
            Stage::Waiting
        };
        let call = ContestCall(Request::Contest(rivals.describe(&self.id, stage)));

        let calls = Gather::begin(cx, self.token, Nodes::Reachable(nodes), &call);
        if calls.is_complete() {
            self.end_contest(cx, rivals, holder, None);
        } else {
            self.contest = Some(Contest { holder, calls });
        }
    }

    fn on_response(
        &mut self,
        cx: &mut Context,
        rivals: &mut Rivals,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) {
        let Some(contest) = &mut self.contest else {
            return;
        };
        let Some(gathered) = contest.calls.collect(from, result) else {
            return;
        };
        let holder = contest.holder;
        self.contest = None;

        // The answers are void if the claim has changed hands meanwhile.
        if holder_of(cx, &self.id) == Some(holder) {
            let responses = gathered.answers.into_iter().map(|(_, response)| response);
            self.pause(cx, rivals);
            self.end_contest(cx, rivals, holder, responses.max());
        }
    }

    /// `response` is the strongest of the responses, or `None` if no node has answered.
    fn end_contest(
        &mut self,
        cx: &mut Context,
        rivals: &mut Rivals,
        holder: Holder,
        response: Option<Response>,
    ) {
        let is_own = holder == cx.log.holder();
        match response {
            // Two nodes have granted the id while they were apart. The one with the claim keeps it.
            Some(Response::InUse) if rivals.is_granted() => {
                rivals.tell_holders(&mut cx.outbox, ClientIdEvent::Evicted)
            }
            Some(Response::InUse) => rivals.tell_holders(&mut cx.outbox, ClientIdEvent::InUse),
            Some(Response::Free) | None if is_own && cx.holds_claims() => grant(cx, rivals),
            Some(Response::Free) if !self.needs_claim(rivals) => grant(cx, rivals),
            None if is_generated(&self.id) && !rivals.is_granted() => {
                self.has_failed_over = true;
                grant(cx, rivals);
            }
            Some(Response::Free | Response::Busy) | None => {}
        }
    }

    fn pause(&mut self, cx: &Context, rivals: &Rivals) {
        let pause_ms = if rivals.is_granted() {
            GRANTED_RETRY_MS
        } else {
            WAITING_RETRY_MS
        };
        self.next_contest_ms = cx.now.mono_ms() + pause_ms;
    }
}

fn holder_of(cx: &Context, id: &str) -> Option<Holder> {
    cx.catalog.get(Kind::ClientId, id)?.holder
}

pub(super) fn is_own_claim(cx: &Context, id: &str) -> bool {
    holder_of(cx, id) == Some(cx.log.holder())
}

fn grant(cx: &mut Context, rivals: &mut Rivals) {
    if !rivals.is_granted() {
        rivals.grant(&mut cx.outbox);
    }
}

/// Refuses or closes the holders, because another node may have their id.
fn reject(cx: &mut Context, rivals: &Rivals) {
    rivals.tell_holders(&mut cx.outbox, ClientIdEvent::Unavailable);

    let lost = cx
        .members
        .others
        .values()
        .filter(|member| member.path.is_none());
    let names = Vec::from_iter(lost.map(|member| member.name.as_str())).join(", ");
    if !names.is_empty() {
        let text = format!(
            "connections were refused or closed because their client ids may be in use on \
             unreachable nodes: {names}; reconnect those nodes, or run `packhorse cluster \
             abandon-peer` if they are gone for good"
        );
        cx.set_alarm(ALARM, Some(text));
    }
}

/// Returns the name under which a user claims an id.
///
/// Message ids reveal a generated id, and its client cannot choose another. So each user has their
/// own generated ids, and nobody can keep another user's client out by claiming its id first.
pub(crate) fn claim_name(id: Arc<str>, user: Option<&str>) -> Arc<str> {
    if !is_generated(&id) {
        return id;
    }
    format!("\0{id}\0{}", user.unwrap_or_default()).into()
}

/// Returns the id in a result of [`claim_name`].
pub(crate) fn claimed_id(name: &str) -> &str {
    let scoped = name
        .strip_prefix('\0')
        .and_then(|rest| rest.rsplit_once('\0'));
    scoped.map_or(name, |(id, _user)| id)
}

/// Recognizes OpenWire connection ids, and the unique client ids that Qpid JMS and ActiveMQ's
/// clients generate.
pub(crate) fn is_generated(id: &str) -> bool {
    // An OpenWire connection id has a NUL in front of it, as does the claim of any generated id.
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
