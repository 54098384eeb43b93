//! One connection in the engine's client role: logs in, attaches links by address, and answers the
//! peer's detach, end and close.

use crate::event::{Event, Failure, LinkLost, Reason};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Attach, AttachTarget, DeliveryState, Error, Map, Modified, Open, ReceiverSettleMode, Rejected,
    Role, SaslCode, SenderSettleMode, Source, Symbols, Target, ValueWriter, put_binary, put_symbol,
    put_ulong, put_uuid,
};
use packhorse_amqp10::engine::{
    self, ClientConfig, Connection, DeliveryOutcome, Input, LinkId, Misuse, Phase, Piece,
    SendParams, Sent, SessionId,
};
use packhorse_amqp10::transaction;
use packhorse_sasl::{Credentials, Negotiator};

/// How to log in.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    /// Without SASL.
    Bare,
    /// With SASL ANONYMOUS.
    Anonymous,
    /// With SASL PLAIN, which sends the password in clear text.
    Plain {
        /// The name.
        user: String,
        /// The password.
        password: String,
    },
    /// With the strongest of the broker's mechanisms that suits the credentials.
    Negotiate {
        /// What the client can log in with.
        credentials: Credentials,
        /// Random bytes, new for each connection.
        nonce: [u8; 16],
    },
}

/// The settings of a connection.
#[derive(Clone)]
pub struct Options {
    /// The AMQP container id, which identifies the client at the broker.
    pub container_id: String,
    /// The virtual host to ask for.
    pub hostname: Option<String>,
    /// How to log in.
    pub login: Login,
    /// Limits on the memory that the peer can make the client use. `frame_bytes` is the largest
    /// frame that it accepts.
    pub limits: Limits,
    /// The idle timeout in ms. 0 disables it.
    pub idle_timeout_ms: u32,
    /// The incoming window of each session, in frames.
    pub incoming_window: u32,
    /// The timeout for each step of the handshake, in ms.
    pub handshake_ms: u32,
    /// A secret that keeps peers from choosing colliding delivery tags.
    pub seed: u64,
    /// The client session, which lets the client query the outcome of a commit.
    pub commits: Option<Commits>,
}

/// A client session, which spans connections and numbers its commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commits {
    /// The session's id, of the client's choice.
    pub session: [u8; 16],
    /// The number that its next commit will have.
    pub next: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            container_id: "packhorse-client".into(),
            hostname: None,
            login: Login::Anonymous,
            limits: Limits::default(),
            idle_timeout_ms: 60_000,
            incoming_window: 2048,
            handshake_ms: 20_000,
            seed: 0,
            commits: None,
        }
    }
}

/// The settings of a sending link.
#[derive(Clone, Copy, Debug)]
pub struct SenderOptions<'a> {
    /// The link's name; unique for this container and direction.
    pub name: &'a str,
    /// The target address. With `None`, each message goes to its own `to`.
    pub address: Option<&'a str>,
    /// Whether deliveries are settled when sent.
    pub settle: SenderSettleMode,
    /// The caller's number for the link.
    pub token: u64,
}

/// The settings of a receiving link.
#[derive(Clone, Copy, Debug)]
pub struct ReceiverOptions<'a> {
    /// The link's name; unique for this container and direction.
    pub name: &'a str,
    /// The source address.
    pub address: &'a str,
    /// Whether the broker settles deliveries as it sends them, for at-most-once delivery.
    pub presettled: bool,
    /// The initial credit. [`Client::grant`] issues more.
    pub credit: u32,
    /// The caller's number for the link.
    pub token: u64,
}

/// The outcome that the client gives a received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// The message was processed.
    Accept,
    /// The message returns to its queue as if it had not been delivered.
    Release,
    /// The message cannot be processed, and is not delivered again.
    Reject {
        /// A condition, such as `amqp:decode-error`.
        condition: &'a str,
        /// The reason, for operators.
        description: &'a str,
    },
    /// The message returns to its queue.
    Modify {
        /// Whether the attempt counts toward the delivery limit.
        failed: bool,
        /// Whether the message must not be delivered to this link again.
        undeliverable_here: bool,
    },
    /// The message returns to its queue with additional annotations.
    Annotate {
        /// Whether the attempt counts toward the delivery limit.
        failed: bool,
        /// Whether the message must not be delivered to this link again.
        undeliverable_here: bool,
        /// The entries to merge into its annotations.
        annotations: Map<'a>,
    },
}

impl<'a> Verdict<'a> {
    pub(crate) fn state(self) -> DeliveryState<'a> {
        match self {
            Verdict::Accept => DeliveryState::Accepted,
            Verdict::Release => DeliveryState::Released,
            Verdict::Reject {
                condition,
                description,
            } => DeliveryState::Rejected(Rejected {
                error: Some(Error {
                    condition,
                    description: Some(description),
                    info: None,
                }),
            }),
            Verdict::Modify {
                failed,
                undeliverable_here,
            } => DeliveryState::Modified(Modified {
                delivery_failed: failed,
                undeliverable_here,
                message_annotations: None,
            }),
            Verdict::Annotate {
                failed,
                undeliverable_here,
                annotations,
            } => DeliveryState::Modified(Modified {
                delivery_failed: failed,
                undeliverable_here,
                message_annotations: Some(annotations),
            }),
        }
    }
}

/// A client's connection.
pub struct Client {
    pub(crate) connection: Connection,
    container_id: String,
    hostname: Option<String>,
    login: Login,
    negotiator: Option<Negotiator>,
    commits: Option<Commits>,
    /// Links whose `attach` the peer has refused. The reason follows in its `detach`.
    refused: Vec<LinkId>,
    outcomes: Vec<DeliveryOutcome>,
    failed: bool,
    /// Names the client session as a binary, because RabbitMQ drops a connection that has a uuid
    /// property.
    pub(crate) avoids_uuid: bool,
}

impl Client {
    /// Creates a connection, whose first bytes are ready in [`Client::output`]. `now_ms` is
    /// monotonic time from any origin, the same in all calls.
    pub fn new(options: Options, now_ms: u64) -> Client {
        let config = ClientConfig {
            container_id: Arc::from(options.container_id.as_str()),
            limits: options.limits,
            idle_timeout_ms: options.idle_timeout_ms,
            sasl: options.login != Login::Bare,
            incoming_window: options.incoming_window,
            handshake_ms: options.handshake_ms,
            seed: options.seed,
            ..ClientConfig::default()
        };

        let mut client = Client {
            connection: Connection::client(config, now_ms),
            container_id: options.container_id,
            hostname: options.hostname,
            login: options.login,
            negotiator: None,
            commits: options.commits,
            refused: Vec::new(),
            outcomes: Vec::new(),
            failed: false,
            avoids_uuid: false,
        };

        if client.login == Login::Bare {
            client.open(now_ms);
        }
        client
    }

    /// Returns the next event in the input. After each read from the socket, call it until it
    /// returns `None`.
    ///
    /// # Errors
    ///
    /// The connection cannot continue; see [`Failure`].
    pub fn next<'i>(
        &mut self,
        input: &'i mut Input<'_>,
        now_ms: u64,
    ) -> Result<Option<Event<'i>>, Failure> {
        self.outcomes.clear();

        let event = match self.connection.next(input, now_ms) {
            Ok(Some(event)) => event,
            Ok(None) => return Ok(None),
            Err(fault) => return Err(Failure::Fault(fault)),
        };
        self.translate(event, now_ms).map(Some)
    }

    /// Translates an event of the engine, and sends the replies that need no decision by the
    /// caller.
    fn translate<'i>(
        &mut self,
        event: engine::Event<'i>,
        now_ms: u64,
    ) -> Result<Event<'i>, Failure> {
        use engine::Event as E;

        Ok(match event {
            E::SaslMechanisms(frame) => {
                self.log_in(frame.decode().sasl_server_mechanisms)?;
                Event::Other
            }
            E::SaslOutcome {
                code: SaslCode::Ok,
                additional_data,
            } => {
                if let Some(negotiator) = self.negotiator.take() {
                    negotiator
                        .finish(additional_data)
                        .map_err(|error| self.fail(Failure::Sasl(error)))?;
                }
                self.open(now_ms);
                Event::Other
            }
            E::SaslOutcome { code, .. } => return Err(self.fail(Failure::LoginRefused { code })),
            E::SaslChallenge(challenge) => {
                self.answer_challenge(challenge)?;
                Event::Other
            }

            // The connection and its sessions.
            E::Opened(frame) => Event::Opened(frame),
            E::SessionBegun {
                session,
                by_peer: false,
                ..
            } => Event::Begun {
                session,
                token: self.connection.session_token(session).unwrap_or(0),
            },
            E::SessionBegun {
                session,
                by_peer: true,
                ..
            } => {
                // The client has no use for a session that the broker begins.
                let _ = self.connection.end(session, Some(&NOT_WANTED));
                Event::Other
            }
            E::SessionEnded {
                session,
                token,
                error,
                answered,
            } => {
                if !answered {
                    let _ = self.connection.end(session, None);
                }
                Event::SessionLost {
                    session,
                    token,
                    reason: Reason::of(error),
                }
            }
            E::SessionFailed {
                session,
                token,
                fault,
            } => Event::SessionLost {
                session,
                token,
                reason: Reason::Fault(fault),
            },

            // Links. The client refuses those that the broker initiates.
            E::Attach(attach) if !attach.answer => {
                let _ = self.connection.refuse_link(attach.link, &NOT_WANTED);
                Event::Other
            }
            E::Attach(attach) if attach.refused => {
                self.refused.push(attach.link);
                Event::Other
            }
            E::Attach(attach) => Event::Attached {
                link: attach.link,
                token: attach.token,
                frame: attach.frame,
            },
            E::Detached {
                link,
                token,
                closed,
                error,
                answered,
                ..
            } => {
                if !answered {
                    let _ = self.connection.detach(link, closed, None);
                }

                let refused = self.refused.iter().position(|other| *other == link);
                if let Some(at) = refused {
                    self.refused.swap_remove(at);
                }
                Event::LinkLost(LinkLost {
                    link,
                    token,
                    refused: refused.is_some(),
                    reason: Reason::of(error),
                })
            }
            E::LinkFailed { link, token, fault } => {
                self.refused.retain(|other| *other != link);
                Event::LinkLost(LinkLost {
                    link,
                    token,
                    refused: false,
                    reason: Reason::Fault(fault),
                })
            }

            // Flow control.
            E::Credit {
                link,
                token,
                credit,
                drain,
                ..
            } => Event::Credit {
                link,
                token,
                credit,
                drain,
            },
            E::SenderFlow {
                link,
                token,
                drained: true,
                ..
            }
            | E::Drained { link, token } => Event::Drained { link, token },
            E::SenderFlow {
                window_opened: true,
                ..
            } => Event::Room { session: None },
            E::SessionFlow {
                session,
                window_opened: true,
                ..
            } => Event::Room {
                session: Some(session),
            },

            // Deliveries and their outcomes.
            E::Transfer(transfer) => Event::Message(transfer),
            E::Disposition {
                session,
                ours: true,
                state,
                ..
            } => {
                self.connection.take_outcomes(&mut self.outcomes);
                self.settle_terminal_outcomes(session);
                Event::Outcomes { state }
            }
            E::Disposition { ours: false, .. } => {
                self.connection.take_outcomes(&mut self.outcomes);
                Event::Confirmed
            }

            E::Closed { error, answered } => {
                if !answered {
                    let _ = self.connection.close(None, now_ms);
                }
                Event::Closed {
                    reason: Reason::of(error),
                }
            }
            _ => Event::Other,
        })
    }

    /// Answers a SASL challenge. Only a negotiated mechanism expects one.
    fn answer_challenge(&mut self, challenge: &[u8]) -> Result<(), Failure> {
        let Some(negotiator) = &mut self.negotiator else {
            return Err(self.fail(Failure::LoginRefused {
                code: SaslCode::Sys,
            }));
        };
        let response = negotiator
            .respond(challenge)
            .map_err(|error| self.fail(Failure::Sasl(error)))?;
        let _ = self.connection.sasl_response(&response);
        Ok(())
    }

    /// Settles the deliveries that the peer has decided but left unsettled.
    fn settle_terminal_outcomes(&mut self, session: SessionId) {
        for outcome in &self.outcomes {
            // A transactional outcome is provisional. The broker settles it, or the caller does
            // when the transaction has ended.
            let is_provisional = matches!(
                outcome.state,
                engine::Decision::Received | engine::Decision::Transactional
            );
            if !outcome.settled && !is_provisional {
                let _ = self
                    .connection
                    .settle_outgoing(session, outcome.delivery_id);
            }
        }
    }

    /// Chooses a SASL mechanism and sends the initial response.
    fn log_in(&mut self, offered: Symbols<'_>) -> Result<(), Failure> {
        let (wanted, response) = match &self.login {
            Login::Anonymous | Login::Bare => ("ANONYMOUS", Vec::new()),
            Login::Plain { user, password } => (
                "PLAIN",
                [b"\0", user.as_bytes(), b"\0", password.as_bytes()].concat(),
            ),
            Login::Negotiate { credentials, nonce } => {
                let (negotiator, response) = Negotiator::start(credentials, offered.iter(), *nonce)
                    .map_err(|error| self.fail(Failure::Sasl(error)))?;
                let negotiator = self.negotiator.insert(negotiator);
                (negotiator.mechanism().name(), response)
            }
        };

        if !offered.contains(wanted) {
            let offered = offered.iter().collect::<Vec<_>>().join(" ");
            return Err(self.fail(Failure::NoMechanism { wanted, offered }));
        }

        // This cannot fail, because the engine has just asked for it.
        let _ = self
            .connection
            .sasl_init(wanted, Some(&response), self.hostname.as_deref());
        Ok(())
    }

    fn open(&mut self, now_ms: u64) {
        let mut properties = Vec::new();
        if let Some(Commits { session, next }) = self.commits {
            ValueWriter::map(&mut properties, |map| {
                put_symbol(map.next(), transaction::SESSION_PROPERTY);
                if self.avoids_uuid {
                    put_binary(map.next(), &session)
                } else {
                    put_uuid(map.next(), session)
                }
                put_symbol(map.next(), transaction::NEXT_COMMIT_PROPERTY);
                put_ulong(map.next(), next);
            });
        }

        // An empty buffer is no map, so without a client session the frame has no properties.
        let properties = Map::from_encoded(&properties, &Limits::default()).ok();
        let hostname = self.hostname.as_deref();
        let open = Open {
            container_id: &self.container_id,
            hostname,
            properties,
            ..Open::default()
        };

        if self.connection.open(&open, now_ms).is_err() {
            // The frame exceeds 512 bytes, so send one without the names.
            let _ = self.connection.open(&Open::default(), now_ms);
        }
    }

    fn fail(&mut self, failure: Failure) -> Failure {
        self.failed = true;
        failure
    }

    /// Begins a session, whose links may be attached at once. Call it only after [`Event::Opened`].
    ///
    /// # Errors
    ///
    /// As [`Connection::begin`].
    pub fn begin(&mut self, token: u64) -> Result<SessionId, Misuse> {
        self.connection.begin(token)
    }

    /// Attaches a sender. [`Event::Attached`] or [`Event::LinkLost`] follows; credit comes after
    /// that.
    ///
    /// # Errors
    ///
    /// As [`Connection::attach`].
    pub fn sender(
        &mut self,
        session: SessionId,
        options: &SenderOptions<'_>,
    ) -> Result<LinkId, Misuse> {
        self.attach_sender(session, options, None)
    }

    pub(crate) fn attach_sender(
        &mut self,
        session: SessionId,
        options: &SenderOptions<'_>,
        properties: Option<Map<'_>>,
    ) -> Result<LinkId, Misuse> {
        let attach = Attach {
            name: options.name,
            role: Role::Sender,
            snd_settle_mode: options.settle,
            rcv_settle_mode: ReceiverSettleMode::First,
            source: Some(Source {
                outcomes: OUTCOMES,
                ..Source::default()
            }),
            target: Some(AttachTarget::Target(Target {
                address: options.address,
                ..Target::default()
            })),
            properties,
            ..Attach::default()
        };
        self.connection.attach(session, &attach, options.token)
    }

    /// Attaches a receiver with its first credit.
    ///
    /// # Errors
    ///
    /// As [`Connection::attach`].
    pub fn receiver(
        &mut self,
        session: SessionId,
        options: &ReceiverOptions<'_>,
    ) -> Result<LinkId, Misuse> {
        self.attach_receiver(session, options, ReceiverSettleMode::First)
    }

    /// As [`Client::receiver`], with the receiver settle mode `second`: the broker answers
    /// [`Client::decide`] with [`Event::Confirmed`] when the outcome is durable.
    ///
    /// # Errors
    ///
    /// As [`Connection::attach`].
    pub fn careful_receiver(
        &mut self,
        session: SessionId,
        options: &ReceiverOptions<'_>,
    ) -> Result<LinkId, Misuse> {
        self.attach_receiver(session, options, ReceiverSettleMode::Second)
    }

    fn attach_receiver(
        &mut self,
        session: SessionId,
        options: &ReceiverOptions<'_>,
        settle_mode: ReceiverSettleMode,
    ) -> Result<LinkId, Misuse> {
        let attach = Attach {
            name: options.name,
            role: Role::Receiver,
            snd_settle_mode: if options.presettled {
                SenderSettleMode::Settled
            } else {
                SenderSettleMode::Unsettled
            },
            rcv_settle_mode: settle_mode,
            source: Some(Source {
                address: Some(options.address),
                outcomes: OUTCOMES,
                ..Source::default()
            }),
            target: Some(AttachTarget::Target(Target::default())),
            ..Attach::default()
        };

        let link = self.connection.attach(session, &attach, options.token)?;
        if options.credit > 0 {
            self.connection.grant(link, options.credit)?;
        }
        Ok(link)
    }

    /// Attaches a link with the given frame, for settings that [`Client::sender`] and
    /// [`Client::receiver`] lack.
    ///
    /// # Errors
    ///
    /// As [`Connection::attach`].
    pub fn attach(
        &mut self,
        session: SessionId,
        attach: &Attach<'_>,
        token: u64,
    ) -> Result<LinkId, Misuse> {
        self.connection.attach(session, attach, token)
    }

    /// Returns whether a sender can send or begin a message now.
    pub fn sendable(&self, link: LinkId) -> bool {
        self.connection.sendable(link)
    }

    /// Returns whether a message of this size fits the session's window now, so that
    /// [`Client::send`] accepts it.
    pub fn fits(&self, link: LinkId, bytes: usize) -> bool {
        self.connection.fits(link, bytes)
    }

    /// Sends the concatenation of `pieces` as one message. Unless it is `settled`, its outcome is
    /// reported with `token`.
    ///
    /// # Errors
    ///
    /// As [`Connection::send`]. [`Misuse::NotSendable`] is temporary.
    pub fn send(
        &mut self,
        link: LinkId,
        token: u64,
        settled: bool,
        pieces: &[Piece<'_>],
    ) -> Result<u32, Misuse> {
        let params = SendParams {
            token,
            settled,
            ..SendParams::default()
        };
        self.connection.send(link, &params, pieces)
    }

    /// Begins a message whose bytes follow by [`Client::send_part`], because it exceeds the window
    /// or is produced as it is sent.
    ///
    /// # Errors
    ///
    /// As [`Connection::begin_delivery`].
    pub fn begin_message(&mut self, link: LinkId, token: u64, settled: bool) -> Result<(), Misuse> {
        let params = SendParams {
            token,
            settled,
            ..SendParams::default()
        };
        self.connection.begin_delivery(link, &params)
    }

    /// Sends as much of a part of the current message as the window allows. Pass the rest again
    /// later.
    ///
    /// # Errors
    ///
    /// As [`Connection::send_chunk`].
    pub fn send_part(&mut self, link: LinkId, part: Piece<'_>, last: bool) -> Result<Sent, Misuse> {
        self.connection.send_chunk(link, part, last)
    }

    /// Aborts the current message.
    ///
    /// # Errors
    ///
    /// As [`Connection::abort_delivery`].
    pub fn abort_message(&mut self, link: LinkId) -> Result<(), Misuse> {
        self.connection.abort_delivery(link)
    }

    /// Answers the drain of [`Event::Credit`].
    ///
    /// # Errors
    ///
    /// As [`Connection::drained`].
    pub fn drained(&mut self, link: LinkId) -> Result<(), Misuse> {
        self.connection.drained(link)
    }

    /// Returns the deliveries of the latest [`Event::Outcomes`] or [`Event::Confirmed`].
    pub fn outcomes(&self) -> &[DeliveryOutcome] {
        &self.outcomes
    }

    /// Sets a receiver's credit, in place of what was granted before.
    ///
    /// # Errors
    ///
    /// As [`Connection::grant`].
    pub fn grant(&mut self, link: LinkId, credit: u32) -> Result<(), Misuse> {
        self.connection.grant(link, credit)
    }

    /// Returns the unused credit of a sender or a receiver.
    pub fn credit(&self, link: LinkId) -> u32 {
        self.connection.credit(link)
    }

    /// Asks the broker to send the messages that are ready, up to the credit. [`Event::Drained`]
    /// follows.
    ///
    /// # Errors
    ///
    /// As [`Connection::drain`].
    pub fn drain(&mut self, link: LinkId) -> Result<(), Misuse> {
        self.connection.drain(link)
    }

    /// Gives an unsettled delivery its outcome, and settles it. Returns false if it was already
    /// settled.
    ///
    /// # Errors
    ///
    /// As [`Connection::settle_incoming`].
    pub fn settle(
        &mut self,
        link: LinkId,
        delivery_id: u32,
        verdict: Verdict<'_>,
    ) -> Result<bool, Misuse> {
        self.connection
            .settle_incoming(link, delivery_id, Some(&verdict.state()), true)
    }

    /// Gives a delivery its outcome without settling it. [`Event::Confirmed`] follows when the
    /// outcome is durable. The link must come from [`Client::careful_receiver`]. Returns false if
    /// the delivery was already settled.
    ///
    /// # Errors
    ///
    /// As [`Connection::settle_incoming`].
    pub fn decide(
        &mut self,
        link: LinkId,
        delivery_id: u32,
        verdict: Verdict<'_>,
    ) -> Result<bool, Misuse> {
        self.connection
            .settle_incoming(link, delivery_id, Some(&verdict.state()), false)
    }

    /// Closes a link. [`Event::LinkLost`] follows when the peer has answered.
    ///
    /// # Errors
    ///
    /// As [`Connection::detach`].
    pub fn detach(&mut self, link: LinkId) -> Result<(), Misuse> {
        self.connection.detach(link, true, None)
    }

    /// Ends a session with its links. [`Event::SessionLost`] follows when the peer has answered.
    ///
    /// # Errors
    ///
    /// As [`Connection::end`].
    pub fn end(&mut self, session: SessionId) -> Result<(), Misuse> {
        self.connection.end(session, None)
    }

    /// Closes the connection. [`Event::Closed`] follows when the peer has answered.
    ///
    /// # Errors
    ///
    /// As [`Connection::close`].
    pub fn close(&mut self, now_ms: u64) -> Result<(), Misuse> {
        self.connection.close(None, now_ms)
    }

    /// Returns the phase of the connection.
    pub fn phase(&self) -> Phase {
        self.connection.phase()
    }

    /// Returns whether the socket should be closed once the output is written.
    pub fn wants_close(&self) -> bool {
        self.failed || self.connection.wants_close()
    }

    /// Ends a turn: dispositions and credit go to the output. Call it before writing.
    pub fn flush(&mut self, now_ms: u64) {
        self.connection.flush(now_ms);
    }

    /// Returns the bytes to write, in order.
    pub fn output(&self) -> engine::Chunks<'_> {
        self.connection.output()
    }

    /// Returns the number of bytes to write.
    pub fn output_len(&self) -> usize {
        self.connection.output_len()
    }

    /// Reports that this many bytes of the output were written.
    pub fn written(&mut self, bytes: usize) {
        self.connection.advance_output(bytes);
    }

    /// Returns when [`Client::on_tick`] is due if nothing else happens, on the clock of `now_ms`.
    pub fn next_deadline(&self) -> Option<u64> {
        self.connection.next_deadline()
    }

    /// Sends a heartbeat if one is due, and checks the idle timeout.
    ///
    /// # Errors
    ///
    /// [`Failure::Fault`]: the peer was silent for too long.
    pub fn on_tick(&mut self, now_ms: u64) -> Result<(), Failure> {
        self.connection.on_tick(now_ms).map_err(Failure::Fault)
    }
}

/// The error for a session or link that the broker initiates.
const NOT_WANTED: Error<'static> = Error {
    condition: "amqp:not-implemented",
    description: Some("this client does not accept incoming links"),
    info: None,
};

/// The outcomes that the client supports.
pub(crate) const OUTCOMES: Symbols<'static> = Symbols::from_slice(&[
    "amqp:accepted:list",
    "amqp:rejected:list",
    "amqp:released:list",
    "amqp:modified:list",
]);
