//! Requests about transactions that may belong to another node of the same database.
//!
//! Requests and answers travel as text, which the shell passes on without reading it.

use super::Mail;
use crate::error::{Error, ErrorKind};
use crate::mail::{Body, LinksMail, TxnAnswer};
use packhorse_model::{BrokerId, Xid, sort_by};
use packhorse_txn::{Code, Page, Reply, ReplyTo, TxStatus};
use std::sync::Arc;

const STATUSES: [(&str, TxStatus); 4] = [
    ("committed", TxStatus::Committed),
    ("rolled-back", TxStatus::RolledBack),
    ("expired", TxStatus::Expired),
    ("not-mine", TxStatus::NotMine),
];
const DENIED: &str = "denied ";

/// What a shard asks of the other nodes. Each must be answered once.
#[derive(Debug)]
pub enum Forward {
    /// For the node that owns a transaction.
    Request(ForwardedRequest),
    /// For the database, which knows the branches of absent nodes too.
    Scan(BranchScan),
}

/// Identifies the node that owns a transaction.
#[derive(Clone, Debug)]
pub enum TxnOwner {
    /// The node that has prepared or completed this branch.
    OfBranch(Xid),
    /// The node with this id.
    Broker(BrokerId),
}

/// A request that the owner runs as [`crate::command::NetworkCommand::Forwarded`].
#[derive(Debug)]
pub struct ForwardedRequest {
    /// Where the answer goes.
    pub to: ReplyTo,
    /// Another node has failed to answer, and may hold the branch unprepared. The database shows no
    /// unprepared branches, so finding no owner there does not prove that the branch is unknown.
    pub may_be_unprepared: bool,
    /// The node that must run the request.
    pub owner: TxnOwner,
    /// The request.
    pub text: String,
}

impl ForwardedRequest {
    /// Returns the mail for the asking shard. `None` means that the owner or the database did not
    /// answer.
    pub fn answer(self, text: Option<&str>) -> Box<Mail> {
        // A query for the status of a commit names its broker. An XA verb names a branch.
        let is_status = matches!(self.owner, TxnOwner::Broker(_));
        mail(decode_answer(self.to, is_status, text))
    }

    /// Returns the mail for the asking shard if no node owns the transaction.
    pub fn unowned(self) -> Box<Mail> {
        if self.may_be_unprepared {
            self.answer(None)
        } else {
            self.answer(Some(Code::NotThere.name()))
        }
    }
}

/// A request for the other nodes' branches, to complete one page of an XA `recover` reply.
#[derive(Debug)]
pub struct BranchScan {
    /// Where the answer goes.
    pub to: ReplyTo,
    /// This node's part of the page.
    pub local: Page,
    /// Only greater xids are wanted.
    pub after: Option<Xid>,
    /// The size of the page.
    pub max: u32,
    /// Only branches whose stored client name starts with this are wanted.
    pub client_prefix: Arc<str>,
}

impl BranchScan {
    /// Completes the scan, and returns the mail for the asking shard. `xids` are the lowest `max +
    /// 1` xids of the other nodes, or `None` if the database did not answer.
    pub fn answer(self, xids: Option<Vec<Xid>>) -> Box<Mail> {
        let BranchScan {
            to,
            local: mut page,
            max,
            ..
        } = self;
        let reply = match xids {
            Some(xids) => {
                merge_page(&mut page, xids, max);
                Reply::Xids(Box::new(page))
            }
            None => Reply::Code(Code::ResourceFailure),
        };
        mail(TxnAnswer::Reply { to, reply })
    }
}

/// Adds another node's xids to a page of at most `max`.
pub fn merge_page(page: &mut Page, xids: Vec<Xid>, max: u32) {
    page.xids.extend(xids);
    sort_by(&mut page.xids, Xid::cmp);
    page.xids.dedup();
    page.more |= page.xids.len() > max as usize;
    page.xids.truncate(max as usize);
}

/// Reads the answer to a status query or an XA verb. `None` means that the owner did not answer.
pub fn decode_answer(to: ReplyTo, is_status: bool, text: Option<&str>) -> TxnAnswer {
    let text = text.unwrap_or_default();
    if is_status {
        let status = STATUSES.into_iter().find(|(name, _)| *name == text);
        TxnAnswer::Status {
            to,
            status: status.map_or(TxStatus::NotMine, |(_, status)| status),
        }
    } else if let Some(reason) = text.strip_prefix(DENIED) {
        TxnAnswer::Denied {
            to,
            error: Error::new(ErrorKind::Unauthorized, reason.to_owned()),
        }
    } else {
        // A missing or unreadable answer is reported as a resource failure. It must not be
        // XAER_NOTA, from which the transaction manager would conclude that the branch is finished.
        let code = Code::ALL
            .into_iter()
            .find(|code| code.name() == text)
            .unwrap_or(Code::ResourceFailure);
        TxnAnswer::Reply {
            to,
            reply: Reply::Code(code),
        }
    }
}

fn mail(answer: TxnAnswer) -> Box<Mail> {
    Box::new(Mail(Body::Links(LinksMail::Transaction(answer))))
}

/// Returns the text for [`ForwardedRequest::answer`].
pub fn encode_answer(answer: &TxnAnswer) -> Option<(ReplyTo, String)> {
    Some(match answer {
        TxnAnswer::Reply { to, reply } => (*to, reply.code().name().into()),
        TxnAnswer::Denied { to, error } => (*to, format!("{DENIED}{}", error.text)),
        TxnAnswer::Status { to, status } => {
            let &(name, _) = STATUSES.iter().find(|(_, known)| known == status)?;
            (*to, name.into())
        }
        TxnAnswer::Refused { .. } | TxnAnswer::Decided { .. } => return None,
    })
}
