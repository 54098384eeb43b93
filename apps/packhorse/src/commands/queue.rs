//! `packhorse queue`. Its commands that work on messages are in `messages`.

mod list;
pub(super) mod settings;

use crate::CommandResult;
use crate::client::credentials::operator;
use crate::client::http::{Answer, Method, get, try_get};
use crate::client::options::Online;
use crate::client::url::{query, queue_path};
use crate::client::{operation, scope};
use crate::commands::parsers::unknown;
use crate::commands::undo::Undo;
use crate::commands::{deletion, messages};
use crate::output::format::{count, count_is, entries, text, utc};
use crate::output::table::Table;
use crate::output::{escape, nodes};
use clap::Subcommand;
use packhorse_api::nodes::{CLUSTER, NODE};
use packhorse_api::operations::Operation;
use packhorse_api::queues::{self as api, Removed};
use packhorse_api::{field, to_json};
use serde_json::Value;
use settings::{QueueSettings, Update, queue_create, queue_update};

/// The queue commands.
#[derive(Subcommand)]
pub(crate) enum Queue {
    /// List queues
    #[command(arg = scope::node_flag())]
    List(list::QueueList),
    /// Show the statistics and settings of a queue
    #[command(arg = scope::node_flag())]
    Show {
        /// Name or address of the queue
        name: String,
        #[command(flatten)]
        online: Online,
    },
    /// Create a queue; succeeds if it already exists with the same settings
    Create {
        /// Name or address of the queue
        name: String,
        #[command(flatten)]
        settings: QueueSettings,
        #[command(flatten)]
        online: Online,
    },
    /// Change the settings of a queue
    #[command(alias = "set")]
    Update(Update),
    /// Delete a queue
    #[command(args = scope::flags())]
    Delete {
        /// Name or address of the queue
        name: String,
        /// Delete the queue even if it has messages or consumers
        #[arg(long)]
        force: bool,
        /// Reason for the audit record; required to roll back the work of in-doubt branches in the queue
        #[arg(long, requires = "force")]
        reason: Option<String>,
        /// Operator name for the audit record [default: the current user]
        #[arg(long, value_name = "NAME", requires = "reason")]
        who: Option<String>,
        #[command(flatten)]
        undo: Undo,
        #[command(flatten)]
        online: Online,
    },
    /// Remove all messages that no consumer or transaction holds
    #[command(args = scope::flags())]
    Purge {
        /// Name or address of the queue
        name: String,
        /// Also roll back the work of in-doubt branches in the queue
        #[arg(long, requires = "reason")]
        force: bool,
        /// Reason for the audit record
        #[arg(long, requires = "force")]
        reason: Option<String>,
        /// Operator name for the audit record [default: the current user]
        #[arg(long, value_name = "NAME", requires = "reason")]
        who: Option<String>,
        #[command(flatten)]
        undo: Undo,
        #[command(flatten)]
        online: Online,
    },
    #[command(flatten)]
    Messages(messages::QueueVerb),
    /// An unknown command.
    #[command(external_subcommand)]
    Unknown(Vec<String>),
}

pub(crate) fn run(verb: Queue) -> CommandResult {
    match verb {
        Queue::List(args) => list::run(&args),
        Queue::Show { name, online } => queue_show(&name, &online),

        Queue::Create {
            name,
            settings,
            online,
        } => queue_create(&name, &settings, &online),
        Queue::Update(update) => queue_update(&update),

        Queue::Delete {
            name,
            force,
            reason,
            who,
            undo,
            online,
        } => {
            let query = undo.apply(audit_query(force, reason.as_deref(), who));
            undo.run(&online, Some(&name), || {
                queue_delete(&name, &query, &online)
            })
        }
        Queue::Purge {
            name,
            force,
            reason,
            who,
            undo,
            online,
        } => {
            let query = undo.apply(audit_query(force, reason.as_deref(), who));
            undo.run(&online, Some(&name), || {
                queue_purge(&name, &query, &online)?;
                warn_of_held_messages(&name, &online);
                Ok(())
            })
        }

        Queue::Messages(verb) => messages::run_queue(verb),
        Queue::Unknown(words) => unknown("queue", &words),
    }
}

fn queue_show(name: &str, online: &Online) -> CommandResult {
    get(online, &queue_path(name), show)
}

fn show(queue: Answer<api::Queue>) {
    let mut table = Table::new(&["QUEUE", &queue.body.name]);

    // Only another node may know the home.
    let home_field = field!(api::Queue.home_node);
    if let Some(home) = nodes::field_text(&queue.json, home_field) {
        table.row(cells![home_field, home]);
    }

    for (name, value) in entries(&queue.json) {
        match value {
            _ if name == CLUSTER || name == home_field => {}
            _ if name == field!(api::Queue.retained_since_ms) => {
                let since_ms = queue.json[CLUSTER].get(name).unwrap_or(value).as_i64();
                table.row(cells!["retained_since", since_ms.map(utc)]);
            }
            Value::Object(settings) => {
                for (key, value) in settings {
                    table.row([format!("{name}.{key}"), value.to_string()]);
                }
            }
            _ if name == field!(api::Queue.name) => {}
            _ => table.row([
                name.clone(),
                nodes::field_text(&queue.json, name).unwrap_or_else(|| text(value)),
            ]),
        }
    }
    table.print();
    nodes::print_statistics(&queue.json, &[]);
}

/// `audit` is the query from [`audit_query`].
fn queue_delete(name: &str, audit: &str, online: &Online) -> CommandResult {
    deletion::run(online, "queue", &(queue_path(name) + audit))
}

fn queue_purge(name: &str, audit: &str, online: &Online) -> CommandResult {
    let path = queue_path(name) + "/messages" + audit;
    let reply = operation::begin(online, Method::DELETE, &path, "")?;
    if reply.json[CLUSTER].is_object() {
        operation::conclude_cluster(online, reply.json, true)?;
        return Ok(());
    }

    // A long purge continues as an operation. Its result is shown like that of a short one.
    let node = reply.json.get(NODE).cloned();
    let mut answer: Answer<Removed> = if reply.status == 202 {
        let done = operation::complete(online, &reply.decode::<Operation>()?.body.id)?;
        let body = Removed {
            name: done.queue,
            messages: done.messages,
            kept: false,
        };
        Answer {
            status: 200,
            json: to_json(&body),
            body,
        }
    } else {
        reply.decode()?
    };
    if let Some(node) = node {
        answer.json[NODE] = node;
    }

    if online.json {
        outln!("{}", answer.json);
    } else {
        outln!(
            "{} of queue {} removed",
            count(answer.body.messages),
            escape(&answer.body.name)
        );
        nodes::print_affected_nodes(&answer.json, &online.scope);
    }
    Ok(())
}

/// A purge does not cover what consumers and transactions hold, which may come back later.
fn warn_of_held_messages(name: &str, online: &Online) {
    let Some(api::Queue { counts, .. }) = try_get(online, &queue_path(name)) else {
        return;
    };

    let held = counts.acquired + counts.removing;
    if held > 0 {
        errln!(
            "packhorse: {} held by consumers or transactions, and not purged",
            count_is(held)
        );
    }
}

/// Returns the query that says whether a removal is forced, why, and by whom.
fn audit_query(force: bool, reason: Option<&str>, who: Option<String>) -> String {
    let who = reason.and(who.or_else(operator));
    query(&[
        ("force", force.then_some("true")),
        ("reason", reason),
        ("who", who.as_deref()),
    ])
}
