//! Ids of transactions, names of commits, and what a transaction's coordinator says to queues.

use crate::ShardId;
use core::fmt;

/// Identifies a transaction. It includes the broker's run, so it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId {
    /// The run of the broker in which the transaction began.
    pub run: u64,
    /// Ascends from 1 for each run and coordinator shard.
    pub number: u64,
    /// The shard on which the transaction began. Shard 0 owns prepared branches, also after a
    /// restart.
    pub home: ShardId,
}

impl TxnId {
    /// Length of [`TxnId::to_bytes`].
    pub const BYTES: usize = 18;

    /// Encodes the id for clients. AMQP allows up to 32 bytes.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[..8].copy_from_slice(&self.run.to_be_bytes());
        out[8..10].copy_from_slice(&self.home.0.to_be_bytes());
        out[10..].copy_from_slice(&self.number.to_be_bytes());
        out
    }

    /// Decodes the result of [`TxnId::to_bytes`]. Returns `None` for any other length.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<TxnId> {
        let bytes: &[u8; Self::BYTES] = bytes.try_into().ok()?;
        let (run, rest) = bytes.split_first_chunk::<8>()?;
        let (coordinator, rest) = rest.split_first_chunk::<2>()?;
        Some(TxnId {
            run: u64::from_be_bytes(*run),
            home: ShardId(u16::from_be_bytes(*coordinator)),
            number: u64::from_be_bytes(rest.try_into().ok()?),
        })
    }
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.run, self.home.0, self.number)
    }
}

/// Identifies a broker by its store. XA's `isSameRM` compares these ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BrokerId(pub [u8; 16]);

/// Identifies a client's session across reconnects. The client chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientSession(pub [u8; 16]);

/// Names a commit, so that its outcome can be asked for after a lost reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// The broker that the commit was sent to.
    pub broker: BrokerId,
    /// The session that sent it.
    pub session: ClientSession,
    /// Its number in that session, ascending in the order in which commits are asked for.
    pub counter: u64,
}

/// Why a queue is asked for its part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// For a one-phase commit, which assigns sequence numbers to the sent messages.
    Commit,
    /// For a prepare, which assigns no sequence numbers yet.
    Prepare,
    /// For the commit of a prepared branch, which needs only the sequence numbers.
    Decide,
}

/// What a queue does with its part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resolution {
    /// Keeps the part in doubt.
    Prepared,
    /// Makes the sent messages visible, and removes the acknowledged ones.
    Commit,
    /// Discards the sent messages, and requeues the acknowledged ones.
    Rollback,
    /// As `Rollback`, for a cause that is no message's fault. It uses no delivery attempt.
    Interrupted,
    /// As `Rollback`, because the client is lost or has timed out. A message may be at fault.
    Lost,
}
