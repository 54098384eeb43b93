//! Requests and responses between the services of two nodes. At most one node relays them.

use super::send;
use bytes::Bytes;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Call, CallError, Caller, Member, Path, Service, ServiceEvent, SessionRef,
};
use packhorse_lane::wire::{ClusterFrame, Envelope};
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// Beyond this many unanswered calls, further ones fail.
const MAX_CALLS: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Calls {
    last_number: u64,
    pending: SortedMap<u64, Pending>,
    /// The calls that wait for a node that may be about to connect.
    unsent: SortedSet<u64>,
    deadlines: SortedSet<(u64, u64)>,
}

#[derive(Debug)]
struct Pending {
    call: Call,
    path: Option<Path>,
    deadline_ms: u64,
}

impl Calls {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn begin(&mut self, cx: &mut Context, call: Call, is_connecting: bool) {
        self.last_number += 1;
        let (number, deadline_ms) = (
            self.last_number,
            cx.now.mono_ms().saturating_add(call.timeout_ms),
        );
        self.pending.insert(
            number,
            Pending {
                call,
                path: None,
                deadline_ms,
            },
        );
        self.deadlines.insert((deadline_ms, number));
        if self.pending.len() > MAX_CALLS {
            self.finish(cx, number, Err(CallError::Unreachable));
        } else if self.unsent.is_empty() {
            self.try_send(cx, number, is_connecting);
        } else {
            self.unsent.insert(number);
        }
    }

    fn try_send(&mut self, cx: &mut Context, number: u64, is_connecting: bool) {
        let Some(Pending { call, path, .. }) = self.pending.get_mut(&number) else {
            return;
        };
        let (from, to, incarnation) = (cx.storage.broker_id(), call.to, cx.incarnation);
        let mut envelope = || Envelope {
            from,
            to,
            incarnation,
            number,
            service: call.service as u8,
            payload: std::mem::take(&mut call.payload),
        };
        match cx.members.others.get(&to) {
            _ if to == from => on_call(cx, None, envelope()),
            Some(Member {
                path: Some(_),
                is_legacy: true,
                ..
            }) => self.finish(cx, number, Err(CallError::Legacy)),
            Some(&Member {
                path: Some(way), ..
            }) => send(cx, path.insert(way).session, ClusterFrame::Call(envelope())),
            _ if is_connecting => drop(self.unsent.insert(number)),
            _ => self.finish(cx, number, Err(CallError::Unreachable)),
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
            service: 0,
            payload,
        };
        match session {
            Some(session) => send(cx, session, ClusterFrame::Response(response)),
            None => self.on_response(cx, response),
        }
    }

    pub(super) fn on_response(&mut self, cx: &mut Context, response: Envelope) {
        if response.to != cx.storage.broker_id() {
            relay(cx, response.to, ClusterFrame::Response(response));
        } else if response.incarnation == cx.incarnation {
            self.finish(cx, response.number, Ok(response.payload));
        }
    }

    /// Fails the calls whose path has changed.
    pub(super) fn fail_broken(&mut self, cx: &mut Context) {
        let current = |node| cx.members.others.get(node).and_then(|member| member.path);
        let broken = self
            .pending
            .iter()
            .filter(|(_, it)| it.path.is_some() && it.path != current(&it.call.to));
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
            let error = if self.unsent.remove(&number) {
                CallError::Unreachable
            } else {
                CallError::Unanswered
            };
            self.finish(cx, number, Err(error));
        }
    }

    fn finish(&mut self, cx: &mut Context, number: u64, result: Result<Bytes, CallError>) {
        let Some(Pending {
            call, deadline_ms, ..
        }) = self.pending.remove(&number)
        else {
            return;
        };
        self.deadlines.remove(&(deadline_ms, number));
        let response = ServiceEvent::Response {
            token: call.token,
            from: call.to,
            result,
        };
        cx.outbox.send(call.shard, call.service.event(response));
    }
}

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

/// Without a session to the node, the frame is dropped. The caller learns of that from the list of neighbors.
fn relay(cx: &mut Context, to: BrokerId, frame: ClusterFrame) {
    if let Some(&Member {
        path: Some(Path {
            session,
            relay: None,
            ..
        }),
        is_legacy: false,
        ..
    }) = cx.members.others.get(&to)
    {
        send(cx, session, frame);
    }
}
