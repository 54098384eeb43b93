//! A bridge to a broker without lanes: one link per queue and direction, attached by this side.
//!
//! Once attached, a link is a consumer or producer like a client's. A message is settled at its
//! source only after its destination has accepted it, so it arrives at least once.

mod bridge_link;

use super::Connection;
use super::consumer::window;
use super::disposition::outcome_of;
use super::errors::describe;
use super::link::{Kind, Link, LinkTable, Wire};
use super::remote::{Remote, session_of};
use super::terminus::OUTCOMES;
use super::transfer::FrameBuffer;
use bridge_link::BridgeLink;
use packhorse_amqp10::codec::{
    self, Attach, AttachTarget, DeliveryState, Role, SenderSettleMode, Source, Symbols, Target,
};
use packhorse_amqp10::engine::{self, Decision, DeliveryOutcome, Event, Misuse, SessionId};
use packhorse_content::amqp091::mark_pulled;
use packhorse_engine::command::{LinkState, Stall};
use packhorse_engine::error::Error;
use packhorse_engine::io::Level;
use packhorse_engine::mail::{
    CloseReason, LinkRole, PlainStatus, Principal, ProducerSignal, Subscription,
};
use packhorse_engine::options::Bridge;
use packhorse_model::{
    FullName, Host, Outcome, QueueId, QueueName, ReturnCause, SortedMap, SortedSet,
};
use packhorse_session::links::{
    Broker, ConsumerSpec, DeliveryId, Destination, LinkSpec, PeerReport, ProducerSpec, Settlement,
};
use packhorse_session::session::Peer;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// What precedes the name of a queue in the addresses of RabbitMQ 4.
const RABBITMQ_4_PREFIX: &str = "/queues/";
/// How many links share a session. This is below RabbitMQ's default limit of 256.
const LINKS_PER_SESSION: u32 = 250;
/// How long a closing bridge waits for outstanding settlements.
const CLOSE_MS: u64 = 1_500;
/// Conditions of `rejected` that say nothing against the message itself.
const TRANSIENT: [&str; 6] = [
    "amqp:resource-limit-exceeded",
    "amqp:resource-locked",
    "amqp:resource-deleted",
    "amqp:not-found",
    "amqp:unauthorized-access",
    "amqp:internal-error",
];

/// A queue, and the peer's role towards it.
type Key = (QueueId, LinkRole);

/// The flow state of an open link, for the bridge's status.
#[derive(Clone, Copy, Default)]
struct LinkFlow {
    credit: u64,
    /// The number of messages that were sent and are not settled.
    moving: u64,
}

/// A session that several links use.
struct SharedSession {
    id: SessionId,
    links: u32,
}

/// The state of a bridge that speaks plain AMQP 1.0.
#[derive(Default)]
pub(super) struct Plain {
    prefix: String,
    is_rabbitmq: bool,
    /// The virtual host that the bridge has entered on its peer, unless that is `/`.
    virtual_host: Option<String>,
    links: SortedMap<Key, BridgeLink>,
    by_token: SortedMap<u64, Key>,
    /// The links that need a visit at the end of a turn, each with the earliest monotonic time.
    due: SortedSet<(u64, Key)>,
    sessions: Vec<SharedSession>,
    attaches: u64,
    /// Why the bridge is closing, and until when it waits for settlements.
    closing: Option<(Stall, u64)>,
}

impl Plain {
    pub(super) fn new(bridge: &Bridge, product: &str, version: &str) -> Plain {
        let is_rabbitmq = product == "RabbitMQ";
        let prefix = if !is_rabbitmq {
            ""
        } else if version.starts_with("3.") {
            "/amq/queue/"
        } else {
            RABBITMQ_4_PREFIX
        };
        let hostname = bridge.hostname.as_deref().unwrap_or_default();
        let virtual_host = hostname.strip_prefix("vhost:").filter(|name| *name != "/");

        Plain {
            virtual_host: virtual_host.map(String::from),
            prefix: bridge.address_prefix.as_deref().unwrap_or(prefix).into(),
            is_rabbitmq,
            ..Plain::default()
        }
    }

    pub(super) fn set_window(&mut self, key: Key, name: QueueName, window: u32) {
        let new = || BridgeLink {
            name: name.to_string(),
            ..BridgeLink::default()
        };
        self.links.entry(key).or_insert_with(new).window = window;
        self.due.insert((0, key));
    }

    pub(super) fn close_when_settled(&mut self, why: Stall, now_ms: u64) {
        self.closing.get_or_insert((why, now_ms + CLOSE_MS));
    }

    /// Makes a link due at the end of the turn.
    pub(super) fn wake(&mut self, token: u64) -> Option<&mut BridgeLink> {
        let key = *self.by_token.get(&token)?;
        self.due.insert((0, key));
        self.links.get_mut(&key)
    }

    pub(super) fn count_received(&mut self, token: u64, count: u64) {
        if let Some(link) = self.wake(token) {
            link.traffic.received_total += count;
            link.retry_delay_ms = 0;
        }
    }

    /// Returns the peer's address for a queue. In its own virtual host, a queue has its local name.
    fn address(&self, name: &str) -> String {
        let full_name = FullName::parse(name);
        let is_in_host = self.virtual_host.as_deref() == Some(&*full_name.host().name());
        let name = if is_in_host { full_name.local() } else { name };

        match self.prefix.as_str() {
            RABBITMQ_4_PREFIX => format!("/queues/{}", utf8_percent_encode(name, NON_ALPHANUMERIC)),
            prefix => format!("{prefix}{name}"),
        }
    }

    /// Translates the peer's answer to a message that the bridge has sent. Returns an error if the
    /// refusal is temporary, so that the message is sent again later.
    fn translate_answer(
        &self,
        decision: Decision,
        state: Option<&DeliveryState<'_>>,
    ) -> Result<Outcome, Stall> {
        let busy = |why| {
            Err(Stall::new(
                "target-full",
                format!("the peer does not take messages now: {why}"),
            ))
        };
        match (decision, state) {
            (Decision::Accepted, Some(_)) => Ok(Outcome::Acknowledge),
            (_, Some(state @ DeliveryState::Rejected(rejected))) => match &rejected.error {
                Some(error) if TRANSIENT.contains(&error.condition) => busy(describe(error)),
                None if self.is_rabbitmq => busy("its queue is full or unavailable".into()),
                _ => Ok(outcome_of(state).expect("a rejection is an outcome")),
            },
            _ => busy("it released one".into()),
        }
    }

    fn forget_session(&mut self, session: SessionId) {
        self.sessions.retain(|shared| shared.id != session);
    }

    /// Opens a link in the broker, after the peer has accepted it.
    fn open_link(
        &mut self,
        broker: &mut Broker<'_>,
        peer: &Peer,
        links: &LinkTable,
        token: u64,
    ) -> Result<(), Error> {
        let Some(&(_, role)) = self.by_token.get(&token) else {
            return Ok(());
        };
        let virtual_host = self.virtual_host.clone();
        let Some(link) = self.wake(token) else {
            return Ok(());
        };
        link.stall = None;

        if let Some(host) = virtual_host
            && broker.has_host(&host)
            && Host::of(&link.name).is_default()
        {
            let prefix = packhorse_model::host_prefix(&host);
            let text = format!(
                "a bridge connects the peer's virtual host '{host}' to the queue \"{0}\" of the host '/'; for this broker's host '{host}', include \"{prefix}{0}\" instead",
                link.name
            );
            broker.log(Level::Warn, peer.origin.connection, text);
        }

        let queue = Destination {
            address: Some(link.name.as_str()),
            bare_is_topic: false,
            client_id: peer.origin.connection.to_string().into(),
            link_name: token.to_string().into(),
            is_in_host: false,
            peer: peer.address.clone(),
        };
        let spec = match role {
            LinkRole::Producer => LinkSpec::Producer(ProducerSpec {
                numbering: None,
                bridges: true,
            }),
            LinkRole::Consumer => LinkSpec::Consumer(ConsumerSpec {
                subscription: Subscription {
                    pre_settled: false,
                    browses: false,
                    bridges: true,
                },
                options: Default::default(),
                topic: Box::default(),
                default_outcome: Outcome::returned(ReturnCause::Unseen),
            }),
        };
        broker.open_link(links.link_ref(token), &Principal::System, queue, spec)
    }

    /// Sends the `attach` for a link, and registers the link as waiting for the peer's answer.
    fn attach(
        &mut self,
        broker: &Broker<'_>,
        engine: &mut engine::Connection,
        links: &mut LinkTable,
        key: Key,
    ) -> Result<(), Misuse> {
        let session = self.choose_session(engine, key)?;
        self.attaches += 1;
        let name = format!("bridge-{}", self.attaches);
        let address = self.address(&self.links[&key].name);

        let address = Some(address.as_str());
        // Without the capability, Artemis would create a topic and drop the messages.
        let capabilities = Symbols::one("queue");
        let source = Source {
            outcomes: Symbols::from_slice(&OUTCOMES),
            ..Source::default()
        };
        let (_, peer_role) = key;
        let (role, source, target) = match peer_role {
            LinkRole::Consumer => (
                Role::Sender,
                source,
                Target {
                    address,
                    capabilities,
                    ..Target::default()
                },
            ),
            LinkRole::Producer => (
                Role::Receiver,
                Source {
                    address,
                    capabilities,
                    ..source
                },
                Target::default(),
            ),
        };

        let attach = Attach {
            name: &name,
            role,
            snd_settle_mode: SenderSettleMode::Unsettled,
            source: Some(source),
            target: Some(AttachTarget::Target(target)),
            max_message_size: (role == Role::Receiver)
                .then_some(broker.env().config.max_message_bytes),
            ..Attach::default()
        };
        let id = match engine.attach(session, &attach, 0) {
            Ok(id) => id,
            Err(misuse) => {
                self.forget_session(session);
                return Err(misuse);
            }
        };

        // A rejection could make the peer drop the message, so a refusal detaches the link instead.
        let token = links.insert(Wire {
            id,
            session,
            name: name.into(),
            settles_second: false,
            is_pre_settled: false,
            may_reject: false,
            is_jms: false,
            owed: 0,
        });
        links.get(token).expect("the link was just inserted").kind = Kind::Attaching;
        self.by_token.insert(token, key);
        if let Some(link) = self.links.get_mut(&key) {
            link.token = Some(token);
        }
        engine.set_link_token(id, token)
    }

    /// Returns the session on which to attach a link, and begins a new one if necessary.
    fn choose_session(
        &mut self,
        engine: &mut engine::Connection,
        key: Key,
    ) -> Result<SessionId, Misuse> {
        let link = self.links.get_mut(&key).ok_or(Misuse::NoLink)?;
        let has_ended = |session| engine.session_token(session).is_none();
        if link.own_session.is_some_and(has_ended) {
            link.own_session = None;
        }

        // A link that was refused retries on its own session, because some brokers refuse a link by
        // ending the session. If the peer allows no more sessions, the link shares one again.
        if link.own_session.is_none() && link.was_refused && !self.sessions.is_empty() {
            link.own_session = engine.begin(0).ok();
        }
        if let Some(session) = link.own_session {
            return Ok(session);
        }

        if let Some(shared) = self
            .sessions
            .iter_mut()
            .find(|shared| shared.links < LINKS_PER_SESSION)
        {
            shared.links += 1;
            return Ok(shared.id);
        }

        let session = engine.begin(0)?;
        self.sessions.push(SharedSession {
            id: session,
            links: 1,
        });
        Ok(session)
    }
}

/// Returns a link's status, with its traffic since the last one. Only an open link has a `flow`.
fn take_status(link: &mut BridgeLink, flow: Option<LinkFlow>) -> PlainStatus {
    let state = match (flow, &link.stall) {
        (Some(_), _) => LinkState::Up,
        (None, Some(_)) => LinkState::Refused,
        (None, None) => LinkState::Handshaking,
    };

    let LinkFlow { credit, moving } = flow.unwrap_or_default();
    let mut traffic = std::mem::take(&mut link.traffic);
    traffic.moving = moving;
    PlainStatus {
        state,
        stall: link.stall.clone(),
        credit,
        traffic,
    }
}

impl Connection {
    #[inline]
    pub(super) fn plain(&mut self) -> Option<&mut Plain> {
        self.remote.as_mut()?.plain.as_mut()
    }

    /// Handles an engine event for the bridge. Returns false if the event must also be handled like
    /// that of a client.
    pub(super) fn on_plain_event(&mut self, broker: &mut Broker<'_>, event: &Event<'_>) -> bool {
        let reason = |error: &Option<codec::Error<'_>>| {
            error.as_ref().map_or("the peer ended it".into(), describe)
        };
        let Some(plain) = self
            .remote
            .as_mut()
            .and_then(|remote| remote.plain.as_mut())
        else {
            return false;
        };

        match event {
            // Refuse links that the peer initiates. This connection has every permission, so they
            // would give the peer access to any queue.
            Event::Attach(attach) if !attach.answer => {
                let error = codec::Error {
                    condition: "amqp:not-allowed",
                    description: None,
                    info: None,
                };
                let _ = self.engine.refuse_link(attach.link, &error);
            }
            // A `detach` with the reason follows.
            Event::Attach(attach) if attach.refused => {}
            Event::Attach(attach) => {
                if let Err(error) =
                    plain.open_link(broker, &self.session.peer, &self.links, attach.token)
                {
                    self.fail_link(broker, attach.token, &error.into());
                }
            }
            Event::Disposition {
                ours: true,
                session,
                state,
                ..
            } => self.settle_pushed(broker, *session, state.as_ref()),
            Event::Detached {
                token,
                closed,
                error,
                answered,
                ..
            } => {
                self.note_link_failure(broker, *token, &reason(error));
                self.on_detach(broker, *token, *closed, None, *answered);
            }
            Event::SessionEnded {
                session,
                error,
                answered,
                ..
            } => {
                self.note_session_failure(broker, *session, &reason(error));
                self.on_end(broker, *session, None, *answered);
            }
            Event::Transfer(frame)
                if frame.first
                    && frame.format == 0
                    && plain.prefix == RABBITMQ_4_PREFIX
                    && let Some(payload) = &mark_pulled(frame.payload) =>
            {
                let marked = engine::TransferEvent { payload, ..*frame };
                self.on_transfer(broker, &marked, FrameBuffer::Reused);
            }
            Event::Credit { token, .. } => _ = plain.wake(*token),
            Event::LinkFailed { token, fault, .. } => {
                self.note_link_failure(broker, *token, &fault.to_string())
            }
            Event::SessionFailed { session, fault, .. } => {
                self.note_session_failure(broker, *session, &fault.to_string())
            }
            _ => return false,
        }

        // These events also get the handling for clients.
        !matches!(
            event,
            Event::Credit { .. } | Event::LinkFailed { .. } | Event::SessionFailed { .. }
        )
    }

    /// Settles pushed messages as the peer has decided.
    fn settle_pushed(
        &mut self,
        broker: &mut Broker<'_>,
        session: SessionId,
        state: Option<&DeliveryState<'_>>,
    ) {
        let Some(Remote {
            plain: Some(plain), ..
        }) = self.remote.as_deref_mut()
        else {
            return;
        };

        self.engine.take_outcomes(&mut self.outcomes);
        let is_new = |given: &DeliveryOutcome| {
            !given.repeated && (given.settled || given.state != Decision::Received)
        };
        for given in self.outcomes.drain(..).filter(is_new) {
            if !given.settled {
                let _ = self.engine.settle_outgoing(session, given.delivery_id);
            }

            let outcome = plain.translate_answer(given.state, state);
            let token = given.link_token;
            let now_ms = broker.env().mono_ms;
            let (Some(link), Some((wire, outbound))) =
                (plain.wake(token), self.links.outbound(token))
            else {
                continue;
            };

            let outcome = link.on_answer(outcome, now_ms);
            if link.current_window(now_ms) == 0 {
                outbound.pump.consumer.limit_in_flight(
                    broker,
                    Some(0),
                    window(&self.engine, wire.id),
                );
            }
            let settlement = Settlement {
                delivery: DeliveryId(given.token as usize),
                outcome,
                confirm: None,
                txn: None,
            };
            outbound
                .pump
                .consumer
                .settle(broker, &mut self.session.txns, settlement);
        }
    }

    fn note_session_failure(&mut self, broker: &mut Broker<'_>, session: SessionId, why: &str) {
        for token in self.links.tokens(Some(session)) {
            self.note_link_failure(broker, token, why);
        }
        if let Some(plain) = self.plain() {
            plain.forget_session(session);
        }
    }

    /// Schedules a new attach for a bridge's link that is about to be closed.
    pub(super) fn note_link_failure(&mut self, broker: &mut Broker<'_>, token: u64, why: &str) {
        let Some(Remote {
            plain: Some(plain), ..
        }) = self.remote.as_deref_mut()
        else {
            return;
        };
        let Some(link) = plain.wake(token) else {
            return;
        };

        let failed = self.links.get(token).map(|link| &*link);
        let now_ms = broker.env().mono_ms;
        link.token = None;
        link.was_refused = failed.is_some_and(|link| matches!(link.kind, Kind::Attaching));
        let text = format!("the link to the peer failed: {why}");
        let stall = Stall::new("link-refused", text);
        let is_new_reason = link.back_off(stall, now_ms);
        if is_new_reason {
            let text = format!(
                "the bridge's link for queue \"{}\" failed: {why}",
                link.name
            );
            broker.log(Level::Warn, self.id, text);
        }

        plain.by_token.remove(&token);
        let session = failed.map(|link| link.wire.session);
        if let Some(shared) = plain
            .sessions
            .iter_mut()
            .find(|shared| Some(shared.id) == session)
        {
            shared.links = shared.links.saturating_sub(1);
        }
    }

    /// Visits the bridge's links that are due. Returns when the bridge needs another turn, or the
    /// reason to close the connection now.
    pub(super) fn end_plain_turn(&mut self, broker: &mut Broker<'_>) -> Result<Option<u64>, Stall> {
        let now_ms = broker.env().mono_ms;
        while let Some(plain) = self.plain()
            && let Some(&(at_ms, key)) = plain.due.first()
            && at_ms <= now_ms
        {
            plain.due.pop_first();
            self.visit_bridge_link(broker, key);
        }

        let Some(plain) = self.plain() else {
            return Ok(None);
        };
        let Some((why, until_ms)) = plain.closing.clone() else {
            return Ok(plain.due.first().map(|(at_ms, _)| *at_ms));
        };

        let is_busy = |link: &Link| {
            link.has_pending_work()
                || matches!(&link.kind, Kind::Consumer(outbound) if outbound.pump.consumer.state().has_unsettled)
        };
        if now_ms < until_ms && self.links.iter().any(is_busy) {
            return Ok(Some(until_ms));
        }
        self.close_links(broker, None, CloseReason::Clean);
        Err(why)
    }

    /// Attaches a link if it is needed, applies its window and reports its state. Then schedules
    /// its retry or removes it.
    fn visit_bridge_link(&mut self, broker: &mut Broker<'_>, key: Key) -> Option<()> {
        let plain = self.remote.as_mut()?.plain.as_mut()?;
        let link = plain.links.get(&key)?;
        let now_ms = broker.env().mono_ms;
        let token = link.token;
        let window = if plain.closing.is_some() {
            0
        } else {
            link.current_window(now_ms)
        };

        let needs_attach = token.is_none() && window > 0;
        if needs_attach
            && let Err(misuse) = plain.attach(broker, &mut self.engine, &mut self.links, key)
        {
            let text = format!("the link cannot be attached: {misuse}");
            let why = Stall::new("link-refused", text);
            plain.links.get_mut(&key)?.back_off(why, now_ms);
        }
        let flow = token.and_then(|token| self.apply_window(broker, token, window));

        let plain = self.remote.as_mut()?.plain.as_mut()?;
        let link = plain.links.get_mut(&key)?;
        let (queue, peer_role) = key;
        let status = Box::new(take_status(link, flow));
        broker.report_peer(
            session_of(&self.session.peer),
            PeerReport::Plain(queue, peer_role, status),
        );

        if now_ms < link.retry_at_ms {
            plain.due.insert((link.retry_at_ms, key));
        } else if link.window == 0 && link.token.is_none() {
            // The link is neither wanted nor attached.
            let removed = plain.links.remove(&key)?;
            if let Some(session) = removed.own_session {
                let _ = self.engine.end(session, None);
            }
        }
        Some(())
    }

    /// Limits a link to `limit` messages in flight. Returns its flow state, or `None` if it is not
    /// open.
    fn apply_window(
        &mut self,
        broker: &mut Broker<'_>,
        token: u64,
        limit: u32,
    ) -> Option<LinkFlow> {
        let Link { wire, kind, .. } = self.links.get(token)?;
        let window = window(&self.engine, wire.id);

        let moving = match kind {
            Kind::Consumer(outbound) => {
                outbound
                    .pump
                    .consumer
                    .limit_in_flight(broker, Some(limit), window);
                outbound.pump.consumer.state().in_flight
            }
            Kind::Producer(_) => {
                self.on_signal(broker, token, ProducerSignal::BridgeWindow(limit));
                0
            }
            _ => return None,
        };

        Some(LinkFlow {
            credit: window.credit.into(),
            moving,
        })
    }
}
