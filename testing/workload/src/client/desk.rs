//! The coordinator link of a scripted client, and the requests that a script can send on it.

use super::controller::{self, Branch, Controller, Said, Tx};
use super::{Around, ClientConnection, Lost};
use crate::books::host_name;
use packhorse_client_core::transaction::{
    Request, TxCommit, TxOutcome, TxStatus, XaCommit, XaEnd, XaForget, XaPrepare, XaRecover,
    XaRollback, XaStart,
};
use packhorse_history::{Event, XaVerb};

/// The branch that a scripted request applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The xid.
    pub name: Branch,
    /// The transaction number in the history. With `None`, requests for the branch are not recorded.
    pub tx: Option<u64>,
}

/// An XA operation on a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `xa_start`.
    Start {
        /// None, or join or resume.
        flags: u32,
        /// 0 for the broker's default.
        timeout_ms: u64,
    },
    /// `xa_end`, with its flags.
    End(u32),
    /// `xa_prepare`.
    Prepare,
    /// `xa_commit`.
    Commit {
        /// Without a prepare.
        one_phase: bool,
    },
    /// `xa_rollback`.
    Rollback,
    /// `xa_forget`.
    Forget,
}

impl Verb {
    /// Returns the request for the branch with this format id, global id and qualifier.
    pub fn request<'a>(
        self,
        (format_id, global_id, branch_qualifier): (i32, &'a [u8], &'a [u8]),
    ) -> Request<'a> {
        match self {
            Verb::Start {
                flags,
                timeout_ms: timeout,
            } => Request::Start(XaStart {
                format_id,
                global_id,
                branch_qualifier,
                flags,
                timeout,
            }),
            Verb::End(flags) => Request::End(XaEnd {
                format_id,
                global_id,
                branch_qualifier,
                flags,
            }),
            Verb::Prepare => Request::Prepare(XaPrepare {
                format_id,
                global_id,
                branch_qualifier,
            }),
            Verb::Commit { one_phase } => Request::Commit(XaCommit {
                format_id,
                global_id,
                branch_qualifier,
                one_phase,
            }),
            Verb::Rollback => Request::Rollback(XaRollback {
                format_id,
                global_id,
                branch_qualifier,
            }),
            Verb::Forget => Request::Forget(XaForget {
                format_id,
                global_id,
                branch_qualifier,
            }),
        }
    }

    pub(super) fn history_verb(self) -> XaVerb {
        match self {
            Verb::Start { .. } => XaVerb::Start,
            Verb::End(_) => XaVerb::End,
            Verb::Prepare => XaVerb::Prepare,
            Verb::Commit { .. } => XaVerb::Commit,
            Verb::Rollback => XaVerb::Rollback,
            Verb::Forget => XaVerb::Forget,
        }
    }
}

/// A request to the coordinator.
#[derive(Clone, Debug)]
pub enum Question {
    /// An XA verb.
    Branch(Subject, Verb),
    /// Lists all in-doubt branches, page by page.
    Recover {
        /// Branches per page.
        page: u32,
    },
    /// Declares the local transaction that has this number in the history.
    Declare(u64),
    /// Commits a transaction under this commit number of the client's session.
    CommitAs(Tx, u64),
    /// Queries the outcome of a named commit.
    Status {
        /// The number in the history.
        tx: u64,
        /// The number of the commit.
        counter: u64,
    },
}

/// The broker and session ids that qualify a client's named commits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Identity {
    pub(super) broker: [u8; 16],
    pub(super) session: [u8; 16],
}

/// A coordinator link that sends a script's requests one at a time and keeps all responses.
#[derive(Debug, Default)]
pub struct Desk {
    controller: Controller,
    pending: Option<Question>,
    found: Vec<Branch>,
    /// The responses, in order of arrival.
    pub answers: Vec<Said>,
    /// The transactions that were started or declared, in order.
    pub txs: Vec<Tx>,
}

impl Desk {
    pub(super) fn attach(index: usize, conn: &mut ClientConnection) -> Result<Desk, Lost> {
        let mut desk = Desk::default();
        desk.controller.index = index as u64;
        desk.controller.attach(conn, true)?;
        Ok(desk)
    }

    /// Records and sends a request. Returns false if the link cannot send it yet.
    pub(super) fn send_request(
        &mut self,
        question: Question,
        identity: Identity,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<bool, Lost> {
        if !self.controller.is_free(conn) {
            return Ok(false);
        }
        match &question {
            Question::Branch(subject, verb) => record_xa(subject, *verb, None, around),
            Question::Recover { .. } => {
                around.put(&Event::RecoverList {
                    xids: None,
                    broker: Some(&host_name(0)),
                });
            }
            Question::Declare(tx) => controller::record_begin(*tx, None, 0, around),
            Question::CommitAs(tx, _) => around.put(&Event::CommitSent { tx: tx.number }),
            Question::Status { .. } => {}
        }

        self.found.clear();
        self.put(&question, identity, conn)?;
        self.pending = Some(question);
        Ok(true)
    }

    fn put(
        &mut self,
        question: &Question,
        identity: Identity,
        conn: &mut ClientConnection,
    ) -> Result<(), Lost> {
        let Identity { broker, session } = identity;
        let request = match question {
            Question::Branch(subject, verb) => verb.request(subject.name.parts()),
            Question::Recover { page } => Request::Recover(XaRecover {
                after: self.found.last().map(Branch::xid),
                max: *page,
            }),
            Question::Declare(_) => Request::Declare,
            Question::CommitAs(tx, counter) => Request::TxCommit(TxCommit {
                txn_id: &tx.id,
                broker,
                session,
                counter: *counter,
            }),
            Question::Status { counter, .. } => Request::TxStatus(TxStatus {
                broker,
                session,
                counter: *counter,
            }),
        };
        self.controller.send_request(conn, &request)
    }

    /// Handles the coordinator's response.
    pub(super) fn on_response(
        &mut self,
        said: Said,
        identity: Identity,
        conn: &mut ClientConnection,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        self.controller.on_answer();
        let Some(question) = self.pending.take() else {
            return Ok(());
        };

        match (&question, &said) {
            (Question::Recover { .. }, Said::Code(0, page, more)) => {
                self.found.extend_from_slice(page);
                if *more {
                    self.put(&question, identity, conn)?;
                    self.pending = Some(question);
                    return Ok(());
                }

                let names: Vec<String> = self.found.iter().map(Branch::name).collect();
                let event = Event::RecoverList {
                    xids: Some(&names.join(" ")),
                    broker: Some(&host_name(0)),
                };
                around.put(&event);
                self.answers
                    .push(Said::Code(0, std::mem::take(&mut self.found), false));
                return Ok(());
            }
            (Question::Branch(subject, verb), Said::Declared(id)) => {
                record_xa(subject, *verb, Some(0), around);
                self.txs.push(Tx {
                    number: subject.tx.unwrap_or(0),
                    id: id.clone(),
                });
            }
            (Question::Branch(subject, verb), Said::Code(code, ..)) => {
                record_xa(subject, *verb, Some(*code), around)
            }
            (Question::Declare(tx), Said::Declared(id)) => self.txs.push(Tx {
                number: *tx,
                id: id.clone(),
            }),
            (Question::CommitAs(tx, _), Said::Done) => {
                around.put(&Event::CommitOk { tx: tx.number })
            }
            (Question::CommitAs(tx, _), Said::Refused(_)) => {
                around.put(&Event::RollbackOk { tx: tx.number })
            }
            (Question::Status { tx, .. }, Said::Became(TxOutcome::Committed)) => {
                around.put(&Event::CommitOk { tx: *tx });
            }
            (Question::Status { tx, .. }, Said::Became(TxOutcome::RolledBack)) => {
                around.put(&Event::RollbackOk { tx: *tx });
            }
            _ => {}
        }

        self.answers.push(said);
        Ok(())
    }

    /// Handles the loss of the connection or session.
    pub(super) fn lost(&mut self, around: &mut Around<'_>) {
        if let Some(Question::CommitAs(tx, _)) = self.pending.take() {
            around.put(&Event::CommitUnknown { tx: tx.number });
        }
        self.controller.lost();
    }

    /// Returns whether no request is in flight.
    pub(super) fn is_answered(&self) -> bool {
        self.pending.is_none()
    }
}

/// Records an XA request in the history, or its response if there is a `code`.
fn record_xa(subject: &Subject, verb: Verb, code: Option<i32>, around: &mut Around<'_>) {
    if subject.tx.is_some() {
        around.put(&Event::Xa {
            verb: verb.history_verb(),
            xid: &subject.name.name(),
            code,
        });
    }
}
