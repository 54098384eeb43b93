//! `packhorse tx`: lists and shows transactions, and resolves in-doubt XA branches.

mod prepare;

use crate::cli::{Decision, Online, Tx};
use crate::client::http::{Answer, Method, body, encode, get, get_node_pages, query, request};
use crate::commands::queue::operator;
use crate::output::escape;
use crate::output::table::{Cell, Row, Table};
use crate::{CommandResult, End};
use chrono::{DateTime, SecondsFormat};
use packhorse_api::transactions::{
    Decided, DecisionArguments, ForgetArguments, Shown, Transaction, TransactionPage,
};
use serde_json::Value;

pub(crate) fn run(verb: &Tx) -> CommandResult {
    match verb {
        Tx::List {
            state,
            local,
            limit,
            after,
            online,
        } => list(state.as_deref(), *local, *limit, after.as_deref(), online),
        Tx::Show {
            xid,
            queue,
            limit,
            after,
            online,
        } => show(xid, queue.as_deref(), *limit, after.as_deref(), online),
        Tx::Prepare(args) => prepare::run(args),
        Tx::Commit(decision) => decide("commit", decision),
        Tx::Rollback(decision) => decide("rollback", decision),
        Tx::Forget { xid, who, online } => {
            let body = body(&ForgetArguments {
                reason: None,
                who: who.clone().or_else(operator),
            });
            request(
                online,
                Method::POST,
                &path(xid, "/forget"),
                &body,
                |answer: Answer<Decided>| {
                    outln!("branch {} forgotten", escape(&answer.body.xid));
                },
            )
        }
        Tx::Unknown(_) => Err(End::Usage(
            "unknown subcommand; see `packhorse tx --help`".into(),
        )),
    }
}

fn path(xid: &str, rest: &str) -> String {
    format!("/api/v1/transactions/{}{rest}", encode(xid))
}

fn list(
    state: Option<&str>,
    local: bool,
    limit: Option<u32>,
    after: Option<&str>,
    online: &Online,
) -> CommandResult {
    let name = if local { "TRANSACTION" } else { "XID" };
    let header = [
        name,
        "STATE",
        "AGE",
        "CLIENT",
        "ADDS",
        "REMOVES",
        "DECIDED BY",
    ];
    let mut rows = Vec::new();
    let state = state.map(str::to_ascii_lowercase);
    let filters = [
        ("kind", local.then_some("local")),
        ("state", state.as_deref()),
    ];

    let mut next = None;
    let mut more = false;
    let nodes = get_node_pages(
        online,
        "/api/v1/transactions",
        &filters,
        limit,
        after,
        |page: TransactionPage| {
            for tx in page.transactions {
                let name = if local { Some(tx.id) } else { tx.xid };
                let who = tx.decision.map(|decision| decision.who);
                rows.push(Row::new(cells![
                    name,
                    tx.state,
                    age(tx.age_ms),
                    tx.client,
                    tx.adds,
                    tx.removes,
                    who
                ]));
            }
            next = page.next;
            more = page.more;

            for node in page.unavailable_nodes.into_iter().flatten() {
                // As a JSON string, the name is quoted and escaped.
                let node = Value::String(node);
                errln!(
                    "packhorse: warning: node {node} does not answer, so its branches are not listed"
                );
            }
            if let Some(error) = page.other_nodes_error {
                errln!(
                    "packhorse: warning: only this node's branches are listed: {}",
                    escape(&error)
                );
            }
        },
    )?;

    if !online.json {
        nodes.table(&header, rows).print();
        match next {
            Some(next) => outln!("next page: packhorse tx list --after {}", quoted(&next)),
            None if more && limit.is_some() => {
                outln!("the list is truncated; raise --limit to see more")
            }
            None if more => outln!("the list is truncated; `packhorse status` shows the total"),
            None => {}
        }
    }
    Ok(())
}

fn show(
    xid: &str,
    queue: Option<&str>,
    limit: Option<u32>,
    after: Option<&str>,
    online: &Online,
) -> CommandResult {
    let parameters = query(&[
        ("queue", queue),
        ("limit", limit.map(|n| n.to_string()).as_deref()),
        ("after", after),
    ]);
    get(online, &path(xid, &parameters), |answer: Answer<Shown>| {
        let shown = answer.body;
        branch_table(&shown.transaction).print();

        let mut table = Table::new(&[
            "QUEUE",
            "DOES",
            "SEQUENCE",
            "BYTES",
            "PRIORITY",
            "PERSISTENT",
        ]);
        for contents in &shown.contents {
            for message in &contents.messages {
                let queue = queue_label(contents.queue.as_deref(), &contents.queue_id);
                let does = message.does.as_str();
                let persistent = if message.persistent { "yes" } else { "no" };
                table.row(cells![
                    queue,
                    does,
                    message.sequence,
                    message.bytes,
                    message.priority,
                    persistent
                ]);
            }
        }

        if !table.is_empty() {
            outln!("");
            table.print();
        }

        if let Some(next) = &shown.next {
            let queue = queue.map_or(String::new(), |name| format!(" --queue {}", quoted(name)));
            outln!(
                "next page: packhorse tx show {}{queue} --after {next}",
                quoted(&escape(&shown.transaction.xid.cell()))
            );
        }
    })
}

fn branch_table(tx: &Transaction) -> Table {
    let mut table = Table::new(&["BRANCH", &tx.xid.cell()]);
    let mut row = |name: &str, value: String| table.row([name.to_string(), value]);
    row("xid (JDBC format)", tx.xid_base64.cell());
    row("xid (SQL format)", tx.xid_sql.cell());
    row("state", tx.state.clone());
    row("age", age(tx.age_ms));
    row("client", tx.client.clone());

    if let Some(node) = &tx.node {
        row("node", node.clone());
    }
    if let Some(user) = &tx.user {
        row("user", user.clone());
    }
    if let Some(cause) = &tx.cause {
        row("rollback-only", cause.clone());
    }

    for part in &tx.queues {
        let what = format!(
            "adds {} ({} bytes), removes {}",
            part.adds, part.bytes, part.removes
        );
        row(
            &format!(
                "queue {}",
                queue_label(part.queue.as_deref(), &part.queue_id)
            ),
            what,
        );
    }
    if tx.volatile > 0 {
        row(
            "not persistent",
            format!(
                "{} of these messages would not survive a broker restart",
                tx.volatile
            ),
        );
    }

    for lost in &tx.lost {
        let what = format!("rolled back separately by {}: {}", lost.who, lost.reason);
        row(
            &format!(
                "queue {}",
                queue_label(lost.queue.as_deref(), &lost.queue_id)
            ),
            what,
        );
    }

    if let Some(decision) = &tx.decision {
        row(
            "decided",
            format!("{} by {}: {}", decision.act, decision.who, decision.reason),
        );
        row("decided at", utc(decision.at_unix_ms));
    }
    table
}

fn decide(action: &str, decision: &Decision) -> CommandResult {
    let who = decision.who.clone().or_else(operator);
    let body = body(&DecisionArguments {
        reason: Some(decision.reason.clone()),
        who,
    });
    let path = path(&decision.xid, &format!("/{action}"));

    request(
        &decision.online,
        Method::POST,
        &path,
        &body,
        |answer: Answer<Decided>| {
            let xid = escape(&answer.body.xid);
            let state = escape(
                answer
                    .body
                    .transaction
                    .as_ref()
                    .map_or("null", |tx| &tx.state),
            );
            outln!(
                "branch {xid} is {state}, and the decision is durable; it stays listed until its transaction manager \
             forgets it or you run: packhorse tx forget {}",
                quoted(&xid)
            );
        },
    )
}

/// Returns the name of a queue, or the id of one that was deleted.
fn queue_label(name: Option<&str>, id: &str) -> String {
    name.map_or_else(|| format!("id {id} (deleted)"), Into::into)
}

/// Quotes a word for a shell, if it needs that.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._:/=+".contains(c);
    if word.chars().all(plain) {
        word.to_string()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

/// A time span in its two largest units.
pub(crate) fn age(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// Formats a Unix time as RFC 3339.
pub(crate) fn utc(unix_ms: i64) -> String {
    DateTime::from_timestamp_millis(unix_ms).map_or_else(
        || format!("{unix_ms} ms"),
        |time| time.to_rfc3339_opts(SecondsFormat::Secs, true),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_as_people_read_them() {
        let cases = [
            (0, "0 s"),
            (59_999, "59 s"),
            (61_000, "1 min 1 s"),
            (7_260_000, "2 h 1 min"),
            (90_000_000, "1 d 1 h"),
        ];
        for (ms, said) in cases {
            assert_eq!(age(ms), said);
        }
        for (ms, said) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399_000, "2000-02-28T23:59:59Z"),
            (951_782_400_000, "2000-02-29T00:00:00Z"),
            (951_868_800_000, "2000-03-01T00:00:00Z"),
            (1_767_225_599_999, "2025-12-31T23:59:59Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00Z"),
            (-1_000, "1969-12-31T23:59:59Z"),
        ] {
            assert_eq!(utc(ms), said, "{ms}");
        }
    }

    #[test]
    fn what_is_to_be_typed_again_is_quoted() {
        assert_eq!(quoted("7:aa00:01"), "7:aa00:01");
        assert_eq!(quoted("X'aa',X'',7"), "'X'\\''aa'\\'',X'\\'''\\'',7'");
    }
}
