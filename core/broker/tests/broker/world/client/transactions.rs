//! A client's transactions: its controller link, and sending and settling in a transaction.

use super::{Client, Out};
use packhorse_amqp10::codec::{
    Attach, Coordinator, DeliveryState, Outcome, Role, SenderSettleMode, Source, Symbols,
    TransactionalState,
};
use packhorse_amqp10::transaction::Request;

impl Client {
    /// Puts a message in a transaction into a sender's outbox; its token.
    pub(crate) fn send_in(
        &mut self,
        txn: &[u8],
        link: usize,
        bytes: Vec<u8>,
        settled: bool,
    ) -> u64 {
        let txn = txn.into();
        let tag = Vec::new();
        self.put_out(
            link,
            Out {
                token: 0,
                settled,
                format: 0,
                bytes,
                txn,
                tag,
                sent: 0,
                begun: false,
            },
        )
    }

    /// The same with a number.
    pub(crate) fn send_numbered_in(
        &mut self,
        txn: &[u8],
        link: usize,
        bytes: Vec<u8>,
        number: u64,
    ) -> u64 {
        let tag = [number.to_be_bytes(), 0u64.to_be_bytes()].concat();
        self.put_out(
            link,
            Out {
                token: 0,
                settled: false,
                format: 0,
                bytes,
                txn: txn.into(),
                tag,
                sent: 0,
                begun: false,
            },
        )
    }

    /// Attaches a link to the coordinator, in this session.
    pub(crate) fn controller(&mut self, session: usize, name: &str) -> usize {
        let outcomes = [
            "amqp:accepted:list",
            "amqp:rejected:list",
            "amqp:declared:list",
        ];
        let attach = Attach {
            name,
            role: Role::Sender,
            snd_settle_mode: SenderSettleMode::Unsettled,
            source: Some(Source {
                outcomes: Symbols::from_slice(&outcomes),
                ..Source::default()
            }),
            target: Some(
                Coordinator {
                    capabilities: Symbols::one("amqp:local-transactions"),
                }
                .into(),
            ),
            ..Attach::default()
        };
        self.attach(session, &attach)
    }

    /// Asks the coordinator; the request's token.
    pub(crate) fn request(&mut self, link: usize, request: &Request<'_>) -> u64 {
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        self.send(link, bytes)
    }

    /// Says in a transaction what becomes of the message at this place of the diary.
    pub(crate) fn decide_in(
        &mut self,
        txn: &[u8],
        link: usize,
        at: usize,
        outcome: Option<Outcome<'_>>,
        settled: bool,
    ) {
        let state = DeliveryState::Transactional(TransactionalState {
            txn_id: txn,
            outcome,
        });
        self.decide(link, at, Some(state), settled);
    }
}
