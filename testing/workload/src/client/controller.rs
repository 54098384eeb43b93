//! A client's link to the transaction coordinator, and protocol-independent types for its responses.

use super::work::Work;
use super::{Around, ClientConnection, Lost};
use crate::books::host_name;
use crate::connection;
use crate::draw::Draw;
use packhorse_client_core::transaction::{Request, TxOutcome, XaXid};
use packhorse_history::Event;

/// The link number of a client's first controller.
pub(super) const FIRST_CONTROLLER_LINK: u64 = 1_000;

/// The format id of generated xids.
const FORMAT: i32 = 1;

/// A transaction, identified both in the history and at the broker.
#[derive(Clone, Debug)]
pub struct Tx {
    /// The number in the history.
    pub number: u64,
    /// The id on its connection.
    pub id: Vec<u8>,
}

/// An owned response from the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Said {
    /// The id that the broker assigned to the transaction.
    Declared(Vec<u8>),
    /// The request has succeeded.
    Done,
    /// The request was rejected with this error condition.
    Refused(String),
    /// An XA return code, a page of recovered branches, and whether more pages follow.
    Code(i32, Vec<Branch>, bool),
    /// The outcome of a named commit.
    Became(TxOutcome),
}

/// The xid of a branch. The global id is usually the transaction's number in the history, so that a recovered branch
/// can be traced to its transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch {
    /// The format id.
    pub format: i32,
    /// The global transaction id.
    pub global: Vec<u8>,
    /// The branch qualifier.
    pub qualifier: Vec<u8>,
}

impl Branch {
    /// Returns the branch of a transaction at a broker.
    pub fn new(tx: u64, host: usize) -> Branch {
        Branch {
            format: FORMAT,
            global: tx.to_be_bytes().to_vec(),
            qualifier: vec![host as u8],
        }
    }

    pub(crate) fn of(format: i32, global: &[u8], qualifier: &[u8]) -> Branch {
        Branch {
            format,
            global: global.to_vec(),
            qualifier: qualifier.to_vec(),
        }
    }

    /// Returns the format id, global id and qualifier.
    pub(crate) fn parts(&self) -> (i32, &[u8], &[u8]) {
        (self.format, &self.global, &self.qualifier)
    }

    pub(super) fn xid(&self) -> XaXid<'_> {
        XaXid {
            format_id: self.format,
            global_id: &self.global,
            branch_qualifier: &self.qualifier,
        }
    }

    /// Returns the xid in the format of the history.
    pub fn name(&self) -> String {
        let hex = |bytes: &[u8]| {
            bytes
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        };
        format!(
            "{}:{}:{}",
            self.format,
            hex(&self.global),
            hex(&self.qualifier)
        )
    }
}

/// A link to the transaction coordinator, with at most one request in flight.
#[derive(Debug, Default)]
pub(super) struct Controller {
    /// The index among the client's controllers.
    pub(super) index: u64,
    is_attached: bool,
    awaits_response: bool,
}

impl Controller {
    fn link(&self) -> u64 {
        FIRST_CONTROLLER_LINK + self.index
    }

    pub(super) fn attach(&mut self, conn: &mut ClientConnection, xa: bool) -> Result<(), Lost> {
        self.is_attached = true;
        self.awaits_response = false;
        conn.wire.open_coordinator(self.link(), xa)
    }

    /// Returns whether a request can be sent now.
    pub(super) fn is_free(&self, conn: &ClientConnection) -> bool {
        self.is_attached && !self.awaits_response && conn.wire.can_send(self.link())
    }

    pub(super) fn send_request(
        &mut self,
        conn: &mut ClientConnection,
        request: &Request<'_>,
    ) -> Result<(), Lost> {
        self.awaits_response = true;
        conn.wire.request(self.link(), request)
    }

    /// Notes that the request has been answered. Returns whether one was still waiting.
    pub(super) fn on_answer(&mut self) -> bool {
        std::mem::take(&mut self.awaits_response)
    }

    /// Returns the coordinator's answer, and passes any other event on to `work`.
    pub(super) fn route_event(
        &mut self,
        event: connection::Event,
        (work, draw): (&mut Work, &mut Draw),
        around: &mut Around<'_>,
    ) -> Result<Option<Said>, Lost> {
        match event {
            connection::Event::Answer { said, .. } => Ok(self.on_answer().then_some(said)),
            event => work.on_event(event, draw, around).map(|()| None),
        }
    }

    /// Resets the controller after the connection is lost.
    pub(super) fn lost(&mut self) {
        self.is_attached = false;
        self.awaits_response = false;
    }
}

/// Records the start of a transaction in the history.
pub(super) fn record_begin(tx: u64, branch: Option<&Branch>, host: usize, around: &mut Around<'_>) {
    let xid = branch.map(Branch::name);
    let broker = host_name(host);
    around.put(&Event::TxBegin {
        tx,
        xid: xid.as_deref(),
        broker: Some(&broker),
    });
}
