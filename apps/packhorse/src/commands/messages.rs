//! The commands that inspect and repair the messages of a queue.

mod arguments;
mod browse;
mod edit;
mod period;
mod retained;
mod trace;
mod transfer;

use crate::CommandResult;
use crate::client::http::{Answer, Method, change, fetch, get};
use crate::client::{operation, scope};
use crate::commands::undo::{self, Undo};
use crate::output::escape;
use crate::output::format::count;
use arguments::{Filter, Message, Queue, not_empty};
use clap::{Args, Subcommand};
use packhorse_api::impact::DRY_RUN;
use packhorse_api::messages::{BulkArguments, SequenceNumber};
use packhorse_api::queues::Removed;

/// The part of `packhorse queue` that works on messages.
#[derive(Subcommand)]
pub(crate) enum QueueVerb {
    /// Say why a queue is not moving, and what would move it
    #[command(arg = scope::node_flag())]
    Explain(Queue),
    /// List messages without consuming or changing them
    #[command(alias = "peek")]
    #[command(arg = scope::node_flag())]
    Browse(browse::Browse),
    /// List the messages whose body contains a text, in any case
    #[command(arg = scope::node_flag())]
    Search {
        #[command(flatten)]
        browse: browse::Browse,
        /// Text to look for
        #[arg(conflicts_with = "search")]
        text: String,
    },
    /// List unacknowledged messages, with who holds them and for how long
    #[command(alias = "unacknowledged")]
    #[command(arg = scope::node_flag())]
    Unacked(browse::Browse),
    /// Count the dead letters in a queue by reason and origin
    #[command(arg = scope::node_flag())]
    DeadLetters(Queue),
    /// Move ready messages to the end of another queue
    #[command(args = scope::flags())]
    Move {
        #[command(flatten)]
        bulk: Bulk,
        /// Name or address of the destination queue
        to: String,
    },
    /// Return dead letters to the queues that they came from
    #[command(args = scope::flags())]
    Retry {
        #[command(flatten)]
        bulk: Bulk,
        /// Send them to this queue instead
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
    },
    /// Send retained messages again, in their original order and marked as replayed
    ///
    /// The queue must have had retention when they left it; see `queue update --retain`. A replay covers all nodes,
    /// waits while its target is full, and continues after a restart.
    Replay {
        #[command(flatten)]
        replay: retained::Replay,
        #[command(flatten)]
        choice: retained::Choice,
    },
    /// Undo a purge, or the deletion of messages or of a queue with its settings and bindings, on all nodes
    #[command(alias = "undo", args = scope::flags())]
    Restore {
        #[command(flatten)]
        replay: retained::Replay,
        /// Undo this removal of `queue restorable` instead of the latest
        #[arg(long, value_name = "ID")]
        removal: Option<String>,
    },
    /// List what `queue restore` can bring back
    Restorable(undo::List),
    /// Erase retained and restorable messages for good, on all nodes; waiting messages stay
    #[command(args = scope::flags())]
    Erase(retained::Erase),
    /// Stop delivering from a queue, also after a restart; producers can still send
    #[command(args = scope::flags())]
    Pause(Queue),
    /// Resume a paused queue
    #[command(alias = "unpause")]
    #[command(args = scope::flags())]
    Resume(Queue),
    #[command(flatten)]
    Transfer(transfer::Verb),
}

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Find a message in all queues and nodes, waiting or retained, and print a timeline for each copy
    ///
    /// If there is none, print which queues and periods were searched, and exit with 1.
    #[command(arg = scope::node_flag())]
    Trace(trace::Trace),
    /// Say where a message is, why it is not delivered, and what would move it
    #[command(arg = scope::node_flag())]
    Explain(Message),
    /// Show a message with its properties and body, without consuming it
    #[command(alias = "get")]
    #[command(arg = scope::node_flag())]
    Show {
        #[command(flatten)]
        message: Message,
        /// Show the retained message with this sequence
        #[arg(long)]
        retained: bool,
    },
    /// Delete messages by sequence number, by message id or by a filter
    #[command(alias = "remove")]
    #[command(args = scope::flags())]
    Delete {
        #[command(flatten)]
        bulk: Bulk,
        /// Sequence numbers, or one message id
        #[arg(value_name = "SEQUENCE|MESSAGE-ID", conflicts_with_all = ["Filter", "sequence", "limit", "all"])]
        #[arg(required_unless_present_any = ["Filter", "sequence", "limit", "all"], value_parser = not_empty)]
        messages: Vec<String>,
        /// Delete every message that nobody holds
        #[arg(long)]
        all: bool,
        /// Only count the messages that would be deleted
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        undo: Undo,
    },
    /// Return one dead letter to the queue that it came from, optionally edited
    #[command(alias = "edit")]
    #[command(args = scope::flags())]
    Retry(edit::Retry),
    #[command(flatten)]
    Transfer(transfer::Verb),
}

/// The flags of an operation on many messages.
#[derive(Args)]
pub(crate) struct Bulk {
    #[command(flatten)]
    queue: Queue,
    #[command(flatten)]
    filter: Filter,
    /// Only the messages with these sequence numbers; repeated or comma-separated
    #[arg(long, value_name = "N", value_delimiter = ',')]
    sequence: Vec<String>,
    /// Take at most N messages, oldest first
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Return at once, and follow the work with `packhorse operation`; otherwise Ctrl-C cancels it
    #[arg(long)]
    no_wait: bool,
}

pub(crate) fn run_queue(verb: QueueVerb) -> CommandResult {
    match verb {
        QueueVerb::Explain(queue) => {
            if let Some(reply) = fetch(&queue.online, &Method::GET, &queue.path("explain"), "")? {
                browse::print_explanation(reply.widened().decode()?);
            }
            Ok(())
        }

        QueueVerb::Browse(browse) => browse.run(),
        QueueVerb::Search { mut browse, text } => {
            browse.filter.search = Some(text);
            browse.run()
        }
        QueueVerb::Unacked(mut browse) => {
            browse.filter.state.get_or_insert("acquired".into());
            browse.run()
        }
        QueueVerb::DeadLetters(queue) => browse::dead_letters(&queue),

        QueueVerb::Move { bulk, to } => bulk.run("move", Some(to), None),
        QueueVerb::Retry { bulk, to } => bulk.run("retry", to, None),
        QueueVerb::Replay { replay, choice } => replay.run(choice),
        QueueVerb::Restore { replay, removal } => replay.restore(removal),
        QueueVerb::Restorable(list) => list.run(),
        QueueVerb::Erase(erase) => erase.run(),
        QueueVerb::Pause(queue) => queue.change("pause", "paused"),
        QueueVerb::Resume(queue) => queue.change("resume", "resumed"),
        QueueVerb::Transfer(verb) => transfer::run(&verb),
    }
}

pub(crate) fn run(verb: Verb) -> CommandResult {
    match verb {
        Verb::Trace(trace) => trace.run(),
        Verb::Explain(message) => trace::explain(&message),
        Verb::Show { message, retained } => {
            let path = if retained {
                message.retained_path()
            } else {
                message.path()
            };
            get(&message.queue.online, &path, browse::print_message)
        }
        Verb::Delete {
            bulk,
            messages,
            all,
            dry_run,
            undo,
        } => {
            if dry_run {
                return count_deletion(bulk, messages, all);
            }

            let Queue { name, online } = bulk.queue.clone();
            undo.run(&online, Some(&name), || delete(bulk, messages, all, undo))
        }

        Verb::Retry(retry) => retry.run(),
        Verb::Transfer(verb) => transfer::run(&verb),
    }
}

fn delete(mut bulk: Bulk, mut messages: Vec<String>, all: bool, undo: Undo) -> CommandResult {
    if messages.len() != 1 {
        bulk.sequence.extend(messages);
        return bulk.run(&undo.apply("delete".into()), None, Some(all));
    }

    let message = Message {
        queue: bulk.queue,
        message: messages.remove(0),
    };
    change(
        &message.queue.online,
        Method::DELETE,
        &undo.apply(message.path()),
        "",
        |removed: Answer<Removed>| {
            outln!(
                "{} deleted from {}",
                count(removed.body.messages),
                escape(&removed.body.name)
            );
        },
    )
}

/// Prints what [`delete`] would remove.
fn count_deletion(mut bulk: Bulk, mut messages: Vec<String>, all: bool) -> CommandResult {
    if messages.len() != 1 {
        bulk.sequence.extend(messages);
        return bulk.run(&format!("delete?{DRY_RUN}=true"), None, Some(all));
    }

    let message = Message {
        queue: bulk.queue,
        message: messages.remove(0),
    };
    let path = format!("{}?{DRY_RUN}=true", message.path());
    let Some(reply) = fetch(&message.queue.online, &Method::DELETE, &path, "")? else {
        return Ok(());
    };

    let removed = reply.widened().decode::<Removed>()?.body;
    outln!(
        "{} would be deleted from {}",
        count(removed.messages),
        escape(&removed.name)
    );
    Ok(())
}

impl Bulk {
    fn run(self, action: &str, to: Option<String>, all: Option<bool>) -> CommandResult {
        let Filter {
            state,
            selector,
            search,
            reason,
            origin,
        } = self.filter;
        let sequences = (!self.sequence.is_empty()).then(|| {
            self.sequence
                .into_iter()
                .map(SequenceNumber::Text)
                .collect()
        });
        let arguments = BulkArguments {
            to,
            state,
            selector,
            search,
            reason,
            origin,
            sequences,
            limit: self.limit,
            all,
            dry_run: None,
        };

        let online = &self.queue.online;
        let path = self.queue.path(&format!("messages/{action}"));
        operation::run_bulk(online, &path, arguments, !self.no_wait)
    }
}
