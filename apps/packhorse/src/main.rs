//! The one binary: the broker (`serve`) and the command line. Wiring and screens, no broker logic.

#[macro_use]
mod output;
#[macro_use]
mod table;

mod address;
mod amqp;
mod backup;
mod bench;
mod caution;
mod checker;
mod cli;
mod clients;
mod credentials;
mod definitions;
mod endpoint;
mod generate;
mod http;
mod input;
mod journal;
mod messages;
mod network;
mod online;
mod operation;
#[cfg(feature = "planted")]
mod planted;
mod receive;
mod reference;
mod send;
mod server;
mod store;
mod tls;
mod topics;
mod tx;
mod users;

use clap::{CommandFactory, FromArgMatches};
use cli::{Cli, Queue, Tx, Verb};
use packhorse_api::clients::{ConnectionPage, LinkPage, SessionPage};
use std::process::ExitCode;

/// Under churn its memory does not creep, unlike the C library's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The version as people are told.
#[cfg(not(feature = "planted"))]
const VERSION: &str = env!("CARGO_PKG_VERSION");
#[cfg(feature = "planted")]
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " WITH PLANTED FAULTS, FOR TESTS ONLY");

/// How a verb ended; the exit codes are listed in `docs/configuration.md`.
#[derive(Debug)]
enum End {
    /// 0: done.
    Done,
    /// 1: the broker, or a check, said no.
    Refused(String),
    /// 2: the command line makes no sense.
    Usage(String),
    /// 3: no broker there.
    Unreachable(String),
    /// As `serve` ends.
    Code(u8),
}

fn main() -> ExitCode {
    let end = parse().map_or_else(|error| print_usage(&error), |cli| run(cli.verb));
    if let Some(error) = output::failure() {
        errln!("packhorse: cannot write to standard output: {error}");
    }
    match end {
        End::Done if output::failure().is_some() => ExitCode::FAILURE,
        End::Done => ExitCode::SUCCESS,
        End::Refused(why) => told(1, &why),
        End::Usage(why) => told(2, &why),
        End::Unreachable(why) => told(3, &why),
        End::Code(code) => ExitCode::from(code),
    }
}

fn parse() -> Result<Cli, clap::Error> {
    let mut command = Cli::command();
    let matches = command.try_get_matches_from_mut(std::env::args_os())?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    caution::warn(&command, &matches);
    Ok(cli)
}

/// Prints the help, the version or an error in the arguments.
fn print_usage(error: &clap::Error) -> End {
    // A key that is given in place of its file looks like an unknown flag, which the error would quote.
    if error.to_string().contains("-----BEGIN") {
        return End::Usage("an argument contains PEM data; give the path of a file".into());
    }
    if error.use_stderr() {
        errln!("{}", output::escape_lines(&endpoint::redact(error.to_string().trim_end())));
        return End::Code(2);
    }
    output::record(error.print());
    End::Done
}

fn told(code: u8, why: &str) -> ExitCode {
    errln!("packhorse: {}", output::escape(&endpoint::redact(why)));
    ExitCode::from(code)
}

fn run(verb: Verb) -> End {
    match verb {
        Verb::Serve(args) => server::serve(&args),
        Verb::Config(server::Config::Show { serve, json }) => server::config_show(&serve, json),
        Verb::Config(server::Config::Check { file }) => server::config_check(&file),
        Verb::Config(server::Config::Reload(online)) => server::config_reload(&online),
        Verb::Status(online) => online::status(&online),
        Verb::Queue(Queue::List { limit, after, online }) => online::queue_list(limit, after.as_deref(), &online),
        Verb::Queue(Queue::Show { name, online }) => online::queue_show(&name, &online),
        Verb::Queue(Queue::Create { name, settings, online }) => address::queue_create(&name, &settings, &online),
        Verb::Queue(Queue::Update(update)) => address::queue_update(&update),
        Verb::Address(verb) => address::run(&verb),
        Verb::Queue(Queue::Delete { name, force, reason, who, online }) => {
            online::queue_delete(&name, force, reason.as_deref(), who, &online)
        }
        Verb::Queue(Queue::Purge { name, force, reason, who, online }) => {
            online::queue_purge(&name, force, reason.as_deref(), who, &online).unwrap_or_else(|end| end)
        }
        Verb::Queue(Queue::Messages(verb)) => messages::run_queue(verb).unwrap_or_else(|end| end),
        Verb::Message(verb) => messages::run(verb).unwrap_or_else(|end| end),
        Verb::Definitions(verb) => definitions::run(&verb).unwrap_or_else(|end| end),
        Verb::Operation(verb) => operation::run(&verb),
        Verb::Connection(verb) => clients::run::<ConnectionPage>(&verb),
        Verb::Session(verb) => clients::run::<SessionPage>(&verb),
        Verb::Link(verb) => clients::run::<LinkPage>(&verb),
        Verb::Tx(Tx::Unknown(words)) => unknown("tx", &words),
        Verb::Tx(verb) => tx::run(&verb),
        Verb::Topic(verb) => topics::topic(&verb),
        Verb::Subscription(verb) => topics::subscription(&verb),
        Verb::Bridge(verb) => network::bridge::run(&verb),
        Verb::Store(verb) => store::run(&verb),
        Verb::Journal(verb) => journal::run(&verb),
        Verb::Backup(args) => backup::run(&args).unwrap_or_else(|end| end),
        Verb::Lane(verb) => network::lane::run(&verb),
        Verb::Cluster(verb) => network::cluster::run(&verb),
        Verb::User(verb) => users::run(&verb).unwrap_or_else(|end| end),
        Verb::Permission(verb) => users::permission::run(&verb),
        Verb::Token(verb) => users::token::run(&verb),
        Verb::Send(args) => send::run(&args).err().unwrap_or(End::Done),
        Verb::Receive(args) => receive::run(&args).err().unwrap_or(End::Done),
        Verb::Bench(args) => bench::run(&args),
        Verb::Checker { files, json } => checker::run(&files, json),
        Verb::Completions { shell } => generate::completions(shell),
        Verb::Reference { page } => reference::print(page),
        Verb::Manpages { dir } => generate::man_pages(&dir),
        Verb::Config(server::Config::Template) => generate::config_template(),
        Verb::Version { json } => {
            if json {
                outln!("{}", version_document());
            } else {
                outln!("packhorse {VERSION}");
            }
            End::Done
        }
        Verb::Queue(Queue::Unknown(words)) => unknown("queue", &words),
        Verb::Unknown(words) => unknown("", &words),
    }
}

fn version_document() -> serde_json::Value {
    #[cfg(not(feature = "planted"))]
    let document = serde_json::json!({ "version": VERSION });
    #[cfg(feature = "planted")]
    let document = serde_json::json!({ "version": VERSION, "planted": planted::names() });
    document
}

fn unknown(group: &str, words: &[String]) -> End {
    let verb = words.first().map_or("", String::as_str);
    let full = format!("{group} {verb}").trim().to_string();
    let help = format!("packhorse {group} --help").replace("  ", " ");
    End::Usage(format!("there is no verb `{full}`; see `{help}`"))
}
