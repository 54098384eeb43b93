//! The login, the client id, pings and the topology. Each new session repeats the credentials of
//! its connection.

use super::failover::Subscription;
use super::shared::{Shared, Wait};
use super::{DUPLICATE_METADATA, INCOMPATIBLE_VERSION, Stop, refuse};
use packhorse_artemis::{MIN_VERSION, NewSession, PING_CHANNEL, Packet};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::Exclusivity;
use packhorse_model::DuplicateId;
use packhorse_session::links::{Broker, XaMode};
use packhorse_session::session::{Credentials, Intervals, LoginStep, clip};

const CLIENT_ID: &str = "jms-client-id";
const DEFAULT_TTL_MS: u64 = 60_000;
const MAX_TTL_MS: u64 = 86_400_000;
/// The longest interval between the broker's own pings. The client expects data in each of its
/// check periods, even while the broker has paused reading and cannot answer the client's pings.
const MAX_PING_INTERVAL_MS: u64 = 10_000;
const MIN_PING_INTERVAL_MS: u64 = 100;

/// The state of the connection's claim to its JMS client id.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Claim {
    #[default]
    None,
    /// The running packet has asked for the id.
    Asked,
    /// The broker claims the id again for a client that has reconnected. The client continues even
    /// if that fails.
    Restoring,
    Decided,
}

#[derive(Default)]
pub(super) struct Login {
    /// A digest of the user and password that were last presented.
    credentials: Option<DuplicateId>,
    claim: Claim,
    /// How long the client may be silent. 0 means forever.
    ttl_ms: Option<u64>,
    is_encrypted: bool,
    /// The highest version that the client speaks.
    client_version: i32,
    topology: Option<Subscription>,
}

impl Login {
    pub(super) fn new(is_encrypted: bool) -> Login {
        Login {
            is_encrypted,
            ..Login::default()
        }
    }

    /// Logs in with the first session's credentials, and requires the same of later sessions.
    pub(super) fn check(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        new: &NewSession,
    ) -> Result<(), Stop> {
        if new.version < MIN_VERSION {
            let text = format!(
                "the Core version must be at least {MIN_VERSION}, got {}; use a client from 2.19 on",
                new.version
            );
            return Err(Stop::Failed(
                INCOMPATIBLE_VERSION,
                Error::new(ErrorKind::NotImplemented, text),
            ));
        }

        // Newer clients send no `Reattach` after a reconnect. They are recognized by their
        // session's version, which is the one negotiated earlier and so lower than their own.
        shared.has_reconnected |= new.version < self.client_version;
        let user = new.user.as_deref();
        let password = new.password.as_deref();
        let credentials = Some(DuplicateId::of(format!("{user:?}{password:?}").as_bytes()));

        if !shared.session.peer.is_authenticated {
            self.credentials = credentials;
            shared.session.peer.client_id = clip(&new.name).into();
            shared.session.peer.properties = [("protocol-version", new.version.to_string())]
                .into_iter()
                .collect();
            let step = shared
                .session
                .log_in(broker, Credentials::Password { user, password });
            self.advance(broker, shared, step)
        } else if credentials == self.credentials {
            Ok(())
        } else {
            refuse(
                ErrorKind::Unauthorized,
                "all sessions of a connection must have the same user and password",
            )
        }
    }

    /// Acts on the result of checking the credentials: admits the client, waits, or refuses it.
    pub(super) fn advance(
        &self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        step: Result<LoginStep, Error>,
    ) -> Result<(), Stop> {
        match step {
            Ok(LoginStep::Accepted(..)) => shared.session.admit(broker, XaMode::Explicit)?,
            Ok(_) => return shared.retry_after(Wait::Login),
            Err(error) if matches!(error.kind, ErrorKind::Limit | ErrorKind::NotJoined) => {
                return Err(error.into());
            }
            Err(error) => {
                // Only the log gets the reason, which would reveal whether the user exists.
                let peer = &shared.session.peer;
                let text = format!("login from {} refused: {}", peer.address, error.text);
                broker.log(Level::Warn, peer.origin.connection, text);
                return refuse(
                    error.kind,
                    "authentication failed; the broker's log has the reason",
                );
            }
        }

        let session_name = shared.session.peer.client_id.clone();
        shared.session.identify_process(broker, &session_name);
        self.restart_timers(broker, shared);
        Ok(())
    }

    pub(super) fn ttl_ms(&self) -> u64 {
        self.ttl_ms.unwrap_or(DEFAULT_TTL_MS)
    }

    fn restart_timers(&self, broker: &Broker<'_>, shared: &mut Shared) {
        let timeout_ms = self.ttl_ms();
        let send_ms = if timeout_ms == 0 {
            MAX_PING_INTERVAL_MS
        } else {
            (timeout_ms / 4).clamp(MIN_PING_INTERVAL_MS, MAX_PING_INTERVAL_MS)
        };
        let intervals = Intervals {
            send_ms,
            timeout_ms,
            initial_delay_ms: 0,
        };
        shared.session.start_heartbeats(broker, intervals);
    }

    pub(super) fn on_ping(&mut self, broker: &Broker<'_>, shared: &mut Shared, ttl_ms: i64) {
        self.ttl_ms = Some(u64::try_from(ttl_ms).unwrap_or(0).min(MAX_TTL_MS));
        // Pings must not extend the time for the login.
        if shared.session.peer.is_authenticated {
            self.restart_timers(broker, shared);
        }
        shared.write(PING_CHANNEL, &Packet::Ping { ttl_ms });
    }

    /// Answers a subscription to the topology.
    pub(super) fn on_subscribe(&mut self, broker: &Broker<'_>, shared: &mut Shared, version: i32) {
        self.client_version = version;
        self.topology = Some(Subscription::open(broker, shared, version));
    }

    /// Tells a client that has subscribed to the topology where to fail over.
    pub(super) fn announce_backup(&mut self, broker: &Broker<'_>, shared: &mut Shared) {
        if let Some(topology) = &mut self.topology {
            topology.update(broker, shared, self.is_encrypted);
        }
    }

    /// Handles session metadata, which may set the JMS client id. Other metadata only labels a
    /// session in Artemis's console, and is ignored unless it must be unique.
    pub(super) fn on_metadata(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        key: &str,
        value: &str,
        is_unique: bool,
    ) -> Result<(), Stop> {
        if key != CLIENT_ID {
            if is_unique {
                let text = format!("the unique metadata {:?} is not supported", clip(key));
                return refuse(ErrorKind::NotImplemented, text);
            }
            return Ok(());
        }

        match self.claim {
            Claim::None if value.len() > 1024 => {
                let text = format!(
                    "a client id must have at most 1024 bytes, got {}",
                    value.len()
                );
                return refuse(ErrorKind::Invalid, text);
            }
            Claim::None => {
                shared.session.peer.client_id = value.into();
                if is_unique || shared.has_reconnected {
                    self.claim = if is_unique {
                        Claim::Asked
                    } else {
                        Claim::Restoring
                    };
                    shared.session.claim_client_id(
                        broker,
                        value.into(),
                        is_unique.then_some(Exclusivity::RefuseNew),
                    );
                    return shared.retry_after(Wait::ClientId);
                }
            }
            Claim::Decided if is_unique => return Err(Login::in_use(shared)),
            // The packet runs again after its claim, or a later session repeats the id.
            _ => self.claim = Claim::Decided,
        }
        Ok(())
    }

    pub(super) fn in_use(shared: &Shared) -> Stop {
        let text = format!(
            "the client id \"{}\" is in use",
            clip(&shared.session.peer.client_id)
        );
        Stop::Failed(DUPLICATE_METADATA, Error::new(ErrorKind::Locked, text))
    }

    pub(super) fn on_claim_refused(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        why: Stop,
    ) -> Result<(), Stop> {
        if self.claim == Claim::Restoring {
            shared.session.release_client_ids(broker);
            return Ok(());
        }
        self.give_up_id(broker, shared);
        Err(why)
    }

    pub(super) fn give_up_id(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        self.claim = Claim::None;
        shared.session.release_client_ids(broker);
    }
}
