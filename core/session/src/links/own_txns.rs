//! Transactions that the broker runs by itself, so that a schedule sends its message and
//! advances in one step.

use super::transact::failure;
use super::{Broker, Event, TxnWork};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{LinkRef, ProducerSignal, TxnAnswer, TxnHandle};
use packhorse_model::{ConnectionId, SortedMap};
use packhorse_txn::{Cause, Code, Control, Input, Reply, ReplyTo};

/// The first of the made-up connection ids for these transactions. Each gets its own id, so that
/// the limit on transactions per connection does not apply to them together.
const FIRST_CONNECTION: u64 = 1 << 63;

#[derive(Debug, Default)]
pub(super) struct OwnTxns {
    count: u64,
    /// The link that waits for each outcome.
    ending: SortedMap<ConnectionId, LinkRef>,
}

impl OwnTxns {
    pub(super) fn len(&self) -> usize {
        self.ending.len()
    }
}

impl Broker<'_> {
    /// Begins a transaction of the broker's own. `client` names it for operators.
    pub(crate) fn begin_own(
        &mut self,
        txns: &mut TxnWork,
        client: &str,
    ) -> Result<TxnHandle, Error> {
        self.links.own_txns.count += 1;
        let connection = ConnectionId(FIRST_CONNECTION + self.links.own_txns.count);
        let control = Control {
            connection,
            number: 0,
            shard: self.cx.shard(),
        };
        let to = ReplyTo {
            control,
            question: 0,
        };
        match self
            .transactions
            .begin_own(self.cx, self.queues, to, client)
        {
            Reply::Declared(txn) => Ok(txns.associate(txn, control, None)),
            reply => Err(failure(reply)),
        }
    }

    /// Commits unless an operation has failed. `link` gets [`ProducerSignal::Committed`].
    pub(crate) fn commit_own(&mut self, txns: &mut TxnWork, handle: TxnHandle, link: LinkRef) {
        let (txn, control) = txns.get(handle).expect("the transaction has begun");
        txns.remove(handle);
        self.links.own_txns.ending.insert(control.connection, link);

        let input = Input::Discharge {
            to: ReplyTo {
                control,
                question: 0,
            },
            txn,
            fail: false,
            token: None,
        };
        self.transactions.submit(self.cx, self.queues, input);
    }

    /// Passes an answer to its connection, or to the link that waits for one of these transactions.
    #[inline]
    pub fn deliver_txn_answer(
        &mut self,
        answer: TxnAnswer,
        deliver: impl FnOnce(&mut Self, ConnectionId, Event),
    ) {
        let connection = answer.control().connection;
        if connection.0 < FIRST_CONNECTION {
            return deliver(self, connection, Event::Transaction(answer));
        }

        let TxnAnswer::Reply { reply, .. } = answer else {
            return;
        };
        let error = match reply {
            // The store has failed and the process is ending.
            Reply::InDoubt => return,
            Reply::RolledBack(Cause::Full | Cause::TooLarge) => Some(Error::new(
                ErrorKind::Full,
                "one of the message's destinations is full, so none has stored it",
            )),
            reply if reply.code() == Code::Ok => None,
            reply => Some(failure(reply)),
        };

        if let Some(link) = self.links.own_txns.ending.remove(&connection) {
            self.transactions
                .submit(self.cx, self.queues, Input::ConnectionLost { connection });
            self.resume_backlog(
                link,
                ProducerSignal::Committed(error.map(Box::new)),
                deliver,
            );
        }
    }
}
