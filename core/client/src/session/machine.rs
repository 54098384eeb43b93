//! The side of the state machine that faces the socket: connecting, input, output, time and
//! closing.

use super::context::{Context, RequestId};
use super::options::millis;
use super::producer::send_result;
use super::state::{Channel, SMALL_WINDOW, Session};
use super::{
    BrokerInfo, COORDINATOR_LINK, Config, Error, ErrorKind, LinkKey, Notice, Reply, SessionKey,
};
use crate::{Client, Commits, Event, Failure, Login, OpenFrame, Options};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::DeliveryState;
use packhorse_amqp10::engine::{Decision, Input, Phase};

/// Output that the caller has not taken, above which producers wait.
const OUTPUT_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Offline,
    Opening,
    Online,
}

/// The sessions of one client, over any number of successive connections. See the [module](super).
pub struct Machine {
    pub(super) cx: Context,
    pub(super) sessions: BTreeMap<SessionKey, Session>,
    pub(super) last_session: u32,
    /// A command has left work for [`Machine::advance`].
    pub(super) is_dirty: bool,
    /// `Some` once the application has closed the connection.
    closing: Option<Vec<RequestId>>,
    /// What that close reports, because the close of a session has failed.
    close_error: Option<Error>,
    /// Why the machine has ended for good.
    error: Option<Error>,
    transport: Transport,
    partial_frame: Vec<u8>,
}

impl Machine {
    /// Creates a machine without a connection.
    pub fn new(config: Config) -> Machine {
        Machine {
            cx: Context::new(config),
            sessions: BTreeMap::new(),
            last_session: 0,
            is_dirty: false,
            closing: None,
            close_error: None,
            error: None,
            transport: Transport::Offline,
            partial_frame: Vec::new(),
        }
    }

    /// Starts the handshake on a new socket. The caller limits how long it may take until
    /// [`Machine::is_online`].
    ///
    /// `now_ms` is monotonic time from any origin, the same in all calls.
    pub fn connect(&mut self, login: Login, hostname: Option<String>, now_ms: u64) {
        let Config {
            id,
            client_id,
            reconnects,
            idle_timeout,
            ..
        } = &self.cx.config;
        let number = u128::from_be_bytes(*id);
        let commits = if *reconnects {
            Some(Commits {
                session: *id,
                next: self.cx.next_commit,
            })
        } else {
            None
        };
        let options = Options {
            container_id: client_id
                .clone()
                .unwrap_or_else(|| format!("packhorse-client-{:016x}", number >> 64)),
            hostname,
            login,
            limits: Limits {
                output_bytes: 16 * OUTPUT_BYTES,
                ..Limits::default()
            },
            // The engine allows twice the time that it announces.
            idle_timeout_ms: (millis(*idle_timeout) / 2).try_into().unwrap_or(0),
            incoming_window: SMALL_WINDOW,
            handshake_ms: u32::MAX,
            seed: number as u64,
            commits,
        };

        self.cx.client = Client::new(options, now_ms);
        self.cx.client.avoids_uuid = true;
        self.partial_frame.clear();
        self.transport = Transport::Opening;
    }

    /// Reports that the socket is gone. The sessions continue after the next [`Machine::connect`].
    pub fn disconnect(&mut self, cause: &Error) {
        let was_online = self.is_online();
        self.transport = Transport::Offline;
        if was_online {
            for session in self.sessions.values_mut() {
                session.on_disconnect(&mut self.cx, cause);
            }
        }
    }

    /// Ends the machine for good. Everything that is pending, and every later command, fails with
    /// `error`.
    pub fn fail(&mut self, error: &Error) {
        self.transport = Transport::Offline;
        self.error.get_or_insert_with(|| error.clone());

        for session in core::mem::take(&mut self.sessions).values_mut() {
            // An orderly `end` would tell the broker that the unsettled messages were never seen.
            session.channel = Channel::None;
            session.fail(&mut self.cx, error);
        }

        self.cx.fail_requests(error);
        self.is_dirty = true;
    }

    /// Closes all sessions and then the connection. Afterwards [`Machine::error`] is of kind
    /// [`ErrorKind::Closed`].
    pub fn close(&mut self, ticket: u64) {
        let request = self.cx.request(ticket);
        match &self.error {
            Some(error) if error.kind() != ErrorKind::Closed => {
                self.cx.finish(request, Err(error.clone()))
            }
            Some(_) => self.cx.finish(request, Ok(Reply::Done)),
            None => self.closing.get_or_insert_default().push(request),
        }

        for session in self.sessions.values_mut() {
            session.close(&mut self.cx, None);
        }
        self.is_dirty = true;
    }

    /// Fails if the application can no longer use the connection.
    pub(super) fn check(&self) -> Result<(), Error> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        if self.closing.is_some() {
            return Err(Error::closed("connection"));
        }
        Ok(())
    }

    /// Returns why the machine has ended for good, if it has.
    pub fn error(&self) -> Option<&Error> {
        self.error.as_ref()
    }

    /// Returns whether a connection is open.
    pub fn is_online(&self) -> bool {
        self.transport == Transport::Online
    }

    /// Returns whether a connection is open and has reattached the links of the previous one.
    pub fn is_restored(&self) -> bool {
        self.is_online() && self.sessions.values().all(Session::is_restored)
    }

    /// Returns the broker of the current connection, or of the last one.
    pub fn broker(&self) -> &BrokerInfo {
        &self.cx.broker
    }

    /// Returns whether a command has made a call of [`Machine::advance`] necessary.
    pub fn needs_advance(&self) -> bool {
        self.is_dirty || self.is_online() && self.cx.client.connection.needs_flush()
    }

    /// Returns false while so much output is unwritten that reading could only add to it.
    pub fn wants_read(&self) -> bool {
        self.cx.client.connection.wants_read()
    }

    /// Takes the oldest notice.
    pub fn next_notice(&mut self) -> Option<Notice> {
        self.cx.notices.pop_front()
    }

    /// Moves the bytes for the socket to the end of `out`, and returns their number.
    pub fn take_output(&mut self, out: &mut Vec<u8>) -> usize {
        let count = self.cx.client.output_len();
        for chunk in self.cx.client.output() {
            out.extend_from_slice(chunk);
        }
        self.cx.client.written(count);
        count
    }

    /// Returns when [`Machine::advance`] is due if nothing else happens.
    pub fn next_deadline(&self) -> Option<u64> {
        let sends = self
            .sessions
            .values()
            .flat_map(|session| session.producers.values())
            .filter_map(|producer| producer.deadline_ms(self.cx.now_ms));
        let consumers = self
            .sessions
            .values()
            .flat_map(|session| session.consumers.values());
        let drains = consumers
            .filter_map(|consumer| consumer.credit.repeat_ms)
            .filter(|at_ms| *at_ms > self.cx.now_ms);
        let mut heartbeat = self.cx.client.next_deadline();
        if self.transport == Transport::Offline {
            heartbeat = None;
        }
        let request = self.cx.oldest_request().map(|(_, deadline_ms)| deadline_ms);

        sends.chain(drains).chain(heartbeat).chain(request).min()
    }

    /// Applies timeouts and produces the output that is due. Call it also while there is no
    /// connection.
    ///
    /// # Errors
    /// The broker has stopped answering. Drop the socket and call [`Machine::disconnect`].
    pub fn advance(&mut self, now_ms: u64) -> Result<(), Error> {
        self.is_dirty = false;
        self.cx.set_time(now_ms);
        self.cx.may_transmit = self.cx.client.output_len() < OUTPUT_BYTES;
        self.expire_requests()?;

        let is_online = self.is_online();
        self.sessions.retain(|_, session| {
            let is_closed = session.advance(&mut self.cx, is_online);
            if is_closed && self.closing.is_some() && self.close_error.is_none() {
                self.close_error = session.close_error.take();
            }
            !is_closed
        });

        if is_online && let Err(Failure::Fault(_)) = self.cx.client.on_tick(now_ms) {
            let text = format!(
                "the broker has sent nothing for {:?}",
                self.cx.config.idle_timeout
            );
            return Err(Error::new(ErrorKind::Timeout, text));
        }

        if self.is_ready_to_close() {
            self.advance_close(now_ms);
        }

        self.cx.client.flush(now_ms);
        Ok(())
    }

    /// Returns whether the application has closed the connection, and all sessions have ended.
    fn is_ready_to_close(&self) -> bool {
        self.closing.is_some() && self.sessions.is_empty()
    }

    /// Sends `close`, and ends the machine once the broker has answered or the socket is gone.
    fn advance_close(&mut self, now_ms: u64) {
        let _ = self.cx.client.close(now_ms);
        if !self.is_online() || self.cx.client.phase() == Phase::Over {
            let result = self.close_error.take().map_or(Ok(Reply::Done), Err);
            self.cx
                .finish_all(self.closing.take().into_iter().flatten(), &result);
            self.fail(&Error::closed("connection"));
        }
    }

    /// Fails the requests whose deadline has passed. Returns an error if the broker has stopped
    /// answering.
    fn expire_requests(&mut self) -> Result<(), Error> {
        let mut result = Ok(());
        while let Some((request, deadline_ms)) = self.cx.oldest_request()
            && deadline_ms <= self.cx.now_ms
        {
            let text = format!(
                "the broker did not complete the request within {:?}",
                self.cx.config.request_timeout
            );
            let error = Error::new(ErrorKind::Timeout, text);

            if let Some(requests) = &self.closing
                && requests.contains(&request)
            {
                self.fail(&error);
            }

            let is_broker_silent = self
                .sessions
                .values_mut()
                .any(|session| session.on_timeout(&mut self.cx, request, &error));
            if is_broker_silent && self.is_online() {
                result = Err(error.clone());
            }
            self.cx.finish(request, Err(error));
        }
        result
    }

    /// Takes bytes from the socket.
    ///
    /// # Errors
    /// The connection has ended. Write the remaining output, drop the socket and call
    /// [`Machine::disconnect`].
    pub fn read(&mut self, bytes: &[u8], now_ms: u64) -> Result<(), Error> {
        let mut partial = core::mem::take(&mut self.partial_frame);
        let mut input = Input {
            partial: &mut partial,
            fresh: bytes,
        };

        self.cx.now_ms = now_ms;
        while let Some(event) = self
            .cx
            .client
            .next(&mut input, now_ms)
            .map_err(|failure| Error::failure(&failure))?
        {
            self.on_event(event)?;
        }

        self.partial_frame = partial;
        Ok(())
    }

    fn on_event(&mut self, event: Event<'_>) -> Result<(), Error> {
        match event {
            Event::Message(frame) => self.on_link(frame.token, |session, cx, link| {
                session.on_transfer(cx, link, &frame)
            }),
            Event::Outcomes { state } => self.on_outcomes(state.as_ref()),
            Event::Confirmed => self.on_confirmed(),

            Event::Attached {
                link: id,
                token,
                frame,
            } => {
                self.on_link(token, |session, cx, link| {
                    session.on_attached(cx, link, id, &frame.decode())
                });
            }
            Event::LinkLost(lost) => {
                self.on_link(lost.token, |session, cx, link| {
                    session.on_detached(cx, link, &Error::ended(&lost.reason))
                });
            }

            Event::Begun { session: id, token } => {
                if let Some(session) = self.sessions.get_mut(&SessionKey(token as u32)) {
                    session.channel = Channel::Begun(id);
                }
            }
            Event::SessionLost { token, reason, .. } => {
                if let Some(session) = self.sessions.get_mut(&SessionKey(token as u32)) {
                    session.channel = Channel::None;
                    session.has_unconfirmed_acks = false;
                    session.fail(&mut self.cx, &Error::ended(&reason));
                }
            }

            Event::Opened(frame) if !announces_failure(&frame) => {
                self.cx.broker = BrokerInfo::read(&frame);
                self.transport = Transport::Online;
            }
            Event::Closed { reason } if !self.is_ready_to_close() => {
                let error = Error::ended(&reason);
                let is_refusal = error.kind() == ErrorKind::Unauthorized;
                let kind = if is_refusal {
                    ErrorKind::Unauthorized
                } else {
                    ErrorKind::ConnectionLost
                };
                return Err(error.context(kind, "the broker closed the connection"));
            }
            _ => {}
        }

        Ok(())
    }

    /// Calls `handle` with the session and the link number that `token` stands for, if the session
    /// still exists.
    fn on_link(&mut self, token: u64, handle: impl FnOnce(&mut Session, &mut Context, u32)) {
        let key = LinkKey::from_token(token);
        if let Some(session) = self.sessions.get_mut(&key.session) {
            handle(session, &mut self.cx, key.number);
        }
    }

    fn on_outcomes(&mut self, state: Option<&DeliveryState<'_>>) {
        for index in 0..self.cx.client.outcomes().len() {
            let outcome = self.cx.client.outcomes()[index];
            self.on_link(outcome.link_token, |session, cx, link| {
                // The client leaves a transactional outcome unsettled.
                if let Channel::Begun(id) = session.channel
                    && outcome.state == Decision::Transactional
                    && !outcome.settled
                {
                    let _ = cx.engine().settle_outgoing(id, outcome.delivery_id);
                }

                if link == COORDINATOR_LINK {
                    session.on_coordinator_answer(cx, outcome.token, state);
                } else if let Some(producer) = session.producers.get_mut(&link) {
                    producer.on_outcome(cx, outcome.token, send_result(state));
                }
            });
        }
    }

    fn on_confirmed(&mut self) {
        for index in 0..self.cx.client.outcomes().len() {
            let outcome = self.cx.client.outcomes()[index];
            self.on_link(outcome.link_token, |session, cx, link| {
                if let Some(consumer) = session.consumers.get_mut(&link) {
                    consumer.unsettled.on_confirmed(cx, outcome.delivery_id);
                }
            });
        }
    }
}

/// Returns whether the broker's `open` says that a `close` with the reason follows.
fn announces_failure(open: &OpenFrame<'_>) -> bool {
    let properties = open.decode().properties.unwrap_or_default();
    properties
        .get("amqp:connection-establishment-failed")
        .is_some()
}
