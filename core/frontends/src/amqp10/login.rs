//! The SASL exchange, and what the session layer reports about the login and the container id.

use super::Connection;
use super::errors::Refused;
use packhorse_amqp10::codec::{self, SaslCode};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::CloseReason;
use packhorse_sasl::Mechanism;
use packhorse_session::frontend::Frontend;
use packhorse_session::links::Broker;
use packhorse_session::session::{Credentials, Introduction, LoginStep, NodeLogin, Notice, clip};

/// Returns the names of the mechanisms to offer.
pub(super) fn offer(mechanisms: &[Mechanism], is_clustered: bool) -> Vec<&'static str> {
    // SASL requires at least one mechanism. If none is available, offer EXTERNAL, because a client
    // sends no password with it.
    let offer = if mechanisms.is_empty() {
        &[Mechanism::External]
    } else {
        mechanisms
    };

    let mut names: Vec<_> = offer.iter().map(|mechanism| mechanism.name()).collect();
    if is_clustered {
        names.push(NodeLogin::MECHANISM);
    }
    names
}

impl Connection {
    pub(super) fn on_sasl_init(
        &mut self,
        broker: &mut Broker<'_>,
        name: &str,
        response: Option<&[u8]>,
    ) {
        if self.listener.is_for_nodes && name != NodeLogin::MECHANISM {
            return self.refuse_client(broker);
        }

        let step = match Mechanism::by_name(name) {
            Some(mechanism) => self
                .session
                .log_in(broker, Credentials::Sasl(mechanism, response)),
            None if name == NodeLogin::MECHANISM && broker.env().network.cluster.is_some() => {
                let login = &mut self.remote.get_or_insert_default().login;
                self.session.log_in(
                    broker,
                    Credentials::NodeIntroduction(login, response.unwrap_or_default()),
                )
            }
            None => Err(Error::new(
                ErrorKind::Unauthorized,
                format!("mechanism \"{}\" is not offered", clip(name)),
            )),
        };
        self.on_login_step(broker, step);
    }

    pub(super) fn on_sasl_response(&mut self, broker: &mut Broker<'_>, response: &[u8]) {
        let credentials = match &mut self.remote {
            Some(node) => Credentials::NodeProof(&mut node.login, response),
            None => Credentials::Response(response),
        };
        let step = self.session.log_in(broker, credentials);
        self.on_login_step(broker, step);
    }

    fn on_login_step(&mut self, broker: &mut Broker<'_>, step: Result<LoginStep, Error>) {
        match step {
            Ok(LoginStep::Challenge(challenge)) => {
                let _ = self.engine.sasl_challenge(&challenge);
            }
            Ok(LoginStep::Pending) => self.pipelined = Some(Vec::new()),

            Ok(LoginStep::Accepted(_, final_data)) => {
                // Ignore a failed admission here, because a SASL outcome cannot carry the reason.
                // The admission is repeated at the peer's `open` or at the login timeout.
                let _ = self.session.admit_client(broker, Introduction::default());
                self.session.peer.is_authenticated = true;
                let _ = self
                    .engine
                    .sasl_outcome(SaslCode::Ok, final_data.as_deref());
            }

            Err(error) => {
                let text = format!(
                    "login from {} refused: {}",
                    self.session.peer.address, error.text
                );
                broker.log(Level::Warn, self.id, text);

                let code = if matches!(error.kind, ErrorKind::Limit | ErrorKind::NotJoined) {
                    SaslCode::SysTemp
                } else {
                    SaslCode::Auth
                };
                let _ = self.engine.sasl_outcome(code, None);
            }
        }
    }

    pub(super) fn handle_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        match notice {
            _ if self.closed => {}
            Notice::Login(step) => {
                self.on_login_step(broker, step);
                self.resume_input(broker);
            }

            // The user was over its connection limit, and may be within it by now.
            Notice::LoginTimeout => {
                if let Err(error) = self.session.admit_client(broker, Introduction::default()) {
                    self.expel(broker, &error.into());
                }
            }

            Notice::Revoked(Error {
                kind: ErrorKind::NotJoined,
                text,
                ..
            }) => {
                self.expel(broker, &Refused::new("amqp:connection:forced", text));
            }
            Notice::Revoked(error) => self.expel(broker, &error.into()),

            Notice::ClientIdGranted => {
                self.accept_open(broker, &super::open::CAPABILITIES);
                self.resume_input(broker);
            }

            // The connection that holds the id keeps it until its idle timeout, even if it is dead.
            // The broker cannot probe it, because even a healthy Qpid JMS answers no `echo`.
            Notice::ClientIdInUse => {
                let text = format!(
                    "the container id (JMS client id) \"{}\" is in use by another connection; close that or choose another id",
                    clip(&self.session.peer.client_id)
                );
                let why = Refused::new("amqp:invalid-field", text)
                    .with_info("invalid-field", |out| {
                        codec::put_symbol(out, "container-id")
                    });
                self.refuse_open(broker, &why);
            }

            Notice::ClientIdUnavailable(error) => {
                let why = Refused::new("amqp:connection:forced", error.text);
                let awaits_open_reply = self.pipelined.is_some();
                if awaits_open_reply {
                    self.refuse_open(broker, &why)
                } else {
                    self.expel(broker, &why)
                }
            }

            Notice::Evicted => {
                let container = clip(&self.session.peer.client_id);
                let text = format!("a newer connection took over the container id \"{container}\"");
                let why = Refused::new("amqp:resource-locked", text)
                    .with_info("sole-connection-enforcement", |out| {
                        codec::put_boolean(out, true)
                    });
                self.expel(broker, &why);
            }

            Notice::HeartbeatDue => self.engine.heartbeat(),
            // The engine has its own idle timeout.
            Notice::IdleTimeout => {}
        }
    }

    fn resume_input(&mut self, broker: &mut Broker<'_>) {
        let pipelined = self.pipelined.take().unwrap_or_default();
        self.receive(broker, &pipelined);
    }

    /// Logs `why` and closes the connection with it. No unsettled message uses a delivery attempt.
    pub(super) fn expel(&mut self, broker: &mut Broker<'_>, why: &Refused) {
        let text = format!(
            "connection from {} closed: {}",
            self.session.peer.address, why.description
        );
        broker.log(Level::Warn, self.id, text);
        self.close_with(broker, CloseReason::Stolen, why);
    }
}
