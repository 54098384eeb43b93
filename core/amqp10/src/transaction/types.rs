//! Packhorse's own types for XA and for the outcome of a commit (`docs/formats/amqp-xa.md`).
//!
//! The domain of their descriptors is "PHRS" in ASCII, which is larger than any number that IANA
//! has assigned.

use crate::codec::List;
use crate::codec::derive::{choice, composite};

choice! {
    /// The outcome of a commit.
    //= amqp-xa 3
    pub enum TxOutcome("tx-outcome", symbol: &'static str) {
        /// The transaction is committed.
        Committed = "committed",
        /// The transaction is not committed, and never will be.
        RolledBack = "rolled-back",
        /// The commit was sent to another broker.
        NotMine = "not-mine",
        /// The broker no longer remembers the client session, or a commit this old.
        #[default]
        Expired = "expired",
    }
}

composite! {
    /// The xid of a branch.
    //= amqp-xa 2.1
    pub struct XaXid<'a>("xa-xid", 0x5048_5253_0000_0001, "packhorse:xa-xid:list") {
        /// The format id, which must not be -1.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction, at most 64 bytes.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch, at most 64 bytes.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
    }
}

composite! {
    /// The global-id of a declare that starts, joins or resumes a branch.
    //= amqp-xa 2.2
    pub struct XaStart<'a>("xa-start", 0x5048_5253_0000_0002, "packhorse:xa-start:list") {
        /// The format id of the xid.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction id of the xid.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch qualifier of the xid.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
        /// 0 start, 0x00200000 join, 0x08000000 resume.
        pub flags: u32 = default("flags", uint, 0),
        /// The timeout of a new branch in milliseconds; 0 means the broker's default.
        pub timeout: u64 = default("timeout", ulong, 0),
    }
}

composite! {
    /// Ends, suspends or fails the work of this link in a branch.
    //= amqp-xa 2.3
    pub struct XaEnd<'a>("xa-end", 0x5048_5253_0000_0003, "packhorse:xa-end:list") {
        /// The format id of the xid.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction id of the xid.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch qualifier of the xid.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
        /// 0x04000000 success, 0x02000000 suspend, 0x20000000 fail.
        pub flags: u32 = required("flags", uint),
    }
}

composite! {
    /// Prepares a branch.
    //= amqp-xa 2.3
    pub struct XaPrepare<'a>("xa-prepare", 0x5048_5253_0000_0004, "packhorse:xa-prepare:list") {
        /// The format id of the xid.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction id of the xid.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch qualifier of the xid.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
    }
}

composite! {
    /// Commits a branch.
    //= amqp-xa 2.3
    pub struct XaCommit<'a>("xa-commit", 0x5048_5253_0000_0005, "packhorse:xa-commit:list") {
        /// The format id of the xid.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction id of the xid.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch qualifier of the xid.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
        /// Commit without a prepare.
        pub one_phase: bool = default("one-phase", boolean, false),
    }
}

composite! {
    /// Rolls a branch back.
    //= amqp-xa 2.3
    pub struct XaRollback<'a>("xa-rollback", 0x5048_5253_0000_0006, "packhorse:xa-rollback:list") {
        /// The format id of the xid.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction id of the xid.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch qualifier of the xid.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
    }
}

composite! {
    /// Forgets how a branch was decided heuristically.
    //= amqp-xa 2.3
    pub struct XaForget<'a>("xa-forget", 0x5048_5253_0000_0007, "packhorse:xa-forget:list") {
        /// The format id of the xid.
        pub format_id: i32 = required("format-id", int),
        /// The global transaction id of the xid.
        pub global_id: &'a [u8] = required("global-id", binary),
        /// The branch qualifier of the xid.
        pub branch_qualifier: &'a [u8] = required("branch-qualifier", binary),
    }
}

composite! {
    /// Asks for branches that are prepared or heuristically decided.
    //= amqp-xa 2.4
    pub struct XaRecover<'a>("xa-recover", 0x5048_5253_0000_0008, "packhorse:xa-recover:list") {
        /// The last xid of the previous page; null for the first page.
        pub after: Option<XaXid<'a>> = nested("after", XaXid),
        /// The maximum number of xids in the response, at least 1.
        pub max: u32 = default("max", uint, 100),
    }
}

composite! {
    /// Outcome of a request: an XA return code, and any requested data.
    //= amqp-xa 2.5
    pub struct XaResult<'a>("xa-result", 0x5048_5253_0000_0009, "packhorse:xa-result:list") {
        /// The XA return code.
        pub code: i32 = required("code", int),
        /// For a recover: the branches, each an xa-xid.
        pub xids: Option<List<'a>> = optional("xids", list),
        /// For a recover: more branches follow the last one listed.
        pub more: bool = default("more", boolean, false),
        /// The reason, for people.
        pub description: Option<&'a str> = optional("description", string),
    }
}

composite! {
    /// A discharge that commits a local transaction under a token, so that its outcome can be
    /// queried.
    //= amqp-xa 3
    pub struct TxCommit<'a>("tx-commit", 0x5048_5253_0000_0010, "packhorse:tx-commit:list") {
        /// The transaction.
        pub txn_id: &'a [u8] = required("txn-id", binary),
        /// The broker that it is sent to.
        pub broker: [u8; 16] = required("broker", uuid),
        /// The client session.
        pub session: [u8; 16] = required("session", uuid),
        /// The number of the commit in that session.
        pub counter: u64 = required("counter", ulong),
    }
}

composite! {
    /// Asks for the outcome of a commit, and makes that outcome final.
    //= amqp-xa 3
    pub struct TxStatus("tx-status", 0x5048_5253_0000_0011, "packhorse:tx-status:list") {
        /// The broker that it was sent to.
        pub broker: [u8; 16] = required("broker", uuid),
        /// The client session.
        pub session: [u8; 16] = required("session", uuid),
        /// The number of the commit in that session.
        pub counter: u64 = required("counter", ulong),
    }
}

composite! {
    /// Outcome of a tx-status.
    //= amqp-xa 3
    pub struct TxStatusResult("tx-status-result", 0x5048_5253_0000_0012, "packhorse:tx-status-result:list") {
        /// The outcome of the commit.
        pub outcome: TxOutcome = required("outcome", choice),
    }
}
