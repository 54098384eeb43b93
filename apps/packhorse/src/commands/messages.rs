//! The commands that inspect and repair the messages of a queue.

mod arguments;
mod browse;
mod edit;
mod transfer;

use crate::CommandResult;
use crate::client::http::{Answer, Method, body, change, fetch, get};
use crate::client::{operation, scope};
use crate::output::escape;
use crate::output::format::count;
use crate::output::meter::Meter;
use arguments::{Filter, Message, Queue, not_empty};
use clap::{Args, Subcommand};
use packhorse_api::messages::{BulkArguments, SequenceNumber};
use packhorse_api::nodes::{CLUSTER, NODE};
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
    /// Say where a message is, why it is not delivered, and what would move it
    #[command(arg = scope::node_flag())]
    Explain(Message),
    /// Show a message with its properties and body, without consuming it
    #[command(alias = "get")]
    #[command(arg = scope::node_flag())]
    Show(Message),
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
        QueueVerb::Pause(queue) => queue.change("pause", "paused"),
        QueueVerb::Resume(queue) => queue.change("resume", "resumed"),
        QueueVerb::Transfer(verb) => transfer::run(&verb),
    }
}

pub(crate) fn run(verb: Verb) -> CommandResult {
    match verb {
        Verb::Explain(message) => get(
            &message.queue.online,
            &(message.path() + "/explain"),
            browse::print_explanation,
        ),
        Verb::Show(message) => get(
            &message.queue.online,
            &message.path(),
            browse::print_message,
        ),

        Verb::Delete {
            bulk, mut messages, ..
        } if messages.len() == 1 => {
            let message = Message {
                queue: bulk.queue,
                message: messages.remove(0),
            };
            change(
                &message.queue.online,
                Method::DELETE,
                &message.path(),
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
        Verb::Delete {
            mut bulk,
            messages,
            all,
        } => {
            bulk.sequence.extend(messages);
            bulk.run("delete", None, Some(all))
        }

        Verb::Retry(retry) => retry.run(),
        Verb::Transfer(verb) => transfer::run(&verb),
    }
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
        };

        let online = &self.queue.online;
        let path = self.queue.path(&format!("messages/{action}"));
        let reply = operation::begin(online, Method::POST, &path, &body(&arguments))?;
        if reply.json[CLUSTER].is_object() {
            return operation::conclude_cluster(online, reply.json, !self.no_wait);
        }

        // Only the first response names the node, so it is carried over to the last one.
        let node = reply.json.get(NODE).cloned();
        let mut operation = reply.decode()?;
        if !self.no_wait {
            operation = operation::follow(online, operation, &mut Meter::new())?;
        }
        if let Some(node) = node {
            operation.json[NODE] = node;
        }
        operation::conclude(online, &operation)
    }
}
