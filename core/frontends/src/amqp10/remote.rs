//! A connection whose peer is another broker, from the login to the report of its end.

use super::Connection;
use super::dial::Dialing;
use super::errors::{Refused, describe};
use super::plain::Plain;
use super::tunnel::Tunnel;
use packhorse_amqp10::codec;
use packhorse_amqp10::engine::Event;
use packhorse_engine::command::Stall;
use packhorse_engine::mail::{CloseReason, Opened, PeerEvent, SessionRef};
use packhorse_session::links::{Broker, PeerReport};
use packhorse_session::session::{Peer, PeerLogin};

/// The condition of a `close` whose description is the code of a [`Stall`], a colon and its text.
const PEER_CLOSED: &str = "packhorse:peer-closed";

#[derive(Default)]
pub(super) struct Remote {
    pub(super) dialing: Option<Dialing>,
    pub(super) login: PeerLogin,
    pub(super) tunnel: Option<Tunnel>,
    pub(super) plain: Option<Plain>,
    /// The first reason for the end of the connection.
    failure: Option<Stall>,
    /// Whether the end of the connection has been reported to the registry.
    reported: bool,
}

/// Returns the name under which the broker knows the connection to a peer.
pub(super) fn session_of(peer: &Peer) -> SessionRef {
    SessionRef {
        connection: peer.origin.connection,
        shard: peer.origin.shard,
    }
}

impl Remote {
    /// Tells the registry about a connection that has its tunnel or its plain bridge.
    pub(super) fn report_opened(&self, broker: &mut Broker<'_>, peer: &Peer) {
        let opened = Opened {
            session: session_of(peer),
            dial: self.dialing.as_ref().map(|dialing| dialing.token),
            principal: peer.user.clone(),
            address: peer.address.clone(),
            member: self.login.member,
            plain: self.plain.as_ref().map(|_| peer.client_id.clone()),
        };
        broker.report_peer(opened.session, PeerReport::Opened(Box::new(opened)));
    }

    /// Passes on what the tunnel has received in one input.
    pub(super) fn report_received(&mut self, broker: &mut Broker<'_>, peer: &Peer) {
        if !self.reported
            && let Some(tunnel) = &mut self.tunnel
            && let Some(bytes) = tunnel.take_received(broker.env().mono_ms)
        {
            broker.report_peer(session_of(peer), PeerReport::Received(bytes));
        }
    }

    /// Returns whether the registry knows the connection. At a shutdown, the registry closes such a
    /// connection after its lanes.
    pub(super) fn is_registered(&self) -> bool {
        self.tunnel.is_some() || self.plain.is_some()
    }

    pub(super) fn has_unsent_frames(&self) -> bool {
        self.tunnel.as_ref().is_some_and(Tunnel::has_unsent)
    }
}

impl Connection {
    /// Handles an engine event on a connection to another broker. Returns false if the event must
    /// also be handled like that of a client.
    #[inline(never)]
    pub(super) fn intercept(&mut self, broker: &mut Broker<'_>, event: &Event<'_>) -> bool {
        let Some(remote) = self.remote.as_deref_mut() else {
            return false;
        };

        let result = match (event, &mut remote.tunnel) {
            (Event::Closed { error, .. }, _) => {
                self.note_failure(|| closed_by_peer(error.as_ref()));
                self.close_links(broker, None, CloseReason::Lost);
                let _ = self.engine.close(None, broker.env().mono_ms);
                Ok(())
            }
            _ if remote.failure.is_some() => Ok(()),
            (_, Some(tunnel)) => tunnel.on_engine_event(&mut self.engine, event),
            _ if remote.plain.is_some() => return self.on_plain_event(broker, event),
            _ if remote.dialing.is_some() => {
                remote.on_dial_event(broker, &mut self.engine, &mut self.session.peer, event)
            }
            _ => return false,
        };
        if let Err(why) = result {
            self.hang_up(broker, why);
        }
        true
    }

    #[inline(never)]
    pub(super) fn on_peer_event(&mut self, broker: &mut Broker<'_>, event: PeerEvent) {
        let Some(Remote {
            tunnel,
            plain,
            failure: None,
            ..
        }) = self.remote.as_deref_mut()
        else {
            return;
        };

        match (event, tunnel, plain) {
            (PeerEvent::Send(frames), Some(tunnel), _) => tunnel.push(frames),
            (PeerEvent::Ready, Some(tunnel), _) => tunnel.push_ready(broker.env().mono_ms),
            (
                PeerEvent::Window {
                    queue,
                    name,
                    role,
                    window,
                },
                _,
                Some(plain),
            ) => plain.set_window((queue, role), name, window),
            (PeerEvent::Close(why), _, Some(plain)) => {
                plain.close_when_settled(*why, broker.env().mono_ms)
            }
            (PeerEvent::Close(why), tunnel, None) => {
                if let Some(tunnel) = tunnel {
                    tunnel.write(&mut self.engine, broker);
                }
                self.hang_up(broker, *why);
            }
            _ => {}
        }
    }

    pub(super) fn note_failure(&mut self, why: impl FnOnce() -> Stall) {
        if let Some(remote) = &mut self.remote {
            remote.failure.get_or_insert_with(why);
        }
    }

    fn hang_up(&mut self, broker: &mut Broker<'_>, why: Stall) {
        let error = Refused::new(PEER_CLOSED, format!("{}: {}", why.code, why.text));
        self.note_failure(|| why);
        if self.plain().is_some() {
            self.close_links(broker, None, CloseReason::Lost);
            let _ = self.engine.close(None, broker.env().mono_ms);
        } else {
            self.close_with(broker, CloseReason::Lost, &error);
        }
    }

    /// Sends what is due, or reports the end. Returns when it needs another turn, in monotonic
    /// milliseconds.
    pub(super) fn end_remote_turn(&mut self, broker: &mut Broker<'_>) -> Option<u64> {
        let remote = self.remote.as_deref_mut()?;
        if self.closed || self.engine.wants_close() {
            remote
                .failure
                .get_or_insert_with(|| lost("the connection was closed"));
        }

        if remote.failure.is_none() {
            let result = match &mut remote.tunnel {
                Some(tunnel) => tunnel
                    .end_turn(&mut self.engine, broker, remote.login.member)
                    .map(Some),
                None => self.end_plain_turn(broker),
            };
            match result {
                Ok(deadline_ms) => return deadline_ms,
                Err(why) => self.hang_up(broker, why),
            }
        }

        let remote = self.remote.as_mut()?;
        if !remote.reported {
            remote.reported = true;
            let dial = remote.dialing.as_ref().map(|dialing| dialing.token);
            let why = Box::new(remote.failure.clone()?);
            broker.report_peer(
                session_of(&self.session.peer),
                PeerReport::Closed { dial, why },
            );
        }
        None
    }
}

pub(super) fn lost(text: impl Into<String>) -> Stall {
    Stall::new("connection-lost", text)
}

fn closed_by_peer(error: Option<&codec::Error<'_>>) -> Stall {
    let Some(error) = error else {
        return lost("the peer closed the connection");
    };
    if error.condition == PEER_CLOSED
        && let Some(description) = error.description
        && let Some((code, text)) = description.split_once(": ")
    {
        return Stall::by_peer(code, text);
    }

    let code = match error.condition {
        "amqp:unauthorized-access" => "login-refused",
        _ => "",
    };
    Stall::by_peer(code, &describe(error))
}
