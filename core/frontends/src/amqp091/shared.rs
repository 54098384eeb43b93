//! What all channels of a connection use: its session, its output, and the progress of the running
//! frame.

use super::{ACCESS_REFUSED, RESOURCE_ERROR, Stop, refuse};
use packhorse_amqp091::{Frame, Method};
use packhorse_content::amqp091::Buffers;
use packhorse_engine::error::{Error, Throttle};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Census, CloseReason, Declaration, LinkRef, Receipt};
use packhorse_model::{FullName, Host, QueueName, host_prefix};
use packhorse_session::links::{Broker, LinkSpec};
use packhorse_session::session::{Link, Output, Session};
use std::collections::VecDeque;

/// The frame size that the broker proposes, as RabbitMQ does.
pub(super) const MAX_FRAME_BYTES: usize = 128 << 10;

/// What holds back the connection's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    Login,
    Open(LinkRef),
    /// So many answers to barriers and declarations.
    Answers(u32),
    /// A message of this channel has not reached its queue.
    Backlog(u16),
    Transaction(u16),
    /// A large message of this channel is on its way back.
    Return(u16),
    /// The end of the large message that is being sent.
    Streaming,
    /// A later turn, because this one has made enough copies.
    NextTurn,
}

pub(crate) struct Shared {
    pub(crate) session: Session,
    pub(crate) output: Output,
    pub(super) frame_bytes: usize,
    pub(super) wait: Option<Wait>,
    /// The results of waits, for the next run of the frame.
    pub(super) opened: Option<Link>,
    pub(super) census: Option<Census>,
    pub(super) failure: Option<Stop>,
    /// Queues may not have seen all of the client's messages and acknowledgements.
    pub(super) is_dirty: bool,
    /// The link whose large message is being sent, and those that wait for the output.
    pub(super) streaming: Option<LinkRef>,
    pub(super) turns: VecDeque<LinkRef>,
    pub(super) has_exclusive_queues: bool,
    has_entered: bool,
    /// The monotonic time at which the first consumer with a timeout is examined.
    pub(super) timeouts_ms: Option<u64>,
    /// The bytes of replies that were added to a full output, and those of the copies that this
    /// turn has published.
    pub(super) excess_bytes: usize,
    pub(super) copied_bytes: usize,
    pub(super) wants_cancel: bool,
    /// The channels and tags of the consumers whose queues have ended during the wait.
    pub(super) cancelled: Vec<(u16, Box<str>)>,
    pub(super) buffers: Buffers,
    pub(super) open_links: usize,
    last_link: u32,
    logged: Throttle,
}

impl Shared {
    pub(super) fn new(session: Session, output: Output) -> Shared {
        Shared {
            session,
            output,
            frame_bytes: MAX_FRAME_BYTES,
            wait: None,
            opened: None,
            census: None,
            failure: None,
            is_dirty: false,
            streaming: None,
            turns: VecDeque::new(),
            has_exclusive_queues: false,
            has_entered: false,
            timeouts_ms: None,
            excess_bytes: 0,
            copied_bytes: 0,
            wants_cancel: false,
            cancelled: Vec::new(),
            buffers: Buffers::default(),
            open_links: 0,
            last_link: 0,
            logged: Throttle::default(),
        }
    }

    pub(super) fn write(&mut self, channel: u16, method: Method<'_>) {
        self.excess_bytes += Frame::Method(method).encode(channel, self.output.next_frame());
    }

    pub(super) fn retry_after<T>(&mut self, wait: Wait) -> Result<T, Stop> {
        self.wait = Some(wait);
        Err(Stop::Again)
    }

    fn send_declaration(&self, broker: &mut Broker<'_>, request: Declaration) {
        let peer = &self.session.peer;
        broker.declare(peer.origin, &peer.user, request);
    }

    /// Waits until what the client has sent so far is durable, and so visible to what it asks next.
    pub(super) fn synchronize(&mut self, broker: &mut Broker<'_>) -> Result<(), Stop> {
        if !std::mem::take(&mut self.is_dirty) {
            return Ok(());
        }
        let answers = broker.barrier(Receipt {
            link: self.session.peer.origin,
            tag: 0,
        });
        self.retry_after(Wait::Answers(answers))
    }

    /// Sends the running frame's declaration, and returns its result when the frame runs again.
    pub(super) fn declare(
        &mut self,
        broker: &mut Broker<'_>,
        request: Declaration,
    ) -> Result<Census, Stop> {
        if let Some(census) = self.census {
            return Ok(census);
        }

        self.synchronize(broker)?;
        self.send_declaration(broker, request);
        self.retry_after(Wait::Answers(1))
    }

    pub(super) fn enter_host(&mut self, broker: &mut Broker<'_>, host: &str) -> Result<(), Stop> {
        self.session.peer.host_prefix = host_prefix(host).into();
        self.has_entered = true;
        self.declare(broker, Declaration::Enter(host_prefix(host)))
            .map(drop)
    }

    pub(super) fn leave_host(&mut self, broker: &mut Broker<'_>) {
        if std::mem::take(&mut self.has_entered) {
            let request = Declaration::Leave(self.session.peer.host_prefix.to_string());
            self.send_declaration(broker, request);
        }
    }

    /// Returns the full name for one that the client uses. As in RabbitMQ, line ends are no part of
    /// it.
    pub(super) fn qualify(&self, name: &str) -> Result<String, Stop> {
        let prefix = &*self.session.peer.host_prefix;
        let full = Host::of(prefix).qualify(&name.replace(['\r', '\n'], ""));
        if !FullName::parse(&full).is_in(prefix) {
            let text = format!(
                "the name '{}' belongs to another virtual host",
                full.escape_debug()
            );
            return refuse(ACCESS_REFUSED, text);
        }
        Ok(full)
    }

    /// Deletes the connection's exclusive queues. Returns how many answers follow.
    pub(super) fn release_queues(&mut self, broker: &mut Broker<'_>) -> u32 {
        if std::mem::take(&mut self.has_exclusive_queues) {
            self.send_declaration(broker, Declaration::Release);
            1
        } else {
            0
        }
    }

    /// Returns a new address for the broker's answers to a channel.
    pub(super) fn draw_link(&mut self, channel: u16) -> Result<LinkRef, Stop> {
        let Some(generation) = self.last_link.checked_add(1) else {
            return refuse(
                RESOURCE_ERROR,
                "the connection has used up its link numbers; connect again",
            );
        };
        self.last_link = generation;
        Ok(LinkRef {
            link: channel.into(),
            generation,
            ..self.session.peer.origin
        })
    }

    fn check_link_limit(&self, broker: &Broker<'_>) -> Result<(), Stop> {
        let limit = broker.env().config.max_links;
        if self.open_links > limit as usize {
            let what = "consumers and publishing channels";
            let text = format!("a connection may have {limit} {what} (limits.max_links)");
            return refuse(RESOURCE_ERROR, text);
        }
        Ok(())
    }

    /// Begins to open a link. The frame finds it in [`Shared::opened`] when it runs again.
    pub(super) fn begin_open<T>(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        queue: Option<&QueueName>,
        spec: LinkSpec,
    ) -> Result<T, Stop> {
        self.opened = Some(Link::Opening(link));
        self.open_links += 1;
        self.check_link_limit(broker)?;
        let address = queue.map(|name| format!("queue://{name}"));
        self.session
            .peer
            .open_link(broker, link, address.as_deref(), None, spec)?;
        self.retry_after(Wait::Open(link))
    }

    pub(super) fn end_link(&mut self, broker: &mut Broker<'_>, link: Link, reason: CloseReason) {
        self.is_dirty = true;
        self.open_links -= 1;
        // The link layer takes over the backlog of a lost producer.
        let reason = if let Link::Producer(_) = link {
            CloseReason::Lost
        } else {
            reason
        };
        self.session.close_link(broker, link, reason);
    }

    /// Tells the client that a consumer has ended. If the client is deleting the queue, it expects
    /// the reply first.
    pub(super) fn notify_cancel(&mut self, channel: u16, tag: Box<str>) {
        if let Some(Wait::Answers(_)) = self.wait {
            self.cancelled.push((channel, tag))
        } else {
            let method = Method::Cancel {
                consumer: &tag,
                no_wait: true,
            };
            self.write(channel, method)
        }
    }

    /// Drops the results that the frame has not taken.
    #[inline]
    pub(super) fn finish_frame(&mut self, broker: &mut Broker<'_>) {
        self.census = None;
        while let Some((channel, tag)) = self.cancelled.pop() {
            let method = Method::Cancel {
                consumer: &tag,
                no_wait: true,
            };
            self.write(channel, method);
        }
        if let Some(link) = self.opened.take() {
            self.end_link(broker, link, CloseReason::Clean);
        }
    }

    #[cold]
    pub(super) fn warn(&mut self, broker: &mut Broker<'_>, error: &Error) {
        let peer = &self.session.peer;
        if self.logged.admit(error.kind, broker.env().mono_ms) {
            let text = format!(
                "an AMQP 0-9-1 method from {} failed: {}",
                peer.address, error.text
            );
            broker.log(Level::Warn, peer.origin.connection, text);
        }
    }
}
