//! The command line as it is typed: verbs and flags, nothing of what they do.

pub(crate) mod caution;
pub(crate) mod target;

use crate::End;
use crate::client::credentials::UserLogin;
use crate::client::endpoint::queue_address;
use crate::client::tls::TlsFiles;
use crate::commands::address::QueueSettings;
use crate::commands::clients;
use crate::commands::serve::{Config, Serve};
use crate::output::nodes;
use clap::builder::BoolishValueParser;
use clap::{Args, Parser, Subcommand};
use packhorse_runtime::{parse_millis, parse_size};

const EXIT_CODES: &str = "Client commands exit with 0 on success, 1 if the request is refused or fails, 2 on a usage \
                          error, and 3 if the broker is unreachable.";

/// A durable message broker.
#[derive(Parser)]
#[command(name = "packhorse", version = crate::VERSION, about, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The top-level commands.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Run the broker
    Serve(Serve),
    /// Show the broker's statistics and alarms
    #[command(arg = nodes::node_flag())]
    Status(Online),
    /// Manage queues, and browse, move, retry, export and import their messages
    #[command(subcommand)]
    Queue(Queue),
    /// Explain, show, delete, edit and retry single messages
    #[command(subcommand)]
    Message(crate::commands::messages::Verb),
    /// Follow and cancel long moves, retries, deletions and imports
    #[command(subcommand)]
    Operation(crate::commands::operation::Verb),
    /// Export and import the definitions of queues, topics, subscriptions and bridges
    #[command(subcommand)]
    Definitions(crate::commands::definitions::Verb),
    /// Translate the configuration of ActiveMQ Classic or Artemis, and list what has no counterpart
    Import(crate::commands::import::Import),
    /// List and close connections
    #[command(subcommand)]
    Connection(clients::Verb<clients::NoFilters>),
    /// List and close sessions
    #[command(subcommand)]
    Session(clients::Verb<clients::NoFilters>),
    /// List and close producers and consumers
    #[command(subcommand)]
    Link(clients::Verb<clients::LinkFilters>),
    /// List, create and delete topics
    #[command(subcommand)]
    Topic(crate::commands::topics::TopicVerb),
    /// List, create and delete the subscriptions of topics
    #[command(subcommand)]
    Subscription(crate::commands::topics::SubscriptionVerb),
    /// Manage the exchanges of AMQP 0-9-1 and their bindings
    #[command(subcommand)]
    Exchange(crate::commands::exchange::ExchangeVerb),
    /// Manage the virtual hosts of AMQP 0-9-1
    #[command(subcommand)]
    Vhost(crate::commands::vhost::VhostVerb),
    /// List, create and delete rules that copy or redirect messages
    #[command(subcommand)]
    Forward(crate::commands::forward::ForwardVerb),
    /// Inspect transactions and resolve in-doubt XA branches
    ///
    /// An XID can be written as format:hex:hex, in the JDBC notation format_base64_base64, or in the SQL notation
    /// X'hex',X'hex',format.
    #[command(subcommand)]
    Tx(Tx),
    /// Show the settings that apply to addresses
    #[command(subcommand)]
    Address(crate::commands::address::Verb),
    /// Add, change, list and remove users
    #[command(subcommand)]
    User(crate::commands::users::User),
    /// Grant, revoke and list rights on queues
    #[command(subcommand)]
    Permission(crate::commands::users::permission::Permission),
    /// Manage bearer tokens for the management API; commands use the one in PACKHORSE_TOKEN
    #[command(subcommand)]
    Token(crate::commands::users::token::Token),
    /// Send messages and wait until the broker confirms them
    ///
    /// If the broker blocks the sender because the queue or the disk is full, the command prints the reason on
    /// standard error and waits.
    Send(Send),
    /// Print messages and remove them from the queue
    ///
    /// By default this removes every message that is ready. Use --no-ack to leave the messages in the queue.
    ///
    /// Into a pipe and without --count, it writes one message at a time and removes that message only after the
    /// reader has read it, so `packhorse receive q | head -1` removes one message. Otherwise it removes each message
    /// as soon as the message is written.
    Receive(Receive),
    /// Send a request and print its reply
    ///
    /// The reply comes through a temporary queue. The request expires when the command stops waiting
    Request(crate::commands::request::Request),
    /// Forward queues to and from other brokers
    #[command(subcommand)]
    Bridge(crate::commands::network::bridge::Verb),
    /// Inspect the transfers of single queues between brokers
    #[command(subcommand)]
    Lane(crate::commands::network::lane::Verb),
    /// Show the cluster, drain this node or abandon a lost peer
    #[command(subcommand)]
    Cluster(crate::commands::network::cluster::Verb),
    /// Move a broker to or from PostgreSQL, and maintain the database
    #[command(subcommand)]
    Store(crate::commands::store::Verb),
    /// Copy a running broker's messages, definitions and users to a new data directory
    ///
    /// The copy holds everything that was confirmed before the command began, and is verified. The exit code is 65 if it
    /// is damaged.
    Backup(crate::commands::backup::Backup),
    /// Verify, dump or salvage the data directory of a stopped broker
    ///
    /// These commands never change the directory. They exit with 65 if it is damaged, 66 if it is in use, and 70 if a file
    /// cannot be opened or written.
    #[command(subcommand)]
    Journal(crate::commands::journal::Verb),
    /// Measure throughput and latency, and verify every message
    Bench(Box<crate::commands::bench::Bench>),
    /// Check recorded client histories for violations; exit with 1 if there are any
    Checker {
        /// History files, one per client process, as JSON lines or binary
        #[arg(required = true)]
        files: Vec<std::path::PathBuf>,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show, check or reload the configuration
    #[command(subcommand)]
    Config(Config),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Manpages {
        /// Output directory, such as ~/.local/share/man/man1
        dir: std::path::PathBuf,
    },
    /// Print a reference page of the manual
    #[command(hide = true)]
    Reference {
        page: crate::commands::reference::Page,
    },
    /// Print the version
    Version {
        /// Print as JSON
        #[arg(long)]
        json: bool,
    },
    /// An unknown command.
    #[command(external_subcommand)]
    Unknown(Vec<String>),
}

/// The queue commands.
#[derive(Subcommand)]
pub(crate) enum Queue {
    /// List queues
    #[command(arg = nodes::node_flag())]
    List(crate::commands::queue::list::QueueList),
    /// Show the statistics and settings of a queue
    #[command(arg = nodes::node_flag())]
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
    Update(crate::commands::address::Update),
    /// Delete a queue
    #[command(args = nodes::flags())]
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
        online: Online,
    },
    /// Remove all messages that no consumer or transaction holds
    #[command(args = nodes::flags())]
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
        online: Online,
    },
    #[command(flatten)]
    Messages(crate::commands::messages::QueueVerb),
    /// An unknown command.
    #[command(external_subcommand)]
    Unknown(Vec<String>),
}

/// The transaction commands.
#[derive(Subcommand)]
pub(crate) enum Tx {
    /// List active, in-doubt and heuristically completed XA branches
    #[command(arg = nodes::node_flag())]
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

/// A branch for a rehearsal.
#[derive(Args)]
pub(crate) struct Prepare {
    /// XID of the branch
    #[arg(allow_hyphen_values = true)]
    pub(crate) xid: String,
    /// Send a message in the branch; may be repeated
    #[arg(long, value_name = "ADDRESS=TEXT")]
    pub(crate) send: Vec<String>,
    /// Receive one message in the branch; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) receive: Vec<String>,
    #[command(flatten)]
    pub(crate) amqp: Amqp,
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

/// How to reach the broker's HTTP, and what to print.
#[derive(Args, Clone)]
pub(crate) struct Online {
    /// Address of the management API: HOST:PORT or an http:// or https:// URL
    #[arg(
        long,
        env = "PACKHORSE_URL",
        hide_env_values = true,
        default_value = "http://127.0.0.1:8672"
    )]
    pub(crate) url: String,
    #[command(flatten)]
    pub(crate) tls: TlsFiles,
    #[command(flatten)]
    pub(crate) login: UserLogin,
    /// A data directory whose users answer the request in place of a broker.
    #[arg(skip)]
    pub(crate) data: Option<std::path::PathBuf>,
    /// The URL of a database whose users do so.
    #[arg(skip)]
    pub(crate) store: Option<String>,
    #[command(flatten)]
    pub(crate) scope: nodes::Scope,
    /// Print the JSON response of the API unchanged
    #[arg(long)]
    pub(crate) json: bool,
}

/// How to reach the broker's AMQP.
#[derive(Args, Clone)]
pub(crate) struct Amqp {
    /// Address of the broker: HOST:PORT or amqp://USER:PASSWORD@HOST:PORT; use amqps:// for TLS
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "PACKHORSE_AMQP",
        hide_env_values = true,
        default_value = "127.0.0.1:5672"
    )]
    pub(crate) amqp: String,
    /// Address of the broker's management API, which is asked for the AMQP address if --amqp does not give it
    #[arg(long, env = "PACKHORSE_URL", hide_env_values = true)]
    pub(crate) url: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsFiles,
    #[command(flatten)]
    pub(crate) login: UserLogin,
}

/// Sends messages.
#[derive(Args)]
pub(crate) struct Send {
    /// Name or address of the queue, such as orders or /queues/orders
    #[arg(value_parser = queue_address)]
    pub(crate) address: String,
    /// Message body, or - to read it from standard input
    pub(crate) text: Option<String>,
    /// Read the body from this file
    #[arg(long, value_name = "PATH", conflicts_with_all = ["text", "size"])]
    pub(crate) file: Option<std::path::PathBuf>,
    /// Address for replies
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) reply_to: Option<String>,
    /// Media type of the body, such as application/json
    #[arg(long, value_name = "TYPE", value_parser = parse_media_type)]
    pub(crate) content_type: Option<String>,
    /// Number of copies to send
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) count: u64,
    /// Generate a body of this size, in bytes or with a unit (10MB, 1KiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_body_size, conflicts_with = "text")]
    pub(crate) size: Option<usize>,
    /// Set an application property; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) property: Vec<String>,
    /// Message group, whose messages go to one consumer
    #[arg(long, visible_alias = "group-id", value_name = "ID")]
    pub(crate) group: Option<String>,
    /// Correlation id, which ties a reply to its request
    #[arg(long, value_name = "ID")]
    pub(crate) correlation_id: Option<String>,
    /// Priority, from 0 (lowest) to 9
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u8).range(0..=9))]
    pub(crate) priority: Option<u8>,
    /// Time to live, in milliseconds or with a unit (30s, 5m)
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub(crate) ttl: Option<u32>,
    /// Whether the messages survive a restart of the broker
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new())]
    pub(crate) durable: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Send the body as binary data even if it is valid UTF-8
    #[arg(long)]
    pub(crate) raw: bool,
    /// Deliver each message only after this time, in milliseconds or with a unit (30s, 2h)
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    pub(crate) delay: Option<u64>,
    #[command(flatten)]
    pub(crate) amqp: Amqp,
}

/// Receives messages.
#[derive(Args)]
pub(crate) struct Receive {
    /// Name or address of the queue, such as orders or /queues/orders
    #[arg(value_parser = queue_address)]
    pub(crate) address: String,
    /// Receive from the topic through this durable subscription, which is created if necessary
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,
    /// Client id that the subscription belongs to
    #[arg(long, value_name = "ID", requires = "subscription")]
    pub(crate) client_id: Option<String>,
    /// Stop after N messages, and fail if fewer arrive
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Stop after this long without a message, in milliseconds or with a unit (30s) [default: 10s with --count]
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    pub(crate) timeout: Option<u64>,
    /// Leave the messages in the queue
    #[arg(long)]
    pub(crate) no_ack: bool,
    /// Print each message with its properties, as one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Write each body byte for byte, without a trailing newline
    #[arg(long, conflicts_with = "json")]
    pub(crate) raw: bool,
    /// Receive only messages that match a JMS selector, such as "color = 'red' AND size > 2"
    #[arg(long)]
    pub(crate) selector: Option<String>,
    #[command(flatten)]
    pub(crate) amqp: Amqp,
}

/// Parses the size of a body, which must fit in one AMQP data section.
pub(crate) fn parse_body_size(text: &str) -> Result<usize, String> {
    let size = u32::try_from(parse_size(text)?)
        .map_err(|_| format!("must be at most {} bytes", u32::MAX))?;
    Ok(size as usize)
}

pub(crate) fn parse_media_type(text: &str) -> Result<String, &'static str> {
    if text.is_ascii() {
        Ok(text.into())
    } else {
        Err("must be ASCII")
    }
}

pub(crate) fn parse_ttl(text: &str) -> Result<u32, String> {
    u32::try_from(parse_millis(text)?)
        .map_err(|_| format!("must be at most {} ms (49 days)", u32::MAX))
}

/// Splits each value of `--flag` at its first `=`. `form` describes a value for the error.
pub(crate) fn pairs<'a>(
    flag: &str,
    form: &str,
    values: &'a [String],
) -> Result<Vec<(&'a str, &'a str)>, End> {
    let invalid = |value| End::Usage(format!("--{flag} {value}: must have the form {form}"));
    values
        .iter()
        .map(|value| value.split_once('=').ok_or_else(|| invalid(value)))
        .collect()
}
