//! Distributes advisories to the connections that want them, the watchers. Shards and other nodes
//! report events only while a watcher exists.

use super::node_feeds::{Batch, Feeds, Polls};
use super::statistics::{is_visible, may_inspect};
use crate::links::Broker;
use bytes::Bytes;
use packhorse_access::{Principal, Right};
use packhorse_content::{FIELDS_BYTES, fields_length};
use packhorse_engine::command::{Command, MessageCommand, MessageReply, Reply, Scan};
use packhorse_engine::mail::{
    AGENT_COMMANDS, Advisory, AdvisoryDelivery, AdvisoryKind, AgentMail, Body, CommandStep,
    ConsumerKey, Interest, LinkRef, LinksMail, Service, ServiceEvent, Watcher,
};
use packhorse_model::{BrokerId, Pattern, QueueId, QueueName, Sequence, SortedMap};
use std::sync::Arc;

/// How often other nodes are asked for their advisories.
const POLL_MS: u64 = 100;
/// Maximum messages that are read at once to fill in their advisories. Beyond that, an advisory is
/// sent without its message's fields.
const MAX_READS: usize = 256;

/// The connections and links of all nodes.
#[derive(Default)]
struct Roster {
    /// The advisory that announced each connection or link, by its node and key.
    all: SortedMap<(BrokerId, (u64, u64)), Arc<Advisory>>,
    /// The number of connections or links, by `(kind, is_topic, destination)`.
    counts: SortedMap<(AdvisoryKind, bool, String), u32>,
}

impl Roster {
    fn count(&self, kind: AdvisoryKind, about: &Advisory) -> u32 {
        self.counts
            .get(&(kind, about.is_topic, about.destination.clone()))
            .copied()
            .unwrap_or(0)
    }

    /// Records an event. Returns the complete advisory to send, or `None` if watchers need not hear
    /// of it.
    fn update(&mut self, node: BrokerId, event: Advisory) -> Option<Arc<Advisory>> {
        let key = (node, event.key);
        let mut event = Arc::new(event);
        match event.kind {
            AdvisoryKind::NoConsumer if self.count(AdvisoryKind::Consumer, &event) > 0 => {
                return None;
            }
            AdvisoryKind::NoConsumer | AdvisoryKind::Expired | AdvisoryKind::DeadLetter => {
                return Some(event);
            }
            // An end carries only its key. The other fields come from the advisory that announced
            // it.
            _ if event.has_ended => {
                let announced = Arc::unwrap_or_clone(self.all.remove(&key)?);
                event = Arc::new(Advisory {
                    has_ended: true,
                    ..announced
                });
            }
            _ if self.all.contains_key(&key) => return None,
            _ => drop(self.all.insert(key, event.clone())),
        }

        let key = (event.kind, event.is_topic, event.destination.clone());
        let previous = self.counts.remove(&key).unwrap_or(0);
        let change = if event.has_ended { -1 } else { 1 };
        let count = previous.saturating_add_signed(change);
        if count > 0 {
            self.counts.insert(key, count);
        }
        Some(event)
    }

    fn of(&self, node: BrokerId) -> impl Iterator<Item = &Arc<Advisory>> {
        self.all
            .range((node, (0, 0))..=(node, (u64::MAX, u64::MAX)))
            .map(|(_, advisory)| advisory)
    }
}

/// Returns as much of an advisory on `topic` as a user may see, if anything.
fn visible_part(
    broker: &Broker<'_>,
    user: &Principal,
    topic: &str,
    about: &Arc<Advisory>,
) -> Option<Arc<Advisory>> {
    let has = |right, name: &str| broker.cx.access.rights(user, name).contains(right);
    let sees_details = may_inspect(broker, user, about.user.as_deref());
    if !has(Right::Receive, topic) {
        return None;
    }
    if about.kind == AdvisoryKind::Connection {
        return sees_details.then(|| about.clone());
    }

    let destination = &about.destination;
    let scope = broker.topology.scope(destination, about.is_topic);
    if !is_visible(broker, user, scope) {
        return None;
    }

    match about.kind {
        AdvisoryKind::Producer | AdvisoryKind::Consumer if sees_details => Some(about.clone()),
        AdvisoryKind::Producer | AdvisoryKind::Consumer => Some(Arc::new(anonymize(about))),
        // The remaining kinds show a message, so the user must be allowed to read it.
        _ => {
            let exclusivity = broker
                .topology
                .check_exclusive_user(broker.cx, user, destination);
            let may = |right| {
                broker
                    .topology
                    .allows(&broker.cx.access, user, right, scope)
            };
            let may_read = exclusivity.is_ok() && (may(Right::Browse) || may(Right::Receive));
            may_read.then(|| about.clone())
        }
    }
}

/// Returns a link's advisory without the fields that identify its client.
fn anonymize(about: &Advisory) -> Advisory {
    let Advisory {
        kind,
        key,
        has_ended,
        destination,
        is_topic,
        alias,
        link_id,
        ..
    } = about.clone();
    Advisory {
        kind,
        key,
        has_ended,
        destination,
        is_topic,
        alias,
        link_id,
        ..Advisory::default()
    }
}

#[derive(Default)]
pub(super) struct Advisories {
    watchers: SortedMap<LinkRef, Watcher>,
    interest: Interest,
    /// The number of shards that have yet to list their connections and links.
    awaited_shards: u16,
    /// The events that are held back until all shards have sent their lists.
    gathered: Vec<Advisory>,
    roster: Roster,
    reads: SortedMap<u64, Advisory>,
    last_read: u64,
    feeds: Feeds,
    polls: Polls,
}

impl Advisories {
    pub(super) fn len(&self) -> usize {
        self.watchers.len() + self.reads.len()
    }

    /// Replaces the topics that a connection watches. `new` is a consumer that has just opened,
    /// with its topics. It is told of the existing connections and links.
    pub(super) fn watch(
        &mut self,
        broker: &mut Broker<'_>,
        origin: LinkRef,
        watcher: Watcher,
        new: Option<(ConsumerKey, Vec<Pattern>)>,
    ) {
        if let Some((consumer, topics)) = new {
            let newcomer = Watcher {
                user: watcher.user.clone(),
                topics,
            };
            for ((node, _), about) in self.roster.all.iter() {
                self.tell(
                    broker,
                    [(&origin, &newcomer)].into_iter(),
                    *node,
                    about,
                    Some(consumer),
                );
            }
        }

        if watcher.topics.is_empty() {
            self.watchers.remove(&origin);
        } else {
            self.watchers.insert(origin, watcher);
        }
        self.update(broker);
    }

    /// Tells the shards which kinds of advisories are wanted now, and polls the other nodes for
    /// them.
    fn update(&mut self, broker: &mut Broker<'_>) {
        let own = self.watchers.values().fold(0, |kinds, watcher| {
            kinds | AdvisoryKind::bits_of(&watcher.topics)
        });
        let kinds = own | self.feeds.kinds(broker.mono_ms());
        if kinds != self.interest.kinds {
            if self.interest.kinds == 0 {
                // Nobody was watching. A new period makes every shard send its full list.
                self.interest.period += 1;
                self.awaited_shards = broker.cx.config.shards;
            } else if kinds == 0 {
                self.roster = Roster::default();
                self.gathered = Vec::new();
            }
            self.interest.kinds = kinds;
            broker
                .cx
                .outbox
                .send_to_all(|| AgentMail::Interest(self.interest).into());
        }

        // An empty list ends the connections and links of a node that is no longer polled.
        for node in self.polls.update(broker.cx, own) {
            let batch = Batch {
                restarts: true,
                events: Vec::new(),
            };
            self.apply(broker, node, batch);
        }
        if broker.cx.network.cluster.is_some() {
            let poll_at_ms = (kinds != 0).then(|| broker.mono_ms() + POLL_MS);
            broker.cx.set_timer(Service::Advisories, 0, poll_at_ms);
        }
    }

    pub(super) fn serve(&mut self, broker: &mut Broker<'_>, event: ServiceEvent) {
        match event {
            ServiceEvent::Timer(_) => self.update(broker),
            ServiceEvent::Request(caller, payload) => {
                let own = broker.env().id;
                let present = self.roster.of(own);
                let kinds_changed = self.feeds.answer(broker.cx, caller, &payload, present);
                if kinds_changed {
                    self.update(broker);
                }
            }
            ServiceEvent::Response {
                token,
                from,
                result,
            } if let Some(batch) = self.polls.on_response(from, token, result.as_deref().ok()) => {
                self.apply(broker, from, batch)
            }
            _ => {}
        }
    }

    /// Handles a shard's events. `is_snapshot` marks the list of all its connections and links.
    pub(super) fn on_events(
        &mut self,
        broker: &mut Broker<'_>,
        period: u64,
        events: Vec<Advisory>,
        is_snapshot: bool,
    ) {
        if period != self.interest.period || self.interest.kinds == 0 {
            return;
        }

        self.gathered.extend(events.into_iter().map(|event| {
            let alias = if let Ok(name) = QueueName::new(&event.destination)
                && name.is_temporary()
                && let Some(temporary) = broker.links.temporaries.index.get(&name)
            {
                Some(temporary.alias.to_string())
            } else {
                None
            };
            Advisory { alias, ..event }
        }));

        if is_snapshot {
            self.awaited_shards -= 1;
        }
        if self.awaited_shards == 0 {
            let events = std::mem::take(&mut self.gathered);
            self.apply(
                broker,
                broker.env().id,
                Batch {
                    restarts: is_snapshot,
                    events,
                },
            );
        }
    }

    fn on_single_event(&mut self, broker: &mut Broker<'_>, advisory: Advisory) {
        let is_snapshot = false;
        self.on_events(broker, self.interest.period, vec![advisory], is_snapshot);
    }

    /// Updates the roster with a node's events, and tells the watchers.
    fn apply(
        &mut self,
        broker: &mut Broker<'_>,
        node: BrokerId,
        Batch { restarts, events }: Batch,
    ) {
        let mut all = Vec::new();
        if restarts {
            for former in self.roster.of(node) {
                all.push(Advisory {
                    key: former.key,
                    has_ended: true,
                    ..Advisory::default()
                });
            }
        }
        all.extend(events);

        // Advisories carry a count of links. Apply a full list as one step before telling anyone,
        // so that watchers do not see the counts drop to zero and climb back.
        let step_size = if restarts { usize::MAX } else { 1 };
        for step in all.chunks_mut(step_size) {
            let changes: Vec<_> = step
                .iter_mut()
                .filter_map(|event| self.roster.update(node, std::mem::take(event)))
                .collect();
            for about in changes {
                self.tell(broker, self.watchers.iter(), node, &about, None);
                if node == broker.env().id {
                    self.feeds.push(&about);
                }
            }
        }
    }

    /// Sends an advisory to the watchers of its topic, with as much detail as each user may see.
    fn tell<'w>(
        &self,
        broker: &mut Broker<'_>,
        watchers: impl Iterator<Item = (&'w LinkRef, &'w Watcher)>,
        node: BrokerId,
        about: &Arc<Advisory>,
        only: Option<ConsumerKey>,
    ) {
        let topic = about.topic();
        let count = self.roster.count(about.kind, about);
        for (origin, Watcher { user, topics }) in watchers {
            if !topics.iter().any(|pattern| pattern.matches(&topic)) {
                continue;
            }
            let Some(about) = visible_part(broker, user, &topic, about) else {
                continue;
            };

            let delivery = Box::new(AdvisoryDelivery {
                about,
                topic: topic.clone(),
                node,
                count,
                only,
            });
            broker.cx.outbox.send(
                origin.shard,
                Body::Links(LinksMail::Advisory(origin.connection, delivery)),
            );
        }
    }

    /// Reads the fields of an advisory's message from the queue that it has moved to.
    pub(super) fn read(
        &mut self,
        broker: &mut Broker<'_>,
        advisory: Advisory,
        queue: QueueId,
        from: Sequence,
    ) {
        let address = match broker.topology.address_of(queue) {
            Some(address) if self.reads.len() < MAX_READS => address,
            _ => return self.on_single_event(broker, advisory),
        };

        self.last_read += 1;
        let scan = Scan {
            from,
            below: from + 1,
            content_bytes: FIELDS_BYTES.into(),
            ..Scan::default()
        };

        let command = MessageCommand::Scan(scan);
        let id = AGENT_COMMANDS.start + self.last_read;
        broker.cx.outbox.post(
            CommandStep::Run(Command::Messages {
                queue: address.qualified(),
                command,
            })
            .of(id),
        );
        self.reads.insert(id, advisory);
    }

    /// Sends an advisory whose message has been read, with that message's fields if it was found.
    pub(super) fn on_read(&mut self, broker: &mut Broker<'_>, id: u64, reply: Reply) {
        let Some(mut advisory) = self.reads.remove(&id) else {
            return;
        };
        if let Reply::Messages(MessageReply::Slice(slice)) = reply
            && let Some(message) = slice.messages.first()
            && let Some(content) = &message.content
        {
            let fields = &content[..fields_length(content).unwrap_or(content.len())];
            advisory.message = Some((message.head, Bytes::copy_from_slice(fields)));
        }
        self.on_single_event(broker, advisory);
    }
}
