//! Turns the broker's reports into the transactions of responses.

use super::IN_DOUBT;
use packhorse_access::split_client;
use packhorse_api::transactions::{
    Decision, Lost, Message, MessageAction, OperatorAction, Part, Transaction, TransactionKind,
    TransactionPage, TransactionStats,
};
use packhorse_broker::{self as broker, Audit, TxMessage, TxReport, TxStatistics};
use packhorse_model::Xid;

fn decision(audit: &Audit) -> Decision {
    Decision {
        act: match audit.act {
            broker::OperatorAction::Commit => OperatorAction::Commit,
            broker::OperatorAction::Rollback => OperatorAction::Rollback,
            broker::OperatorAction::Forget => OperatorAction::Forget,
            broker::OperatorAction::Force(_) => OperatorAction::RollbackOfPart,
        },
        who: audit.who.clone(),
        reason: audit.reason.clone(),
        at_unix_ms: audit.wall_ms,
    }
}

pub(super) fn transaction(report: TxReport) -> Transaction {
    let view = &report.view;
    let xid = view.xid.as_ref();
    let (user, client) = split_client(&view.client);
    let sum = |statistic: fn(&packhorse_broker::Part) -> u64| {
        report.parts.iter().map(|work| statistic(&work.part)).sum()
    };

    Transaction {
        id: view.txn.to_string(),
        node: None,
        kind: if xid.is_some() {
            TransactionKind::Branch
        } else {
            TransactionKind::Local
        },
        xid: xid.map(|xid| xid.to_string()),
        xid_base64: xid.map(|xid| xid.base64()),
        xid_sql: xid.map(|xid| xid.sql()),
        state: view.state.word().into(),
        in_doubt: xid.is_some() && IN_DOUBT.contains(&view.state),
        age_ms: view.age_ms,
        since_unix_ms: view.wall_ms,
        client: client.into(),
        user: user.map(Into::into),
        connections: view
            .connections
            .iter()
            .map(|connection| connection.0.to_string())
            .collect(),
        cause: view.cause.map(|cause| cause.to_string()),
        adds: sum(|part| part.adds),
        removes: sum(|part| part.removes),
        bytes: sum(|part| part.bytes),
        volatile: view.volatile,
        queues: report
            .parts
            .iter()
            .map(|work| Part {
                queue: work.name.clone(),
                queue_id: work.queue.to_string(),
                adds: work.part.adds,
                removes: work.part.removes,
                bytes: work.part.bytes,
            })
            .collect(),
        lost: report
            .lost
            .iter()
            .map(|lost| Lost {
                queue: lost.name.clone(),
                queue_id: lost.queue.to_string(),
                who: lost.by.who.clone(),
                reason: lost.by.reason.clone(),
                at_unix_ms: lost.wall_ms,
            })
            .collect(),
        decision: report.decided().map(decision),
    }
}

pub(super) fn page(reports: Vec<TxReport>, next: Option<Xid>) -> TransactionPage {
    let transactions = reports.into_iter().map(transaction).collect();
    let more = next.is_some();
    let next = next.map(|xid| xid.to_string());
    TransactionPage {
        transactions,
        next,
        more,
        unavailable_nodes: None,
        other_nodes_error: None,
    }
}

pub(super) fn message(message: TxMessage) -> Message {
    Message {
        does: if message.removes.is_some() {
            MessageAction::Remove
        } else {
            MessageAction::Add
        },
        sequence: message.removes.map(|sequence| sequence.to_string()),
        bytes: message.length,
        priority: message.priority,
        persistent: message.persistent,
    }
}

pub(crate) fn statistics(TxStatistics(stats): TxStatistics) -> TransactionStats {
    TransactionStats {
        local: stats.local,
        branches: stats.branches,
        in_doubt: stats.in_doubt,
        in_doubt_age_ms: stats.in_doubt_age_ms,
        heuristic: stats.heuristic,
        heuristic_decisions: stats.heuristic_decisions,
        remembered: stats.remembered,
    }
}
