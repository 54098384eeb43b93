//! Decodes coordinator requests and encodes the responses of the XA extension
//! (`docs/formats/amqp-xa.md`).

use super::errors::Refused;
use super::txn_id;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::Value;
use packhorse_amqp10::message::MessageView;
use packhorse_amqp10::transaction::{
    Request, TxOutcome, TxStatusResult, XaResult, XaXid, flags, write_xids,
};
use packhorse_model::{BrokerId, ClientSession, Token, Xid};
use packhorse_session::links::TxnRequest;
use packhorse_session::session::Session;
use packhorse_txn::state::Verb;
use packhorse_txn::{Code, Reply, TxStatus};

/// The size of a `recover` response without its branches.
const PAGE_OVERHEAD_BYTES: u32 = 128;
/// The maximum size of one branch in a `recover` response.
const BRANCH_BYTES: u32 = 160;

pub(super) enum BadRequest {
    /// Answered with an AMQP error.
    Refused(Refused),
    /// Answered with `XAER_INVAL` and this description.
    InvalidXa(String),
}

impl From<Refused> for BadRequest {
    fn from(why: Refused) -> BadRequest {
        BadRequest::Refused(why)
    }
}

/// Decodes a request. `max_frame` is the peer's `max-frame-size`, which the response must fit.
pub(super) fn decode(
    message: &MessageView<'_>,
    limits: &Limits,
    session: &Session,
    broker: BrokerId,
    max_frame: u32,
) -> Result<TxnRequest, BadRequest> {
    let request = Request::read(message, limits)
        .map_err(|error| Refused::new(error.condition(), error.to_string()))?;
    let xid = |format, global, qualifier| {
        Xid::new(format, global, qualifier)
            .map_err(|error| BadRequest::InvalidXa(error.to_string()))
    };
    let branch = |verb, format, global, qualifier| {
        xid(format, global, qualifier).map(|xid| TxnRequest::Branch { xid, verb })
    };
    let bad_flags = |flags: u32| {
        BadRequest::InvalidXa(format!(
            "flags 0x{flags:08x} are not valid for this request"
        ))
    };

    Ok(match request {
        Request::Declare => TxnRequest::Declare {
            client: session.peer.client_id.clone(),
        },
        Request::Discharge(discharge) => TxnRequest::Discharge {
            handle: txn_id::resolve(&session.txns, discharge.txn_id)?,
            fail: discharge.fail,
            token: None,
        },
        Request::TxCommit(commit) => {
            if commit.broker != broker.0 {
                let why = "the commit token names another broker; use packhorse:broker from this broker's open";
                return Err(Refused::new("amqp:precondition-failed", why).into());
            }

            let handle = txn_id::resolve(&session.txns, commit.txn_id)?;
            if session
                .txns
                .txn_state(handle)
                .is_some_and(|state| state.is_branch)
            {
                let why = "tx-commit is for local transactions; commit a branch by its xid";
                return Err(Refused::new("amqp:not-allowed", why).into());
            }

            let token = Token {
                broker,
                session: ClientSession(commit.session),
                counter: commit.counter,
            };
            TxnRequest::Discharge {
                handle,
                fail: false,
                token: Some(token),
            }
        }
        Request::TxStatus(status) => TxnRequest::Status(Token {
            broker: BrokerId(status.broker),
            session: ClientSession(status.session),
            counter: status.counter,
        }),
        Request::Recover(recover) => {
            let after = recover
                .after
                .map(|xa| xid(xa.format_id, xa.global_id, xa.branch_qualifier))
                .transpose()?;
            let per_frame = max_frame.saturating_sub(PAGE_OVERHEAD_BYTES) / BRANCH_BYTES;
            TxnRequest::Recover {
                after,
                max: recover.max.min(per_frame).max(1),
            }
        }
        Request::Start(xa) => {
            let verb = match xa.flags {
                flags::NONE => Verb::Start,
                flags::JOIN => Verb::Join,
                flags::RESUME => Verb::Resume,
                other => return Err(bad_flags(other)),
            };
            let xid = xid(xa.format_id, xa.global_id, xa.branch_qualifier)?;
            TxnRequest::Start {
                xid,
                verb,
                timeout_ms: xa.timeout,
                client: session.peer.client_id.clone(),
            }
        }
        Request::End(xa) => {
            let verb = match xa.flags {
                flags::SUCCESS => Verb::End,
                flags::SUSPEND => Verb::Suspend,
                flags::FAIL => Verb::Fail,
                other => return Err(bad_flags(other)),
            };
            branch(verb, xa.format_id, xa.global_id, xa.branch_qualifier)?
        }
        Request::Prepare(xa) => branch(
            Verb::Prepare,
            xa.format_id,
            xa.global_id,
            xa.branch_qualifier,
        )?,
        Request::Commit(xa) if xa.one_phase => branch(
            Verb::CommitOnePhase,
            xa.format_id,
            xa.global_id,
            xa.branch_qualifier,
        )?,
        Request::Commit(xa) => branch(
            Verb::Commit,
            xa.format_id,
            xa.global_id,
            xa.branch_qualifier,
        )?,
        Request::Rollback(xa) => branch(
            Verb::Rollback,
            xa.format_id,
            xa.global_id,
            xa.branch_qualifier,
        )?,
        Request::Forget(xa) => branch(
            Verb::Forget,
            xa.format_id,
            xa.global_id,
            xa.branch_qualifier,
        )?,
    })
}

pub(super) fn encode_code(code: Code, description: Option<&str>) -> Vec<u8> {
    let mut bytes = Vec::new();
    XaResult {
        code: code.wire(),
        xids: None,
        more: false,
        description,
    }
    .encode(&mut bytes);
    bytes
}

pub(super) fn encode_reply(reply: &Reply) -> Vec<u8> {
    let code = reply.code();
    let page = match reply {
        Reply::Xids(page) => page,
        Reply::Refused(refusal) => return encode_code(code, Some(&refusal.to_string())),
        _ => return encode_code(code, (code != Code::Ok).then(|| code.name())),
    };

    let mut list = Vec::new();
    let mut bytes = Vec::new();
    write_xids(
        &mut list,
        page.xids.iter().map(|xid| XaXid {
            format_id: xid.format_id(),
            global_id: xid.global(),
            branch_qualifier: xid.qualifier(),
        }),
    );
    let xids = Value::from_encoded(&list, &Limits::default())
        .ok()
        .and_then(|list| list.as_list());
    debug_assert!(xids.is_some(), "the encoded xids are a list");
    XaResult {
        code: code.wire(),
        xids,
        more: page.more,
        description: None,
    }
    .encode(&mut bytes);
    bytes
}

pub(super) fn encode_status(status: TxStatus) -> Vec<u8> {
    let outcome = match status {
        TxStatus::Committed => TxOutcome::Committed,
        TxStatus::RolledBack => TxOutcome::RolledBack,
        TxStatus::NotMine => TxOutcome::NotMine,
        TxStatus::Expired => TxOutcome::Expired,
    };
    let mut bytes = Vec::new();
    TxStatusResult { outcome }.encode(&mut bytes);
    bytes
}
