//! `CONNECT`, the client id and heart-beats.

use super::Connection;
use super::connection::Phase;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{CloseReason, Exclusivity};
use packhorse_model::Host;
use packhorse_session::links::{Broker, XaMode};
use packhorse_session::session::{Credentials, Intervals, LoginStep, Notice, clip};
use packhorse_stomp::{HEART_BEAT, HeartBeat, Version, guess_unescaped};
use std::sync::Arc;

const MIN_HEART_BEAT_MS: u64 = 100;

/// What `CONNECT` has established.
#[derive(Default)]
pub(super) struct Handshake {
    /// The session id, which is unique among all connections. It is also the prefix of the ids of
    /// this connection's messages. Empty before the login.
    pub(super) session: Arc<str>,
    /// Whether the client has chosen a client id. If not, the session id serves as one.
    pub(super) has_client_id: bool,
    /// The credentials are being checked without their escapes. If that fails, they are checked as
    /// written.
    tries_unescaped: bool,
    /// The broker's side of the agreed heart-beats.
    heart_beat: HeartBeat,
}

/// How escape sequences in credentials are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Escapes {
    Decode,
    Keep,
}

/// Returns the virtual host that the header `host` asks for, unless that is `/`.
///
/// Many clients send the name of the broker's machine, so a name that no virtual host has means `/`.
/// One with the prefix `vhost:` never does.
fn virtual_host<'a>(broker: &Broker<'_>, header: Option<&'a str>) -> Option<&'a str> {
    let header = header?.trim();
    let name = if broker.has_host(header) {
        header
    } else {
        // Some clients escape the colon, although `CONNECT` has no escapes.
        let explicit = header.strip_prefix("vhost:");
        explicit.or(header.strip_prefix("vhost\\c"))?
    };
    (name != "/").then_some(name)
}

impl Connection {
    pub(super) fn connect(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        self.channel.encoder.version = self.frame.version()?;
        self.handshake.heart_beat = self
            .frame
            .heart_beat(self.channel.encoder.version)?
            .answer(MIN_HEART_BEAT_MS);
        self.phase = Phase::Admitting;
        self.authenticate(broker, Escapes::Decode)
    }

    /// Checks the credentials of `CONNECT`. The standard has no escapes in this frame, but some
    /// clients use them, and ActiveMQ Classic decodes them. So both readings are tried.
    fn authenticate(&mut self, broker: &mut Broker<'_>, escapes: Escapes) -> Result<(), Error> {
        let is_padded = self.channel.encoder.version == Version::V1_0;
        let get = |name| {
            self.frame
                .get(name)
                .map(|text| if is_padded { text.trim() } else { text })
        };
        let unescaped = |name| match get(name) {
            Some(text) if escapes == Escapes::Decode => guess_unescaped(text),
            _ => None,
        };
        let user = unescaped("login");
        let password = unescaped("passcode");
        self.handshake.tries_unescaped = user.is_some() || password.is_some();

        let user = user.as_deref().or(get("login"));
        let password = password.as_deref().or(get("passcode"));
        let step = self
            .channel
            .session
            .log_in(broker, Credentials::Password { user, password });
        self.advance_login(broker, step)
    }

    fn advance_login(
        &mut self,
        broker: &mut Broker<'_>,
        step: Result<LoginStep, Error>,
    ) -> Result<(), Error> {
        let session = &mut self.channel.session;
        match step {
            Ok(LoginStep::Accepted(..)) => {}
            Ok(_) => return Ok(()),
            Err(error) if matches!(error.kind, ErrorKind::Limit | ErrorKind::NotJoined) => {
                return Err(error);
            }
            Err(_) if self.handshake.tries_unescaped => {
                return self.authenticate(broker, Escapes::Keep);
            }
            Err(error) => {
                // Only the log gets the reason, which would reveal whether the user exists.
                let text = format!(
                    "login from {} refused: {}",
                    session.peer.address, error.text
                );
                broker.log(Level::Warn, session.peer.origin.connection, text);
                return Err(Error::new(
                    error.kind,
                    "authentication failed; the broker's log has the reason",
                ));
            }
        }

        match virtual_host(broker, self.frame.get("host")) {
            Some(host) => {
                self.channel.session.enter_host(broker, host);
                self.phase = Phase::Entering;
                Ok(())
            }
            None => self.admit(broker),
        }
    }

    /// Continues `CONNECT` after the answer to its request for a virtual host.
    pub(super) fn on_entered(
        &mut self,
        broker: &mut Broker<'_>,
        result: Result<(), Error>,
    ) -> Result<(), Error> {
        self.phase = Phase::Admitting;
        if self.channel.channel_state().is_closing {
            return Ok(());
        }
        result.and_then(|()| self.admit(broker))
    }

    /// Admits a client whose credentials were accepted, and claims its client id if it has chosen
    /// one.
    fn admit(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        let session = &mut self.channel.session;
        self.handshake.session = format!("ID:{:032x}", u128::from_be_bytes(broker.nonce())).into();

        let written = self
            .frame
            .identifier("client-id")?
            .map(str::trim)
            .filter(|text| !text.is_empty());
        // An id that has durable subscriptions stays as written, so that the client finds them.
        let unescaped = match written {
            Some(id) if !broker.has_durable_subscriptions(id) => guess_unescaped(id),
            _ => None,
        };
        // Equal client ids in two hosts must not exclude each other.
        let host = Host::of(&session.peer.host_prefix);
        let chosen = unescaped.as_deref().or(written);
        let chosen = chosen.map(|id| Arc::<str>::from(host.qualify(id)));
        self.handshake.has_client_id = chosen.is_some();
        session.peer.client_id = chosen.as_ref().unwrap_or(&self.handshake.session).clone();

        // Operators see only these headers, because any other may hold a credential.
        let shown = ["accept-version", "heart-beat", "host", "user-agent"];
        session.peer.properties = self
            .frame
            .headers()
            .filter(|(name, _)| shown.contains(name))
            .collect();

        session.admit(broker, XaMode::Explicit)?;
        match chosen {
            Some(client_id) => {
                session.claim_client_id(broker, client_id, Some(Exclusivity::RefuseNew))
            }
            None => self.accept(broker),
        }
        Ok(())
    }

    fn accept(&mut self, broker: &mut Broker<'_>) {
        let channel = &mut self.channel;
        let Handshake {
            session,
            heart_beat,
            ..
        } = &self.handshake;
        let version = channel.encoder.version;
        let server = concat!("Packhorse/", packhorse_model::broker_version!());
        self.phase = Phase::Open;
        self.input.open(broker.env().config, version);
        channel
            .encoder
            .connected(channel.output.next_frame(), server, session, *heart_beat);

        // The client may miss two heart-beats. A quarter of an interval allows for the network.
        let send_ms = heart_beat.send_ms * 3 / 4;
        let timeout_ms = heart_beat.receive_ms * 9 / 4;
        let intervals = Intervals {
            send_ms,
            timeout_ms,
            initial_delay_ms: 0,
        };
        channel.session.start_heartbeats(broker, intervals);

        let peer = &channel.session.peer;
        let text = format!(
            "opened with STOMP {} as {} from {}",
            version.name(),
            clip(peer.user.name()),
            peer.address
        );
        broker.log(Level::Debug, peer.origin.connection, text);
    }

    pub(super) fn handle_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        let channel = &mut self.channel;
        let mut result = Ok(());
        match notice {
            _ if channel.channel_state().is_closing => {}
            Notice::Login(step) => result = self.advance_login(broker, step),
            Notice::ClientIdGranted => self.accept(broker),
            Notice::HeartbeatDue => {
                let fill = channel.output.fill();
                if fill.is_empty && !fill.is_mid_frame && channel.encoder.version > Version::V1_0 {
                    channel.output.next_frame().extend_from_slice(HEART_BEAT);
                }
            }
            Notice::Revoked(error) | Notice::ClientIdUnavailable(error) => {
                channel.fail_channel(broker, CloseReason::Dismissed, &error.text)
            }
            Notice::Evicted => channel.fail_channel(
                broker,
                CloseReason::Dismissed,
                "a newer connection took over the client-id",
            ),
            Notice::ClientIdInUse => {
                let id = clip(&channel.session.peer.client_id);
                let text = format!("the client-id \"{id}\" is in use by another connection");
                channel.fail_channel(broker, CloseReason::Lost, &text);
            }
            Notice::LoginTimeout => {
                let text = format!(
                    "no CONNECT within limits.sasl_timeout_ms = {}",
                    broker.env().config.sasl_timeout_ms
                );
                channel.fail_channel(broker, CloseReason::Lost, &text);
            }
            Notice::IdleTimeout => {
                let text = format!(
                    "the client missed two heart-beats of {} ms",
                    self.handshake.heart_beat.receive_ms
                );
                channel.fail_channel(broker, CloseReason::Failed, &text);
            }
        }

        self.resume(broker, result);
    }
}
