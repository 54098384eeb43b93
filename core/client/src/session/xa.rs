//! XA verbs (`docs/formats/amqp-xa.md`), and what a lost connection means for each.

use super::context::Context;
use super::coordinator::{Purpose, refusal};
use super::operations::{Action, Operation, Stage};
use super::options::millis;
use super::state::{Session, Work};
use super::{Error, ErrorKind, Reply};
use alloc::format;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;
use packhorse_amqp10::Limits;
use packhorse_amqp10::transaction::{
    Request, Response, XaCommit, XaEnd, XaForget, XaPrepare, XaRecover, XaResult, XaRollback,
    XaStart, XaXid, flags,
};

const XA_OK: i32 = 0;
const XA_RDONLY: i32 = 3;
pub(super) const XA_RETRY: i32 = 4;
const XA_RBROLLBACK: i32 = 100;
const XA_RBCOMMFAIL: i32 = 101;
const XA_RBEND: i32 = 107;
const XAER_NOTA: i32 = -4;
const XAER_PROTO: i32 = -6;
const XAER_RMFAIL: i32 = -7;

const MAX_PART_BYTES: usize = 64;
const RECOVER_PAGE: u32 = 256;

/// Identifies a branch of a distributed transaction.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Xid {
    format_id: i32,
    global_id: Vec<u8>,
    branch_qualifier: Vec<u8>,
}

impl Xid {
    /// Creates an xid.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] if `format_id` is -1 or one of the other parts exceeds 64
    /// bytes.
    pub fn new(
        format_id: i32,
        global_id: impl AsRef<[u8]>,
        branch_qualifier: impl AsRef<[u8]>,
    ) -> Result<Xid, Error> {
        let global_id = global_id.as_ref().to_vec();
        let branch_qualifier = branch_qualifier.as_ref().to_vec();

        if format_id == -1 {
            let text = "the format id of an xid must not be -1";
            return Err(Error::new(ErrorKind::InvalidArgument, text));
        }
        let longest = global_id.len().max(branch_qualifier.len());
        if longest > MAX_PART_BYTES {
            let text = format!(
                "each part of an xid must have at most {MAX_PART_BYTES} bytes, got {longest}"
            );
            return Err(Error::new(ErrorKind::InvalidArgument, text));
        }

        Ok(Xid {
            format_id,
            global_id,
            branch_qualifier,
        })
    }

    /// Returns the number that names the transaction manager's format.
    pub fn format_id(&self) -> i32 {
        self.format_id
    }

    /// Returns the id of the distributed transaction.
    pub fn global_id(&self) -> &[u8] {
        &self.global_id
    }

    /// Returns the id of the branch within the transaction.
    pub fn branch_qualifier(&self) -> &[u8] {
        &self.branch_qualifier
    }

    fn wire(&self) -> XaXid<'_> {
        XaXid {
            format_id: self.format_id,
            global_id: &self.global_id,
            branch_qualifier: &self.branch_qualifier,
        }
    }
}

impl fmt::Debug for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let global = self.global_id.escape_ascii();
        let qualifier = self.branch_qualifier.escape_ascii();
        write!(f, "Xid({}, \"{global}\", \"{qualifier}\")", self.format_id)
    }
}

/// An XA verb for one branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XaVerb {
    /// `xa_start`, with the time allowed until prepare. Zero selects the broker's default.
    Start(Duration),
    /// `xa_start` with `TMJOIN`.
    Join,
    /// `xa_start` with `TMRESUME`.
    Resume,
    /// `xa_end` with `TMSUCCESS`.
    End,
    /// `xa_end` with `TMSUSPEND`.
    Suspend,
    /// `xa_end` with `TMFAIL`.
    Fail,
    /// `xa_prepare`.
    Prepare,
    /// `xa_commit`.
    Commit,
    /// `xa_commit` with `TMONEPHASE`.
    CommitOnePhase,
    /// `xa_rollback`.
    Rollback,
    /// `xa_forget`.
    Forget,
}

impl XaVerb {
    fn starts(self) -> bool {
        matches!(self, XaVerb::Start(_) | XaVerb::Join | XaVerb::Resume)
    }

    fn ends(self) -> bool {
        matches!(self, XaVerb::End | XaVerb::Suspend | XaVerb::Fail)
    }

    fn request(self, xid: &Xid) -> Request<'_> {
        let XaXid {
            format_id,
            global_id,
            branch_qualifier,
        } = xid.wire();
        let start = |flags, timeout| {
            Request::Start(XaStart {
                format_id,
                global_id,
                branch_qualifier,
                flags,
                timeout,
            })
        };
        let end = |flags| {
            Request::End(XaEnd {
                format_id,
                global_id,
                branch_qualifier,
                flags,
            })
        };
        let commit = |one_phase| {
            Request::Commit(XaCommit {
                format_id,
                global_id,
                branch_qualifier,
                one_phase,
            })
        };

        match self {
            XaVerb::Start(timeout) => start(flags::NONE, millis(timeout)),
            XaVerb::Join => start(flags::JOIN, 0),
            XaVerb::Resume => start(flags::RESUME, 0),
            XaVerb::End => end(flags::SUCCESS),
            XaVerb::Suspend => end(flags::SUSPEND),
            XaVerb::Fail => end(flags::FAIL),
            XaVerb::Prepare => Request::Prepare(XaPrepare {
                format_id,
                global_id,
                branch_qualifier,
            }),
            XaVerb::Commit => commit(false),
            XaVerb::CommitOnePhase => commit(true),
            XaVerb::Rollback => Request::Rollback(XaRollback {
                format_id,
                global_id,
                branch_qualifier,
            }),
            XaVerb::Forget => Request::Forget(XaForget {
                format_id,
                global_id,
                branch_qualifier,
            }),
        }
    }
}

pub(super) enum XaCall {
    Verb {
        verb: XaVerb,
        xid: Xid,
        /// The broker that has been sent the verb, and so may have carried it out.
        sent_to: Option<[u8; 16]>,
        /// Whether the verb was sent again after a lost connection.
        is_repeat: bool,
    },
    /// A recover, with the xids of the pages received so far.
    Recover(Vec<Xid>),
}

impl XaCall {
    /// Returns the error for a call that is given up without an answer.
    pub(super) fn error(&self, cause: &Error) -> Error {
        let error = match self {
            XaCall::Verb {
                verb,
                sent_to: Some(_),
                ..
            } if !verb.starts() && !verb.ends() => cause.in_doubt("XA verb"),
            _ => cause.clone(),
        };
        error.with_xa_code(XAER_RMFAIL)
    }
}

impl Session {
    fn xa_call(&mut self) -> &mut XaCall {
        let Some(Operation {
            action: Action::Xa(call),
            ..
        }) = self.operations.front_mut()
        else {
            unreachable!("the first operation is an XA call")
        };
        call
    }

    /// Sends the current XA call if it can go now. A verb is repeated only at the broker that got
    /// it first.
    pub(super) fn send_xa(&mut self, cx: &mut Context) {
        let is_sent = match self.xa_call() {
            XaCall::Recover(found) => {
                let after = found.last().cloned();
                let request = Request::Recover(XaRecover {
                    after: after.as_ref().map(Xid::wire),
                    max: RECOVER_PAGE,
                });
                self.coordinator
                    .send(cx, Purpose::Operation, |out| request.encode(out))
            }
            XaCall::Verb {
                sent_to: Some(broker),
                ..
            } if Some(*broker) != cx.broker.id => {
                let cause = Error::new(
                    ErrorKind::ConnectionLost,
                    "the connection failed over to another broker",
                );
                let error = self.xa_call().error(&cause);
                return self.finish_operation(cx, Err(error));
            }
            XaCall::Verb { verb, xid, .. } => {
                let verb = *verb;
                let xid = xid.clone();
                self.send_verb(cx, verb, &xid)
            }
        };

        if is_sent {
            self.stage = Stage::XaSent;
            if let XaCall::Verb {
                sent_to, is_repeat, ..
            } = self.xa_call()
            {
                *is_repeat = sent_to.is_some();
                *sent_to = cx.broker.id;
            }
        }
    }

    /// Sends a verb, after the work of the branch that it ends. Returns false if the verb must wait
    /// or has already failed.
    fn send_verb(&mut self, cx: &mut Context, mut verb: XaVerb, xid: &Xid) -> bool {
        if verb.starts()
            && let Some(current) = &self.work.branch
        {
            let error = Error::new(
                ErrorKind::Xa,
                format!("the session must first end its work in {current:?}"),
            );
            self.finish_operation(cx, Err(error.with_xa_code(XAER_PROTO)));
            return false;
        }

        if verb.ends() && self.work.branch.as_ref() == Some(xid) {
            // The branch's connection was lost, so the broker has rolled it back.
            if let Some(cause) = &self.work.failure
                && self.work.id.is_none()
            {
                self.begin_rewind(cx, Err(cause.rolled_back().with_xa_code(XA_RBCOMMFAIL)));
                return false;
            }
            if verb == XaVerb::Fail || self.work.failure.is_some() {
                verb = XaVerb::Fail;
                self.abandon_work(cx);
            }
            if !self.stage_work(cx) {
                return false;
            }
        }

        if self.coordinator.fence.is_some() {
            return false;
        }
        self.coordinator
            .send(cx, Purpose::Operation, |out| verb.request(xid).encode(out))
    }

    pub(super) fn on_xa_answer(&mut self, cx: &mut Context, response: &Response<'_>) {
        let XaCall::Verb {
            verb,
            xid,
            is_repeat,
            ..
        } = self.xa_call()
        else {
            return self.on_recover_page(cx, response);
        };

        // The first attempt of a repeated verb may have removed the branch.
        let may_be_gone = *is_repeat && matches!(verb, XaVerb::Rollback | XaVerb::Forget);
        let verb = *verb;
        let xid = xid.clone();
        let mut result = match response {
            Response::Declared(id) if verb.starts() => {
                self.work = Work {
                    id: Some(id.to_vec()),
                    branch: Some(xid),
                    ..Work::default()
                };
                return self.finish_operation(cx, Ok(Reply::Done));
            }
            Response::Result(XaResult { code: XA_OK, .. }) => Ok(Reply::Done),
            Response::Result(XaResult {
                code: XA_RDONLY, ..
            }) => Ok(Reply::ReadOnly),
            Response::Result(XaResult {
                code: XAER_NOTA, ..
            }) if may_be_gone => Ok(Reply::Done),
            _ => Err(xa_error(response)),
        };

        if verb.ends()
            && self.work.branch == Some(xid)
            && let Some(cause) = core::mem::take(&mut self.work).failure
        {
            result = Err(cause.rolled_back().with_xa_code(XA_RBROLLBACK));
        }

        // The branch's messages may be back in their queues, ahead of the prefetched ones.
        let may_have_rolled_back =
            result.is_err() || matches!(verb, XaVerb::Rollback | XaVerb::Fail);
        if may_have_rolled_back && self.work.branch.is_none() {
            self.begin_rewind(cx, result);
        } else {
            self.finish_operation(cx, result);
        }
    }

    fn on_recover_page(&mut self, cx: &mut Context, response: &Response<'_>) {
        let (XaCall::Recover(found), Response::Result(page @ XaResult { code: XA_OK, .. })) =
            (self.xa_call(), response)
        else {
            return self.finish_operation(cx, Err(xa_error(response)));
        };

        let appended = append_xids(page, found);
        if appended.is_ok() && page.more {
            self.stage = Stage::Queued;
        } else {
            let result = appended.map(|()| Reply::Branches(core::mem::take(found)));
            self.finish_operation(cx, result);
        }
    }

    /// Handles the loss of the connection during an XA call. A start fails. Any other call is
    /// repeated after the reconnect, where an end finds its branch rolled back.
    pub(super) fn interrupt_xa(&mut self, cx: &mut Context, cause: &Error) {
        self.stage = Stage::Queued;
        if matches!(self.xa_call(), XaCall::Verb { verb, .. } if verb.starts()) {
            self.finish_operation(cx, Err(cause.clone().with_xa_code(XAER_RMFAIL)));
        }
    }
}

/// Appends the xids of one page of a recover to `found`.
fn append_xids(page: &XaResult<'_>, found: &mut Vec<Xid>) -> Result<(), Error> {
    let xids = page.xids(&Limits::default()).map_err(Error::protocol)?;
    for xid in xids.iter() {
        found.push(Xid::new(
            xid.format_id,
            xid.global_id,
            xid.branch_qualifier,
        )?);
    }
    Ok(())
}

fn xa_error(response: &Response<'_>) -> Error {
    let Response::Result(XaResult {
        code, description, ..
    }) = *response
    else {
        return refusal(response);
    };
    let kind = match code {
        XA_RBROLLBACK..=XA_RBEND => ErrorKind::TransactionRolledBack,
        XAER_RMFAIL => ErrorKind::InDoubt,
        _ => ErrorKind::Xa,
    };
    let description = description.unwrap_or("no description");
    Error::new(kind, format!("XA code {code}: {description}")).with_xa_code(code)
}
