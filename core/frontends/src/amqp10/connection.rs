//! An AMQP 1.0 connection: dispatches the events of the engine and the broker, and ends each turn.

use super::consumer::Outflow;
use super::coordinator::Coordinators;
use super::detach::{CONNECTION_BARRIER, LINK_BARRIER, Teardown};
use super::dial::Dialing;
use super::inspect::Visible;
use super::link::{LinkTable, token_of};
use super::remote::Remote;
use super::rollback::Rollbacks;
use super::stale_prefetch::StalePrefetch;
use super::transfer::FrameBuffer;
use bytes::Bytes;
use packhorse_amqp10::Limits;
use packhorse_amqp10::engine::{self, ClientConfig, DeliveryOutcome, Event, Input, ServerConfig};
use packhorse_engine::config::Config;
use packhorse_engine::greeting::Greeting;
use packhorse_engine::io::{Endpoint, Protocol, Security};
use packhorse_engine::mail::{Answer, CloseReason, DialPlan, LinkRef, Principal};
use packhorse_model::ConnectionId;
use packhorse_sasl::Mechanism;
use packhorse_session::frontend::{Closing, Frontend, Unwritten};
use packhorse_session::links::{self, Broker, Settling};
use packhorse_session::session::{
    Introduction, Notice, Pause, PeerLogin, Session, SessionOptions, Status, Turn, TxnEvent,
    earliest,
};

/// Timeouts of a connection that this broker dials.
const DIAL_HANDSHAKE_MS: u32 = 10_000;
const DIAL_IDLE_MS: u32 = 15_000;
/// Few connections are reserved for nodes, so a silent peer must soon give up its own.
const NODE_HEADER_MS: u32 = 2_000;
const NODE_SASL_MS: u32 = 5_000;

/// Size from which a frame that spans reads passes its buffer on to its message. The shard would
/// copy a smaller body anyway.
const SHARE_FROM_BYTES: usize = 64 << 10;

/// How the peer has reached the broker.
pub(super) struct Listener {
    /// The broker's address that the peer connected to.
    pub(super) address: String,
    /// Whether the failover servers announced to the peer must be those with TLS. `None` if no
    /// servers are announced, as to a WebSocket connection.
    pub(super) failover_tls: Option<bool>,
    /// Set if the peer's first bytes belong to another protocol than AMQP 1.0.
    pub(super) foreign: Option<Greeting>,
    /// See [`Security::is_for_nodes`].
    pub(super) is_for_nodes: bool,
}

/// A connection in AMQP 1.0.
pub struct Connection {
    pub(super) session: Session,
    pub(super) id: ConnectionId,
    pub(super) listener: Listener,
    /// Set if the peer is another broker.
    pub(super) remote: Option<Box<Remote>>,
    pub(super) engine: engine::Connection,
    pub(super) limits: Limits,
    pub(super) links: LinkTable,
    pub(super) outflow: Outflow,
    pub(super) coordinators: Coordinators,
    pub(super) rollbacks: Rollbacks,
    /// Set if the peer is Qpid JMS.
    pub(super) stale_prefetch: Option<Box<StalePrefetch>>,
    pub(super) teardown: Teardown,
    pub(super) visible: Visible,
    /// The connection takes no more input, and the shard forgets it after this turn.
    pub(super) closed: bool,
    /// Reused buffer for the outcomes of one `disposition`.
    pub(super) outcomes: Vec<DeliveryOutcome>,
    /// Input that the engine has not consumed.
    pub(super) unread: Vec<u8>,
    /// Set while a login or a claim to the container id is being checked. It collects the input
    /// that arrives meanwhile, which runs after the check.
    pub(super) pipelined: Option<Vec<u8>>,
    /// What the peer's `open` has stated, while its entry into a virtual host is being checked.
    pub(super) entering: Option<Box<Introduction>>,
}

impl Connection {
    /// Returns whether the client waits for the confirm of a send or a commit that has begun.
    /// Connections to other brokers end by their own protocol.
    pub fn owes_confirms(&self) -> bool {
        self.remote.is_none() && self.links.iter().any(|link| link.has_pending_work())
    }

    /// Creates the front end of an accepted connection.
    pub fn accepted(
        broker: &Broker<'_>,
        session: Session,
        endpoint: Endpoint,
        security: &Security,
        secret: u64,
    ) -> Connection {
        let env = broker.env();
        let mechanisms = session.sasl_mechanisms(broker);
        let config = env.config;
        let limits = limits(env.config);
        let mut server = ServerConfig {
            limits,
            container_id: config.broker_name.as_str().into(),
            idle_timeout_ms: config.idle_timeout_ms,
            allow_bare: mechanisms.contains(&Mechanism::Anonymous),
            header_ms: config.first_byte_timeout_ms,
            sasl_ms: config.sasl_timeout_ms,
            open_ms: config.open_timeout_ms,
            seed: secret,
            ..ServerConfig::default()
        };

        if security.is_for_nodes {
            server.allow_bare = false;
            server.header_ms = NODE_HEADER_MS;
            server.sasl_ms = NODE_SASL_MS;
        }

        let mut engine = engine::Connection::server(server, env.mono_ms);
        engine.sasl_mechanisms(&super::login::offer(
            &mechanisms,
            env.network.cluster.is_some(),
        ));
        Connection::with_engine(session, endpoint, security, engine, limits)
    }

    /// Takes the client's role on a socket that this broker has dialed.
    pub fn dialed(
        broker: &Broker<'_>,
        mut session: Session,
        endpoint: Endpoint,
        token: u64,
        plan: DialPlan,
        secret: u64,
    ) -> Connection {
        let limits = limits(broker.env().config);
        let client = ClientConfig {
            limits,
            idle_timeout_ms: DIAL_IDLE_MS,
            handshake_ms: DIAL_HANDSHAKE_MS,
            seed: secret,
            ..ClientConfig::default()
        };

        session.peer.user = Principal::System;
        let engine = engine::Connection::client(client, broker.env().mono_ms);
        let login = PeerLogin::dialed(&endpoint);
        let mut connection =
            Connection::with_engine(session, endpoint, &Security::default(), engine, limits);
        let remote = connection.remote.get_or_insert_default();
        remote.login = login;
        remote.dialing = Some(Dialing { token, plan });
        connection
    }

    fn with_engine(
        session: Session,
        endpoint: Endpoint,
        security: &Security,
        engine: engine::Connection,
        limits: Limits,
    ) -> Connection {
        let failover_tls = (!security.websocket).then_some(security.encrypted);
        Connection {
            id: session.peer.origin.connection,
            listener: Listener {
                address: endpoint.local,
                failover_tls,
                foreign: None,
                is_for_nodes: security.is_for_nodes,
            },
            remote: None,
            engine,
            limits,
            links: LinkTable::new(session.peer.origin),
            outflow: Outflow::default(),
            coordinators: Coordinators::default(),
            rollbacks: Rollbacks::default(),
            stale_prefetch: None,
            teardown: Teardown::default(),
            visible: Visible::default(),
            closed: false,
            outcomes: Vec::new(),
            unread: Vec::new(),
            pipelined: None,
            entering: None,
            session,
        }
    }

    /// Returns whether this broker has opened the connection.
    pub fn is_dialed(&self) -> bool {
        self.remote.is_some()
    }

    /// See [`Security::is_for_nodes`].
    pub fn is_for_nodes(&self) -> bool {
        self.listener.is_for_nodes
    }

    /// Closes a client's connection that has taken the place of a node's. It gets no answer, as at
    /// the limit of a single broker, because clients do not retry a failed login.
    pub(super) fn refuse_client(&mut self, broker: &mut Broker<'_>) {
        self.shut_down(broker, Closing::Lost("amqp.max_connections are open"));
    }

    /// Returns why the socket should not be read now, if there is a reason.
    #[inline]
    fn reason_to_pause(&self) -> Option<Pause> {
        match &self.pipelined {
            // During a login check, reading pauses only once further input has arrived. Until then
            // the broker must notice a hang-up, which cancels the check.
            Some(bytes) if !bytes.is_empty() => Some(Pause::Broker),
            None if !self.engine.wants_read() => Some(Pause::Peer),
            _ => None,
        }
    }

    /// Passes input to the engine, and handles its events.
    fn consume(&mut self, broker: &mut Broker<'_>, mut input: Input<'_>, buffer: FrameBuffer<'_>) {
        let now_ms = broker.env().mono_ms;
        loop {
            if let Some(pipelined) = &mut self.pipelined {
                pipelined.extend_from_slice(input.fresh);
                break;
            }
            match &self.engine.next(&mut input, now_ms) {
                Ok(Some(event)) if self.remote.is_some() && self.intercept(broker, event) => {}
                Ok(Some(event)) => self.on_frame(broker, event, buffer),
                Ok(None) => break,
                Err(fault) => self.on_fault(broker, fault),
            }
        }
    }

    fn on_frame(&mut self, broker: &mut Broker<'_>, event: &Event<'_>, buffer: FrameBuffer<'_>) {
        match *event {
            Event::Transfer(ref transfer) => self.on_transfer(broker, transfer, buffer),
            // The range covers no delivery that the engine knows.
            Event::Disposition {
                count: 0,
                ref state,
                ..
            } => self.on_stale_disposition(broker, state.as_ref()),
            Event::Disposition {
                ours: true,
                session,
                ref state,
                ..
            } => self.on_disposition(broker, session, state.as_ref()),

            // Flow control.
            Event::Credit {
                link,
                token,
                window_opened,
                ref frame,
                ..
            } => {
                let opened = if window_opened {
                    self.engine.link_session(link)
                } else {
                    None
                };
                self.on_flow(broker, token, frame.decode().properties, opened);
            }
            Event::SenderFlow {
                link,
                window_opened: true,
                ..
            } => self.unblock(broker, self.engine.link_session(link)),
            Event::SessionFlow {
                session,
                window_opened: true,
                ..
            } => self.unblock(broker, Some(session)),

            Event::Attach(ref attach) => self.on_attach(broker, attach),
            Event::Detached {
                token,
                closed,
                ref error,
                answered,
                ..
            } => self.on_detach(broker, token, closed, error.as_ref(), answered),
            Event::LinkFailed {
                token, ref fault, ..
            } => self.on_link_failed(broker, token, fault),

            Event::SessionBegun { session, .. } => self.visible.add_session(session),
            Event::SessionEnded {
                session,
                ref error,
                answered,
                ..
            } => self.on_end(broker, session, error.as_ref(), answered),
            Event::SessionFailed {
                session, ref fault, ..
            } => self.on_session_failed(broker, session, fault),

            Event::Closed {
                ref error,
                answered,
            } => self.on_close(broker, error.as_ref(), answered),
            Event::SaslInit {
                mechanism,
                initial_response,
                ..
            } => self.on_sasl_init(broker, mechanism, initial_response),
            Event::SaslResponse(response) => self.on_sasl_response(broker, response),
            Event::Opened(ref frame) => self.on_open(broker, &frame.decode()),
            _ => {}
        }
    }

    #[inline]
    fn on_answer(&mut self, broker: &mut Broker<'_>, token: u64, answer: Answer) {
        if let Some(stale) = &mut self.stale_prefetch
            && let Answer::Deliver(message) = &answer
        {
            stale.dropped.signs.on_delivery(token, message);
            if stale.failed_commits.is_affected_by(message)
                && let Some((wire, _)) = self.links.outbound(token)
            {
                stale
                    .failed_commits
                    .on_delivery(wire.session, token, message);
            }
        }

        match answer {
            Answer::Confirmed { first, last } => self.on_confirmed(token, first, last),
            Answer::Rejected {
                tag: LINK_BARRIER,
                error,
            } => self.on_unsubscribe_refused(broker, token, error),
            Answer::Rejected { tag, error } => self.on_rejected(broker, token, tag, error),
            Answer::Producer(signal) => self.on_signal(broker, token, signal),

            Answer::Deliver(_)
            | Answer::Drained { .. }
            | Answer::LargeLoaded(_)
            | Answer::PauseChanged => self.run_pump(broker, token, Some(answer)),
            Answer::Halted => {
                self.on_halted(broker, token);
                self.check_order_on_halted(broker, token);
            }

            Answer::Settled {
                tag: CONNECTION_BARRIER,
            } => self.teardown.on_barrier(),
            Answer::Settled { tag: LINK_BARRIER } | Answer::Unsubscribed => {
                self.links.answered(token, 1)
            }
            Answer::Settled { tag } => {
                if let Some(link) = self.links.get(token) {
                    link.wire
                        .after_settlement(&mut self.engine, Settling::Confirm(tag));
                    link.wire.answered(1);
                }
            }

            Answer::Ended(error) | Answer::Discarded(error) => self.on_ended(broker, token, error),
        }
    }
}

impl Frontend for Connection {
    fn session_options(_: &Config) -> SessionOptions {
        // The engine times each step of its handshake.
        SessionOptions {
            uses_credit: true,
            handshake_timeout_ms: None,
        }
    }

    #[inline]
    fn session(&self) -> &Session {
        &self.session
    }

    #[inline]
    fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    /// Keeps a foreign protocol for the log. The engine still answers with its own header, as the
    /// standard requires.
    fn on_greeting(&mut self, broker: &mut Broker<'_>, greeting: Option<Greeting>) {
        if let Some(greeting) = greeting
            && greeting != Greeting::Served(Protocol::Amqp10)
        {
            self.listener.foreign = Some(greeting);
            if self.listener.is_for_nodes {
                self.refuse_client(broker);
            }
        }
    }

    fn receive(&mut self, broker: &mut Broker<'_>, fresh: &[u8]) {
        if self.closed {
            return;
        }

        let mut partial = std::mem::take(&mut self.unread);
        let mut input = Input {
            partial: &mut partial,
            fresh,
        };

        // Pipelined input lies between the unread and the fresh bytes.
        if self.pipelined.is_none()
            && let Some(frame) = input.take_split_frame(SHARE_FROM_BYTES)
        {
            let frame = Bytes::from(frame);
            let whole = Input {
                partial: &mut *input.partial,
                fresh: &frame,
            };
            self.consume(broker, whole, FrameBuffer::Own(&frame));
        }
        self.consume(broker, input, FrameBuffer::Reused);

        self.unread = partial;
        if let Some(remote) = &mut self.remote {
            remote.report_received(broker, &self.session.peer);
        }
    }

    #[inline]
    fn on_event(&mut self, broker: &mut Broker<'_>, event: links::Event) {
        match event {
            _ if self.closed => {}
            // The connection's virtual host was deleted.
            links::Event::Link(link, Answer::Ended(error)) if link == self.session.peer.origin => {
                self.expel(broker, &error.into())
            }
            links::Event::Declared(result) => self.on_entered(broker, result.map(drop)),
            links::Event::Link(link, answer) => self.on_answer(broker, token_of(link), answer),
            links::Event::ProducerOpened { producer, floor } => {
                self.accept_producer(broker, producer, floor)
            }
            links::Event::ConsumerOpened(consumer) => self.accept_consumer(broker, consumer.into()),

            links::Event::Transaction(answer) => {
                self.on_txn_event(broker, TxnEvent::Answer(answer))
            }
            links::Event::Peer(event) => self.on_peer_event(broker, event),

            links::Event::Login(_)
            | links::Event::AccessChanged
            | links::Event::ClientId(_)
            | links::Event::Advisory(_)
            | links::Event::Directory(_) => {}

            links::Event::Superseded => {
                let why =
                    "another connection of the same client session asks for a commit's outcome";
                self.force_close(broker, CloseReason::Stolen, why);
            }
        }
    }

    fn on_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        self.handle_notice(broker, notice);
    }

    fn tick(&mut self, broker: &mut Broker<'_>) {
        if !self.closed
            && let Err(fault) = self.engine.on_tick(broker.env().mono_ms)
        {
            self.on_fault(broker, &fault);
        }
        self.check_suspects_on_tick(broker);
        self.check_order_on_tick(broker);
    }

    fn end_turn(&mut self, broker: &mut Broker<'_>) -> Status {
        let remote_deadline_ms = self.end_remote_turn(broker);
        let now_ms = broker.env().mono_ms;
        let mut turn = Turn::default();
        if !self.closed {
            self.send_deferred_closes(broker);
            self.engine.flush(now_ms);
            turn.has_output = self.engine.output_len() > 0;
            turn.pause = self.reason_to_pause();
            if self.engine.wants_close() {
                self.close_links(broker, None, CloseReason::Lost);
                self.closed = true;
            }
        }

        if self.closed {
            // The connection may have closed since the call above, and its end must be reported.
            self.end_remote_turn(broker);
        }
        turn.is_finished = self.closed;
        let status = self.session.end_turn(broker, turn);
        let Status::Open {
            deadline_ms: admission_ms,
        } = status
        else {
            return status;
        };

        self.engine
            .set_reading(self.session.peer.pause != Some(Pause::Broker), now_ms);
        // While the session layer waits to admit the client or to grant its container id, its
        // deadline replaces the engine's. The engine's timeout for `open` could end the wait early.
        let mut deadline_ms = earliest(
            admission_ms.or(self.engine.next_deadline()),
            remote_deadline_ms,
        );
        if let Some(stale) = &self.stale_prefetch {
            deadline_ms = earliest(deadline_ms, stale.dropped.deadline_ms);
            deadline_ms = earliest(deadline_ms, stale.failed_commits.deadline_ms);
        }
        Status::Open { deadline_ms }
    }

    #[inline]
    fn output(&self) -> Unwritten<'_> {
        Unwritten::Chunks(self.engine.output())
    }

    fn written(&mut self, broker: &mut Broker<'_>, count: usize) -> bool {
        self.engine.advance_output(count);
        let has_space =
            self.outflow.has_blocked() && self.engine.output_len() <= self.limits.output_bytes / 2;
        if has_space {
            self.unblock(broker, None);
        }

        let has_lane_frames = self
            .remote
            .as_ref()
            .is_some_and(|remote| remote.has_unsent_frames());
        let can_resume_reading = self.session.peer.pause.is_some() && self.engine.wants_read();
        has_space || has_lane_frames || can_resume_reading
    }

    fn close(&mut self, broker: &mut Broker<'_>, why: Closing<'_>) {
        self.shut_down(broker, why);
    }

    fn is_movable(&self) -> bool {
        !self.closed && self.remote.is_none() && self.links.has_only_first()
    }

    fn on_moved(&mut self, origin: LinkRef) {
        self.links.on_moved(origin);
    }

    fn shrink(&mut self) {
        self.engine.shrink_to_fit();
        self.links.shrink_to_fit();
        self.outflow.shrink_to_fit();
        self.outcomes = Vec::new();
        if self.unread.is_empty() {
            self.unread = Vec::new();
        }
    }
}

fn limits(config: &Config) -> Limits {
    Limits {
        open_frame_bytes: config.max_frame_before_open_bytes,
        frame_bytes: config.max_frame_bytes,
        channel_max: config.max_sessions - 1,
        handle_max: config.max_links - 1,
        sessions: u32::from(config.max_sessions),
        links: config.max_links,
        output_bytes: config.max_output_bytes,
        ..Limits::default()
    }
}
