//! What nodes ask each other about transactions (`docs/formats/xa-and-client-ids.md`).

use super::start_records::Page;
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{BrokerId, Xid};
use packhorse_txn::Code;
use packhorse_txn::state::Verb;

/// The verbs that may run on another node. Each travels as its index.
pub(super) const VERBS: [Verb; 8] = [
    Verb::Prepare,
    Verb::Commit,
    Verb::CommitOnePhase,
    Verb::Rollback,
    Verb::Forget,
    Verb::End,
    Verb::Suspend,
    Verb::Fail,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WireXid(pub(super) Xid);

impl<'a> Wire<'a> for WireXid {
    fn put(&self, out: &mut Vec<u8>) {
        (
            self.0.format_id().to_be_bytes(),
            (self.0.global(), self.0.qualifier()),
        )
            .put(out);
    }

    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (format, (global, qualifier)): ([u8; 4], (&[u8], &[u8])) = Wire::get(input)?;
        Xid::new(i32::from_be_bytes(format), global, qualifier)
            .map(WireXid)
            .map_err(|_| Malformed("xid"))
    }
}

wire_struct! {
    /// The client on whose behalf a node asks.
    pub(super) struct Client {
        pub(super) user: Option<String>,
        pub(super) is_admin: bool,
        /// The client is repeating its transaction after a failover.
        pub(super) replays: bool,
    }
}

wire_struct! {
    /// Identifies a page of start records on the node that has it.
    #[derive(Copy, PartialOrd, Ord)]
    pub(super) struct PageId {
        pub(super) node: BrokerId,
        pub(super) number: u64,
    }
}

wire_enum! {
    pub(super) enum Request {
        /// Asks what the node knows of a branch. If `begins` is set, the caller will begin the
        /// branch unless some node has it.
        1 => Locate { client: Client, xid: WireXid, begins: bool },
        2 => Run { client: Client, xid: WireXid, verb: u8 },
        /// Durably forgets the outcome of an earlier branch, whose xid the caller is about to
        /// reuse.
        3 => Erase(xid: WireXid),
        4 => Recover { client: Client, after: Option<WireXid>, max: u32 },
        5 => Status { session: [u8; 16], counter: u64 },
        /// The hashes of the caller's branches.
        6 => Announce(hashes: Vec<u64>),
        /// As `Locate` with `begins`, and the node stores that it has seen the start. With
        /// `flushes`, it responds when that is durable.
        7 => Witness { client: Client, xid: WireXid, flushes: bool },
        /// Asks for the recent starts that the node has seen.
        8 => Starts { after: Option<PageId> },
    }
}

wire_enum! {
    /// What a node knows of a branch. If nodes answer differently, the variant listed last wins.
    #[derive(Copy, PartialOrd, Ord, Hash)]
    pub(super) enum Standing {
        1 => Unknown,
        2 => Committed,
        /// The branch was rolled back. The XA code gives the cause, and is absent if a client asked
        /// for the rollback.
        3 => RolledBack(code: Option<u32>),
        /// The node is about to begin the branch.
        4 => Beginning,
        /// The branch can still take work.
        5 => Open,
        /// The branch exists but takes no more work, for example because it is prepared.
        6 => Closed,
        /// The branch exists, and the client may not act on it.
        7 => Foreign,
    }
}

wire_enum! {
    pub(super) enum Response {
        1 => Failed,
        /// `begun_at` lists the nodes that are known to have begun the branch.
        2 => Located { standing: Standing, begun_at: Vec<BrokerId> },
        /// The result of a request that the node has run, as `encode_answer` writes it.
        3 => Answer(text: String),
        4 => Page { xids: Vec<WireXid>, more: bool },
        /// The announced branches that this node has too.
        5 => Duplicates(hashes: Vec<u64>),
        /// As `Located` for an unknown branch, if a node has begun it and restarted since.
        6 => Lost { begun_at: Vec<BrokerId> },
        /// The next pages of start records, or none after the last.
        7 => Starts(pages: Vec<Page>),
    }
}

pub(super) fn rollback_code(number: u32) -> Code {
    Code::ALL
        .into_iter()
        .find(|code| code.wire() == number.cast_signed())
        .unwrap_or(Code::ResourceFailure)
}
