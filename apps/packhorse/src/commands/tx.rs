//! `packhorse tx`: lists and shows transactions, and resolves in-doubt XA branches.

mod prepare;

use crate::client::credentials::operator;
use crate::client::http::{Answer, Method, body, get, request};
use crate::client::options::Online;
use crate::client::paging::get_node_pages;
use crate::client::scope;
use crate::client::url::{encode, query};
use crate::output::escape;
use crate::output::format::{age, quoted, utc};
use crate::output::table::{Cell, Row, Table};
use crate::{CommandResult, End};
use clap::{Args, Subcommand};
use packhorse_api::transactions::{
    Decided, DecisionArguments, ForgetArguments, Shown, Transaction, TransactionPage,
};
use prepare::Prepare;
use serde_json::Value;

/// The transaction commands.
#[derive(Subcommand)]
pub(crate) enum Tx {
    /// List active, in-doubt and heuristically completed XA branches
    #[command(arg = scope::node_flag())]
    List {
        /// Comma-separated states to list, such as in-doubt, heuristic, prepared or idle
        #[arg(long, value_name = "STATES", conflicts_with = "local")]
        state: Option<String>,
        /// List open local transactions instead
        #[arg(long, conflicts_with = "after")]
        local: bool,
        /// List at most N entries, from 1 to 1000
        #[arg(long, value_name = "N")]
        limit: Option<u32>,
        /// Start after this XID
        #[arg(long, value_name = "XID", allow_hyphen_values = true)]
        after: Option<String>,
        #[command(flatten)]
        online: Online,
    },
    /// Show a branch and the messages that it adds and removes
    Show {
        /// XID of the branch
        #[arg(allow_hyphen_values = true)]
        xid: String,
        /// Show only the messages of this queue
        #[arg(long, value_name = "NAME")]
        queue: Option<String>,
        /// Show at most N messages [default: 100]
        #[arg(long, value_name = "N")]
        limit: Option<u32>,
        /// Continue from the cursor that the previous page printed
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
        #[command(flatten)]
        online: Online,
    },
    /// Create an in-doubt branch, to practice recovery
    Prepare(Prepare),
    /// Heuristically commit an in-doubt branch
    Commit(Decision),
    /// Heuristically roll back an in-doubt branch
    Rollback(Decision),
    /// Forget a heuristically completed branch once its transaction manager knows the outcome
    Forget {
        /// XID of the branch
        #[arg(allow_hyphen_values = true)]
        xid: String,
        /// Operator name for the audit record [default: the current user]
        #[arg(long, value_name = "NAME")]
        who: Option<String>,
        #[command(flatten)]
        online: Online,
    },
    /// An unknown command.
    #[command(external_subcommand)]
    Unknown(Vec<String>),
}

/// An operator's decision.
#[derive(Args)]
pub(crate) struct Decision {
    /// XID of the branch
    #[arg(allow_hyphen_values = true)]
    pub(crate) xid: String,
    /// Reason for the decision; logged, and stored until the branch is forgotten
    #[arg(long)]
    pub(crate) reason: String,
    /// Operator name for the audit record [default: the current user]
    #[arg(long, value_name = "NAME")]
    pub(crate) who: Option<String>,
    #[command(flatten)]
    pub(crate) online: Online,
}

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
