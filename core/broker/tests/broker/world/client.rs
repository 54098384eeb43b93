//! A client: the engine's client role with a diary. It answers endings, sends what is put into its
//! links' outboxes as credit allows, and settles only when told to.

mod pump;
mod transactions;

use super::number_of;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Attach, AttachTarget, DeliveryState, Map, Modified, Outcome, ReceiverSettleMode, Rejected,
    Role, SenderSettleMode, Source, Symbols, Target, TerminusDurability, TerminusExpiryPolicy,
};
use packhorse_amqp10::engine::{
    ClientConfig, Connection, DeliveryOutcome, LinkId, Piece, SendParams, SessionId,
};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp10::producer::Opening;
use std::collections::VecDeque;

/// Names a client of the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct C(pub(crate) usize);

/// A message that came.
#[derive(Clone, Debug)]
pub(crate) struct Got {
    pub(crate) delivery: u32,
    pub(crate) settled: bool,
    pub(crate) format: u32,
    pub(crate) bytes: Vec<u8>,
    pub(crate) whole: bool,
    pub(crate) aborted: bool,
    /// What we said of it.
    pub(crate) decided: bool,
    /// The broker settled it after we decided.
    pub(crate) settled_later: bool,
}

impl Got {
    pub(crate) fn number(&self) -> u64 {
        number_of(&self.bytes)
    }

    /// The delivery-count in its header.
    pub(crate) fn deliveries(&self) -> u32 {
        self.header().delivery_count.unwrap_or(0)
    }

    pub(crate) fn header(&self) -> packhorse_amqp10::codec::Header {
        *self.view().header()
    }

    pub(crate) fn view(&self) -> MessageView<'_> {
        MessageView::parse(&self.bytes, &Limits::default()).expect("what arrives is a message")
    }

    /// A message annotation, as text.
    pub(crate) fn annotation(&self, key: &str) -> Option<String> {
        let view = self.view();
        let value = view.message_annotation(key)?;
        Some(
            value
                .as_text()
                .map(String::from)
                .or_else(|| value.as_integer().map(|n| n.to_string()))
                .unwrap_or_default(),
        )
    }
}

/// A message on its way out.
#[derive(Debug)]
struct Out {
    token: u64,
    settled: bool,
    format: u32,
    bytes: Vec<u8>,
    /// The transaction it is in; empty: none.
    txn: Vec<u8>,
    /// Empty: one of the engine's choice.
    tag: Vec<u8>,
    sent: usize,
    begun: bool,
}

/// A link's diary. Its index is its token.
#[derive(Debug)]
pub(crate) struct Diary {
    pub(crate) id: LinkId,
    pub(crate) name: String,
    sender: bool,
    pub(crate) attached: bool,
    /// The peer's `attach`, as text.
    pub(crate) answer: String,
    /// The address of the broker's terminus.
    pub(crate) address: String,
    /// … and what it says that is known of a producer's numbers.
    pub(crate) floor: Option<u64>,
    pub(crate) refused: bool,
    /// The condition with which the broker ended it; empty: without one.
    pub(crate) ended: Option<String>,
    /// Its description.
    pub(crate) why: String,
    pub(crate) drained: u32,
    pub(crate) got: Vec<Got>,
    outbox: VecDeque<Out>,
    next_token: u64,
    /// What became of what was sent: token and state, in the order it was told.
    pub(crate) outcomes: Vec<(u64, String)>,
    /// Tokens that the broker has settled.
    pub(crate) settled: Vec<u64>,
    /// Of a link to the coordinator: ids of what was declared, in order.
    pub(crate) declared: Vec<Vec<u8>>,
    /// … and branches that were listed.
    pub(crate) listed: Vec<Vec<u8>>,
}

/// How a sender attaches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SenderTerms {
    pub(crate) snd: SenderSettleMode,
    pub(crate) rcv: ReceiverSettleMode,
}

impl Default for SenderTerms {
    fn default() -> SenderTerms {
        SenderTerms {
            snd: SenderSettleMode::Mixed,
            rcv: ReceiverSettleMode::First,
        }
    }
}

/// How a receiver attaches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiverTerms<'a> {
    pub(crate) snd: SenderSettleMode,
    pub(crate) rcv: ReceiverSettleMode,
    pub(crate) credit: u32,
    pub(crate) default_outcome: Option<Outcome<'a>>,
    pub(crate) max_message_size: Option<u64>,
    /// It only browses.
    pub(crate) browses: bool,
    /// As JMS clients attach durable subscriptions.
    pub(crate) durable: bool,
}

impl Default for ReceiverTerms<'_> {
    fn default() -> Self {
        ReceiverTerms {
            snd: SenderSettleMode::Unsettled,
            rcv: ReceiverSettleMode::First,
            credit: 100,
            default_outcome: None,
            max_message_size: None,
            browses: false,
            durable: false,
        }
    }
}

/// A test client that logs its events, sends queued messages as credit allows, and settles only on
/// request.
pub(crate) struct Client {
    pub(crate) pipe: usize,
    pub(crate) engine: Connection,
    partial: Vec<u8>,
    container: String,
    user: Option<String>,
    /// The `hostname` of the `open`.
    pub(super) hostname: Option<String>,
    /// The encoded `properties` of the `open`.
    pub(super) properties: Vec<u8>,
    pub(crate) opened: bool,
    pub(crate) open_answer: String,
    pub(crate) sessions: Vec<SessionId>,
    /// The broker's words at the end of sessions: token and condition.
    pub(crate) session_ends: Vec<(u64, String)>,
    pub(crate) links: Vec<Diary>,
    /// The condition with which the broker closed; empty: without one.
    pub(crate) closed: Option<String>,
    pub(crate) failed: Option<String>,
    outcomes: Vec<DeliveryOutcome>,
    now_ms: u64,
}

impl Client {
    pub(super) fn new(
        pipe: usize,
        container: &str,
        user: Option<&str>,
        now_ms: u64,
        limits: Limits,
        incoming_window: u32,
    ) -> Client {
        let config = ClientConfig {
            container_id: container.into(),
            limits,
            idle_timeout_ms: 0,
            incoming_window,
            ..ClientConfig::default()
        };
        Client {
            pipe,
            engine: Connection::client(config, now_ms),
            partial: Vec::new(),
            container: container.into(),
            user: user.map(String::from),
            hostname: None,
            properties: Vec::new(),
            opened: false,
            open_answer: String::new(),
            sessions: Vec::new(),
            session_ends: Vec::new(),
            links: Vec::new(),
            closed: None,
            failed: None,
            outcomes: Vec::new(),
            now_ms,
        }
    }

    // ---- commands ----

    /// One more session; its number among ours.
    pub(crate) fn begin(&mut self) -> usize {
        let session = self
            .engine
            .begin(self.sessions.len() as u64)
            .expect("a session can be begun");
        self.sessions.push(session);
        self.sessions.len() - 1
    }

    /// Attaches a sender in the first session.
    pub(crate) fn sender(&mut self, address: &str) -> usize {
        let name = format!("s{}", self.links.len());
        self.sender_with(0, &name, address, SenderTerms::default())
    }

    pub(crate) fn sender_with(
        &mut self,
        session: usize,
        name: &str,
        address: &str,
        terms: SenderTerms,
    ) -> usize {
        let attach = Attach {
            name,
            role: Role::Sender,
            snd_settle_mode: terms.snd,
            rcv_settle_mode: terms.rcv,
            source: Some(Source::default()),
            target: Some(AttachTarget::Target(Target {
                address: Some(address),
                ..Target::default()
            })),
            ..Attach::default()
        };
        self.attach(session, &attach)
    }

    /// Attaches a receiver in the first session.
    pub(crate) fn receiver(&mut self, address: &str, credit: u32) -> usize {
        let name = format!("r{}", self.links.len());
        self.receiver_with(
            0,
            &name,
            address,
            ReceiverTerms {
                credit,
                ..ReceiverTerms::default()
            },
        )
    }

    /// Attaches a browser in the first session.
    pub(crate) fn browser(&mut self, address: &str, credit: u32) -> usize {
        let name = format!("b{}", self.links.len());
        self.receiver_with(
            0,
            &name,
            address,
            ReceiverTerms {
                credit,
                browses: true,
                ..ReceiverTerms::default()
            },
        )
    }

    pub(crate) fn receiver_with(
        &mut self,
        session: usize,
        name: &str,
        address: &str,
        terms: ReceiverTerms<'_>,
    ) -> usize {
        let source = Source {
            address: Some(address),
            outcomes: Symbols::from_slice(&OUTCOMES),
            default_outcome: terms.default_outcome,
            distribution_mode: terms.browses.then_some("copy"),
            durable: if terms.durable {
                TerminusDurability::UnsettledState
            } else {
                TerminusDurability::None
            },
            expiry_policy: if terms.durable {
                TerminusExpiryPolicy::Never
            } else {
                TerminusExpiryPolicy::SessionEnd
            },
            ..Source::default()
        };
        let attach = Attach {
            name,
            role: Role::Receiver,
            snd_settle_mode: terms.snd,
            rcv_settle_mode: terms.rcv,
            source: Some(source),
            target: Some(AttachTarget::Target(Target::default())),
            max_message_size: terms.max_message_size,
            ..Attach::default()
        };

        let link = self.attach(session, &attach);
        if terms.credit > 0 {
            self.credit(link, terms.credit);
        }
        link
    }

    pub(crate) fn attach(&mut self, session: usize, attach: &Attach<'_>) -> usize {
        let token = self.links.len();
        let id = self
            .engine
            .attach(self.sessions[session], attach, token as u64)
            .expect("a link can be attached");

        self.links.push(Diary {
            id,
            name: attach.name.into(),
            sender: attach.role == Role::Sender,
            attached: false,
            address: String::new(),
            answer: String::new(),
            floor: None,
            refused: false,
            ended: None,
            why: String::new(),
            drained: 0,
            got: Vec::new(),
            outbox: VecDeque::new(),
            next_token: 0,
            outcomes: Vec::new(),
            settled: Vec::new(),
            declared: Vec::new(),
            listed: Vec::new(),
        });
        token
    }

    /// Puts a message into a sender's outbox; its token.
    pub(crate) fn send(&mut self, link: usize, bytes: Vec<u8>) -> u64 {
        self.send_as(link, bytes, false, 0)
    }

    pub(crate) fn send_as(
        &mut self,
        link: usize,
        bytes: Vec<u8>,
        settled: bool,
        format: u32,
    ) -> u64 {
        let txn = Vec::new();
        let tag = Vec::new();
        self.put_out(
            link,
            Out {
                token: 0,
                settled,
                format,
                bytes,
                txn,
                tag,
                sent: 0,
                begun: false,
            },
        )
    }

    /// Attaches a sender that numbers its messages, in the first session.
    pub(crate) fn numbered_sender(&mut self, address: &str, opening: Opening) -> usize {
        let name = format!("n{}", self.links.len());
        let properties = opening.encoded();
        let attach = Attach {
            name: &name,
            role: Role::Sender,
            source: Some(Source::default()),
            target: Some(AttachTarget::Target(Target {
                address: Some(address),
                ..Target::default()
            })),
            properties: Some(Map::from_encoded(&properties, &Limits::default()).expect("a map")),
            ..Attach::default()
        };
        self.attach(0, &attach)
    }

    /// Puts a message with a number into a sender's outbox; its token.
    pub(crate) fn send_numbered(
        &mut self,
        link: usize,
        bytes: Vec<u8>,
        number: u64,
        lowest: u64,
    ) -> u64 {
        // As it is, sense or not.
        let tag = [number.to_be_bytes(), lowest.to_be_bytes()].concat();
        let txn = Vec::new();
        self.put_out(
            link,
            Out {
                token: 0,
                settled: false,
                format: 0,
                bytes,
                txn,
                tag,
                sent: 0,
                begun: false,
            },
        )
    }

    fn put_out(&mut self, link: usize, out: Out) -> u64 {
        let diary = &mut self.links[link];
        let token = diary.next_token;
        diary.next_token += 1;
        diary.outbox.push_back(Out { token, ..out });
        token
    }

    /// How many messages wait in the outbox.
    pub(crate) fn unsent(&self, link: usize) -> usize {
        self.links[link].outbox.len()
    }

    pub(crate) fn credit(&mut self, link: usize, credit: u32) {
        self.engine
            .grant(self.links[link].id, credit)
            .expect("credit can be granted");
    }

    pub(crate) fn drain(&mut self, link: usize) {
        self.engine
            .drain(self.links[link].id)
            .expect("a receiver can be drained");
    }

    /// Says what becomes of the message at this place of the diary.
    pub(crate) fn decide(
        &mut self,
        link: usize,
        at: usize,
        state: Option<DeliveryState<'_>>,
        settled: bool,
    ) {
        let diary = &mut self.links[link];
        let got = &mut diary.got[at];
        got.decided = true;
        self.engine
            .settle_incoming(diary.id, got.delivery, state.as_ref(), settled)
            .expect("a delivery can be settled");
    }

    pub(crate) fn accept(&mut self, link: usize, at: usize) {
        self.decide(link, at, Some(DeliveryState::Accepted), true);
    }

    pub(crate) fn release(&mut self, link: usize, at: usize) {
        self.decide(link, at, Some(DeliveryState::Released), true);
    }

    pub(crate) fn reject(&mut self, link: usize, at: usize, condition: &str, description: &str) {
        let error = packhorse_amqp10::codec::Error {
            condition,
            description: Some(description),
            info: None,
        };
        self.decide(
            link,
            at,
            Some(DeliveryState::Rejected(Rejected { error: Some(error) })),
            true,
        );
    }

    pub(crate) fn modify(
        &mut self,
        link: usize,
        at: usize,
        failed: bool,
        not_here: bool,
        annotations: &[(&str, &str)],
    ) {
        let mut encoded = Vec::new();
        packhorse_amqp10::codec::ValueWriter::map(&mut encoded, |map| {
            for (key, value) in annotations {
                packhorse_amqp10::codec::put_symbol(map.next(), key);
                packhorse_amqp10::codec::put_string(map.next(), value);
            }
        });
        let map = Map::from_encoded(&encoded, &Limits::default()).expect("a map");
        let modified = Modified {
            delivery_failed: failed,
            undeliverable_here: not_here,
            message_annotations: (!annotations.is_empty()).then_some(map),
        };
        self.decide(link, at, Some(DeliveryState::Modified(modified)), true);
    }

    /// Accepts all that came on a link and was not decided; how many that were.
    pub(crate) fn accept_all(&mut self, link: usize) -> usize {
        let open: Vec<usize> = (0..self.links[link].got.len())
            .filter(|at| self.links[link].got[*at].open())
            .collect();
        for at in &open {
            self.accept(link, *at);
        }
        open.len()
    }

    pub(crate) fn detach(&mut self, link: usize, closed: bool) {
        self.engine
            .detach(self.links[link].id, closed, None)
            .expect("a link can be detached");
    }

    pub(crate) fn end(&mut self, session: usize) {
        self.engine
            .end(self.sessions[session], None)
            .expect("a session can be ended");
    }

    pub(crate) fn close(&mut self) {
        self.engine
            .close(None, self.now_ms)
            .expect("a connection can be closed");
    }

    // ---- questions ----

    /// Numbers of what came on a link, in order.
    pub(crate) fn numbers(&self, link: usize) -> Vec<u64> {
        self.links[link]
            .got
            .iter()
            .filter(|got| got.whole && !got.aborted)
            .map(Got::number)
            .collect()
    }

    /// Tokens of what was accepted on a sender, in the order it was told.
    pub(crate) fn confirmed(&self, link: usize) -> Vec<u64> {
        self.links[link]
            .outcomes
            .iter()
            .filter(|(_, state)| state == "accepted")
            .map(|(token, _)| *token)
            .collect()
    }

    /// Begins a message that goes in parts.
    pub(crate) fn begin_parts(&mut self, link: usize) {
        let params = SendParams {
            token: u64::MAX,
            ..SendParams::default()
        };
        self.engine
            .begin_delivery(self.links[link].id, &params)
            .expect("there is credit");
    }

    /// Sends one of its parts, which is not the last one.
    pub(crate) fn send_part(&mut self, link: usize, bytes: &[u8]) {
        let sent = self
            .engine
            .send_chunk(self.links[link].id, Piece::Copy(bytes), false)
            .expect("it was begun");
        assert_eq!(sent.consumed, bytes.len(), "the part fits the window");
    }

    pub(crate) fn abort(&mut self, link: usize) {
        self.engine
            .abort_delivery(self.links[link].id)
            .expect("it was begun");
    }
}

impl Got {
    /// Whole, and still to be decided.
    pub(crate) fn open(&self) -> bool {
        self.whole && !self.aborted && !self.settled && !self.decided
    }
}

const OUTCOMES: [&str; 4] = [
    "amqp:accepted:list",
    "amqp:rejected:list",
    "amqp:released:list",
    "amqp:modified:list",
];
