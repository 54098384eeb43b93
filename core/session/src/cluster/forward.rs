//! Reaches the transactions of other nodes through a shared database. This is the fallback for
//! requests that the connected nodes cannot answer.

use super::xa::is_checked_vote;
use crate::links::{Branches, Broker, TxnRequest, TxnWork};
use packhorse_access::Role;
use packhorse_engine::command::{self, NetworkReply};
use packhorse_engine::io::{BranchScan, Forward, ForwardedRequest, TxnOwner, encode_answer};
use packhorse_engine::mail::{Principal, REGISTRY, TxnAnswer};
use packhorse_model::{ClientSession, ConnectionId, Token, Xid};
use packhorse_txn::state::Verb;
use packhorse_txn::{Code, Control, Input, Page, Reply, ReplyTo, SessionInput, TxStatus};

/// The connection id in the reply address of a request that another node has forwarded. No real
/// connection has this id.
pub const OTHER_NODES: ConnectionId = ConnectionId(u64::MAX - 1);

const VERBS: [(&str, Verb); 5] = [
    ("prepare", Verb::Prepare),
    ("commit", Verb::Commit),
    ("commit-one-phase", Verb::CommitOnePhase),
    ("rollback", Verb::Rollback),
    ("forget", Verb::Forget),
];

impl TxnWork {
    /// Returns what to ask the other nodes if this node's answer is not enough.
    pub(crate) fn fallback(
        &self,
        broker: &Broker<'_>,
        to: ReplyTo,
        request: &TxnRequest,
    ) -> Option<Box<Forward>> {
        if !broker.cx.network.shares_database {
            return None;
        }

        // The way through the database would skip the check for dropped work.
        if let TxnRequest::Branch { verb, .. } = request
            && is_checked_vote(broker.cx, self.xa_mode, *verb)
        {
            return None;
        }

        // Commit and forget apply only to prepared branches, all of which are in the database.
        // Other verbs may concern a branch that only its own node knows.
        let may_be_unprepared = !matches!(
            request,
            TxnRequest::Branch {
                verb: Verb::Commit | Verb::Forget,
                ..
            }
        );
        let forwarded = |owner, text| {
            Forward::Request(ForwardedRequest {
                to,
                may_be_unprepared,
                owner,
                text,
            })
        };

        Some(Box::new(match request {
            TxnRequest::Branch { xid, verb } => {
                let (verb, _) = VERBS.iter().find(|(_, known)| known == verb)?;
                let user = self.user.for_other_node().unwrap_or_default();
                forwarded(
                    TxnOwner::OfBranch(xid.clone()),
                    format!("{verb} {xid} {user}"),
                )
            }
            TxnRequest::Status(token) => {
                let session = u128::from_be_bytes(self.scoped(token.session).0);
                forwarded(
                    TxnOwner::Broker(token.broker),
                    format!("status {session} {}", token.counter),
                )
            }
            TxnRequest::Recover { after, max } => {
                let is_admin = broker.cx.access.role(&self.user) == Some(Role::Admin);
                let client_prefix = if is_admin {
                    "".into()
                } else {
                    self.user.client_name(&"".into())
                };
                let local = Page {
                    xids: Vec::new(),
                    more: false,
                };
                Forward::Scan(BranchScan {
                    to,
                    local,
                    after: after.clone(),
                    max: (*max).max(1),
                    client_prefix,
                })
            }
            _ => return None,
        }))
    }
}

impl Branches<'_> {
    /// Runs another node's request, on the registry. The command's id travels in the reply address.
    pub(crate) fn on_forwarded(&mut self, id: u64, request: &str) {
        let control = Control {
            connection: OTHER_NODES,
            number: (id >> 32) as u32,
            shard: REGISTRY,
        };
        let to = ReplyTo {
            control,
            question: id as u32,
        };
        if self.submit_forwarded(to, request).is_none() {
            self.answer_forwarded(&TxnAnswer::Reply {
                to,
                reply: Reply::Code(Code::ResourceFailure),
            });
        }
    }

    /// Parses and submits a forwarded request. Returns `None` if this node does not understand the
    /// request or does not know its user.
    fn submit_forwarded(&mut self, to: ReplyTo, request: &str) -> Option<()> {
        // A request is `status SESSION COUNTER` or `VERB XID USER`. A guest's name is empty.
        let mut words = request.splitn(3, ' ');
        match (words.next()?, words.next()?, words.next()?) {
            ("status", session, counter) => {
                let session = ClientSession(session.parse::<u128>().ok()?.to_be_bytes());
                let token = Token {
                    broker: self.cx.storage.broker_id(),
                    session,
                    counter: counter.parse().ok()?,
                };
                self.transactions
                    .tell_sessions(self.cx, SessionInput::Status { to, token });
            }

            (verb, xid, user) => {
                let (_, verb) = VERBS.into_iter().find(|(name, _)| *name == verb)?;
                let user = if user.is_empty() {
                    Principal::Guest(None)
                } else {
                    self.cx.access.principal_from_node(user)?
                };

                let input = Input::Xa {
                    to,
                    xid: Xid::parse(xid).ok()?,
                    verb,
                    start: None,
                };
                match self.cx.access.role(&user)? {
                    Role::Admin => self.cx.outbox.tell_coordinator(input),
                    _ => self.on_restricted(&user, input),
                }
            }
        }

        Some(())
    }

    /// Sends an answer that is addressed to [`OTHER_NODES`].
    pub fn answer_forwarded(&mut self, answer: &TxnAnswer) {
        if let Some((to, text)) = encode_answer(answer) {
            // `on_forwarded` has split the command's id over these two fields.
            let id = u64::from(to.control.number) << 32 | u64::from(to.question);
            self.cx
                .outbox
                .reply(id, command::Reply::Network(NetworkReply::Forwarded(text)));
        }
    }
}

/// Returns the request to send through the database, if `answer` is inconclusive: the transaction
/// was not found, a node has failed, or a recovery scan may be incomplete.
pub(crate) fn take_fallback(txns: &mut TxnWork, answer: &TxnAnswer) -> Option<Box<Forward>> {
    let to = match answer {
        TxnAnswer::Reply {
            to,
            reply: Reply::Code(Code::NotThere | Code::ResourceFailure) | Reply::Xids(_),
        } => to,
        TxnAnswer::Status {
            to,
            status: TxStatus::NotMine,
        } => to,
        _ => return None,
    };

    let mut forward = txns.questions.get_mut(&to.question)?.fallback.take()?;
    match (&mut *forward, answer) {
        (
            Forward::Scan(scan),
            TxnAnswer::Reply {
                reply: Reply::Xids(page),
                ..
            },
        ) => scan.local.clone_from(page),
        (Forward::Scan(_), _) => return None,
        (Forward::Request(request), TxnAnswer::Reply { reply, .. }) => {
            request.may_be_unprepared &= reply.code() != Code::NotThere
        }
        (Forward::Request(_), _) => {}
    }
    Some(forward)
}
