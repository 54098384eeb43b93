//! Passes management requests between the API layers of two nodes. It runs on the registry.

use bytes::Bytes;
use packhorse_catalog::Mode;
use packhorse_engine::command::{
    MAX_MANAGEMENT_BYTES, ManagementCommand, ManagementReply, NoResponse, Reply,
};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{CallError, Caller, MAX_CALL_BYTES, Service, ServiceEvent, hex};
use packhorse_model::{BrokerId, SortedMap};
use std::collections::VecDeque;

/// Limit on the requests of other nodes that wait or run. Further ones get an empty response.
const MAX_REQUESTS: usize = 128;
const _: () = assert!(MAX_MANAGEMENT_BYTES <= MAX_CALL_BYTES);

#[derive(Debug, Default)]
pub(crate) struct Management {
    /// The id of the `Accept` command with which the local API waits for the next request.
    acceptor: Option<u64>,
    /// The number and payload of each request that the local API has not taken yet.
    unaccepted: VecDeque<(u64, Bytes)>,
    /// Where to send the response to each request, by its number.
    callers: SortedMap<u64, Caller>,
    last_number: u64,
}

/// Returns the nodes that lack an acknowledged change. A healthy node lacks only later ones.
fn nodes_behind(cx: &Context) -> Vec<String> {
    let mut names = Vec::new();
    for (name, &node) in nodes(cx).iter() {
        let first_unapplied = cx.log.reported_position(node).saturating_add(1);
        if cx.mode() == Mode::Log && cx.log.is_acknowledged(&cx.catalog, first_unapplied) {
            names.push(name.clone());
        }
    }
    names
}

impl Management {
    pub(super) fn run(&mut self, cx: &mut Context, id: u64, command: ManagementCommand) {
        match command {
            ManagementCommand::Nodes => {
                let names = Vec::from_iter(nodes(cx).keys().cloned());
                let has_seeds = cx
                    .network
                    .cluster
                    .as_ref()
                    .is_some_and(|cluster| !cluster.seeds.is_empty());
                let is_joining = has_seeds && names.is_empty() && !cx.members.is_complete;
                reply(cx, id, ManagementReply::Nodes { names, is_joining });
            }

            ManagementCommand::Ask { payload, .. } if payload.len() > MAX_MANAGEMENT_BYTES => {
                reply(cx, id, ManagementReply::Response(Err(NoResponse::TooLarge)));
            }
            ManagementCommand::Ask {
                node,
                timeout_ms,
                payload,
            } => match nodes(cx).get(&node) {
                Some(&node) => cx.call(node, Service::Management, id, timeout_ms, payload.into()),
                None if node == cx.config.broker_name => {
                    cx.call(
                        cx.storage.broker_id(),
                        Service::Management,
                        id,
                        timeout_ms,
                        payload.into(),
                    );
                }
                None => reply(
                    cx,
                    id,
                    ManagementReply::Response(Err(NoResponse::Unreachable)),
                ),
            },

            ManagementCommand::Behind => {
                let names = nodes_behind(cx);
                reply(cx, id, ManagementReply::Behind(names));
            }

            ManagementCommand::Accept => {
                self.acceptor = Some(id);
                self.hand_over(cx);
            }
            ManagementCommand::Respond(number, payload) => {
                if let Some(caller) = self.callers.remove(&number)
                    && payload.len() <= MAX_MANAGEMENT_BYTES
                {
                    cx.respond(caller, payload.into());
                }
                reply(cx, id, ManagementReply::Sent);
            }
        }
    }

    pub(crate) fn on_event(&mut self, cx: &mut Context, event: ServiceEvent) {
        match event {
            // An empty response tells the caller that this node is busy.
            ServiceEvent::Request(caller, _) if self.callers.len() >= MAX_REQUESTS => {
                cx.respond(caller, Vec::new())
            }
            ServiceEvent::Request(caller, payload) => {
                self.last_number += 1;
                self.callers.insert(self.last_number, caller);
                self.unaccepted.push_back((self.last_number, payload));
                self.hand_over(cx);
            }

            ServiceEvent::Response { token, result, .. } => {
                let result = match result {
                    Ok(payload) if payload.is_empty() => Err(NoResponse::Busy),
                    Ok(payload) => Ok(payload),
                    Err(CallError::Unreachable) => Err(NoResponse::Unreachable),
                    Err(CallError::Unanswered) => Err(NoResponse::Unanswered),
                };
                reply(cx, token, ManagementReply::Response(result));
            }
            _ => {}
        }
    }

    /// Gives the oldest request to the local API, if that is waiting for one.
    fn hand_over(&mut self, cx: &mut Context) {
        if let Some(id) = self.acceptor
            && let Some((number, payload)) = self.unaccepted.pop_front()
        {
            self.acceptor = None;
            reply(cx, id, ManagementReply::Request(number, payload));
        }
    }
}

fn reply(cx: &mut Context, id: u64, reply: ManagementReply) {
    cx.outbox.reply(id, Reply::Management(reply));
}

/// Returns the other nodes by name. A node whose name is empty or ambiguous is listed by its broker
/// id.
fn nodes(cx: &Context) -> SortedMap<String, BrokerId> {
    if cx.network.cluster.is_none() {
        return SortedMap::new();
    }

    let others = &cx.members.others;
    let is_unique = |name: &str| {
        !name.is_empty()
            && name != cx.config.broker_name
            && others.values().filter(|member| member.name == name).count() == 1
    };

    let mut nodes = SortedMap::new();
    for (&id, member) in others {
        let name = if is_unique(&member.name) {
            member.name.clone()
        } else {
            hex(id)
        };
        nodes.insert(name, id);
    }
    nodes
}
