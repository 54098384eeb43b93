//! Requests and responses between the services of two nodes. At most one node relays them.
//!
//! The session with a paused node outlasts its lease by seconds. A node is *silent* if it has let its
//! lease run out without reporting that, and leaves a call unanswered. Requests about queues then
//! go on without it.

use super::send;
use bytes::Bytes;
use packhorse_catalog::Mode;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Call, CallError, Caller, Path, Service, ServiceEvent, SessionRef};
use packhorse_lane::wire::{ClusterFrame, Envelope};
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// Beyond this many unanswered calls, further ones fail.
const MAX_CALLS: usize = 1 << 16;
/// How often an unanswered call checks whether its node is silent.
const SILENCE_CHECK_MS: u64 = 500;

/// The calls that this node has made and that have no result yet. Each has a unique number.
#[derive(Debug, Default)]
pub(super) struct Calls {
    last_number: u64,
    pending: SortedMap<u64, Pending>,
    /// The calls that wait for a node that may be about to connect.
    unsent: SortedSet<u64>,
    /// When each call is next examined, in monotonic milliseconds, with the call's number.
    deadlines: SortedSet<(u64, u64)>,
    silent: SortedSet<BrokerId>,
}

#[derive(Debug)]
struct Pending {
    call: Call,
    /// The path over which the request was sent, if it has left this node.
    path: Option<Path>,
    deadline_ms: u64,
    /// The call's time in [`Calls::deadlines`].
    due_ms: u64,
}

fn skips_silent_nodes(call: &Call) -> bool {
    matches!(
        call.service,
        Service::Declarations | Service::Definitions | Service::Browsing
    )
}

fn has_unreported_lapse(cx: &Context, node: BrokerId) -> bool {
    let claims_read_lease = cx
        .members
        .others
        .get(&node)
        .is_some_and(|member| !member.has_lapsed);
    claims_read_lease && cx.mode() == Mode::Log && !cx.log.may_be_current(node, cx.now.mono_ms())
}

/// Returns when to examine a call next.
fn next_check_ms(cx: &Context, call: &Call, deadline_ms: u64) -> u64 {
    if cx.mode() == Mode::Log && skips_silent_nodes(call) {
        return deadline_ms.min(cx.now.mono_ms() + SILENCE_CHECK_MS);
    }
    deadline_ms
}

impl Calls {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Starts a call. `is_connecting` says that nodes may be about to connect. A call to an
    /// unreachable node then waits instead of failing.
    pub(super) fn begin(&mut self, cx: &mut Context, call: Call, is_connecting: bool) {
        self.last_number += 1;
        let number = self.last_number;
        let deadline_ms = cx.now.mono_ms().saturating_add(call.timeout_ms);
        let due_ms = next_check_ms(cx, &call, deadline_ms);

        self.silent.retain(|node| has_unreported_lapse(cx, *node));
        let is_skipped = skips_silent_nodes(&call) && self.silent.contains(&call.to);

        self.pending.insert(
            number,
            Pending {
                call,
                path: None,
                deadline_ms,
                due_ms,
            },
        );
        self.deadlines.insert((due_ms, number));

        if is_skipped || self.pending.len() > MAX_CALLS {
            self.finish(cx, number, Err(CallError::Unreachable));
        } else if self.unsent.is_empty() {
            self.try_send(cx, number, is_connecting);
        } else {
            // Earlier calls are waiting, and this one must not overtake them.
            self.unsent.insert(number);
        }
    }

    /// Sends a call if its node is reachable. Otherwise the call waits while nodes are connecting,
    /// and fails if none are.
    fn try_send(&mut self, cx: &mut Context, number: u64, is_connecting: bool) {
        let Some(Pending { call, path, .. }) = self.pending.get_mut(&number) else {
            return;
        };

        let from = cx.storage.broker_id();
        let to = call.to;
        let incarnation = cx.incarnation();
        let mut envelope = || Envelope {
            from,
            to,
            incarnation,
            number,
            service: call.service as u8,
            payload: std::mem::take(&mut call.payload),
        };
        if to == from {
            return on_call(cx, None, envelope());
        }

        if let Some(member) = cx.members.others.get(&to)
            && let Some(current_path) = member.path
        {
            *path = Some(current_path);
            send(cx, current_path.session, ClusterFrame::Call(envelope()));
        } else if is_connecting {
            self.unsent.insert(number);
        } else {
            self.finish(cx, number, Err(CallError::Unreachable));
        }
    }

    pub(super) fn respond(&mut self, cx: &mut Context, caller: Caller, payload: Bytes) {
        let Caller {
            node: to,
            incarnation,
            number,
            session,
        } = caller;
        let response = Envelope {
            from: cx.storage.broker_id(),
            to,
            incarnation,
            number,
            // The caller finds its service by the call's number.
            service: 0,
            payload,
        };

        match session {
            Some(session) => send(cx, session, ClusterFrame::Response(response)),
            // This node has called itself.
            None => self.on_response(cx, response),
        }
    }

    /// Completes a call, or relays the response if the caller is another node. A response to a call
    /// from before this node's restart is ignored.
    pub(super) fn on_response(&mut self, cx: &mut Context, response: Envelope) {
        if response.to != cx.storage.broker_id() {
            relay(cx, response.to, ClusterFrame::Response(response));
        } else if response.incarnation == cx.incarnation() {
            self.silent.remove(&response.from);
            self.finish(cx, response.number, Ok(response.payload));
        }
    }

    /// Fails the calls whose path has changed, because the request or the response may be lost.
    pub(super) fn fail_broken(&mut self, cx: &mut Context) {
        // The response that would end a silence may be lost too.
        self.silent.clear();

        let current = |node| cx.members.others.get(node).and_then(|member| member.path);
        let broken = self.pending.iter().filter(|(_, pending)| {
            pending.path.is_some() && pending.path != current(&pending.call.to)
        });
        for number in Vec::from_iter(broken.map(|(number, _)| *number)) {
            self.finish(cx, number, Err(CallError::Unanswered));
        }
    }

    /// Sends the calls that can go now, and fails the late ones. Returns the next deadline.
    pub(super) fn update(&mut self, cx: &mut Context, is_connecting: bool) -> Option<u64> {
        for number in std::mem::take(&mut self.unsent) {
            self.try_send(cx, number, is_connecting);
        }

        loop {
            let &(at_ms, number) = self.deadlines.first()?;
            if at_ms > cx.now.mono_ms() {
                return Some(at_ms);
            }
            self.examine(cx, number);
        }
    }

    /// Fails a call that is late or whose node is silent, or else schedules its next check.
    fn examine(&mut self, cx: &mut Context, number: u64) {
        let pending = self
            .pending
            .get_mut(&number)
            .expect("a call with a deadline is pending");
        let node = pending.call.to;

        if pending.deadline_ms <= cx.now.mono_ms() {
            let error = if self.unsent.remove(&number) {
                CallError::Unreachable
            } else {
                CallError::Unanswered
            };
            self.finish(cx, number, Err(error));
        } else if pending.path.is_some() && has_unreported_lapse(cx, node) {
            self.silent.insert(node);
            self.finish(cx, number, Err(CallError::Unanswered));
        } else {
            self.deadlines.remove(&(pending.due_ms, number));
            pending.due_ms = next_check_ms(cx, &pending.call, pending.deadline_ms);
            self.deadlines.insert((pending.due_ms, number));
        }
    }

    /// Forgets a call, and gives its result to the service that made it.
    fn finish(&mut self, cx: &mut Context, number: u64, result: Result<Bytes, CallError>) {
        let Some(Pending { call, due_ms, .. }) = self.pending.remove(&number) else {
            return;
        };
        self.deadlines.remove(&(due_ms, number));

        let response = ServiceEvent::Response {
            token: call.token,
            from: call.to,
            result,
        };
        cx.outbox.send(call.shard, call.service.event(response));
    }
}

/// Gives a request to its service, or relays it if it is for another node. `session` is `None` if
/// this node has called itself.
pub(super) fn on_call(cx: &mut Context, session: Option<SessionRef>, call: Envelope) {
    if call.to != cx.storage.broker_id() {
        relay(cx, call.to, ClusterFrame::Call(call));
    } else if let Some(service) = Service::ALL
        .into_iter()
        .find(|service| *service as u8 == call.service)
    {
        let caller = Caller {
            node: call.from,
            incarnation: call.incarnation,
            number: call.number,
            session,
        };
        cx.outbox
            .post(service.event(ServiceEvent::Request(caller, call.payload)));
    }
}

/// Passes a frame on to a neighbor. If this node has no session to it, the frame is dropped. The
/// caller then sees from this node's list of neighbors that the path is broken.
fn relay(cx: &mut Context, to: BrokerId, frame: ClusterFrame) {
    if let Some(member) = cx.members.others.get(&to)
        && let Some(path) = member.path
        && path.relay.is_none()
    {
        send(cx, path.session, frame);
    }
}
