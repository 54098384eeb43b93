//! The handshake: mechanisms, credentials, limits and the virtual host. Also the renewal of a token.

use super::shared::{MAX_FRAME_BYTES, Shared, Wait};
use super::{ACCESS_REFUSED, COMMAND_INVALID, CONNECTION_FORCED, NOT_ALLOWED, Stop, refuse};
use packhorse_amqp091::{MIN_FRAME_BYTES, Method, Table, Value};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::Principal;
use packhorse_sasl::Mechanism;
use packhorse_session::links::{Broker, XaMode};
use packhorse_session::session::{Credentials, Intervals, LoginStep, clip};

const HEARTBEAT_SECONDS: u16 = 60;
const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// The progress of the handshake.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The broker has sent `connection.start`.
    #[default]
    Started,
    /// The client's credentials are valid.
    Accepted,
    /// The broker has sent `connection.tune`.
    Proposed,
    /// The client has sent `connection.tune-ok`.
    Tuned,
    /// The connection is open.
    Open,
    /// The running `connection.update-secret` can be confirmed.
    Renewed,
}

#[derive(Default)]
pub(super) struct Login {
    stage: Stage,
    /// The login of a new token, which applies after the running frame.
    pub(super) postponed: Option<Box<Principal>>,
    pub(super) heartbeat_ms: u64,
    pub(super) max_channel: u16,
    pub(super) wants_blocked: bool,
}

/// Sends `connection.start`.
pub(super) fn greet(broker: &Broker<'_>, shared: &mut Shared) {
    let capabilities = Table::encode(CAPABILITIES.map(|name| (name, Value::Bool(true))));
    let properties = Table::encode([
        ("capabilities", Value::Table(Table(&capabilities))),
        ("product", "Packhorse".into()),
        ("version", packhorse_engine::config::RABBITMQ_VERSION.into()),
        (
            "platform",
            concat!("Packhorse ", packhorse_model::broker_version!()).into(),
        ),
        ("cluster_name", broker.advertised_cluster_name().into()),
    ]);

    let mut mechanisms = "PLAIN AMQPLAIN".to_owned();
    for mechanism in shared.session.sasl_mechanisms(broker) {
        if matches!(mechanism, Mechanism::External | Mechanism::Anonymous) {
            mechanisms.push(' ');
            mechanisms.push_str(mechanism.name());
        }
    }

    let method = Method::Start {
        major: 0,
        minor: 9,
        properties: Table(&properties),
        mechanisms: mechanisms.as_bytes(),
        locales: b"en_US",
    };
    shared.write(0, method);
}

impl Login {
    /// Runs a method of the handshake. Returns whether the connection is open.
    pub(super) fn run(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        method: Method<'_>,
    ) -> Result<bool, Stop> {
        // The highest channel number. With the default settings it is 2,047, as in RabbitMQ.
        let limit = broker.env().config.max_sessions.saturating_mul(2) - 1;
        match (self.stage, method) {
            (
                Stage::Started | Stage::Accepted,
                Method::StartOk {
                    properties,
                    mechanism,
                    response,
                    ..
                },
            ) => {
                // If the password check has to wait, this frame runs again as `Accepted`.
                if self.stage == Stage::Started {
                    let step = shared
                        .session
                        .log_in(broker, credentials(mechanism, response)?);
                    self.advance(broker, shared, step)?;
                }

                self.read_client_properties(shared, properties);
                let method = Method::Tune {
                    channel_max: limit,
                    frame_max: MAX_FRAME_BYTES as u32,
                    heartbeat: HEARTBEAT_SECONDS,
                };
                shared.write(0, method);
                self.stage = Stage::Proposed;
            }
            (
                Stage::Proposed,
                Method::TuneOk {
                    channel_max,
                    frame_max,
                    heartbeat,
                },
            ) => {
                shared.frame_bytes = match frame_max as usize {
                    0 => MAX_FRAME_BYTES,
                    bytes @ MIN_FRAME_BYTES..=MAX_FRAME_BYTES => bytes,
                    bytes => {
                        let text = format!(
                            "frame_max must be {MIN_FRAME_BYTES} to {MAX_FRAME_BYTES}, got {bytes}"
                        );
                        return refuse(NOT_ALLOWED, text);
                    }
                };
                self.max_channel = if channel_max == 0 {
                    limit
                } else {
                    channel_max.min(limit)
                };
                self.stage = Stage::Tuned;
                self.heartbeat_ms = u64::from(heartbeat) * 1000;
            }
            (Stage::Tuned, Method::Open { virtual_host, .. }) => {
                shared.enter_host(broker, virtual_host)?;
                shared
                    .session
                    .admit(broker, XaMode::Explicit)
                    .or_else(|error| refuse(NOT_ALLOWED, error.text))?;

                // Allow three silent intervals. RabbitMQ allows two to three, and clients that send
                // no heartbeats while their application blocks rely on that.
                let intervals = Intervals {
                    send_ms: self.heartbeat_ms / 2,
                    timeout_ms: 3 * self.heartbeat_ms,
                    initial_delay_ms: 0,
                };
                shared.session.start_heartbeats(broker, intervals);
                shared.write(0, Method::OpenOk);
                self.stage = Stage::Open;
                return Ok(true);
            }
            _ => {
                return refuse(
                    COMMAND_INVALID,
                    "the method is out of place in the handshake",
                );
            }
        }
        Ok(false)
    }

    /// Runs `connection.update-secret`. If the check has to wait, the frame runs again as `Renewed`.
    pub(super) fn update_secret(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        secret: &[u8],
    ) -> Result<(), Stop> {
        if self.stage == Stage::Open {
            let token = str::from_utf8(secret).unwrap_or_default();
            match shared.session.renew_login(broker, token) {
                Ok(LoginStep::Pending) => return shared.retry_after(Wait::Login),
                Ok(_) => {}
                Err(error) => return refuse_secret(broker, shared, &error),
            }
        }

        self.stage = Stage::Open;
        shared.write(0, Method::UpdateSecretOk);
        Ok(())
    }

    /// Acts on the check of a new secret, which may have been confirmed already.
    pub(super) fn advance_renewal(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        step: Result<LoginStep, Error>,
    ) -> Result<(), Stop> {
        if shared.wait == Some(Wait::Login) {
            shared.wait = None;
            self.stage = Stage::Renewed;
        }

        let result = match step {
            // A link that is opening would keep the old rights.
            Ok(LoginStep::Accepted(user, _)) if shared.opened.is_some() => {
                self.postponed = Some(Box::new(user));
                Ok(())
            }
            Ok(LoginStep::Accepted(user, _)) => shared.session.replace_login(broker, &user),
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        result.or_else(|error| refuse_secret(broker, shared, &error))
    }

    fn read_client_properties(&mut self, shared: &mut Shared, properties: Table<'_>) {
        let has_capability = |name| match properties.get("capabilities") {
            Some(Value::Table(capabilities)) => capabilities.get(name) == Some(Value::Bool(true)),
            _ => false,
        };
        shared.wants_cancel = has_capability("consumer_cancel_notify");
        self.wants_blocked = has_capability("connection.blocked");

        let name = ["connection_name", "product"]
            .iter()
            .find_map(|key| properties.get(key)?.as_text());
        shared.session.peer.client_id = clip(name.unwrap_or("unnamed")).into();
        let texts = properties
            .iter()
            .filter_map(|(name, value)| Some((name, value.as_text()?)));
        shared.session.peer.properties = texts.collect();
    }

    /// Acts on the result of checking the credentials: accepts them, waits, or refuses the login.
    pub(super) fn advance(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        step: Result<LoginStep, Error>,
    ) -> Result<(), Stop> {
        match step {
            Ok(LoginStep::Accepted(..)) => self.stage = Stage::Accepted,
            Ok(_) => return shared.retry_after(Wait::Login),
            Err(error) if error.kind == ErrorKind::Limit => return refuse(NOT_ALLOWED, error.text),
            Err(error) if error.kind == ErrorKind::NotJoined => {
                return refuse(CONNECTION_FORCED, error.text);
            }
            Err(error) => {
                // Only the log gets the reason, which would reveal whether the user exists.
                let peer = &shared.session.peer;
                let text = format!("login from {} refused: {}", peer.address, error.text);
                broker.log(Level::Warn, peer.origin.connection, text);
                return refuse(
                    ACCESS_REFUSED,
                    "Login was refused; the broker's log has the reason",
                );
            }
        }
        Ok(())
    }
}

fn credentials<'a>(mechanism: &str, response: &'a [u8]) -> Result<Credentials<'a>, Stop> {
    let field = |name| Table(response).get(name)?.as_text();

    // A PLAIN response is `authzid NUL user NUL password`. The first part is ignored.
    let mut parts = str::from_utf8(response)
        .unwrap_or_default()
        .splitn(3, '\0')
        .skip(1);

    Ok(match mechanism {
        "PLAIN" => Credentials::Password {
            user: parts.next(),
            password: parts.next(),
        },
        "AMQPLAIN" => Credentials::Password {
            user: field("LOGIN"),
            password: field("PASSWORD"),
        },
        "EXTERNAL" => Credentials::Sasl(Mechanism::External, None),
        "ANONYMOUS" => Credentials::Sasl(Mechanism::Anonymous, None),
        _ => {
            let text = format!(
                "unknown authentication mechanism '{}'",
                mechanism.escape_debug()
            );
            return refuse(COMMAND_INVALID, text);
        }
    })
}

fn refuse_secret(broker: &mut Broker<'_>, shared: &Shared, error: &Error) -> Result<(), Stop> {
    let peer = &shared.session.peer;
    let text = format!("new secret from {} refused: {}", peer.address, error.text);
    broker.log(Level::Warn, peer.origin.connection, text);

    refuse(
        NOT_ALLOWED,
        "New secret was refused; the broker's log has the reason",
    )
}
