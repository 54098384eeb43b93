//! The calls and events of [`Service::Lifecycle`] (`docs/formats/node-life-cycle.md`).

use super::Peers;
use packhorse_catalog::Kind;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, Service, ServiceEvent, Subject};
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_enum;
use packhorse_model::BrokerId;

const TIMEOUT_MS: u64 = 3_000;

wire_enum! {
    pub(super) enum Request {
        /// Begins or continues the removal of the called node.
        1 => Leave,
        /// Asks for the state of the bridges that the called node runs.
        2 => Bridges,
    }
}

/// Calls a node for the command with this id.
pub(super) fn call(cx: &mut Context, node: BrokerId, id: u64, request: &Request) {
    cx.call(node, Service::Lifecycle, id, TIMEOUT_MS, request.encode());
}

impl Peers {
    pub(super) fn on_lifecycle_event(&mut self, cx: &mut Context, event: ServiceEvent) {
        self.wake();

        match event {
            ServiceEvent::Decided { token, result } => self.on_decided(cx, token, result),
            ServiceEvent::Defined(Kind::Node, name) => self.on_node_defined(cx, &name),
            ServiceEvent::Started
            | ServiceEvent::Defined(..)
            | ServiceEvent::MembersChanged(_)
            | ServiceEvent::LogChanged
            | ServiceEvent::ReadLeaseChanged
            | ServiceEvent::ClaimsLost => {}
            ServiceEvent::Timer(_) => self.begin_survey(cx, Subject::Departure),

            ServiceEvent::Request(caller, payload) => match Request::decode(&payload) {
                Ok(Request::Leave) => self.on_leave(cx, caller),
                Ok(Request::Bridges) => self.begin_survey(cx, Subject::BridgesFor(caller)),
                Err(_) => cx.respond(caller, Vec::new()),
            },
            ServiceEvent::Response {
                token,
                from,
                result,
            } => {
                let payload = result.unwrap_or_default();
                self.removal.on_response(cx, token, from, &payload);
                self.remote_bridges.on_response(cx, token, from, &payload);
            }
        }
    }

    /// Starts a survey, which passes through all shards to collect the state of their lanes.
    pub(super) fn begin_survey(&self, cx: &mut Context, subject: Subject) {
        let survey = self.survey(cx, 0, subject);
        cx.outbox
            .post(Body::Lanes(LanesMail::Survey(Box::new(survey))));
    }
}
