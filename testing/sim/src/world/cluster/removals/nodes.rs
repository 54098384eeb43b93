//! Stands in for the management API of each node: accepts the calls of a removal, and counts or purges the node's part.
//!
//! A purge enters the history on the node that runs it, so its count is known even if the response is lost.

use super::{HistoryEntry, Request, World, management, management_reply};
use packhorse_broker::coordinator::{Counts, NodeResult};
use packhorse_broker::{Command, ManagementCommand, ManagementReply, RefusalKind, Reply};
use packhorse_workload::cluster::QUEUE;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::task::Poll;

/// What a removal asks of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Count,
    Purge,
}

impl Call {
    pub(super) fn encode(self) -> &'static str {
        match self {
            Call::Count => "count",
            Call::Purge => "purge",
        }
    }

    fn decode(payload: &[u8]) -> Call {
        match payload {
            b"count" => Call::Count,
            b"purge" => Call::Purge,
            other => panic!("a call has arrived as {other:?}"),
        }
    }
}

fn encode_result(result: NodeResult<Counts>) -> String {
    let response = match result {
        NodeResult::Done(counts) => {
            json!({ "messages": counts.messages, "consumers": counts.consumers })
        }
        NodeResult::Absent => json!("absent"),
        _ => json!("failed"),
    };
    response.to_string()
}

pub(super) fn decode_result(payload: &[u8]) -> NodeResult<Counts> {
    let response: Value = serde_json::from_slice(payload).expect("a response arrives intact");
    match (
        response["messages"].as_u64(),
        response["consumers"].as_u64(),
    ) {
        (Some(messages), Some(consumers)) => NodeResult::Done(Counts {
            messages,
            consumers,
        }),
        _ if response == "absent" => NodeResult::Absent,
        _ => NodeResult::Failed,
    }
}

/// Returns how many messages a purge has removed, if its reply says so.
fn purged_messages(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Purged { messages } => Some(*messages),
        // Any other refusal may have interrupted the purge.
        Reply::Refused(refusal) if refusal.kind == RefusalKind::Conflict => Some(0),
        _ => None,
    }
}

/// A call that a node is working on.
#[derive(Debug)]
struct Accepted {
    host: usize,
    /// The broker's number for the call.
    number: u64,
    step: Step,
    request: Request,
}

#[derive(Debug)]
enum Step {
    LookingUp(Call),
    Purging(HistoryEntry),
    Responding,
}

/// The APIs of all nodes.
#[derive(Debug, Default)]
pub(super) struct NodeApis {
    /// The command with which each host waits for its next call.
    listening: BTreeMap<usize, Request>,
    accepted: Vec<Accepted>,
    /// The purges that have ended without a count.
    pub(super) uncounted_purges: u64,
}

impl NodeApis {
    /// Has each host wait for calls, also after its restart.
    pub(super) fn listen(&mut self, world: &mut World) {
        for host in 0..world.hosts.len() {
            if !self.listening.contains_key(&host) {
                self.listen_on(world, host);
            }
        }
    }

    fn listen_on(&mut self, world: &mut World, host: usize) {
        let request = Request::send(world, host, management(ManagementCommand::Accept));
        self.listening.insert(host, request);
    }

    /// Stops accepting calls, unless one is in progress. Returns whether it has.
    pub(super) fn try_close(&mut self) -> bool {
        if !self.accepted.is_empty() {
            return false;
        }
        self.listening.clear();
        true
    }

    pub(super) fn read_replies(&mut self, world: &mut World) {
        for (host, request) in std::mem::take(&mut self.listening) {
            let Poll::Ready(reply) = request.poll(world) else {
                self.listening.insert(host, request);
                continue;
            };
            if let Some(ManagementReply::Request(number, payload)) =
                reply.and_then(management_reply)
            {
                self.accept(world, host, number, &payload);
                self.listen_on(world, host);
            }
        }

        for mut call in std::mem::take(&mut self.accepted) {
            let Poll::Ready(reply) = call.request.poll(world) else {
                self.accepted.push(call);
                continue;
            };

            if let Step::Purging(entry) = call.step {
                match reply.as_ref().and_then(purged_messages) {
                    Some(messages) => entry.complete(world, messages),
                    None => self.uncounted_purges += 1,
                }
            }
            if let Some(reply) = reply
                && call.advance(world, reply)
            {
                self.accepted.push(call);
            }
        }
    }

    fn accept(&mut self, world: &mut World, host: usize, number: u64, payload: &[u8]) {
        let request = Request::send(world, host, Command::QueueGet { name: QUEUE.into() });
        self.accepted.push(Accepted {
            host,
            number,
            step: Step::LookingUp(Call::decode(payload)),
            request,
        });
    }
}

impl Accepted {
    /// Takes the step that follows a reply. Returns false if the call has ended.
    fn advance(&mut self, world: &mut World, reply: Reply) -> bool {
        match (&self.step, reply) {
            (Step::Responding, _) => return false,

            (Step::LookingUp(Call::Count), Reply::Queue(queue)) => {
                let counts = Counts {
                    messages: queue.counters.depth + queue.counters.staged,
                    consumers: queue.counters.consumers,
                };
                self.respond(world, NodeResult::Done(counts));
            }
            (Step::LookingUp(Call::Purge), Reply::Queue(_)) => {
                let purge = Command::QueuePurge {
                    name: QUEUE.into(),
                    by: None,
                };
                self.step = Step::Purging(HistoryEntry::begin_purge(world));
                self.request = Request::send(world, self.host, purge);
            }
            (Step::LookingUp(_), Reply::Refused(refusal))
                if refusal.kind == RefusalKind::NotFound =>
            {
                self.respond(world, NodeResult::Absent)
            }

            (Step::Purging(_), Reply::Purged { messages }) => {
                let counts = Counts {
                    messages,
                    consumers: 0,
                };
                self.respond(world, NodeResult::Done(counts));
            }
            _ => self.respond(world, NodeResult::Failed),
        }
        true
    }

    fn respond(&mut self, world: &mut World, result: NodeResult<Counts>) {
        let response = ManagementCommand::Respond(self.number, encode_result(result).into());
        self.step = Step::Responding;
        self.request = Request::send(world, self.host, management(response));
    }
}
