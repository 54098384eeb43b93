//! The top-level commands, and the dispatch to their modules.

pub(crate) mod caution;
pub(crate) mod target;

use crate::CommandResult;
use crate::client::options::Online;
use crate::client::scope;
use crate::commands::config::{self, Config};
use crate::commands::parsers::unknown;
use crate::commands::queue::{self, Queue};
use crate::commands::receive::{self, Receive};
use crate::commands::send::arguments::Send;
use crate::commands::serve::{self, Start};
use crate::commands::tx::{self, Tx};
use crate::commands::version::{VERSION, version};
use crate::commands::{
    address, backup, bench, checker, clients, definitions, exchange, forward, generate, import,
    journal, messages, network, operation, policy, reference, replica, request, send, status,
    store, topics, users, vhost,
};
use clap::{CommandFactory, Parser, Subcommand};
use packhorse_api::clients::{ConnectionPage, LinkPage, SessionPage};

const EXIT_CODES: &str = "Client commands exit with 0 on success, 1 if the request is refused or fails, 2 on a usage \
                          error, and 3 if the broker is unreachable.";

/// A durable message broker.
#[derive(Parser)]
#[command(name = "packhorse", version = VERSION, about, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The top-level commands.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Run the broker
    Serve(Start),
    /// Show the broker's statistics and alarms
    #[command(arg = scope::node_flag())]
    Status(Online),
    /// Manage queues, and browse, move, retry, replay, restore, export and import their messages
    #[command(subcommand)]
    Queue(Queue),
    /// Trace, explain, show, delete, edit and retry single messages
    #[command(subcommand)]
    Message(messages::Verb),
    /// Follow and cancel long moves, retries, replays, deletions and imports
    #[command(subcommand)]
    Operation(operation::Verb),
    /// Export and import the definitions of queues, topics, subscriptions and bridges
    #[command(subcommand)]
    Definitions(definitions::Verb),
    /// Translate the configuration of ActiveMQ Classic or Artemis, and list what has no counterpart
    Import(import::Import),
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
    Topic(topics::TopicVerb),
    /// List, create, change and delete the subscriptions of topics
    #[command(subcommand)]
    Subscription(topics::SubscriptionVerb),
    /// Manage the exchanges of AMQP 0-9-1 and their bindings
    #[command(subcommand)]
    Exchange(exchange::ExchangeVerb),
    /// Manage the virtual hosts of AMQP 0-9-1
    #[command(subcommand)]
    Vhost(vhost::VhostVerb),
    /// List, create and delete rules that copy or redirect messages
    #[command(subcommand)]
    Forward(forward::ForwardVerb),
    /// Inspect transactions and resolve in-doubt XA branches
    ///
    /// An XID can be written as format:hex:hex, in the JDBC notation format_base64_base64, or in the SQL notation
    /// X'hex',X'hex',format.
    #[command(subcommand)]
    Tx(Tx),
    /// Show the settings that apply to addresses
    #[command(subcommand)]
    Address(address::Verb),
    /// Set, list and delete policies: settings by pattern that change at run time
    #[command(subcommand)]
    Policy(policy::PolicyVerb),
    /// Add, change, list and remove users
    #[command(subcommand)]
    User(users::User),
    /// Grant, revoke and list rights on queues
    #[command(subcommand)]
    Permission(users::permission::Permission),
    /// Manage bearer tokens for the management API; commands use the one in PACKHORSE_TOKEN
    #[command(subcommand)]
    Token(users::token::Token),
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
    Request(request::Request),
    /// Forward queues to and from other brokers
    #[command(subcommand)]
    Bridge(network::bridge::Verb),
    /// Inspect the transfers of single queues between brokers
    #[command(subcommand)]
    Lane(network::lane::Verb),
    /// Show the cluster, drain this node or abandon a lost peer
    #[command(subcommand)]
    Cluster(network::cluster::Verb),
    /// Show a replica set, change its members or its leader, or recover it from a survivor
    #[command(subcommand)]
    Replica(replica::Verb),
    /// Move a broker to or from PostgreSQL, and maintain the database
    #[command(subcommand)]
    Store(store::Verb),
    /// Copy a running broker's messages, definitions and users to a new data directory
    ///
    /// The copy holds everything that was confirmed before the command began, and is verified. The exit code is 65 if it
    /// is damaged.
    ///
    /// In a cluster, each node gets a directory of its name inside DIR. With --node, DIR holds that node alone.
    #[command(args = scope::flags())]
    Backup(backup::Backup),
    /// Verify, dump or salvage the data directory of a stopped broker
    ///
    /// These commands never change the directory. They exit with 65 if it is damaged, 66 if it is in use, and 70 if a file
    /// cannot be opened or written.
    #[command(subcommand)]
    Journal(journal::Verb),
    /// Measure throughput and latency, and verify every message
    Bench(Box<bench::Bench>),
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
    Reference { page: reference::Page },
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

pub(crate) fn run(verb: Verb) -> CommandResult {
    match verb {
        Verb::Serve(args) => serve::serve(&args),
        Verb::Config(verb) => config::run(verb),
        Verb::Status(online) => status::run(&online),

        Verb::Queue(verb) => queue::run(verb),
        Verb::Address(verb) => address::run(&verb),
        Verb::Message(verb) => messages::run(verb),
        Verb::Definitions(verb) => definitions::run(&verb),
        Verb::Import(import) => import::run(&import),
        Verb::Operation(verb) => operation::run(&verb),

        Verb::Connection(verb) => clients::run::<ConnectionPage, _>(&verb, |_| None),
        Verb::Session(verb) => clients::run::<SessionPage, _>(&verb, |_| None),
        Verb::Link(verb) => clients::run::<LinkPage, _>(&verb, |filters| filters.queue.as_deref()),
        Verb::Tx(Tx::Unknown(words)) => unknown("tx", &words),
        Verb::Tx(verb) => tx::run(&verb),

        Verb::Exchange(verb) => exchange::run(verb),
        Verb::Vhost(verb) => vhost::run(verb),
        Verb::Policy(verb) => policy::run(verb),
        Verb::Forward(verb) => forward::run(verb),
        Verb::Topic(verb) => topics::topic(&verb),
        Verb::Subscription(verb) => topics::subscription(&verb),

        Verb::Bridge(verb) => network::bridge::run(&verb),
        Verb::Store(verb) => store::run(&verb),
        Verb::Journal(verb) => journal::run(&verb),
        Verb::Backup(args) => backup::run(&args),
        Verb::Lane(verb) => network::lane::run(&verb),
        Verb::Cluster(verb) => network::cluster::run(&verb),
        Verb::Replica(verb) => replica::run(&verb),

        Verb::User(verb) => users::run(&verb),
        Verb::Permission(verb) => users::permission::run(&verb),
        Verb::Token(verb) => users::token::run(&verb),

        Verb::Send(args) => send::run(&args),
        Verb::Receive(args) => receive::run(&args),
        Verb::Request(args) => request::run(&args),
        Verb::Bench(args) => bench::run(&args),

        Verb::Checker { files, json } => checker::run(&files, json),
        Verb::Completions { shell } => generate::completions(Cli::command(), shell),
        Verb::Reference { page } => reference::print(Cli::command(), page),
        Verb::Manpages { dir } => generate::man_pages(Cli::command(), &dir),
        Verb::Version { json } => version(json),
        Verb::Unknown(words) => unknown("", &words),
    }
}
