//! The peer's `attach`, and the reply once the broker has opened or refused the link.

use super::consumer::{IfBlocked, Outbound};
use super::errors::Refused;
use super::filter::Filters;
use super::link::{Kind, Link, Wire, token_of};
use super::producer::Inbound;
use super::rollback::Tags;
use super::subscription::{self, Lookup};
use super::terminus::{self, Node, Termini};
use super::{Connection, disposition};
use packhorse_amqp10::codec::{
    Attach, AttachTarget, Map, ReceiverSettleMode, Role, SenderSettleMode, Source, Symbols,
};
use packhorse_amqp10::engine::{AttachEvent, LinkReply};
use packhorse_amqp10::producer;
use packhorse_amqp10::rollback::{self, Enrollment};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{CloseReason, LinkRef, Numbering, Subscription};
use packhorse_model::{Outcome, ProducerId, ReturnCause, Temporary};
use packhorse_queue::ConsumerOptions;
use packhorse_session::links::{
    Broker, ConsumerSpec, Destination, FoundNode, LinkSpec, NodeQuery, Producer, ProducerSpec,
};
use packhorse_session::session::{self, Peer, Pump, clip};
use std::sync::Arc;

/// Guesses whether a consumer is a JMS client. Such a client states both the kind of destination
/// and a default outcome, which other clients rarely do.
fn follows_jms_mapping(source: &Source<'_>) -> bool {
    let kinds = ["queue", "topic", "temporary-queue", "temporary-topic"];
    source.default_outcome.is_some() && kinds.iter().any(|kind| source.capabilities.contains(kind))
}

/// What a link keeps from the peer's `attach` until the broker has opened it.
#[derive(Debug, Default)]
pub(super) struct Opening {
    termini: Termini,
    tags: Option<Box<Tags>>,
    numbering: Option<Numbering>,
    /// The `txn-id` of a `flow` that was pipelined behind the `attach`.
    pub(super) credit_txn: Option<Vec<u8>>,
}

/// A peer's request for a link.
struct Request<'a> {
    attach: &'a Attach<'a>,
    link: LinkRef,
    name: Arc<str>,
    peer: &'a Peer,
    /// The peer's `max-frame-size`, which the reply must fit.
    max_frame: u32,
}

impl Request<'_> {
    fn open_as_producer(&self, broker: &mut Broker<'_>) -> Result<Opening, Refused> {
        let node = terminus::target(self.attach)?;
        let found = self.find(broker, &node)?;
        let node = Node {
            address: found.address.as_deref().or(node.address),
            ..node
        };

        let invalid = |why: String| Refused::new("amqp:invalid-field", why);
        let numbering = producer::Opening::read(self.attach.properties).map_err(invalid)?;
        let numbering = numbering.map(|stated| Numbering {
            producer: ProducerId(stated.producer),
            lowest: stated.lowest,
            next: stated.next,
        });
        if numbering.is_some() && node.address.is_none() {
            return Err(invalid(
                "a producer that numbers its messages must have an address".into(),
            ));
        }

        self.open(
            broker,
            &node,
            &found,
            LinkSpec::Producer(ProducerSpec {
                numbering,
                bridges: false,
            }),
        )?;
        let termini = Termini::for_producer(self.attach, Some(&node), self.max_frame);
        Ok(Opening {
            termini,
            numbering,
            ..Opening::default()
        })
    }

    fn open_as_consumer(&self, broker: &mut Broker<'_>) -> Result<Opening, Refused> {
        let attach = self.attach;
        let container = &self.peer.client_id;
        // An attach without a source refers to an existing durable subscription.
        let lookup = match attach.source {
            Some(_) => None,
            None if !self.peer.host_prefix.is_empty() => {
                let text = "the attach has no source, and a virtual host has no subscriptions";
                return Err(Refused::new("amqp:not-found", text));
            }
            None => Some(Lookup::find(broker, attach, container, &self.peer.user)?),
        };
        let source = attach
            .source
            .or(lookup.as_ref().map(Lookup::source))
            .unwrap_or_default();
        let node = terminus::source(&source)?;
        let found = self.find(broker, &node)?;
        let node = Node {
            address: found.address.as_deref().or(node.address),
            ..node
        };

        let pre_settled = attach.snd_settle_mode == SenderSettleMode::Settled;
        let default_outcome = terminus::default_outcome(&source)
            .and_then(|outcome| disposition::outcome_of(&outcome.into()));
        let filters = Filters::read(&source)?;
        let mut topic = match &lookup {
            _ if !found.is_topic => None,
            Some(lookup) => Some(lookup.spec()),
            None => Some(subscription::requested(
                attach.name,
                &source,
                container,
                filters.no_local,
            )),
        };
        if let Some(topic) = &mut topic
            && topic.keeps_existing
        {
            // The subscription may have another selector, so the consumer needs its own.
            topic.consumer_selector.clone_from(&filters.selector);
        }
        let termini = Termini::for_consumer(attach, &node, &source, topic.as_ref(), self.max_frame);

        let mut options = consumer_options(attach.properties.unwrap_or_default())?;
        options.selector = filters.selector;
        let browses = !found.is_topic && terminus::browses(&source);
        let spec = ConsumerSpec {
            options,
            topic: Box::new(topic.unwrap_or_default()),
            subscription: Subscription {
                pre_settled,
                browses,
                bridges: false,
            },
            default_outcome: default_outcome.unwrap_or(Outcome::returned(ReturnCause::Interrupted)),
        };
        self.open(broker, &node, &found, LinkSpec::Consumer(spec))?;

        // A consumer that pre-settles takes no part in the rollback extension, because its
        // deliveries cannot be taken back.
        let tags = match Enrollment::read(attach.properties) {
            Some(enrollment) if !pre_settled => Some(Box::new(Tags::new(enrollment))),
            _ => None,
        };
        Ok(Opening {
            termini,
            tags,
            ..Opening::default()
        })
    }

    /// Names a dynamic node, or looks an address up. Fails if the peer expects a temporary node
    /// where none can be.
    fn find(&self, broker: &mut Broker<'_>, node: &Node<'_>) -> Result<FoundNode, Refused> {
        let is_temporary = node.capabilities.contains("temporary-queue")
            || node.capabilities.contains("temporary-topic");
        match node.address {
            _ if node.dynamic => Ok(broker.find_node(NodeQuery::Temporary {
                link: self.link,
                is_topic: node.wants_topic(),
            })),
            Some(address) if is_temporary && Temporary::parse(address).is_none() => {
                Err(Refused::new(
                    "amqp:not-found",
                    format!("there is no temporary destination \"{}\"", clip(address)),
                ))
            }
            Some(address) => {
                let bare_is_topic = node.bare_is_topic();
                let address = self
                    .peer
                    .qualify(broker, address, bare_is_topic == Some(true))?;
                Ok(broker.find_node(NodeQuery::Address {
                    address: &address,
                    bare_is_topic,
                }))
            }
            None => Ok(FoundNode::default()),
        }
    }

    fn open(
        &self,
        broker: &mut Broker<'_>,
        node: &Node<'_>,
        found: &FoundNode,
        spec: LinkSpec,
    ) -> Result<(), Refused> {
        let address = node
            .address
            .map(|address| self.peer.qualify(broker, address, found.bare_is_topic))
            .transpose()?;
        let destination = Destination {
            address: address.as_deref(),
            bare_is_topic: found.bare_is_topic,
            client_id: self.peer.client_id.clone(),
            link_name: self.name.clone(),
            is_in_host: !self.peer.host_prefix.is_empty(),
            peer: self.peer.address.clone(),
        };
        Ok(broker.open_link(self.link, &self.peer.user, destination, spec)?)
    }
}

impl Connection {
    /// Registers the peer's link and asks the broker to open it. The reply waits for the result.
    pub(super) fn on_attach(&mut self, broker: &mut Broker<'_>, event: &AttachEvent<'_>) {
        if let Some(old) = event.stolen.and_then(|old| self.engine.link_token(old)) {
            self.close_link(broker, old, CloseReason::Stolen);
        }

        let attach = event.frame.decode();
        let name: Arc<str> = attach.name.into();
        let token = self.links.insert(Wire {
            id: event.link,
            session: event.session,
            name: name.clone(),
            settles_second: attach.rcv_settle_mode == ReceiverSettleMode::Second,
            is_pre_settled: attach.snd_settle_mode == SenderSettleMode::Settled,
            may_reject: attach
                .source
                .is_none_or(|source| terminus::allows(&source, "amqp:rejected:list")),
            is_jms: attach
                .source
                .is_some_and(|source| follows_jms_mapping(&source)),
            owed: 0,
        });
        let _ = self.engine.set_link_token(event.link, token);

        let link = self.links.link_ref(token);
        let max_frame = self.engine.peer_max_frame_size();
        let request = Request {
            attach: &attach,
            link,
            name,
            peer: &self.session.peer,
            max_frame,
        };
        // `event.role` is the broker's role, so `Receiver` means that the peer is a producer.
        let opening = match (event.role, attach.target) {
            (Role::Receiver, Some(AttachTarget::Coordinator(_))) => {
                return self.accept_coordinator(broker, token, &attach);
            }
            (Role::Receiver, _) => request.open_as_producer(broker),
            (Role::Sender, _) => request.open_as_consumer(broker),
        };

        match opening {
            Ok(opening) => {
                self.links
                    .get(token)
                    .expect("the link was just inserted")
                    .kind = Kind::Opening(opening.into())
            }
            Err(why) => {
                self.session
                    .close_link(broker, session::Link::Opening(link), CloseReason::Clean);
                self.refuse_attach(broker, token, &why);
            }
        }
    }

    /// Answers a producer's `attach`, and gives it its first credit.
    pub(super) fn accept_producer(
        &mut self,
        broker: &mut Broker<'_>,
        mut producer: Box<Producer>,
        floor: Option<u64>,
    ) {
        let token = token_of(producer.producer_state().link);
        let Opening {
            termini, numbering, ..
        } = self.take_opening(token);

        if let Some(number) = self.session_number(token) {
            producer.join_session(number);
        }

        let answer = match (numbering, floor) {
            (Some(numbering), Some(floor)) => Some(producer::answer(numbering.producer.0, floor)),
            _ => None,
        };
        let properties = answer
            .as_deref()
            .and_then(|bytes| Map::from_encoded(bytes, &self.limits).ok());

        self.accept(
            broker,
            token,
            Kind::Producer(Inbound::new(producer, numbering)),
            &termini,
            properties,
        );
        self.renew_producer_credit(broker, token);
    }

    /// Returns a number that identifies the session of a link: the token of its first producer.
    fn session_number(&mut self, token: u64) -> Option<u64> {
        let session = self.links.get(token)?.wire.session;
        if self.engine.session_token(session) == Some(0) {
            let _ = self.engine.set_session_token(session, token);
        }
        self.engine.session_token(session)
    }

    pub(super) fn accept_consumer(&mut self, broker: &mut Broker<'_>, pump: Pump) {
        let token = token_of(pump.consumer.state().link);
        let Opening {
            termini,
            tags,
            credit_txn,
            ..
        } = self.take_opening(token);
        self.accept(
            broker,
            token,
            Kind::Consumer(Outbound::new(pump, tags)),
            &termini,
            None,
        );
        if let Some(stale) = &mut self.stale_prefetch
            && let Some(link) = self.links.get(token)
        {
            stale.watch(&link.wire, token);
            let signs = &mut stale.dropped.signs;
            signs.on_consumer(link.wire.session, token, broker.env().mono_ms);
        }

        // The peer may have issued credit before the reply.
        self.use_credit(broker, token, credit_txn.as_deref(), IfBlocked::Retry);
    }

    /// Takes what a link has kept from the peer's `attach`. Returns the default for a bridge's
    /// link, because this broker has attached that link itself.
    fn take_opening(&mut self, token: u64) -> Opening {
        match self.links.get(token).map(|link| &mut link.kind) {
            Some(Kind::Opening(opening)) => std::mem::take(opening),
            _ => Opening::default(),
        }
    }

    /// Stores a link that the broker has opened, and answers the peer's `attach`. A bridge's link
    /// needs no answer.
    fn accept(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        opened: Kind,
        termini: &Termini,
        properties: Option<Map<'_>>,
    ) {
        let offered = capabilities_to_offer(&opened, termini);
        let max_message_size = if let Kind::Producer(_) = opened {
            broker.env().config.max_message_bytes
        } else {
            0
        };

        let link = self
            .links
            .get(token)
            .expect("closing a link cancels its open");
        link.kind = opened;
        let id = link.wire.id;
        if let Some(plain) = self.plain() {
            plain.wake(token);
            return;
        }

        let offered_capabilities = if offered.is_empty() {
            Symbols::default()
        } else {
            Symbols::from_slice(&offered)
        };
        let reply = LinkReply {
            max_message_size,
            properties,
            offered_capabilities,
            ..termini.reply(&self.limits)
        };
        if self.engine.accept_link(id, &reply).is_err() {
            self.close_link(broker, token, CloseReason::Clean);
        }
    }

    pub(super) fn refuse_attach(&mut self, broker: &mut Broker<'_>, token: u64, why: &Refused) {
        let Some(Link { wire, .. }) = self.links.get(token) else {
            return;
        };
        let text = format!("link \"{}\" refused: {why}", clip(&wire.name));
        broker.log(Level::Warn, self.id, text);
        let _ = self.engine.refuse_link(wire.id, &why.error());
        self.close_link(broker, token, CloseReason::Clean);
    }
}

fn capabilities_to_offer(opened: &Kind, termini: &Termini) -> Vec<&'static str> {
    let mut offered = Vec::new();
    if let Kind::Consumer(outbound) = opened
        && outbound.uses_rollback_extension()
    {
        offered.push(rollback::CAPABILITY);
        // This capability is a Packhorse extension, so it is offered only to clients that use
        // the rollback extension.
        if outbound.pump.consumer.has_created {
            offered.push(packhorse_amqp10::CREATED_CAPABILITY);
        }
    }
    offered.extend(termini.capability);
    offered
}

/// Reads the link properties that rank a consumer. Artemis and RabbitMQ name the priority
/// differently.
fn consumer_options(properties: Map<'_>) -> Result<ConsumerOptions, Refused> {
    let invalid = |rule| Refused::new("amqp:invalid-field", format!("link property {rule}"));
    let get = |name| properties.get(name).filter(|value| !value.is_null());

    let mut options = ConsumerOptions::default();
    if let Some(value) = get("priority").or_else(|| get("rabbitmq:priority")) {
        let number = value.as_integer().or_else(|| value.as_text()?.parse().ok());
        options.priority = number
            .and_then(|n| n.try_into().ok())
            .ok_or_else(|| invalid("priority must be a 32-bit integer"))?;
    }
    if let Some(value) = get("exclusive") {
        let flag = value.as_bool().or_else(|| value.as_text()?.parse().ok());
        options.exclusive = flag.ok_or_else(|| invalid("exclusive must be true or false"))?;
    }
    Ok(options)
}
