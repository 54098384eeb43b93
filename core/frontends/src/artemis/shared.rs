//! What all channels of a connection use: its session, its output, and the wait of the running
//! packet.

use super::{Stop, exception_type, refuse};
use packhorse_artemis::Packet;
use packhorse_content::artemis::Buffers;
use packhorse_engine::error::{Error, ErrorKind, Throttle};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{CloseReason, LinkRef};
use packhorse_session::links::{Broker, LinkSpec, Spool};
use packhorse_session::session::{Link, Output, Session};
use std::collections::VecDeque;

/// What holds back the connection's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    Login,
    ClientId,
    Open(LinkRef),
    /// A named temporary queue is being created or deleted.
    Declaration,
    /// A message has not reached its queue.
    Backlog,
    Transaction,
    /// This number of queues has yet to confirm that deliveries have stopped.
    Halts(usize),
    /// The end of a large message that the client has acknowledged already.
    Streaming,
    /// The packet runs again at this monotonic time.
    Until(u64),
}

pub(crate) struct Shared {
    pub(crate) session: Session,
    pub(crate) output: Output,
    pub(super) wait: Option<Wait>,
    /// The link that the waiting packet has requested. The packet takes it when it runs again.
    pub(super) opened: Option<Link>,
    /// The waiting packet's [`Wait::Declaration`] has succeeded.
    pub(super) is_declared: bool,
    /// The error with which the waiting packet's request has failed.
    pub(super) failure: Option<Stop>,
    /// Why the connection must close once the running packet is answered.
    pub(super) close_reason: Option<&'static str>,
    /// The client continues after a lost connection.
    pub(super) has_reconnected: bool,
    /// The client is the JMS client, which says so on its first session.
    pub(super) is_jms: bool,
    /// The client is the resource adapter, which says so on the session of a message-driven bean.
    pub(super) is_resource_adapter: bool,
    /// The channels and ids of the consumers that wait for space in the output.
    pub(super) turns: VecDeque<(u32, i64)>,
    /// The number of the latest delivery. It starts at random, so that an acknowledgement from
    /// before a reconnect matches none.
    pub(super) last_delivery: i64,
    /// The bytes of responses that were added to a full output.
    pub(super) excess_bytes: usize,
    pub(super) buffers: Buffers,
    /// Holds a converted message or body.
    pub(super) content: Vec<u8>,
    /// The body of the running `Send` packet, if that is too large to be in the packet.
    pub(super) split_body: Spool,
    pub(super) open_links: usize,
    last_link: u32,
    logged: Throttle,
}

pub(super) fn exception(code: i32, error: &Error, correlation: i64) -> Packet<'static> {
    Packet::Exception {
        code,
        text: Some(error.text.clone()),
        correlation,
    }
}

pub(super) fn refusal(error: &Error) -> impl FnOnce(i64) -> Packet<'static> {
    move |correlation| exception(exception_type(error), error, correlation)
}

impl Shared {
    pub(super) fn new(session: Session, output: Output, seed: u64) -> Shared {
        Shared {
            session,
            output,
            wait: None,
            opened: None,
            is_declared: false,
            failure: None,
            close_reason: None,
            has_reconnected: false,
            is_jms: false,
            is_resource_adapter: false,
            turns: VecDeque::new(),
            last_delivery: (seed >> 2).cast_signed(),
            excess_bytes: 0,
            buffers: Buffers::default(),
            content: Vec::new(),
            split_body: Spool::default(),
            open_links: 0,
            last_link: 0,
            logged: Throttle::default(),
        }
    }

    /// Writes a packet other than a delivery.
    pub(super) fn write(&mut self, channel: impl Into<i64>, packet: &Packet<'_>) {
        self.excess_bytes += packet.encode(channel.into(), self.output.next_frame());
    }

    /// Stops the running packet, which runs again from the start when `wait` has ended.
    pub(super) fn retry_after<T>(&mut self, wait: Wait) -> Result<T, Stop> {
        self.wait = Some(wait);
        Err(Stop::Again)
    }

    /// Returns a new address for the broker's answers to a channel.
    pub(super) fn next_link(&mut self, channel: u32) -> Result<LinkRef, Stop> {
        let Some(generation) = self.last_link.checked_add(1) else {
            return refuse(
                ErrorKind::Limit,
                "the connection has used up its link numbers; connect again",
            );
        };
        self.last_link = generation;
        Ok(LinkRef {
            link: channel,
            generation,
            ..self.session.peer.origin
        })
    }

    /// Begins to open a link, and suspends the current packet. The packet finds the link in
    /// [`Shared::opened`] when it runs again.
    ///
    /// Always returns a [`Stop`]. `T` only lets the caller return the result as its own.
    pub(super) fn begin_open<T>(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        address: Option<&str>,
        client_id: Option<String>,
        spec: LinkSpec,
    ) -> Result<T, Stop> {
        // If the packet is refused below, `drop_opened` undoes both of these changes.
        self.open_links += 1;
        self.opened = Some(Link::Opening(link));
        let limit = broker.env().config.max_links;
        let peer = &self.session.peer;
        if self.open_links > limit as usize {
            let what = "consumers, sending sessions and temporary destinations";
            let text = format!("a connection may have {limit} {what} (limits.max_links)");
            return refuse(ErrorKind::Limit, text);
        }

        peer.open_link(broker, link, address, client_id, spec)?;
        self.retry_after(Wait::Open(link))
    }

    pub(super) fn end_link(&mut self, broker: &mut Broker<'_>, link: Link, reason: CloseReason) {
        self.open_links -= 1;
        // A producer always closes as `Lost`, because the link layer then publishes the messages
        // that still wait in its backlog.
        let reason = if let Link::Producer(_) = link {
            CloseReason::Lost
        } else {
            reason
        };
        self.session.close_link(broker, link, reason);
    }

    /// Returns whether the packet is running again, with the link that it has requested.
    pub(super) fn has_opened_link(&self) -> bool {
        self.opened.is_some()
    }

    /// Closes the link that the running packet has opened and not taken.
    pub(super) fn drop_opened(&mut self, broker: &mut Broker<'_>) {
        if let Some(link) = self.opened.take() {
            self.end_link(broker, link, CloseReason::Clean);
        }
    }

    #[cold]
    pub(super) fn warn(&mut self, broker: &mut Broker<'_>, error: &Error) {
        let peer = &self.session.peer;
        if self.logged.admit(error.kind, broker.env().mono_ms) {
            let text = format!("a Core packet from {} failed: {}", peer.address, error.text);
            broker.log(Level::Warn, peer.origin.connection, text);
        }
    }

    /// Logs a packet that is accepted, but may not do what the client expects.
    pub(super) fn caution(&mut self, broker: &mut Broker<'_>, what: &str) {
        let peer = &self.session.peer;
        if self
            .logged
            .admit(ErrorKind::NotImplemented, broker.env().mono_ms)
        {
            let text = format!("a Core packet from {} {what}", peer.address);
            broker.log(Level::Warn, peer.origin.connection, text);
        }
    }
}
