//! XA return codes and rollback causes.

use crate::Limit;
use core::fmt;

/// The return code of an XA verb.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum Code {
    /// `XA_OK`.
    Ok = 0,
    /// `XA_RDONLY`: the branch had no work to prepare and is complete.
    ReadOnly = 3,
    /// `XA_RETRY`: nothing was decided, and the caller should retry.
    Retry = 4,
    /// `XA_HEURMIX`: the branch was partly committed and partly rolled back.
    HeuristicMixed = 5,
    /// `XA_HEURRB`: an operator rolled the branch back.
    HeuristicRolledBack = 6,
    /// `XA_HEURCOM`: an operator committed the branch.
    HeuristicCommitted = 7,
    /// `XA_HEURHAZ`: never returned by this broker.
    HeuristicHazard = 8,
    /// `XA_NOMIGRATE`: never returned by this broker.
    NoMigrate = 9,
    /// `XA_RBROLLBACK`: rolled back on request.
    RolledBack = 100,
    /// `XA_RBCOMMFAIL`: rolled back because a participating connection was lost.
    RolledBackCommunication = 101,
    /// `XA_RBDEADLOCK`: never returned by this broker.
    RolledBackDeadlock = 102,
    /// `XA_RBINTEGRITY`: rolled back because the branch acknowledged a delivery that the consumer
    /// no longer held.
    RolledBackIntegrity = 103,
    /// `XA_RBOTHER`: rolled back for a reason that has no code of its own.
    RolledBackOther = 104,
    /// `XA_RBPROTO`: never returned by this broker.
    RolledBackProtocol = 105,
    /// `XA_RBTIMEOUT`: rolled back because the branch timed out.
    RolledBackTimeout = 106,
    /// `XA_RBTRANSIENT`: rolled back, but a retry may succeed.
    RolledBackTransient = 107,
    /// `XAER_ASYNC`: never returned by this broker.
    Async = -2,
    /// `XAER_RMERR`: the request exceeds a broker limit.
    ResourceError = -3,
    /// `XAER_NOTA`: there is no such branch.
    NotThere = -4,
    /// `XAER_INVAL`: the request has invalid arguments.
    Invalid = -5,
    /// `XAER_PROTO`: the verb is not allowed in the branch's current state.
    Protocol = -6,
    /// `XAER_RMFAIL`: the broker is going down, and the outcome is unknown.
    ResourceFailure = -7,
    /// `XAER_DUPID`: a branch with this xid already exists.
    Duplicate = -8,
    /// `XAER_OUTSIDE`: the caller has work in a local transaction.
    Outside = -9,
}

impl Code {
    /// Every code.
    pub const ALL: [Code; 24] = [
        Code::Ok,
        Code::ReadOnly,
        Code::Retry,
        Code::HeuristicMixed,
        Code::HeuristicRolledBack,
        Code::HeuristicCommitted,
        Code::HeuristicHazard,
        Code::NoMigrate,
        Code::RolledBack,
        Code::RolledBackCommunication,
        Code::RolledBackDeadlock,
        Code::RolledBackIntegrity,
        Code::RolledBackOther,
        Code::RolledBackProtocol,
        Code::RolledBackTimeout,
        Code::RolledBackTransient,
        Code::Async,
        Code::ResourceError,
        Code::NotThere,
        Code::Invalid,
        Code::Protocol,
        Code::ResourceFailure,
        Code::Duplicate,
        Code::Outside,
    ];

    /// Returns the numeric value from the XA specification.
    #[must_use]
    pub fn wire(self) -> i32 {
        i32::from(self as i8)
    }

    /// Returns the name from the XA specification.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Code::Ok => "XA_OK",
            Code::ReadOnly => "XA_RDONLY",
            Code::Retry => "XA_RETRY",
            Code::HeuristicMixed => "XA_HEURMIX",
            Code::HeuristicRolledBack => "XA_HEURRB",
            Code::HeuristicCommitted => "XA_HEURCOM",
            Code::HeuristicHazard => "XA_HEURHAZ",
            Code::NoMigrate => "XA_NOMIGRATE",
            Code::RolledBack => "XA_RBROLLBACK",
            Code::RolledBackCommunication => "XA_RBCOMMFAIL",
            Code::RolledBackDeadlock => "XA_RBDEADLOCK",
            Code::RolledBackIntegrity => "XA_RBINTEGRITY",
            Code::RolledBackOther => "XA_RBOTHER",
            Code::RolledBackProtocol => "XA_RBPROTO",
            Code::RolledBackTimeout => "XA_RBTIMEOUT",
            Code::RolledBackTransient => "XA_RBTRANSIENT",
            Code::Async => "XAER_ASYNC",
            Code::ResourceError => "XAER_RMERR",
            Code::NotThere => "XAER_NOTA",
            Code::Invalid => "XAER_INVAL",
            Code::Protocol => "XAER_PROTO",
            Code::ResourceFailure => "XAER_RMFAIL",
            Code::Duplicate => "XAER_DUPID",
            Code::Outside => "XAER_OUTSIDE",
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why a transaction was rolled back, or will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A rollback was requested.
    Asked,
    /// The application marked its work as failed.
    WorkFailed,
    /// A participating connection or session was lost.
    Lost,
    /// As `Lost`, but no message can have caused it. For example, a token has expired.
    Disconnected,
    /// The transaction timed out.
    Timeout,
    /// The transaction acknowledged a delivery that the consumer no longer held.
    Stale,
    /// A queue was full.
    Full,
    /// As `Full`, for a message that would not even fit into the empty queue.
    TooLarge,
    /// The disk was full, or a destination could take no messages for the moment.
    Unavailable,
    /// Message bodies staged in open transactions exceed their memory budget.
    Memory,
    /// A queue that the transaction used was deleted.
    QueueGone,
    /// One of the transaction's messages is corrupt, or another of its operations failed.
    OperationFailed,
    /// The transaction reached a broker limit.
    Limit(Limit),
    /// The client queried the commit's outcome before the commit was admitted. The commit is
    /// refused so that the answer stays true.
    Fenced,
    /// The transaction resends a numbered message that may already be stored, and the queue no
    /// longer remembers that number.
    NumberLost,
    /// The transaction resends a numbered message that belongs to another, undecided transaction.
    NumberUndecided,
    /// One of the transaction's messages has a duplicate id that its queue has seen, and the
    /// client's protocol does not let the others commit without it.
    DuplicateId,
    /// The transaction received a prefetched message before an older one that had returned to the
    /// queue.
    OutOfOrder,
}

impl Cause {
    /// Returns whether the cause is no fault of the messages that the transaction has received.
    #[must_use]
    pub fn is_interruption(self) -> bool {
        matches!(
            self,
            Cause::Full
                | Cause::Memory
                | Cause::QueueGone
                | Cause::Disconnected
                | Cause::Stale
                | Cause::OutOfOrder
                | Cause::Unavailable
        )
    }

    /// Returns the XA code for this cause.
    #[must_use]
    pub fn code(self) -> Code {
        match self {
            Cause::Asked | Cause::WorkFailed => Code::RolledBack,
            Cause::Lost | Cause::Disconnected => Code::RolledBackCommunication,
            Cause::Timeout => Code::RolledBackTimeout,
            Cause::Stale => Code::RolledBackIntegrity,
            Cause::Full
            | Cause::TooLarge
            | Cause::Memory
            | Cause::NumberUndecided
            | Cause::OutOfOrder => Code::RolledBackTransient,
            Cause::QueueGone
            | Cause::Unavailable
            | Cause::OperationFailed
            | Cause::Limit(_)
            | Cause::Fenced
            | Cause::NumberLost
            | Cause::DuplicateId => Code::RolledBackOther,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::Asked => "a rollback was requested",
            Cause::WorkFailed => "the application marked its work as failed",
            Cause::Lost | Cause::Disconnected => "a participating connection or session was lost",
            Cause::Timeout => "it timed out",
            Cause::OutOfOrder => {
                "its prefetched messages would overtake those of a failed commit; go on, or close the consumer"
            }
            Cause::Stale => "it acknowledged a delivery that the consumer no longer held",
            Cause::Full | Cause::TooLarge => {
                "a queue reached its limit (max-messages or max-bytes); retry later, use smaller \
                            transactions or raise the limit"
            }
            Cause::Memory => {
                "open transactions exceed transactions.max_memory_bytes; retry later or commit smaller transactions"
            }
            Cause::QueueGone => "a queue that it used was deleted",
            Cause::OperationFailed => "one of its operations failed",
            Cause::Limit(limit) => return write!(f, "it reached the limit of {limit}"),
            Cause::Fenced => "its outcome was queried before it was committed",
            Cause::NumberLost => {
                "one of its messages may be a duplicate, because the queue no longer remembers its \
                                  number; check the queue before resending it with a new number"
            }
            Cause::Unavailable => "the data disk was full, or a destination was unavailable; try again later",
            Cause::DuplicateId => "one of its messages has a duplicate id (_AMQ_DUPL_ID) that was sent before",
            Cause::NumberUndecided => {
                "one of its messages is part of another undecided transaction; resend it after that transaction ends"
            }
        })
    }
}
