//! AMQP 1.0, through the engine of the Rust client. The connection has one session at a time.

use super::{Connection, Delivery, Event, Receiver, unknown_link};
use crate::client::{Branch, Lost, Said};
use crate::message::{DUPLICATE_ID, Outgoing};
use packhorse_client_core::codec::{
    self, Attach, DeliveryState, Disposition, FrameHeader, FrameKind, Map, Outcome, Properties,
    ReceiverSettleMode, Role, Source, Symbols, Target, TerminusDurability, TransactionalState,
    ValueWriter,
};
use packhorse_client_core::message::Section;
use packhorse_client_core::transaction::{Request, Response};
use packhorse_client_core::{
    Body, BodySection, Client, ControllerOptions, Decision, Draft, Event as Frame, Input, Joiner,
    Limits, LinkId, MessageView, Misuse, Numbering, Options, Piece, Reason, SenderOptions,
    SenderSettleMode, SessionId, TransferEvent, Verdict, broker_id, response,
};
use std::collections::{BTreeMap, VecDeque};

struct Link {
    id: LinkId,
    is_coordinator: bool,
    confirms: bool,
    joiner: Joiner,
    /// A message that exceeds the session window, and how many of its bytes have been sent.
    partial: Option<(Vec<u8>, usize)>,
}

/// An AMQP connection.
pub struct Amqp {
    client: Client,
    session: Option<SessionId>,
    /// The start of an incomplete frame.
    input: Vec<u8>,
    links: BTreeMap<u64, Link>,
    events: VecDeque<Event>,
    encoded: Vec<u8>,
    /// Bytes that the engine would never send. They follow its output.
    pub(crate) raw: Vec<u8>,
}

fn misuse(misuse: Misuse) -> Lost {
    misuse.to_string()
}

fn error(reason: &Reason<'_>) -> Option<String> {
    (!matches!(reason, Reason::None)).then(|| reason.to_string())
}

impl Amqp {
    /// Starts the login.
    pub fn new(options: Options, now_ms: u64) -> Amqp {
        let (input, links, events, encoded, raw) = Default::default();
        Amqp {
            client: Client::new(options, now_ms),
            session: None,
            input,
            links,
            events,
            encoded,
            raw,
        }
    }

    pub(crate) fn begin_session(&mut self) -> Result<(), Lost> {
        self.session = Some(self.client.begin(0).map_err(misuse)?);
        Ok(())
    }

    pub(crate) fn end_session(&mut self) -> Result<(), Lost> {
        self.session
            .take()
            .map_or(Ok(()), |session| self.client.end(session).map_err(misuse))
    }

    /// Bypasses the engine to settle a delivery of the first session, even one that is settled or never existed.
    pub fn claim(&mut self, delivery: u32, outcome: Outcome<'_>, tx: Option<&[u8]>, settled: bool) {
        let state = match (tx, outcome) {
            (Some(txn_id), _) => DeliveryState::Transactional(TransactionalState {
                txn_id,
                outcome: Some(outcome),
            }),
            (None, Outcome::Accepted) => DeliveryState::Accepted,
            (None, _) => DeliveryState::Released,
        };

        let role = Role::Receiver;
        let last = Some(delivery);
        let state = Some(state);
        let claim = Disposition {
            role,
            first: delivery,
            last,
            settled,
            state,
            batchable: false,
        };
        FrameHeader::encode(&mut self.raw, FrameKind::Amqp, 0, |out| claim.encode(out));
    }

    /// Opens a link with exactly this frame.
    pub(crate) fn attach(&mut self, link: u64, attach: &Attach<'_>) -> Result<(), Lost> {
        self.open(link, |client, session| client.attach(session, attach, link))
            .map(drop)
    }

    /// Opens a sender without an address.
    pub(crate) fn open_relay(&mut self, link: u64) -> Result<(), Lost> {
        let options = SenderOptions {
            name: "relay",
            address: None,
            settle: SenderSettleMode::Unsettled,
            token: link,
        };
        self.open(link, |client, session| client.sender(session, &options))
            .map(drop)
    }

    /// Sends bytes as one message, whatever they are. Returns false if they do not fit now.
    pub(crate) fn send_bytes(
        &mut self,
        link: u64,
        sequence: u64,
        bytes: &[u8],
        tx: Option<&[u8]>,
    ) -> Result<bool, Lost> {
        let id = self.id(link)?;
        let pieces = [Piece::Copy(bytes)];
        if !self.client.sendable(id) || !self.client.fits(id, bytes.len()) {
            return Ok(false);
        }
        match tx {
            Some(tx) => self.client.send_in(tx, id, sequence, false, &pieces),
            None => self.client.send(id, sequence, false, &pieces),
        }
        .map(|_| true)
        .map_err(misuse)
    }

    fn open(
        &mut self,
        link: u64,
        attach: impl FnOnce(&mut Client, SessionId) -> Result<LinkId, Misuse>,
    ) -> Result<&mut Link, Lost> {
        let id =
            attach(&mut self.client, self.session.ok_or("there is no session")?).map_err(misuse)?;
        let state = Link {
            id,
            is_coordinator: false,
            confirms: false,
            joiner: Joiner::default(),
            partial: None,
        };
        Ok(self.links.entry(link).insert_entry(state).into_mut())
    }

    fn id(&self, link: u64) -> Result<LinkId, Lost> {
        self.links
            .get(&link)
            .map(|state| state.id)
            .ok_or_else(|| unknown_link(link))
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), String> {
        let event = match frame {
            Frame::Opened(open) => {
                self.begin_session()?;
                Event::Opened {
                    broker: broker_id(&open),
                }
            }
            Frame::Attached { token, frame, .. } => {
                let source = frame.decode().source.filter(|source| source.dynamic);
                Event::Attached {
                    link: token,
                    temporary: source.and_then(|source| source.address).map(String::from),
                }
            }
            Frame::Message(transfer) => self.on_transfer(&transfer)?,
            Frame::Drained { token, .. } => Event::Drained { link: token },
            Frame::Outcomes { state } => {
                self.on_outcomes(state.as_ref());
                return Ok(());
            }
            Frame::Confirmed => {
                let outcomes = self.client.outcomes().iter();
                self.events.extend(outcomes.map(|outcome| Event::Confirmed {
                    link: outcome.link_token,
                    delivery: outcome.delivery_id,
                }));
                return Ok(());
            }
            Frame::LinkLost(lost) => Event::LinkEnded {
                link: lost.token,
                error: error(&lost.reason),
            },
            Frame::SessionLost { reason, .. } => Event::SessionEnded {
                error: error(&reason),
            },
            Frame::Closed { reason } => Event::Closed {
                error: error(&reason),
            },
            _ => return Ok(()),
        };
        self.events.push_back(event);
        Ok(())
    }

    fn on_transfer(&mut self, transfer: &TransferEvent<'_>) -> Result<Event, String> {
        let link = transfer.token;
        let state = self
            .links
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;
        let Some(bytes) = state.joiner.push(transfer) else {
            return Ok(Event::Arriving { link });
        };

        let view = MessageView::parse(bytes, &Limits::default()).ok();
        let body = match view.as_ref().and_then(|view| view.body().next()) {
            Some(BodySection::Data(body)) => {
                let start = body.as_ptr().addr() - bytes.as_ptr().addr();
                start..start + body.len()
            }
            _ => 0..0,
        };
        Ok(Event::Delivered(Delivery {
            link,
            number: transfer.delivery_id,
            settled: transfer.settled,
            count: view
                .and_then(|view| view.header().delivery_count)
                .unwrap_or(0),
            bytes: bytes.into(),
            amqp_body: Some(body),
        }))
    }

    fn on_outcomes(&mut self, state: Option<&DeliveryState<'_>>) {
        for outcome in self
            .client
            .outcomes()
            .iter()
            .filter(|outcome| !outcome.repeated)
        {
            let link = outcome.link_token;
            if self
                .links
                .get(&link)
                .is_some_and(|state| state.is_coordinator)
            {
                self.events.push_back(Event::Answer {
                    link,
                    said: read_answer(state),
                });
                continue;
            }

            let (decision, reason) = match state {
                Some(DeliveryState::Transactional(state))
                    if state.outcome == Some(Outcome::Accepted) =>
                {
                    (Decision::Transactional, "")
                }
                Some(DeliveryState::Transactional(state))
                    if let Some(Outcome::Rejected(rejected)) = state.outcome =>
                {
                    (
                        Decision::Rejected,
                        rejected.error.map_or("", |error| error.condition),
                    )
                }
                Some(DeliveryState::Transactional(_)) => {
                    (Decision::Rejected, "not taken into the transaction")
                }
                Some(DeliveryState::Rejected(rejected)) => (
                    outcome.state,
                    rejected.error.map_or("", |error| error.condition),
                ),
                _ => (outcome.state, ""),
            };

            self.events.push_back(Event::Outcome {
                link,
                sequence: outcome.token,
                decision,
                reason: reason.into(),
            });
        }
    }
}

fn read_answer(state: Option<&DeliveryState<'_>>) -> Said {
    match response(state) {
        Response::Declared(id) => Said::Declared(id.to_vec()),
        Response::Accepted => Said::Done,
        Response::Rejected(error) => {
            Said::Refused(error.map_or("", |error| error.condition).to_owned())
        }
        Response::Result(result) => {
            let xids = result.xids(&Limits::default()).unwrap_or_default();
            let branches = xids
                .iter()
                .map(|xid| Branch::of(xid.format_id, xid.global_id, xid.branch_qualifier));
            Said::Code(result.code, branches.collect(), result.more)
        }
        Response::Status(outcome) => Said::Became(outcome),
        Response::Other => Said::Refused("an unknown outcome".into()),
    }
}

fn encode(message: &Outgoing<'_>, out: &mut Vec<u8>) {
    let Outgoing {
        shape,
        labels,
        times,
        ..
    } = *message;
    let name = if message.has_duplicate_id {
        message.id.to_string()
    } else {
        String::new()
    };

    let duplicate_id = [(DUPLICATE_ID, name.as_str())];
    out.clear();
    Draft {
        durable: Some(shape.persistent),
        priority: (shape.priority != 4).then_some(shape.priority),
        ttl_ms: (times.ttl_ms > 0).then_some(times.ttl_ms),
        properties: Properties {
            subject: labels.color,
            group_id: labels.group,
            group_sequence: labels.closes_group.then_some(u32::MAX),
            ..Properties::default()
        },
        application: if message.has_duplicate_id {
            &duplicate_id
        } else {
            &[]
        },
        body: Body::Data(message.body),
    }
    .encode(out);

    if times.delay_ms > 0 {
        insert_delay(times.delay_ms.into(), out);
    }
}

/// Inserts the annotation that delays a delivery into an encoded message.
fn insert_delay(delay_ms: i64, message: &mut Vec<u8>) {
    let mut section = Vec::new();
    codec::put_descriptor(&mut section, Section::MessageAnnotations.code().into());
    ValueWriter::map(&mut section, |map| {
        codec::put_symbol(map.next(), "x-opt-delivery-delay");
        codec::put_long(map.next(), delay_ms);
    });

    let view = MessageView::parse(message, &Limits::default()).expect("it was just encoded");
    let at = view.layout().bare_start();
    message.splice(at..at, section);
}

/// Encodes the filter set of a source. It is empty without a selector.
fn encode_filter(selector: Option<&str>) -> Vec<u8> {
    let mut filter = Vec::new();
    if let Some(selector) = selector {
        ValueWriter::map(&mut filter, |map| {
            codec::put_symbol(map.next(), "selector");
            let value = map.next();
            codec::put_symbolic_descriptor(value, "apache.org:selector-filter:string");
            codec::put_string(value, selector);
        });
    }
    filter
}

/// Returns a receiver's address, followed by the consumer options that differ from the defaults.
fn address_with_options(receiver: &Receiver<'_>) -> String {
    let Receiver {
        address,
        priority,
        exclusive,
        ..
    } = *receiver;
    if priority > 0 || exclusive {
        format!("{address}?consumer-priority={priority}&exclusive={exclusive}")
    } else {
        address.to_owned()
    }
}

impl Connection for Amqp {
    fn next(&mut self, fresh: &mut &[u8], now_ms: u64) -> Result<Option<Event>, String> {
        if self.events.is_empty() {
            let mut partial = std::mem::take(&mut self.input);
            let mut input = Input {
                partial: &mut partial,
                fresh,
            };

            while self.events.is_empty()
                && let Some(frame) = self
                    .client
                    .next(&mut input, now_ms)
                    .map_err(|failure| failure.to_string())?
            {
                self.on_frame(frame)?;
            }

            *fresh = &fresh[fresh.len() - input.fresh.len()..];
            self.input = partial;
        }
        Ok(self.events.pop_front())
    }

    fn is_open(&self) -> bool {
        self.session.is_some()
    }

    fn open_sender(
        &mut self,
        link: u64,
        address: &str,
        numbering: Option<&Numbering>,
    ) -> Result<(), Lost> {
        let name = format!("out-{link}");
        let options = SenderOptions {
            name: &name,
            address: Some(address),
            settle: SenderSettleMode::Mixed,
            token: link,
        };
        let attach = |client: &mut Client, session| match numbering {
            Some(numbering) => client.numbered_sender(session, &options, numbering),
            None => client.sender(session, &options),
        };
        self.open(link, attach).map(drop)
    }

    fn can_send(&self, link: u64) -> bool {
        self.id(link).is_ok_and(|id| self.client.sendable(id))
    }

    fn send(&mut self, link: u64, message: &Outgoing<'_>) -> Result<bool, Lost> {
        encode(message, &mut self.encoded);
        let id = self.id(link)?;
        let sequence = message.id.sequence;
        let settled = message.shape.settled;
        let client = &mut self.client;
        let pieces = [Piece::Copy(&self.encoded)];

        // A message that does not fit into one frame is only begun here, and `resume` sends its parts.
        let fits = client.fits(id, self.encoded.len());
        let sent = match (message.tx, message.numbering) {
            (None, Some(numbering)) if fits => client
                .send_numbered(id, sequence, numbering, sequence, &pieces)
                .map(drop),
            (None, Some(numbering)) => client.begin_numbered(id, sequence, numbering, sequence),
            (None, None) if fits => client.send(id, sequence, settled, &pieces).map(drop),
            (None, None) => client.begin_message(id, sequence, settled),
            (Some(tx), _) if fits => client.send_in(tx, id, sequence, settled, &pieces).map(drop),
            (Some(tx), _) => client.begin_message_in(tx, id, sequence, settled),
        };
        sent.map_err(misuse)?;

        if !fits && let Some(state) = self.links.get_mut(&link) {
            state.partial = Some((std::mem::take(&mut self.encoded), 0));
        }
        self.resume(link)
    }

    fn resume(&mut self, link: u64) -> Result<bool, Lost> {
        let Some(Link { id, partial, .. }) = self.links.get_mut(&link) else {
            return Err(unknown_link(link));
        };
        let Some((bytes, sent)) = partial else {
            return Ok(true);
        };

        let part = self
            .client
            .send_part(*id, Piece::Copy(&bytes[*sent..]), true)
            .map_err(misuse)?;
        *sent += part.consumed;
        partial.take_if(|_| part.done);
        Ok(part.done)
    }

    fn open_receiver(&mut self, link: u64, receiver: &Receiver<'_>) -> Result<(), Lost> {
        let address = address_with_options(receiver);
        let filter = encode_filter(receiver.selector);
        let mut source = Source {
            address: Some(&address),
            filter: Map::from_encoded(&filter, &Limits::default()).ok(),
            distribution_mode: receiver.browses.then_some("copy"),
            durable: TerminusDurability::None,
            capabilities: Symbols::from_slice(&[]),
            ..Source::default()
        };

        let mut name = format!("in-{link}");
        if let Some(subscription) = receiver.subscription {
            name = format!("{subscription}|global");
            source.durable = TerminusDurability::UnsettledState;
            source.capabilities = Symbols::from_slice(&["shared", "global"]);
        }

        let attach = Attach {
            name: &name,
            role: Role::Receiver,
            snd_settle_mode: if receiver.presettled {
                SenderSettleMode::Settled
            } else {
                SenderSettleMode::Unsettled
            },
            rcv_settle_mode: if receiver.confirms {
                ReceiverSettleMode::Second
            } else {
                ReceiverSettleMode::First
            },
            source: Some(source),
            target: Some(Target::default().into()),
            ..Attach::default()
        };
        let state = self.open(link, |client, session| {
            client.attach(session, &attach, link)
        })?;
        state.confirms = receiver.confirms;

        if receiver.credit > 0 {
            self.grant(link, receiver.credit)?;
        }
        Ok(())
    }

    fn credit(&self, link: u64) -> Option<u32> {
        self.id(link).ok().map(|id| self.client.credit(id))
    }

    fn grant(&mut self, link: u64, credit: u32) -> Result<(), Lost> {
        self.client.grant(self.id(link)?, credit).map_err(misuse)
    }

    fn drain(&mut self, link: u64) -> Result<(), Lost> {
        self.client.drain(self.id(link)?).map_err(misuse)
    }

    fn settle(
        &mut self,
        link: u64,
        delivery: u32,
        verdict: Verdict<'_>,
        tx: Option<&[u8]>,
    ) -> Result<(), Lost> {
        let Link { id, confirms, .. } = *self.links.get(&link).ok_or_else(|| unknown_link(link))?;
        match tx {
            Some(tx) => self.client.settle_in(tx, id, delivery, verdict),
            None if confirms => self.client.decide(id, delivery, verdict),
            None => self.client.settle(id, delivery, verdict),
        }
        .map(drop)
        .map_err(misuse)
    }

    fn close_receiver(&mut self, link: u64, _last_seen: Option<u32>) -> Result<(), Lost> {
        self.client.detach(self.id(link)?).map_err(misuse)
    }

    fn open_coordinator(&mut self, link: u64, xa: bool) -> Result<(), Lost> {
        let options = ControllerOptions {
            name: &format!("controller-{link}"),
            xa,
            token: link,
        };
        self.open(link, |client, session| client.controller(session, &options))?
            .is_coordinator = true;
        Ok(())
    }

    fn request(&mut self, link: u64, request: &Request<'_>) -> Result<(), Lost> {
        self.client
            .request(self.id(link)?, 0, request)
            .map(drop)
            .map_err(misuse)
    }

    fn close(&mut self, now_ms: u64) -> Result<(), Lost> {
        self.client.close(now_ms).map_err(misuse)
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.client.next_deadline()
    }

    fn flush(&mut self, now_ms: u64) -> Result<(), Lost> {
        if self.deadline_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            self.client
                .on_tick(now_ms)
                .map_err(|failure| failure.to_string())?;
        }
        self.client.flush(now_ms);
        Ok(())
    }

    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool {
        let mut taken = 0;
        for chunk in self.client.output() {
            let length = chunk.len().min(limit - taken);
            out.extend_from_slice(&chunk[..length]);
            taken += length;
            if length < chunk.len() {
                break;
            }
        }

        self.client.written(taken);
        let has_more = self.client.output_len() > 0;
        if !has_more {
            out.append(&mut self.raw);
        }
        has_more
    }

    fn is_finished(&self) -> bool {
        self.client.wants_close()
    }

    fn amqp(&mut self) -> Option<&mut Amqp> {
        Some(self)
    }
}
