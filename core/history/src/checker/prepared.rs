//! Checks I7 against `recover` lists and the replies to XA verbs. A branch whose prepare was
//! confirmed must be listed, and must accept a decision, until it is decided. An unprepared or
//! completed branch must not be listed.
//!
//! The messages of in-doubt branches are checked with all other messages.

use super::atomic::moments;
use super::brokers::Brokers;
use super::messages::Place;
use super::operators::OperationKind;
use super::record::Record;
use super::transactions::{List, Reply, Request, RequestKind, Transaction, code};
use crate::report::{Invariant, Report};
use packhorse_model::{SortedMap, SortedSet};

/// Checks every `recover` list and every reply to an XA verb.
pub(super) fn judge(record: &Record, report: &mut Report) {
    let branches = || {
        record
            .transactions
            .all
            .iter()
            .filter(|transaction| transaction.is_branch())
    };
    report.count_checked(
        Invariant::Prepared,
        branches()
            .filter(|branch| branch.prepared.is_some())
            .count() as u64,
    );
    for list in &record.transactions.lists {
        report.count_checked(Invariant::Prepared, 1);
        let mut listed: SortedSet<&str> = SortedSet::new();
        for xid in &list.xids {
            let branch = record.transactions.find(xid);
            let what = if !listed.insert(xid) {
                Some("listed twice by recover")
            } else if let Some(branch) = branch {
                wrongly_listed(record, branch, list)
            } else {
                Some("listed by recover, but never started")
            };
            if let Some(what) = what {
                report_violation(record, xid, branch, ("listed", list.place), what, report);
            }
        }

        for branch in branches() {
            let xid = branch.xid.as_deref().unwrap_or_default();
            if !listed.contains(xid) && must_be_listed(record, branch, list) {
                let what = "in doubt, but not listed by recover";
                report_violation(
                    record,
                    xid,
                    Some(branch),
                    ("listed", list.place),
                    what,
                    report,
                );
            }
        }
    }

    check_replies(record, report);
}

/// Checks the reply to each XA verb.
fn check_replies(record: &Record, report: &mut Report) {
    let parts = parts(record);
    for (index, branch) in record
        .transactions
        .all
        .iter()
        .enumerate()
        .filter(|(_, transaction)| transaction.is_branch())
    {
        let parts = parts.get(&(index as u32));
        for asked in &branch.requests {
            if let Some(what) = wrongly_answered(record, branch, asked, parts) {
                let answered = asked.answer.map_or(Place::default(), |reply| reply.place);
                let xid = branch.xid.as_deref().unwrap_or_default();
                report_violation(
                    record,
                    xid,
                    Some(branch),
                    ("answered", answered),
                    what,
                    report,
                );
            }
        }
    }
}

/// The time of a branch's first work in each queue.
type Parts = SortedMap<u32, u64>;

/// Returns the parts of each branch, by branch index. The result is empty if no queue was purged or
/// deleted, because it is not needed then.
fn parts(record: &Record) -> SortedMap<u32, Parts> {
    let mut all: SortedMap<u32, Parts> = SortedMap::new();
    if record
        .operations
        .all
        .iter()
        .all(|operation| matches!(operation.what, OperationKind::Move(_)))
    {
        return all;
    }

    let sent = record
        .messages
        .producers
        .iter()
        .flat_map(|producer| &producer.sent);
    let sent = sent.map(|sent| (sent.tx, sent.queue, sent.at));
    let acknowledged = record
        .messages
        .receipts
        .iter()
        .map(|receipt| (receipt.tx, receipt.queue, receipt.end_at));
    for (tx, queue, at) in sent.chain(acknowledged) {
        if record
            .transactions
            .get(tx)
            .is_some_and(|transaction| transaction.is_branch())
        {
            let since = all.entry(tx).or_default().entry(queue).or_insert(at);
            *since = at.min(*since);
        }
    }
    all
}

/// Returns why `list` must not contain the branch, if it must not.
fn wrongly_listed(record: &Record, branch: &Transaction, list: &List) -> Option<&'static str> {
    let slack = record.options.slack_ns;
    let latest = list.at.saturating_add(slack);
    let prepared = |request: &Request| request.kind == RequestKind::Prepare && request.at <= latest;
    if !branch.requests.iter().any(prepared) {
        return Some("listed by recover before any prepare request");
    }

    let completes = |request: &Request| {
        let precedes_recover = |reply: Reply| reply.at.saturating_add(slack) < list.asked_at;
        request.completes_branch() && request.answer.is_some_and(precedes_recover)
    };

    // A branch that an operator has decided stays listed until it is forgotten.
    let decided = |request: &Request| request.may_be_heuristic_decision() && request.at <= latest;
    let awaits_forget = branch.requests.iter().any(decided)
        && !branch
            .requests
            .iter()
            .any(|request| request.kind == RequestKind::Forget && completes(request));
    if branch.requests.iter().any(completes) && !awaits_forget {
        return Some("listed by recover after it had completed");
    }
    None
}

/// Returns whether the branch was in doubt, or heuristically decided and not forgotten, for the
/// whole duration of the `recover` request.
fn must_be_listed(record: &Record, branch: &Transaction, list: &List) -> bool {
    let slack = record.options.slack_ns;
    if !Brokers::concerns(branch.broker, list.broker)
        || (list.broker == Brokers::ALL && branch.broker != Brokers::ALL)
    {
        return false;
    }

    let known = |at: u64| at.saturating_add(slack) <= list.asked_at;
    let forgotten =
        |asked: &Request| asked.may_forget() && asked.at <= list.at.saturating_add(slack);
    if branch.requests.iter().any(forgotten) {
        return false;
    }

    let in_doubt = branch.prepared.is_some_and(|prepared| known(prepared.at))
        && branch.undecided(list.at, slack);
    in_doubt || branch.decided.is_some_and(known)
}

/// Returns why the reply to `asked` is impossible for the branch, if it is.
fn wrongly_answered(
    record: &Record,
    branch: &Transaction,
    asked: &Request,
    parts: Option<&Parts>,
) -> Option<&'static str> {
    let slack = record.options.slack_ns;
    let Reply {
        at,
        place: answer_place,
        code,
    } = asked.answer?;
    if !matches!(
        asked.kind,
        RequestKind::Prepare | RequestKind::Commit | RequestKind::Rollback
    ) {
        return None;
    }

    let latest = at.saturating_add(slack);
    let others = || {
        branch
            .requests
            .iter()
            .filter(|other| other.place != asked.place && other.at <= latest)
    };

    // A forced purge or delete rolls back the branch's part in that queue, which changes the
    // branch's outcome.
    let forced = || {
        let mut parts = parts.into_iter().flatten();
        parts.any(|(queue, since)| {
            record
                .operations
                .emptied(*queue, since.saturating_sub(slack), latest)
                .next()
                .is_some()
        })
    };
    let operator_intervened = || forced() || others().any(Request::may_be_heuristic_decision);
    let prepared = branch.prepared.is_some_and(|prepared| {
        prepared.place != answer_place && prepared.at.saturating_add(slack) <= asked.at
    });
    match code {
        code::MIXED | code::HEURISTIC_ROLLED_BACK | code::HEURISTIC_COMMITTED | code::HAZARD
            if !operator_intervened() =>
        {
            Some("reported as heuristically completed without an operator's decision")
        }
        code::NOT_THERE if prepared => {
            let decided = others()
                .any(|other| other.may_commit() || other.may_roll_back() || other.may_forget());
            if decided || forced() {
                return None;
            }
            Some("prepared and undecided, but unknown to the broker")
        }
        code if code::rolled_back(code) && prepared && asked.kind != RequestKind::Rollback => {
            if others().any(Request::may_roll_back) || forced() {
                return None;
            }
            Some("prepared, then rolled back without a request")
        }
        _ => None,
    }
}

fn report_violation(
    record: &Record,
    xid: &str,
    branch: Option<&Transaction>,
    event: (&'static str, Place),
    what: &'static str,
    report: &mut Report,
) {
    let mut events = branch.map_or_else(Vec::new, |branch| {
        moments(&[
            ("begun", branch.begun),
            ("prepared", branch.prepared),
            ("commit asked", branch.commit_from),
        ])
    });
    events.push(event);

    record.violation(
        report,
        Invariant::Prepared,
        None,
        None,
        &events,
        &format!("branch {xid}: {what}"),
    );
}
