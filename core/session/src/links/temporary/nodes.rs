//! Temporary destinations in a cluster: takes in what other nodes announce, and asks them about
//! unknown names.
//!
//! An announcement may arrive late, so a name that is missing from the index may still exist. Only
//! the nodes that could have created it can say that it does not.

use super::feeds::{self, FEED};
use super::index::creating_node_of;
use super::wire::{Details, Request, Update};
use crate::links::{Broker, DirectoryEvent, Event, TemporaryInfo};
use bytes::Bytes;
use packhorse_engine::context::Context;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::gather::{Call, Gathered, Nodes};
use packhorse_engine::mail::{
    Answer, Body, CallError, Caller, LinkRef, LinksMail, OpenStep, Principal, QueuesMail, REGISTRY,
    Receipt, Service, ServiceEvent,
};
use packhorse_engine::topology::Waiter;
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, BrokerId, ConnectionId, QueueName, ShardId, Temporary};

const FIND_TIMEOUT_MS: u64 = 10_000;

/// What continues when the nodes have answered.
#[derive(Clone, Copy, Debug)]
pub(in crate::links) enum Asker {
    /// An opening link that has created the destination.
    Creator(LinkRef),
    /// A barrier that follows the destination's deletion.
    Barrier(Receipt),
    /// An opening link that wants to use the destination.
    Link(LinkRef),
    /// The first backlogged message of a producer without an address.
    Relay(LinkRef),
}

/// A lookup of a temporary destination that waits for the nodes' responses.
#[derive(Debug)]
pub(crate) struct Question {
    name: QueueName,
    asker: Asker,
}

/// Asks a node whether it has a temporary destination.
#[derive(Debug)]
pub(crate) struct Find(QueueName);

impl Call for Find {
    const SERVICE: Service = Service::Temporary;
    type Answer = bool;

    fn timeout_ms(&self) -> u64 {
        FIND_TIMEOUT_MS
    }

    fn payload(&self) -> Vec<u8> {
        Request::Find(self.0.clone()).encode()
    }

    fn decode_answer(payload: &[u8]) -> Option<bool> {
        bool::decode(payload).ok()
    }
}

/// Returns a node that has not denied having the destination.
fn possible_creator(gathered: &Gathered<bool>) -> Option<BrokerId> {
    let confirming = gathered.answers.iter().find(|(_, exists)| *exists);
    let confirming = confirming.map(|(node, _)| *node);
    gathered.missing.last().copied().or(confirming)
}

/// Returns the other nodes that may have a destination. Usually that is the creating node in its
/// name. But a client's alias is turned into a name with this node as its creating node, wherever
/// it was created, so for such a name every node is a candidate.
pub(super) fn possible_creating_nodes(
    cx: &Context,
    name: &QueueName,
) -> impl Iterator<Item = BrokerId> {
    let creating_node = creating_node_of(name);
    let own = cx.storage.broker_id();
    let nodes = cx.members.others.keys().copied();
    nodes.filter(move |node| creating_node == Some(own) || creating_node == Some(*node))
}

/// The view that shares temporary destinations with the other nodes.
pub struct TemporaryService<'a, 'b>(pub &'a mut Broker<'b>);

impl TemporaryService<'_, '_> {
    /// Begins to create a missing queue, topic or proxy for a link, unless other nodes must be
    /// asked first.
    pub(in crate::links) fn require(
        self,
        user: &Principal,
        address: Address,
        link: LinkRef,
        is_relay: bool,
        is_in_host: bool,
    ) {
        let (asker, waiter) = if is_relay {
            (Asker::Relay(link), Waiter::Relay(link))
        } else {
            (Asker::Link(link), Waiter::Link(link))
        };
        let Broker {
            cx,
            topology,
            links,
            ..
        } = &mut *self.0;
        let name = address.name();
        let creating_nodes = Vec::from_iter(possible_creating_nodes(cx, name));

        if links.temporaries.index.get(name).is_some() {
            // The proxy holds the replies of all users, so it does not belong to the first of them.
            topology.require_address(cx, &Principal::System, address, waiter);
        } else if !creating_nodes.is_empty() {
            self.ask(&creating_nodes, name.clone(), asker);
        } else if name.is_temporary() && is_joining(cx) {
            // The other nodes are not known yet and cannot be asked. A client whose destination is
            // not found is told to retry.
            let name = name.clone();
            self.conclude(Question { name, asker }, None);
        } else {
            topology.require_for_client(cx, user, address, waiter, is_in_host);
        }
    }

    /// Continues when the reachable nodes know of this node's changes so far.
    pub(in crate::links) fn when_announced(self, name: QueueName, asker: Asker) {
        // A node answers its own `Find` only after it has sent out its changes.
        let own = self.0.cx.storage.broker_id();
        self.ask(&[own], name, asker);
    }

    fn ask(self, nodes: &[BrokerId], name: QueueName, asker: Asker) {
        let find = Find(name.clone());
        let question = Question { name, asker };
        let questions = &mut self.0.links.temporaries.questions;
        questions.begin(self.0.cx, Nodes::Only(nodes), &find, question);
    }

    /// Resumes whatever waited for a lookup. A link or a message fails if the destination is still
    /// unknown.
    fn conclude(self, question: Question, possible_creating_node: Option<BrokerId>) {
        let Question { name, asker } = question;
        let error = match self.0.addresses().locate_temporary(&name) {
            Some(_) => None,
            None => Some(missing(self.0.cx, &name, possible_creating_node)),
        };

        let outbox = &mut self.0.cx.outbox;
        match (asker, error) {
            (Asker::Creator(link), _) => self.0.claim_name(link),
            (Asker::Barrier(Receipt { link, tag }), _) => {
                outbox.answer(link, Answer::Settled { tag })
            }
            (Asker::Link(link), None) => outbox.post(OpenStep::Resolve.of(link)),
            (Asker::Link(link), Some(error)) => outbox.answer(link, Answer::Ended(error)),
            (Asker::Relay(link), error) => outbox.post(Body::Links(LinksMail::DestinationCreated(
                link,
                error.map(Box::new),
            ))),
        }
    }

    /// Handles an event of the service. `deliver` passes the resulting events to connections.
    pub fn on_event(
        mut self,
        event: ServiceEvent,
        mut deliver: impl FnMut(&mut Broker<'_>, ConnectionId, Event),
    ) {
        let cx = &mut *self.0.cx;
        let state = &mut self.0.links.temporaries;
        let mut events = Vec::new();

        match event {
            ServiceEvent::Request(caller, payload) => self.on_request(caller, payload, &mut events),
            ServiceEvent::Response {
                token: FEED,
                from,
                result,
            } => state.feeds.on_response(cx, from, result.is_ok()),
            ServiceEvent::Response {
                token,
                from,
                result,
            } => return self.on_find_response(token, from, &result),
            ServiceEvent::Timer(_) => state.feeds.run(cx, &state.index),
            ServiceEvent::MembersChanged(before) => {
                if cx.shard() == REGISTRY {
                    feeds::schedule(cx, 0);
                }
                let has_left = |node: &&BrokerId| !cx.members.others.contains_key(*node);
                let departed = before.others.keys().filter(has_left);
                let names: Vec<_> = departed
                    .flat_map(|node| state.index.forget(*node))
                    .collect();
                for name in names {
                    events.extend(self.remove(&name));
                }
            }
            _ => {}
        }

        for event in events {
            self.0.announce(Some(event), &mut deliver);
        }
    }

    /// Takes in a node's answer to a lookup, which ends when all have answered or the destination is
    /// in the index.
    fn on_find_response(self, token: u64, from: BrokerId, result: &Result<Bytes, CallError>) {
        let state = &mut self.0.links.temporaries;
        if let Some((question, gathered)) = state.questions.collect(token, from, result) {
            return self.conclude(question, possible_creator(&gathered));
        }

        if let Some(question) = state.questions.task(token)
            && state.index.current(&question.name).is_some()
            && let Some((question, gathered)) = state.questions.end_early(token)
        {
            self.conclude(question, possible_creator(&gathered));
        }
    }

    /// Answers a node's lookup, or applies its update. Adds the resulting events for watchers to
    /// `events`.
    fn on_request(&mut self, caller: Caller, payload: Bytes, events: &mut Vec<DirectoryEvent>) {
        let cx = &mut *self.0.cx;
        let state = &mut self.0.links.temporaries;
        let own = cx.storage.broker_id();

        match Request::decode(&payload) {
            Ok(Request::Find(name)) => {
                let exists = state
                    .index
                    .same_named(&name)
                    .any(|info| creating_node_of(&info.name) == Some(own));
                if exists || caller.node == own {
                    state.feeds.respond_when_sent(cx, caller, exists);
                } else {
                    cx.respond(caller, false.encode());
                }
            }

            Ok(Request::Update(update)) if caller.node != own && state.index.admit(caller) => {
                // Every shard has its own index, so the update visits each. The last one responds.
                let next = cx.shard().0 + 1;
                if next == cx.config.shards {
                    cx.respond(caller, Vec::new());
                } else {
                    let request = ServiceEvent::Request(caller, payload);
                    cx.outbox
                        .send(ShardId(next), Service::Temporary.event(request));
                }

                self.apply(caller.node, update, events);
            }

            _ => cx.respond(caller, Vec::new()),
        }
    }

    /// Applies a node's update to the index. A full list also removes the destinations that it
    /// omits.
    fn apply(&mut self, node: BrokerId, update: Update, events: &mut Vec<DirectoryEvent>) {
        let index = &mut self.0.links.temporaries.index;
        let earlier = index.unconfirmed.remove(&node).unwrap_or_default();
        let mut unconfirmed = if update.is_first {
            index.names_at(node)
        } else {
            earlier
        };

        for (name, details) in update
            .changes
            .into_iter()
            .filter(|(name, _)| creating_node_of(name) == Some(node))
        {
            unconfirmed.remove(&name);
            events.extend(match details {
                Some(details) => self.insert(name, details),
                None => self.remove(&name),
            });
        }

        if update.is_last {
            events.extend(unconfirmed.iter().filter_map(|name| self.remove(name)));
        } else {
            self.0
                .links
                .temporaries
                .index
                .unconfirmed
                .insert(node, unconfirmed);
        }
    }

    /// Adds another node's destination to the index. Returns the event for watchers if it is new.
    fn insert(&mut self, name: QueueName, details: Details) -> Option<DirectoryEvent> {
        let Broker {
            cx, queues, links, ..
        } = &mut *self.0;
        if links.temporaries.index.is_full() {
            return None;
        }

        let about = TemporaryInfo {
            is_topic: Temporary::parse(name.as_str())?.is_topic,
            alias: details.alias.into(),
            name,
            creator: details.creator.map(Into::into),
            created_ms: details.created_ms,
        };
        let is_named_by_client = *about.alias != *about.name.as_str();
        if cx.shard() == REGISTRY && is_named_by_client {
            queues.reserve_alias(cx, &about.alias, about.creator.as_ref());
        }

        let is_new = links.temporaries.index.insert(about.clone());
        self.end_replaced_proxies(&about.name);
        is_new.then_some(DirectoryEvent::Temporary {
            about,
            exists: true,
        })
    }

    /// Removes another node's destination and its local proxy. Returns the event for watchers, if
    /// any.
    fn remove(&mut self, name: &QueueName) -> Option<DirectoryEvent> {
        end_proxy(self.0.cx, name);
        let index = &mut self.0.links.temporaries.index;
        index.note_ended(name);
        let about = index.remove(name)?;

        // If the same user has the name on another node, the destination lives on for watchers.
        let has_moved = index
            .same_named(name)
            .any(|other| other.creator == about.creator);
        (!has_moved).then_some(DirectoryEvent::Temporary {
            about,
            exists: false,
        })
    }

    /// Detaches the producers from a destination whose client has created it again on another node.
    fn end_replaced_proxies(&mut self, name: &QueueName) {
        let index = &self.0.links.temporaries.index;
        let is_replaced = |old: &&TemporaryInfo| {
            index
                .current(&old.name)
                .is_some_and(|new| new.name != old.name)
        };
        for old in index.same_named(name).filter(is_replaced) {
            end_proxy(self.0.cx, &old.name);
        }
    }

    /// Handles the creation or the end of one of this node's destinations, which the index already
    /// shows.
    pub(in crate::links) fn on_changed(mut self, name: &QueueName) {
        let cx = &mut *self.0.cx;
        let state = &mut self.0.links.temporaries;
        if cx.network.cluster.is_none() {
            return;
        }
        if state.index.get(name).is_none() {
            state.index.note_ended(name);
        }
        if cx.shard() == REGISTRY {
            state.feeds.on_changed(cx, name);
            self.end_replaced_proxies(name);
        }
    }
}

fn end_proxy(cx: &mut Context, name: &QueueName) {
    if cx.shard() == REGISTRY && creating_node_of(name) != Some(cx.storage.broker_id()) {
        cx.outbox.post(Body::Queues(QueuesMail::DeleteTemporary(
            name.clone(),
            None,
        )));
    }
}

/// Returns whether this node does not know the other nodes yet.
pub(super) fn is_joining(cx: &Context) -> bool {
    cx.network.cluster.is_some() && !cx.members.is_complete
}

/// Returns the error for a destination that was not found. `possible_creating_node` is a node that
/// may have it, in which case the client is told to retry.
pub(super) fn missing(
    cx: &Context,
    name: &QueueName,
    possible_creating_node: Option<BrokerId>,
) -> Error {
    let why = match possible_creating_node.and_then(|node| cx.members.others.get(&node)) {
        Some(member) => format!("node \"{}\" may have it and is unreachable", member.name),
        None if is_joining(cx) => "this node has not joined its cluster yet".into(),
        None => return Error::temporary_missing(name),
    };
    let text = format!("cannot look up the temporary destination \"{name}\": {why}; retry later");
    Error::new(ErrorKind::NotJoined, text)
}
